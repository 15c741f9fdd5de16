"""The card of a whole file's conflict, in a real browser."""

from playwright.sync_api import expect
from support.dashboard import Served, overflows, violations, visiting
from support.nodes import loopback
from support.whole_files import execute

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
