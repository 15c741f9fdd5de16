"""An adopted file's hidden rows and problems, in a real browser."""

import sqlite3
from contextlib import closing

import pytest
from playwright.sync_api import expect
from support.dashboard import Served, overflows, violations, visiting
from support.nodes import loopback

from meshnode import Node


def adopt_users(served, path):
    with closing(sqlite3.connect(path)) as db:
        db.executescript("""
            CREATE TABLE users (id TEXT PRIMARY KEY, name TEXT UNIQUE, email TEXT);
            CREATE TABLE "<i>log" (line);
            INSERT INTO users VALUES ('first', 'sam', 'sam@desk');
        """)
    served.do(served.node.adopt_file(path, whole=False))


def test_a_hidden_row_is_marked_and_can_be_brought_back(browser, tmp_path):
    with Served(Node(tmp_path / "n", config=loopback(name="desk"))) as served, visiting(browser, served) as (page, _):
        adopt_users(served, tmp_path / "app.db")
        served.do(served.node.put("users", {"id": "second"}, {"name": "sam", "email": "sam@lap"}))
        served.do(served.node.wait_synced())
        marked = page.get_by_role("row").filter(has_text="not in the file")

        page.goto(served.origin + "/tables/rows?table=users")
        expect(marked).to_contain_text(["second"])
        marked.get_by_role("link").click()
        expect(page.locator("main")).to_contain_text("this row is hidden: another row has the same unique value")
        page.get_by_role("link", name="See the conflict").click()
        expect(page.locator(".case")).to_contain_text("the name “sam” twice, but only one user may have it.")
        assert violations(page) == []

        page.get_by_role("button", name="Show only desk's second user").click()
        expect(page.locator("#said")).to_contain_text("You chose: Show only")
        page.goto(served.origin + "/tables/rows?table=users")
        expect(marked).to_contain_text(["first"])


@pytest.mark.slow
def test_a_hidden_row_beyond_one_page_of_conflicts_is_explained(browser, tmp_path, monkeypatch):
    for module in ("review.conflicts.conflict_queries", "control.web.pages.rows"):
        monkeypatch.setattr(f"meshnode.{module}.CONFLICTS_PER_PAGE", 1)
    for name in ("FRESH_S", "SHARE"):  # no page may show counts from before the writes
        monkeypatch.setattr(f"meshnode.control.web.page_context.{name}", 0)
    with Served(Node(tmp_path / "n", config=loopback())) as served, visiting(browser, served) as (page, _):
        adopt_users(served, tmp_path / "app.db")
        for key in ("second", "third"):
            served.do(served.node.put("users", {"id": key}, {"name": "sam"}))
            served.do(served.node.wait_synced())
        for key in ("second", "third"):
            page.goto(served.origin + "/tables/rows?table=users")
            page.get_by_role("row").filter(has_text=key).get_by_role("link").click()
            expect(page.locator("main")).to_contain_text("this row is hidden")
            expect(page.get_by_role("region", name="Conflicts")).to_be_visible()
        page.goto(served.origin + "/tables/rows?table=users")
        expect(page.locator("main")).to_contain_text("too many conflicts to mark every row")


def test_a_file_that_is_not_current_is_shown_with_its_problem(browser, tmp_path):
    path = tmp_path / "<i>app.db"
    with Served(Node(tmp_path / "n", config=loopback(name="desk"))) as served:
        adopt_users(served, path)
        path.rename(tmp_path / "moved.db")
        assert not served.do(served.node.wait(timeout_s=0)).complete
        (file,) = served.do(served.node.adopted_files())
        with visiting(browser, served, viewport={"width": 360, "height": 900}) as (page, _):
            expect(page.get_by_role("list", name="Needs attention")).to_contain_text("<i>app.db is paused")
            expect(page.get_by_text("database paused")).to_be_attached()
            page.goto(served.origin + "/databases")
            files = page.get_by_role("region", name=str(path))
            expect(files).to_contain_text(file.problem.partition("`")[0])
            expect(files).to_contain_text("Table <i>log stays local: it has no primary key")
            assert page.locator("main i").count() == 0
            assert not overflows(page)
            assert violations(page) == []
