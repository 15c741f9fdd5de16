"""The Devices page in a real browser: invites, nearby pairing, roles and retirement."""

import logging
import re
from pathlib import Path
from typing import Any

import msgspec
import pytest
from playwright.sync_api import Browser, Page, Route, expect
from support.crowd import Crowd, candidate, crowd
from support.dashboard import Served, overflows, peer, violations, visiting
from support.nodes import loopback

from meshnode import Node, join
from meshnode.api.views.pairing import InvitedView, NearbyView, OpenInviteView
from meshnode.control.web import live
from meshnode.runtime.storage import wall_ms

HOSTILE = "</bdi><script>document.title='owned'</script>\u202e{{ 7*7 }}'\"><img src=x onerror=alert(1)>" + "x" * 9000


@pytest.fixture(autouse=True)
def _quick(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the refresh intervals."""
    monkeypatch.setattr(live, "TICK_S", 0.1)
    monkeypatch.setattr(live, "MIN_INTERVAL_S", 0.1)


def told(page: Page) -> list[str]:
    """Record the page's server-sent events."""
    heard: list[str] = []
    session = page.context.new_cdp_session(page)
    session.on("Network.eventSourceMessageReceived", lambda message: heard.append(message["data"]))
    session.send("Network.enable")
    return heard


def asks(node: Crowd, name: str = "phone") -> None:
    """Add a join request and a nearby pairing request."""
    who = candidate(name)
    node.said["asking"] = [who]
    node.becomes = [InvitedView(state="asks", who=who)]
    node.near = NearbyView(state="asks", code="034917", who=who)


@pytest.mark.parametrize(("width", "scheme"), [(360, "light"), (1600, "dark")])
def test_page_passes_the_audit_at_every_width_and_in_both_themes(browser: Browser, width: int, scheme: str) -> None:
    node, options = crowd(6), {"viewport": {"width": width, "height": 900}, "color_scheme": scheme}
    node.said["warnings"] = ["the recovery key still lies beside the node: move `/x` off this device"]
    with Served(node) as served, visiting(browser, served, **options) as (page, _):
        page.goto(f"{served.origin}/members?device={node.members_now[1].site}")
        page.get_by_text("Retire…").click()
        page.get_by_role("button", name="Create invite").click()
        expect(page.get_by_role("img", name="QR code of the invite")).to_be_visible()
        asks(node)
        node.becomes.clear()  # that candidate has a different invite
        expect(page.get_by_role("heading", name="Allow phone to join?")).to_be_visible()
        expect(page.locator(".digits")).to_have_text("034 917")
        expect(page.locator("#invite-text")).to_be_visible()
        expect(page.locator("tbody tr")).to_have_count(7)
        assert violations(page) == []
        assert not overflows(page)
        page.evaluate("dispatchEvent(new Event('pagehide'))")  # the page enters the back-forward cache
        expect(page.locator("#invite-text")).to_have_count(0)


def test_device_joins_by_invite_and_the_secret_does_not_leak(
    browser: Browser, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    desk = Node(tmp_path / "desk", config=loopback(name="desk"))
    with (
        Served(desk) as served,
        visiting(browser, served, permissions=["clipboard-read", "clipboard-write"]) as (page, _),
        visiting(browser, served) as (other, _),
    ):
        heard = told(page), told(other)
        other.goto(f"{served.origin}/members")
        page.goto(f"{served.origin}/members")
        page.get_by_label("Require my approval").check()
        expect(page.locator(".countdown")).to_have_count(0)
        page.get_by_role("button", name="Create invite").press("Enter")
        text = page.locator("#invite-text").inner_text()
        page.get_by_role("button", name="Copy").click()
        expect(page.get_by_role("button", name="Copied")).to_be_visible()
        assert page.evaluate("navigator.clipboard.readText()") == text
        expect(other.locator("#invites")).to_contain_text("requires approval, expires in 15 min")

        joining = served.begin(join(tmp_path / "lap", text, name="lap"))
        expect(page.get_by_role("heading", name="Allow lap to join?")).to_be_visible()
        expect(page.locator("nav .number-urgent")).to_have_text("1")
        expect(page.locator("#invite-text")).to_have_count(0)  # a used invite is no longer shown
        page.reload()
        page.get_by_role("button", name="Approve lap").click()
        joined = joining.result(20)
        expect(page.locator("#invites")).to_contain_text(f"lap {joined.short} joined")
        expect(page.locator("tbody tr", has_text=joined.short)).to_contain_text("never connected")

        assert [each for told_of in heard for each in told_of if text in each] == []
        assert any(joined.short in each for each in heard[1])
        assert text not in page.content() + other.content() + page.url + caplog.text


def test_cascading_retirement_by_keyboard_needs_a_second_confirmation(browser: Browser) -> None:
    node = crowd(3)
    node.company = ("phone (3c6f239b)",)
    lap = node.members_now[1]
    with Served(node) as served, visiting(browser, served) as (page, _):
        page.goto(f"{served.origin}/members")
        tab_to(page, "Manage lap")
        page.keyboard.press("Enter")
        expect(page.get_by_role("heading", name="lap")).to_be_visible()
        tab_to(page, "Retire…")
        page.keyboard.press("Enter")
        expect(page.get_by_text("lap will be removed permanently.")).to_be_visible()
        expect(page.get_by_text("History on this device is incomplete:")).to_be_visible()
        tab_to(page, "Retire lap")
        page.keyboard.press("Enter")
        expect(page.locator("#said")).to_contain_text("phone (3c6f239b) would be out")
        assert (node.signed, violations(page)) == ([], [])
        page.get_by_role("button", name="Retire it and the devices it added").focus()
        page.keyboard.press("Enter")
        expect(page.locator("#said")).to_have_text("lap (00003039) is retired. Also removed: phone (3c6f239b).")
        expect(page.locator(f"#member-{lap.site}")).to_contain_text("retired")
        expect(page.locator(".device")).to_contain_text("Retirement is permanent")
        assert node.signed == [("retirement", lap.site)]


def test_acknowledgements_of_a_retirement_and_relays_are_shown(browser: Browser) -> None:
    node = crowd(3)
    lost = msgspec.structs.replace(
        node.members_now[1], retired=True, acknowledged=("nas",), unacknowledged=("<b>shed",)
    )
    far = msgspec.structs.replace(node.members_now[2], linked=False, via="nas")
    node.members_now[1:3] = [lost, far]
    with Served(node) as served, visiting(browser, served) as (page, _):
        page.goto(f"{served.origin}/members?device={lost.site}")
        expect(page.locator(f"#member-{lost.site}")).to_contain_text("not yet acknowledged by <b>shed")
        expect(page.locator(".device dt:text-is('Acknowledged by') + dd")).to_have_text("nas")
        expect(page.locator(f"#member-{far.site}")).to_contain_text("through nas")


def tab_to(page: Page, name: str) -> None:
    """Press Tab until the named element has focus."""
    said = "document.activeElement.getAttribute('aria-label') || document.activeElement.textContent.trim()"
    for _ in range(60):
        if page.evaluate(said) == name:
            return
        page.keyboard.press("Tab")
    raise AssertionError(f"no key leads to {name}")


def test_role_vouch_and_deny_actions_reach_the_node(browser: Browser) -> None:
    node = crowd(3)
    nas = node.members_now[2]
    with Served(node) as served, visiting(browser, served) as (page, _):
        page.goto(f"{served.origin}/members?device={nas.site}")
        page.get_by_label("reader").check()
        page.get_by_role("button", name="Set role").click()
        expect(page.locator("#said")).to_have_text("nas (9e37a9ea) is now a reader.")
        page.get_by_role("button", name="Vouch again").click()
        expect(page.locator("#said")).to_have_text("This device vouched for nas (9e37a9ea).")
        page.get_by_text("Restore a device").click()
        page.get_by_role("textbox", name="Device").fill("ab" * 32)
        page.get_by_role("textbox", name="Name").fill("attic")
        asks(node)
        expect(page.locator(".digits")).to_be_visible()
        expect(page.get_by_role("textbox", name="Name")).to_have_value("attic")
        page.get_by_role("button", name="Vouch", exact=True).click()
        expect(page.locator("#said")).to_contain_text("This device vouched for")
        page.get_by_role("button", name="No, cancel pairing").click()
        expect(page.get_by_text("No device joined: declined here")).to_be_visible()
        expect(page.get_by_role("button", name="Pair again")).to_be_enabled()
        page.get_by_role("button", name="Pair again").press("Enter")
        expect(page.get_by_role("button", name="Close", exact=True)).to_be_focused()
        page.get_by_role("button", name="Close", exact=True).press("Enter")
        expect(page.locator("#said")).to_have_text("Nearby pairing is closed.")
        page.get_by_role("button", name="Deny phone").click()
        expect(page.get_by_role("heading", name="Allow phone to join?")).to_have_count(0)
        assert node.signed == [("role", nas.site, "reader"), ("vouch", nas.site, ""), ("vouch", "ab" * 32, "attic")]
        assert node.becomes[0].state == "denied"


def test_nearby_button_keeps_focus_if_an_update_precedes_the_response(browser: Browser) -> None:
    node = crowd(3)
    with Served(node) as served, visiting(browser, served) as (page, _):
        page.goto(f"{served.origin}/members")
        asks(node)
        page.get_by_role("button", name="No, cancel pairing").click()
        expect(page.get_by_role("button", name="Pair again")).to_be_enabled()
        close = page.get_by_role("button", name="Close", exact=True)

        def answer_late(route: Route) -> None:
            expect(page.locator(":focus")).to_have_count(0)  # the button is disabled meanwhile
            answer = route.fetch()
            expect(close).to_be_visible()
            route.fulfill(response=answer)

        page.route("**/nearby-open", answer_late)
        with page.expect_response("**/nearby-open"):
            page.get_by_role("button", name="Pair again").press("Enter")
        expect(close).to_be_focused()
        close.press("Enter")
        expect(page.locator("#said")).to_have_text("Nearby pairing is closed.")


def test_non_authority_sees_an_explanation_instead_of_forms(browser: Browser) -> None:
    node = Crowd([peer(0), peer(1)], own={"role": "reader", "seniority": None})
    node.members_now[1] = msgspec.structs.replace(node.members_now[1], role="authority", seniority=1)
    with Served(node) as served, visiting(browser, served) as (page, _):
        page.goto(f"{served.origin}/members?device={node.members_now[2].site}")
        why = "This device is a reader. Only authorities can add devices and set roles. Manage devices on lap."
        expect(page.get_by_text(why)).to_have_count(2)
        expect(page.locator("main form")).to_have_count(0)


def test_hostile_names_are_escaped(browser: Browser) -> None:
    node = Crowd([peer(0, name=HOSTILE), peer(1, name=HOSTILE)])
    asks(node, HOSTILE)
    node.members_now = [msgspec.structs.replace(each, by=HOSTILE, since_ms=2**63) for each in node.members_now]
    with Served(node) as served, visiting(browser, served, viewport={"width": 360, "height": 900}) as (page, _):
        page.goto(f"{served.origin}/members?device={node.members_now[1].site}")
        expect(page.get_by_role("heading", name="Allow </bdi><script>")).to_be_visible()
        page.get_by_role("button", name="Approve </bdi>").click()
        expect(page.locator("#said")).to_contain_text("</bdi><script>document.title=")
        expect(page.locator("#said")).to_contain_text("has joined.")
        assert page.title() == "Devices · desk · meshnode"
        assert page.locator("main script, main img, main [onerror]").count() == 0
        assert not overflows(page)


@pytest.mark.parametrize("scripts", [True, False], ids=["scripts", "none"])
def test_invite_is_withdrawn_and_a_stale_page_gets_an_error(browser: Browser, scripts: bool) -> None:
    node = crowd(1)
    elsewhere = OpenInviteView(id="ee" * 8, expires_ms=wall_ms() + 3_600_000, who=candidate("phone"))
    node.open_invites.append(elsewhere)
    options: dict[str, Any] = {"java_script_enabled": scripts}
    with (
        Served(node) as served,
        visiting(browser, served, **options) as (page, _),
        visiting(browser, served, java_script_enabled=False) as (other, late),
    ):
        page.goto(f"{served.origin}/members")
        page.get_by_role("button", name="Create invite").click()
        expect(page.locator("#invite-text")).to_be_visible()
        if not scripts:
            page.get_by_role("link", name="Back").click()
        other.goto(f"{served.origin}/members")
        expect(page.locator(f"#invite-{elsewhere.id}")).to_contain_text("waiting for approval")
        for tab in (page, other):
            tab.locator(f"#invite-{'01' * 8} summary").click()
        assert not scripts or violations(page) == []
        page.get_by_role("button", name="Withdraw invite").locator("visible=true").click()
        expect(page.get_by_text("Invite 01010101 was withdrawn.")).to_be_visible()
        if not scripts:
            page.get_by_role("link", name="Back").click()
        expect(page.locator(f"#invite-{'01' * 8}")).to_contain_text("withdrawn")
        expect(page.locator("#invite-text")).to_have_count(0)
        other.get_by_role("button", name="Withdraw invite").locator("visible=true").click()
        expect(other.get_by_text(f"no invite {'01' * 8} is open here")).to_be_visible()
        late.wrong = [text for text in late.wrong if "404" not in text]  # expected for a closed invite
        page.goto(f"{served.origin}/members")
        page.locator(f"#invite-{elsewhere.id} summary").click()
        page.get_by_role("button", name="Withdraw invite").locator("visible=true").click()
        expect(page.get_by_text("phone (")).to_contain_text("was denied")
        assert node.open_invites == []


@pytest.mark.slow
def test_page_loaded_right_after_an_action_shows_its_result(browser, monkeypatch):
    monkeypatch.setattr("meshnode.control.web.page_context.FRESH_S", 3600)
    with Served(crowd(1)) as served, visiting(browser, served, java_script_enabled=False) as (page, _):
        page.goto(f"{served.origin}/members")
        page.get_by_role("link", name="Manage lap").click()
        page.get_by_text("Retire…").click()
        page.get_by_role("button", name="Retire lap").click()
        page.get_by_role("link", name="Back").click()
        expect(page.locator(".device")).to_contain_text("Retirement is permanent")


def test_page_works_without_scripts_and_shows_an_invite_once(browser: Browser) -> None:
    node = crowd(1)
    node.company = ("nas (9e37a9ea)",)
    node.near = NearbyView(state="open", until_ms=wall_ms() + 65_500, addresses=["192.0.2.1:9"], announced="off")
    options: dict[str, Any] = {"java_script_enabled": False}
    with Served(node) as served, visiting(browser, served, **options) as (page, _):
        page.goto(f"{served.origin}/members")
        expect(page.locator(".countdown")).to_have_text(re.compile(r"1:0\d"))
        expect(page.locator(".command")).to_have_text("192.0.2.1:9")
        page.get_by_label("Valid for").select_option("1 hour")
        with page.expect_response("**/members/invite") as answer:
            page.get_by_role("button", name="Create invite").click()
        assert answer.value.headers["cache-control"] == "no-store"
        expect(page.locator("#invite-text")).to_contain_text("meshnode-invite:1abc")
        expect(page.get_by_role("button", name="Copy")).to_have_count(0)
        page.get_by_role("link", name="Back").click()
        expect(page.locator("#invites")).to_contain_text("expires in 1 h")
        assert "meshnode-invite:" not in page.content()
        assert node.ttls == [(3_600_000, False)]
        page.get_by_role("link", name="Manage lap").click()
        page.get_by_text("Retire…").click()
        page.get_by_role("button", name="Retire lap").click()
        expect(page.get_by_role("heading", name="Other devices would also be removed")).to_be_visible()
        page.get_by_role("button", name="Retire it and the devices it added").click()
        page.get_by_role("link", name="Back").click()
        expect(page.locator(".device")).to_contain_text("Retirement is permanent")


@pytest.mark.full("variants")
def test_page_with_fifty_members_stays_small_and_keeps_focus(browser: Browser) -> None:
    node = crowd(50)
    with Served(node) as served, visiting(browser, served) as (page, _):
        page.goto(f"{served.origin}/members")
        expect(page.locator("tbody tr")).to_have_count(51)
        assert len(page.content()) < 90_000
        page.get_by_role("link", name="Manage attic", exact=True).focus()
        node.members_now[1] = msgspec.structs.replace(node.members_now[1], linked=False)
        expect(page.locator("tbody tr").nth(1)).to_contain_text("disconnected")
        expect(page.get_by_role("link", name="Manage attic", exact=True)).to_be_focused()
