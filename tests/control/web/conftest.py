"""Fixtures: one browser per test module. Each test gets its own browser context."""

import pytest
from support.dashboard import chromium, chromium_program


def pytest_itemcollected(item: pytest.Function) -> None:
    if "browser" in item.fixturenames:
        item.add_marker(pytest.mark.needs("playwright", chromium_program()))


@pytest.fixture(scope="module")
def browser():
    from playwright.sync_api import sync_playwright

    with sync_playwright() as playwright:
        found = chromium(playwright)
        yield found
        found.close()
