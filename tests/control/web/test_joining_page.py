"""Joining another mesh with an invite, in a real browser."""

import logging
from pathlib import Path

import pytest
from playwright.sync_api import Browser, expect
from support.dashboard import Served, overflows, violations, visiting
from support.separate import invite, separate, synced, titles, write


def test_a_device_merges_into_another_mesh(browser: Browser, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG)
    desk, lap = separate(tmp_path / "desk"), separate(tmp_path / "lap")
    with Served(desk) as other, Served(lap) as served, visiting(browser, served) as (page, watch):
        other.do(write(desk, from_desk="desk"))
        served.do(write(lap, from_lap="lap"))
        served.do(lap.vouch("7a" * 32, name="<b>phone</b>"))
        text = other.do(invite(desk))
        page.goto(f"{served.origin}/join")
        card = page.get_by_role("region", name="Use an invite")
        expect(page.locator("main")).to_contain_text("<b>phone</b>")
        assert (violations(page), overflows(page)) == ([], False)

        watch.expects_loss = True  # the browser logs the refused request
        card.get_by_label("Invite").fill(text[:-5])
        card.get_by_label("Leave the other devices behind").check()
        card.get_by_role("button", name="Join").click()
        expect(page.get_by_text("mistyped")).to_be_visible()

        card.get_by_label("Invite").fill(text)
        card.get_by_label("Leave the other devices behind").check()
        card.get_by_role("button", name="Join").click()
        expect(page.get_by_text("has joined the mesh of desk")).to_be_visible(timeout=20_000)
        assert text not in page.content()
        page.goto(f"{served.origin}/members")
        expect(page.locator(f"#member-{other.do(desk.status()).site}")).to_be_visible()
        expect(page.locator("tbody tr", has_text="phone")).to_have_count(0)

        served.do(synced(lap))
        assert other.do(titles(desk)) == served.do(titles(lap)) == {"from_desk": "desk", "from_lap": "lap"}
        assert text not in page.content() + page.url + caplog.text


def test_digits_that_do_not_match_join_nothing(browser: Browser, tmp_path: Path) -> None:
    desk, lap = separate(tmp_path / "desk"), separate(tmp_path / "lap")
    with Served(desk) as other, Served(lap) as served, visiting(browser, served) as (page, watch):
        watch.expects_loss = True  # the browser logs the refused request
        page.get_by_role("link", name="Join a mesh").click()
        page.get_by_role("textbox", name="Invite").fill("123456")
        page.get_by_role("button", name="Join").click()
        expect(page.locator("#said .note-bad")).to_be_visible()
        page.get_by_label("Name or address").fill(other.do(desk.nearby_open()).addresses[0])
        page.get_by_role("button", name="Pair").click()
        expect(page.locator("#joining-digits")).to_be_visible()
        assert page.locator("#said .note-bad").count() == 0  # the invite's error is not about these digits
        page.get_by_role("button", name="No, cancel pairing").click()
        expect(page.locator("#said .note-bad")).to_be_visible()
        expect(page.get_by_role("button", name="Pair", exact=True)).to_be_enabled()
        assert served.do(lap.status()).peers == other.do(desk.status()).peers == []
