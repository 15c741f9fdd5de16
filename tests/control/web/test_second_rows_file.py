"""On a second device, a database that the mesh syncs by rows is added by rows."""

import pytest
from playwright.sync_api import expect
from support.dashboard import Served, look, visiting
from support.separate import invite, separate
from support.waiting import wait_until
from support.whole_files import execute

ITEMS = "CREATE TABLE items (id INTEGER PRIMARY KEY, name, qty);"
RECIPES = "CREATE TABLE recipes (id INTEGER PRIMARY KEY, title);"


@pytest.fixture
def page(browser, tmp_path):
    """The form that "Add here" opens on a device whose peer syncs an inventory by rows."""
    with Served(separate(tmp_path / "desk")) as desk:
        desk.do(desk.node.adopt_file(execute(tmp_path / "desk.db", ITEMS), whole=False, schema="inventory"))
        with Served(separate(tmp_path / "lap", invite=desk.do(invite(desk.node)))) as lap:
            wait_until(lambda: lap.do(lap.node.status()).available)
            with visiting(browser, lap) as (page, _):
                page.get_by_role("link", name="Add here").click()
                yield page


def preview(page, path):
    page.get_by_label("Database file").fill(str(path))
    page.get_by_role("button", name="Preview").click()


def test_a_file_with_a_further_table_is_not_offered_to_sync_whole(page, tmp_path):
    preview(page, execute(tmp_path / "lap.db", ITEMS + RECIPES))
    expect(page.locator("#preview")).to_contain_text("2 tables will sync")
    expect(page.locator("#preview")).not_to_contain_text("has none of the tables")
    page.get_by_role("button", name="Adopt").click()
    expect(page.locator("#said")).to_contain_text("Syncing 2 tables")


def test_the_file_of_another_application_is_pointed_out(page, tmp_path):
    preview(page, execute(tmp_path / "recipes.db", RECIPES))
    expect(page.locator("#preview")).to_contain_text("has none of the tables that the other devices sync")
    look(page, "databases-other-tables")
