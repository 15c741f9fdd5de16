"""What both devices show after one of them has released a database, in a real browser."""

import pytest
from playwright.sync_api import expect
from support.dashboard import Served, look, visiting
from support.nodes import loopback
from support.whole_files import eventually, execute, query

from meshnode import Node

MUSIC = "CREATE TABLE albums (id INTEGER PRIMARY KEY, title); CREATE TABLE songs (id INTEGER PRIMARY KEY, title)"
RECIPES = "CREATE TABLE recipes (id INTEGER PRIMARY KEY, title)"


@pytest.fixture
def pair(tmp_path):
    with (
        Served(Node(tmp_path / "desk", config=loopback(name="desk"))) as desk,
        Served(Node(tmp_path / "lap", config=loopback(name="lap"))) as lap,
    ):
        lap.do(lap.node.join(desk.do(desk.node.invite()).invite))
        yield desk, lap


@pytest.mark.parametrize("schemas", [[MUSIC], [MUSIC, RECIPES]], ids=["its only file", "one of two under one name"])
def test_a_release_leaves_nothing_to_fix(browser, pair, tmp_path, schemas):
    desk, lap = pair
    for served, name in ((desk, "desk"), (lap, "lap")):
        for number, schema in enumerate(schemas):
            path = execute(tmp_path / f"{name}{number}.db", schema)
            served.do(served.node.adopt_file(path, whole=False, schema="main"))
        assert served.do(served.node.wait(timeout_s=15)).complete
    lap.do(lap.node.release_file(tmp_path / "lap0.db"))
    execute(tmp_path / "desk0.db", "INSERT INTO songs VALUES (1, 'Blue')")
    assert desk.do(desk.node.wait(timeout_s=15)).complete

    async def holds_the_song():
        return any(each.table == "songs" for each in (await lap.node.events()).events)

    lap.do(eventually(holds_the_song))
    for served, name in ((desk, "desk"), (lap, "lap")):
        with visiting(browser, served) as (page, _):
            expect(page.locator("#devices .badge")).to_have_text("up to date")
            expect(page.locator("main")).not_to_contain_text("differ")
            expect(page.locator("main")).not_to_contain_text("waiting")
            look(page, f"released-{name}")
            page.goto(served.origin + "/tables")
            expect(page.get_by_role("heading", name="Mismatches").or_(page.get_by_text("Missing"))).to_have_count(0)

    lap.do(lap.node.adopt_file(tmp_path / "lap0.db", whole=False, schema="main"))
    assert lap.do(lap.node.wait(timeout_s=15)).complete
    assert query(tmp_path / "lap0.db", "SELECT title FROM songs") == [("Blue",)]
