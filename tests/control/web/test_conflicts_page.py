"""The Conflicts page of a real node, in a real browser."""

import pytest
from playwright.sync_api import expect
from support.cookbook import execute
from support.dashboard import Served, overflows, violations, visiting
from support.nodes import PATIENCE_S, TABLE
from support.separate import invite, separate, titles, write

from meshnode.control.web import live

HOSTILE = "<script>document.title='owned'</script>\u202egnihton </textarea><img src=x onerror=alert(1)>"


@pytest.fixture
def apart(tmp_path, monkeypatch):
    """Yield two paired devices, of which the second is offline."""
    monkeypatch.setattr(live, "MIN_INTERVAL_S", 0.05)
    with (
        Served(separate(tmp_path / "<img src=x>")) as other,
        Served(separate(tmp_path / "lap", invite=other.do(invite(other.node)))) as lap,
    ):
        lap.do(lap.node.set_online(False))
        yield other, lap


def reconnect(lap):
    lap.do(lap.node.set_online(True))
    lap.do(lap.node.wait_synced(timeout_s=PATIENCE_S))


def test_hostile_content_is_escaped_and_the_page_passes_the_audit(browser, apart):
    for number, each in enumerate(apart):
        each.do(write(each.node, **{f"n{at}": f"Milk {number}" for at in range(12)}))
        each.do(each.node.add_table("<img src=y>", {"id": "TEXT"}, {"<img src=z>": "TEXT"}))
        each.do(each.node.put("<img src=y>", {"id": HOSTILE}, {"<img src=z>": f"{HOSTILE} {number}"}))
        each.do(write(each.node, long=f"{HOSTILE}\0{str(number) * 200_000}"))
    reconnect(lap := apart[1])
    with visiting(browser, lap) as (page, _):
        page.goto(f"{lap.origin}/conflicts?show=all")
        expect(page.locator(".case")).to_have_count(10)
        expect(page.locator(".case h3", has_text="<script>document.title=")).to_have_count(2)
        assert "owned" not in page.title()
        assert page.locator("main script, main img, main [onerror]").count() == 0
        assert len(page.content()) < 120_000
        page.get_by_text("Decide all 14 at once").click()
        for width, scheme in ((360, "dark"), (1600, "light")):
            page.set_viewport_size({"width": width, "height": 900})
            page.emulate_media(color_scheme=scheme)
            assert (overflows(page), violations(page)) == (False, [])

        page.goto(f"{lap.origin}/conflicts?page=2")
        page.get_by_role("button", name="Use <img src=x>'s version").first.click()
        expect(page.locator(".pager")).to_contain_text("11 to 13 of 13")  # a refresh keeps the page number
        page.get_by_text("Decide all 13 at once").click()
        page.get_by_label("Take <img src=x>'s side").check()
        page.get_by_role("button", name="Decide all 13").click()
        expect(page.locator("#said")).to_contain_text("13 decisions made.")
        assert {title[-1] for title in lap.do(titles(lap.node)).values()} == {"0"}


def test_conflicts_are_decided_by_keyboard_and_a_draft_survives_a_refresh(browser, apart):
    for number, each in enumerate(apart):
        each.do(write(each.node, a=f"Milk {number}", b=f"Tea {number}", c=f"\r\nJam {number}"))
    reconnect(lap := apart[1])
    with visiting(browser, lap) as (page, _):
        page.goto(f"{lap.origin}/conflicts?table={TABLE}")
        cards, number = page.locator(".case"), page.locator(".places [aria-current] .number")
        expect(number).to_have_text("3")
        jam = cards.filter(has_text="Jam")
        jam.get_by_text("Write another value").press("Enter")
        expect(jam.get_by_label("New value")).to_have_value("\nJam 1")
        jam.get_by_label("New value").fill("Jam\nand honey")

        page.get_by_role("button", name="Use <img src=x>'s version: Note “Tea 1”").press("Enter")
        expect(cards).to_have_count(2)
        expect(page.locator(".case:focus")).to_have_count(1)
        expect(number).to_have_text("2")
        jam.get_by_role("button", name="Save").press("Enter")
        expect(cards).to_have_count(1)
        page.get_by_role("button", name="Dismiss: Note “Milk 1”").press("Enter")
        expect(page.get_by_text("No unresolved conflicts", exact=True)).to_be_visible()
        expect(page.locator("#main")).to_be_focused()
        expect(number).to_have_count(0)
        assert lap.do(titles(lap.node)) == {"a": "Milk 1", "b": "Tea 0", "c": "Jam\r\nand honey"}

        page.get_by_role("link", name="Include resolved").press("Enter")
        expect(cards).to_have_count(3)
        expect(cards.filter(has_text="Milk")).to_contain_text("dismissed")


def test_a_migrations_conflicts_are_one_card_from_which_each_can_be_opened(browser, apart, tmp_path):
    paths, lap = [tmp_path / "other.db", tmp_path / "lap.db"], apart[1]
    for each, path, rows in zip(apart, paths, ("INSERT INTO t VALUES (1, 1), (2, 2), (3, 3)", ""), strict=True):
        execute(path, "CREATE TABLE t (id INTEGER PRIMARY KEY, price)", rows)
        each.do(each.node.adopt_file(path, whole=False))
        reconnect(lap)
    lap.do(lap.node.set_online(False))
    execute(paths[1], "UPDATE t SET price = price * 100; PRAGMA user_version = 2")
    execute(paths[0], "UPDATE t SET price = 7 + id")
    for each in apart:
        each.do(each.node.wait(timeout_s=0))
    reconnect(lap)
    with visiting(browser, lap) as (page, _):
        page.goto(f"{lap.origin}/conflicts")
        expect(page.locator(".case h3")).to_have_text(["The application's migration to version 2: 3 conflicts"])
        page.get_by_text("Open one conflict").click()
        assert violations(page) == []
        page.locator(".case details a").first.click()
        expect(page.locator(".case .side")).to_have_count(2)
        bar, bar_during_request = page.get_by_role("progressbar", name="Deciding"), []
        expect(bar).to_be_hidden()
        page.route("**/resolve", lambda route: (bar_during_request.append(bar.is_visible()), route.continue_()))
        page.get_by_role("button", name="Keep what is shown for all").click()
        expect(page.get_by_text("No unresolved conflicts")).to_be_visible()
        assert bar_during_request == [True]


def test_the_equal_counts_of_a_column_are_counted_together(browser, apart):
    keys = [{"id": name} for name in ("tea", "jam")]
    for each in apart:
        each.do(each.node.add_table("items", {"id": "TEXT"}, {"stock": "INTEGER"}))
        for stock in (10, 9):
            for key in keys:
                each.do(each.node.put("items", key, {"stock": stock}))
    reconnect(lap := apart[1])
    with visiting(browser, lap) as (page, _):
        page.goto(f"{lap.origin}/conflicts")
        expect(page.locator(".case h3")).to_have_text(["Equal counts in stock of items: 2 conflicts"])
        page.get_by_role("button", name="Count both for all").click()
        expect(page.locator("#said")).to_contain_text("You chose: Count both for all.")
    assert [lap.do(lap.node.get("items", key)).columns["stock"] for key in keys] == [8, 8]
