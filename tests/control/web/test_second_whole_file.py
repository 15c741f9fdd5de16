"""On a second device, the Databases page adds the mesh's whole file without asking for flags."""

import pytest
from playwright.sync_api import expect
from support.dashboard import Served, look, visiting
from support.separate import invite, separate
from support.waiting import wait_until
from support.whole_files import execute

DIARY = "CREATE TABLE entries (id INTEGER PRIMARY KEY, day, body); INSERT INTO entries VALUES (1, 'Monday', 'rain')"


@pytest.fixture
def page(browser, tmp_path):
    """The Databases page of a device whose peer syncs diary.db whole."""
    with Served(separate(tmp_path / "desk")) as desk:
        execute(tmp_path / "diary.db", DIARY)
        desk.do(desk.node.adopt_file(tmp_path / "diary.db", whole=True))
        with Served(separate(tmp_path / "lap", invite=desk.do(invite(desk.node)))) as lap:
            wait_until(lambda: any(each.file_name for each in lap.do(lap.node.status()).available))
            with visiting(browser, lap) as (page, _):
                page.get_by_role("link", name="Add a database").click()
                yield page


def preview(page, path):
    path.parent.mkdir()
    execute(path, DIARY)
    page.get_by_label("Database file").fill(str(path))
    page.get_by_role("button", name="Preview").click()


@pytest.mark.parametrize("name", ["diary.db", "copy of diary.db"])
def test_the_same_file_syncs_whole_without_being_told(page, tmp_path, name):
    preview(page, tmp_path / "mine" / name)
    expect(page.locator("#preview")).to_contain_text("The whole file will sync")


def test_a_refusal_names_the_fields_of_the_form(page, tmp_path):
    page.get_by_text("Options").click()
    page.get_by_label("Keep ids small").check()  # which applies only to rows
    preview(page, tmp_path / "mine" / "diary.db")
    expect(page.get_by_role("alert").last).to_contain_text("“Sync the whole file”")
    expect(page.locator("main")).not_to_contain_text("--")
    look(page, "databases-refused")
