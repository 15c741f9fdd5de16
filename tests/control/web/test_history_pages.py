"""What the pages say about deletes, with two real nodes and a real browser."""

import sqlite3
from contextlib import closing

import pytest
from playwright.sync_api import expect
from support.dashboard import Served, look, visiting
from support.nodes import loopback

from meshnode import Node


@pytest.fixture
def desk(tmp_path):
    with Served(Node(tmp_path / "desk", config=loopback(name="desk"))) as served:
        yield served


def execute(path, script):
    with closing(sqlite3.connect(path, timeout=20)) as db:
        db.executescript(script)


def test_the_last_delete_is_not_the_one_that_an_undo_signs(browser, desk, tmp_path):
    with Served(Node(tmp_path / "lap", config=loopback(name="lap"))) as lap, visiting(browser, lap) as (page, _):
        lap.do(lap.node.join(desk.do(desk.node.invite()).invite))
        for each in desk, lap:
            each.do(each.node.add_table("notes", {"id": "TEXT"}, {"title": "TEXT", "done": "INTEGER"}))
        desk.do(desk.node.put("notes", {"id": "a"}, {"title": "Milk"}))
        deleted = desk.do(desk.node.remove("notes", {"id": "a"}))
        desk.do(desk.node.wait_synced())
        lap.do(lap.node.revert(transaction=deleted.event_ids[0]))

        page.goto(lap.origin + "/tables/rows?table=notes")
        page.get_by_role("link", name="a", exact=True).click()
        facts = page.locator(".facts > div")
        expect(facts.filter(has_text="Last written by")).to_contain_text("lap")
        expect(facts.filter(has_text="Last delete")).to_contain_text("desk")
        look(page, "last-delete")


def test_a_large_delete_is_counted_in_full(browser, desk, tmp_path):
    numbers = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 3800) SELECT i FROM n"
    execute(tmp_path / "app.db", f"CREATE TABLE cards (id TEXT PRIMARY KEY); INSERT INTO cards {numbers}")
    desk.do(desk.node.adopt_file(tmp_path / "app.db", whole=False))
    execute(tmp_path / "app.db", "DELETE FROM cards")
    with visiting(browser, desk) as (page, _):
        page.goto(desk.origin + "/activity")
        expect(page.locator("#activity tbody tr").first).to_contain_text("and 3,795 more rows")
        look(page, "large-delete")
