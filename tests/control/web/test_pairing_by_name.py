"""Pairing by name over mDNS, between two network namespaces that each have a node and a real browser."""

import json
import shlex
import subprocess
import sys
from contextlib import ExitStack

import pytest
from playwright.sync_api import expect, sync_playwright
from support.command import environment
from support.dashboard import TIMEOUT_MS, chromium, chromium_program
from support.lan import Lan

pytestmark = pytest.mark.needs("root", "ip", "tc", "playwright", chromium_program())


@pytest.fixture
def open_dashboard(tmp_path):
    """Return a function that starts a node in a host, and signs in to its dashboard from that host."""
    with Lan(2) as lan, ExitStack() as stack:

        def start(host, name):
            meshnode = [sys.executable, "-m", "meshnode", "--home", str(tmp_path / str(host))]
            node = lan.popen(host, [*meshnode, "up", "--name", name], env=environment(), stderr=subprocess.PIPE)
            assert any(b"is up" in line for line in node.stderr)
            login = lan.run(host, [*meshnode, "dashboard", "--no-browser", "--output", "json"])
            launcher = tmp_path / f"browser-{host}"  # the dashboard is only on its host's loopback
            launcher.write_text(f'#!/bin/sh\nexec {shlex.join([*lan.enter(host), chromium_program()])} "$@"\n')
            launcher.chmod(0o700)
            browser = chromium(playwright, launcher)
            stack.callback(browser.close)
            page = browser.new_page()
            page.set_default_timeout(TIMEOUT_MS)
            page.goto(json.loads(login.stdout)["url"])
            return page

        playwright = stack.enter_context(sync_playwright())
        yield start


def test_two_dashboards_pair_by_name(open_dashboard):
    desk, lap = open_dashboard(0, "Ada's Desk"), open_dashboard(1, "lap")
    lap.get_by_role("link", name="Join a mesh").click()
    lap.get_by_label("Name or address").fill("ada's desk")
    lap.get_by_role("button", name="Pair", exact=True).click()
    expect(lap.locator("#joining-progress")).to_contain_text("must be open to pairing")

    desk.get_by_role("link", name="Add a device").click()
    desk.get_by_role("button", name="Start pairing").click()
    expect(lap.locator(".digits")).to_have_text(desk.locator(".digits").inner_text())
    for page in (lap, desk):
        page.get_by_role("button", name="Yes, they match").click()

    expect(lap.get_by_text("has joined the mesh of Ada's Desk")).to_be_visible()
    for page in (lap, desk):
        expect(page.locator(".state")).to_contain_text("1 of 1 connected")
