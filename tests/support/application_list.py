"""Add a real application's database from the dashboard's list, in a real browser."""

import pytest

from meshnode import Node
from support.dashboard import Served, chromium, look, visiting
from support.desktop import user_environment
from support.nodes import loopback


def add_from_list(user_folder, title):
    """Add the only database that is listed for a user, and return its view once the page says that it syncs."""
    from playwright.sync_api import expect, sync_playwright

    with pytest.MonkeyPatch.context() as patch, sync_playwright() as playwright, chromium(playwright) as browser:
        for name, value in user_environment(user_folder).items():
            patch.setenv(name, value)
        node = Node(user_folder / "node", config=loopback(name="desk"))
        with Served(node) as served, visiting(browser, served) as (page, _):
            page.goto(served.origin + "/databases")
            expect(page.locator("#found li")).to_have_count(1)
            look(page, f"found-{title}")
            page.get_by_role("link", name=f"Add {title}").click()
            expect(page.get_by_role("heading", name=f"Preview: {title}")).to_be_visible()
            look(page, f"preview-{title}")
            page.get_by_role("button", name="Adopt").click()
            expect(page.locator("#said")).to_contain_text(f"tables of {title}")

            page.goto(served.origin + "/databases")
            expect(page.locator(".database .badge")).to_have_text("up to date")
            expect(page.locator("#found")).to_have_count(0)
            (file,) = served.do(node.adopted_files())
            return file
