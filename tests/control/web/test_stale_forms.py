"""A form that shows a stored value follows it, and otherwise keeps what the user has entered."""

import pytest
from playwright.sync_api import expect
from support.dashboard import Served, look, visiting
from support.nodes import loopback

from meshnode import Node
from meshnode.control.web import live


@pytest.fixture
def desk(tmp_path, monkeypatch):
    monkeypatch.setattr(live, "TICK_S", 0.2)
    with Served(Node(tmp_path / "desk", config=loopback(name="desk"))) as served:
        yield served


def two_tabs(page, url):
    other = page.context.new_page()
    for tab in page, other:
        tab.goto(url)
    return other


def test_the_role_follows_another_tab(browser, desk, tmp_path):
    with Served(Node(tmp_path / "lap", config=loopback(name="lap"))) as lap, visiting(browser, desk) as (page, _):
        lap.do(lap.node.join(desk.do(desk.node.invite()).invite))
        other = two_tabs(page, f"{desk.origin}/members?device={lap.do(lap.node.status()).site}")
        for role in "reader", "member":  # down the list, and up again
            other.locator(f"[name=role][value={role}]").check()
            other.get_by_role("button", name="Set role").click()
            expect(page.locator(f"[name=role][value={role}]")).to_be_checked()
            expect(other.get_by_role("button", name="Set role")).to_be_focused()

        page.locator("[name=role][value=authority]").check()
        page.locator("h1").click()  # an update spares a focused input anyway
        lap.stop()
        expect(page.locator(".device .badge")).not_to_have_text("connected")
        expect(page.locator("[name=role][value=authority]")).to_be_checked()


def test_the_class_follows_another_tab(browser, desk):
    desk.do(desk.node.add_table("notes", {"id": "TEXT"}, {"title": "TEXT"}))
    with visiting(browser, desk) as (page, _):
        other = two_tabs(page, f"{desk.origin}/tables/rows?table=notes")
        for tab in page, other:
            tab.get_by_text("Change class").click()
        other.get_by_label("private").check()
        other.get_by_role("button", name="Apply").click()
        expect(page.get_by_label("private")).to_be_checked()
        look(page, "class")

        page.get_by_label("raw").check()
        page.locator("h1").click()
        desk.do(desk.node.put("notes", {"id": "a"}, {"title": "Milk"}))
        expect(page.locator("#rows")).to_contain_text("Milk")
        expect(page.get_by_label("raw")).to_be_checked()


@pytest.mark.parametrize("path", ["/settings", "/settings/all"])
def test_settings_follow_a_change_made_elsewhere(browser, desk, path, tmp_path):
    with visiting(browser, desk) as (page, _):
        page.goto(desk.origin + path)
        page.locator("#setting-sync_folder").fill(f"{tmp_path / 'shared'} ")
        page.locator("#setting-history_days").focus()
        desk.do(desk.node.set_config({"history_days": 40, "announce_on_untrusted_wifi": False, "trusted_ssids": ["A"]}))
        expect(page.locator("#setting-history_days")).to_have_value("40")
        expect(page.locator("#setting-announce_on_untrusted_wifi")).not_to_be_checked()
        expect(page.locator("#setting-trusted_ssids")).to_have_value("A")
        look(page, path.replace("/", "-").strip("-"))

        page.get_by_role("button", name="Save").click()
        expect(page.locator("#said").get_by_role("listitem")).to_have_count(1)
        values = {each.setting: each.value for each in desk.do(desk.node.config()).settings}
        assert (values["history_days"], values["sync_folder"]) == (40, str(tmp_path / "shared"))
