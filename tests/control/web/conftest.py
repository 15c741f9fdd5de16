"""Fixtures: one browser per test module. Each test gets its own browser context."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, sync_playwright
from support.dashboard import chromium, chromium_program


def pytest_itemcollected(item: pytest.Function) -> None:
    if "browser" in item.fixturenames:
        item.add_marker(pytest.mark.needs(chromium_program()))


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with sync_playwright() as playwright:
        found = chromium(playwright)
        yield found
        found.close()
