"""Joining a mesh on the Join page, in a real browser."""

import logging
import re
from contextlib import contextmanager

import pytest
from playwright.sync_api import expect
from support.dashboard import Served, look, violations, visiting
from support.separate import invite, separate, synced, titles, write
from support.waiting import wait_until

LEAVE = "Leave the other devices behind"


@pytest.fixture
def desk(tmp_path):
    with Served(separate(tmp_path / "desk")) as served:
        yield served


@pytest.fixture
def lap(tmp_path):
    with Served(separate(tmp_path / "lap")) as served:
        yield served


@contextmanager
def join_page(browser, served, **options):
    with visiting(browser, served, **options) as (page, _):
        page.goto(f"{served.origin}/join")
        yield page


def enter_invite(page, text):
    page.get_by_role("textbox", name="Invite").fill(text)
    page.get_by_role("button", name="Join", exact=True).click()


def enter_address(page, address):
    page.get_by_label("Name or address").fill(address)
    page.get_by_role("button", name="Pair", exact=True).click()


def test_a_device_merges_into_another_mesh(browser, desk, lap, caplog):
    caplog.set_level(logging.DEBUG)
    desk.do(write(desk.node, from_desk="desk"))
    lap.do(write(lap.node, from_lap="lap"))
    lap.do(lap.node.vouch("7a" * 32, name="<b>phone</b>"))
    text = desk.do(invite(desk.node))
    with join_page(browser, lap) as page:
        enter_invite(page, text[:-5])
        expect(page.get_by_role("alert")).to_contain_text("mistyped")
        expect(page.get_by_role("textbox", name="Invite")).to_have_value(text[:-5])

        enter_invite(page, text)
        expect(page.get_by_role("alert")).to_contain_text("<b>phone</b>")
        assert violations(page) == []
        look(page, "join-leaving")
        card = page.get_by_role("region", name="Use an invite")
        card.get_by_label(LEAVE).check()
        card.get_by_role("button", name="Join").click()
        expect(page.get_by_text("has joined the mesh of desk")).to_be_visible()
        assert text not in page.content()

        page.goto(f"{lap.origin}/members")
        expect(page.locator(f"#member-{desk.do(desk.node.status()).site}")).to_be_visible()
        expect(page.locator("tbody tr", has_text="phone")).to_have_count(0)
        lap.do(synced(lap.node))
        assert desk.do(titles(desk.node)) == lap.do(titles(lap.node)) == {"from_desk": "desk", "from_lap": "lap"}
        assert text not in page.content() + page.url + caplog.text


def test_joining_works_without_javascript(browser, desk, lap):
    with join_page(browser, lap, java_script_enabled=False) as page:
        enter_invite(page, desk.do(invite(desk.node)))
        joined = page.get_by_text("has joined the mesh of desk")
        expect(page.locator("#joining-progress").or_(joined)).to_be_visible()  # a reload fails while the form is sent
        wait_until(lambda: page.reload() and joined.is_visible())


def test_digits_that_do_not_match_join_nothing(browser, desk, lap):
    with join_page(browser, lap) as page:
        enter_invite(page, "123456")
        expect(page.get_by_role("alert")).to_be_visible()
        enter_address(page, desk.do(desk.node.nearby_open()).addresses[0])
        expect(page.locator("#joining-digits")).to_be_visible()
        assert page.get_by_role("alert").count() == 0  # the invite's error is not about these digits
        page.get_by_role("button", name="No, cancel pairing").click()
        expect(page.get_by_role("alert")).to_be_visible()
        expect(page.get_by_role("button", name="Pair", exact=True)).to_be_enabled()
        assert lap.do(lap.node.status()).peers == desk.do(desk.node.status()).peers == []


def test_success_shows_after_reloading_at_the_digits(browser, desk, lap):
    with join_page(browser, lap) as page:
        enter_address(page, desk.do(desk.node.nearby_open()).addresses[0])
        expect(page.locator("#joining-digits")).to_be_visible()
        page.reload()
        look(page, "join-digits")
        page.get_by_role("button", name="Yes, they match").click()
        expect(page.locator("#joining-progress")).to_contain_text("confirm the digits")
        desk.do(desk.node.nearby_answer(desk.do(desk.node.nearby()).code, yes=True))
        expect(page.get_by_text("has joined the mesh of desk")).to_be_visible()
        expect(page.get_by_label("Name or address")).to_have_count(0)
        look(page, "join-done")

        page.get_by_role("button", name="Join another mesh").click()
        expect(page.get_by_label("Name or address")).to_have_value("")


def test_waiting_for_a_paused_inviter_has_a_reason_and_can_be_cancelled(browser, desk, lap):
    text = desk.do(invite(desk.node))
    desk.do(desk.node.set_online(False))
    with join_page(browser, lap) as page:
        enter_invite(page, text)
        expect(page.locator("#joining-progress")).to_contain_text("not paused")
        assert violations(page) == []
        look(page, "join-waiting")
        page.get_by_role("button", name="Cancel").click()
        expect(page.get_by_role("alert")).to_contain_text("cancelled")
        assert lap.do(lap.node.join_status()).phase == ""

        desk.do(desk.node.set_online(True))
        page.get_by_role("button", name="Join", exact=True).click()
        expect(page.get_by_text("has joined the mesh of desk")).to_be_visible()


def test_a_device_that_is_not_open_to_pairing_is_named_as_such(browser, desk, lap):
    with join_page(browser, lap) as page:
        enter_address(page, f"127.0.0.1:{desk.do(desk.node.status()).port}")
        expect(page.locator("main")).to_contain_text(re.compile("is not open to pairing: .*Start pairing"))
        expect(page.locator("main")).not_to_contain_text("ALPN")
        look(page, "join-not-open")


def test_a_retired_device_rejoins_without_leaving_anyone(browser, desk, lap):
    with join_page(browser, lap) as page:  # the page must not go on reporting this join
        enter_invite(page, desk.do(invite(desk.node)))
        expect(page.get_by_text("has joined the mesh of desk")).to_be_visible()
    lap.do(synced(lap.node))
    desk.do(desk.node.retire("lap"))
    wait_until(lambda: lap.do(lap.node.status()).retired)
    with visiting(browser, lap) as (page, _):
        look(page, "overview-retired")
        page.get_by_role("link", name="Open Join a mesh").click()
        expect(page.get_by_label(LEAVE)).to_have_count(0)
        enter_invite(page, desk.do(invite(desk.node)))
        expect(page.get_by_text("has joined the mesh of desk")).to_be_visible()
        assert not lap.do(lap.node.status()).retired


def test_a_paused_device_offers_to_resume_before_it_adds_another(browser, desk):
    desk.do(desk.node.nearby_open())
    desk.do(desk.node.set_online(False))
    with visiting(browser, desk) as (page, _):
        expect(page.locator(".state")).to_have_text("sync is paused")
        expect(page.locator("main")).not_to_contain_text("offline")
        look(page, "overview-paused")
        page.get_by_role("link", name="Add a device").click()
        expect(page.get_by_role("button", name="Create invite")).to_have_count(0)
        assert violations(page) == []
        look(page, "devices-paused")
        page.get_by_role("button", name="Resume syncing").click()
        page.get_by_role("button", name="Create invite").click()
        expect(page.locator("#invite-text")).to_be_visible()
        expect(page.locator("main")).not_to_contain_text("the node stopped")
