"""The card of a whole file's conflict, in a real browser."""

from playwright.sync_api import expect
from support.dashboard import Served, overflows, violations, visiting
from support.nodes import loopback
from support.whole_files import eventually, execute

from meshnode import Node

BOOKMARK = "CREATE TABLE bookmark(title, seen); INSERT INTO bookmark VALUES ('{}', 1798751415202000)"


def test_readable_text_comes_first_as_text_and_the_rest_is_folded(browser, tmp_path):
    with (
        Served(Node(tmp_path / "desk", config=loopback(name="desk"))) as desk,
        Served(Node(tmp_path / "lap", config=loopback(name="lap"))) as lap,
    ):
        lap.do(lap.node.join(desk.do(desk.node.invite()).invite))
        for served, name, title in ((desk, "desk", "Holiday <b>plans"), (lap, "lap", "Tax return")):
            served.do(served.node.adopt_file(execute(tmp_path / f"{name}.db", BOOKMARK.format(title)), whole=True))
        with visiting(browser, lap, viewport={"width": 360, "height": 800}) as (page, _):
            page.goto(lap.origin + "/conflicts")
            side = page.get_by_role("group", name="Changed on desk")
            expect(side.get_by_text("changed: Tax return → Holiday <b>plans")).to_be_visible()
            expect(side.get_by_text("title='Tax return'")).to_be_hidden()
            side.get_by_text("All changes").click()
            expect(side.get_by_text("title='Tax return'")).to_be_visible()
            assert not overflows(page)
            assert violations(page) == []


def test_a_choice_is_refused_if_a_side_has_changed_since_the_card_was_shown(browser, tmp_path):
    with (
        Served(Node(tmp_path / "desk", config=loopback(name="desk"))) as desk,
        Served(Node(tmp_path / "lap", config=loopback(name="lap"))) as lap,
    ):
        lap.do(lap.node.join(desk.do(desk.node.invite()).invite))
        for served, name in ((desk, "desk"), (lap, "lap")):
            served.do(served.node.adopt_file(execute(tmp_path / f"{name}.db", BOOKMARK.format(name)), whole=True))
        with visiting(browser, lap) as (page, _):
            page.goto(lap.origin + "/conflicts")
            choose, held = page.get_by_role("button", name="Keep the version from lap"), []
            page.route("**/conflicts/resolve", lambda route: held.append(route), times=1)
            with page.expect_request("**/conflicts/resolve"):
                choose.click()

            async def has_new_save():
                (card,) = await lap.node.explain_conflicts([each.id for each in await lap.node.conflicts()])
                return "Unseen" in str(card)

            execute(tmp_path / "desk.db", "INSERT INTO bookmark VALUES ('Unseen', 0)")
            lap.do(eventually(has_new_save))
            expect(choose).to_be_visible()  # lets Playwright call the route's handler
            held.pop().continue_()
            expect(page.get_by_text("The file was saved again")).to_be_visible()
            expect(page.get_by_text("Unseen").first).to_be_visible()
            assert len(lap.do(lap.node.conflicts())) == 1
            choose.click()
            expect(page.get_by_text("You chose: Keep the version from lap")).to_be_visible()
