"""The Notices and Doctor pages in a real browser."""

import asyncio
from typing import Any

import pytest
from playwright.sync_api import Browser, expect
from support.cases import CasesInMemory, notice
from support.dashboard import Served, overflows, violations, visiting

from meshnode.control.web import live
from meshnode.control.web.doctor_runner import NAMES
from meshnode.control.web.guard import SESSION_IDLE_S

HOSTILE = "<script>document.title='owned'</script>\u202egnihton <img src=x onerror=alert(1)>\x00"
LONG = HOSTILE + "x" * 1_000_000


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the refresh intervals."""
    monkeypatch.setattr(live, "TICK_S", 0.1)
    monkeypatch.setattr(live, "MIN_INTERVAL_S", 0.05)


@pytest.fixture
def crowded() -> CasesInMemory:
    """Return a node with hostile content in every displayed field."""
    book = [notice(1), notice(2, HOSTILE, site="", table=HOSTILE, sample=LONG[:16_000])]
    book += [notice(number, "joined", sample=HOSTILE) for number in range(3, 60)]
    node = CasesInMemory(book)
    node.told = {"links": ("fail", LONG), "clock": ("warn", HOSTILE)}
    return node


@pytest.mark.parametrize(
    ("width", "scheme"), [(360, "dark"), pytest.param(1600, "light", marks=pytest.mark.full("variants"))]
)
def test_hostile_content_is_escaped_and_pages_pass_the_audit(
    browser: Browser, crowded: CasesInMemory, width: int, scheme: str
) -> None:
    options: dict[str, Any] = {"viewport": {"width": width, "height": 900}, "color_scheme": scheme}
    with Served(crowded) as served, visiting(browser, served, **options) as (page, _):
        origin = page.url
        for name in ("notices", "doctor"):
            page.goto(origin + name)
            expect(page.locator("main").get_by_text("<script>document.title=").first).to_be_visible()
            assert "owned" not in page.title()
            assert page.locator("main script, main img, main [onerror]").count() == 0
            assert len(page.content()) < 120_000
            assert not overflows(page)
            assert violations(page) == []


def test_notices_appear_live_and_can_be_acknowledged(browser: Browser) -> None:
    node = CasesInMemory(notices=[*(notice(number, "joined") for number in range(50, 80)), notice(90)])
    with Served(node) as served, visiting(browser, served) as (page, _):
        page.goto(page.url + "notices")
        expect(page.locator(".notice")).to_have_count(20)
        node.book.insert(0, notice(7, "bad-signature", sample="an event at 1-0"))
        served.do(ring(node))
        first = page.locator(".notice").first
        expect(first).to_contain_text("Changes with an invalid signature")
        expect(first).to_contain_text("7 times")
        expect(page.locator(".notice")).to_have_count(20)
        page.get_by_role("button", name="Acknowledge notice 7: Changes with an invalid signature, lap").press("Enter")
        expect(page.locator("#said")).to_contain_text("Notice 7 acknowledged")
        expect(page.locator("#notice-50")).to_be_focused()
        page.get_by_role("link", name="A device joined").click()
        page.get_by_role("button", name="Acknowledge this kind").click()
        expect(page.locator("#said")).to_contain_text("30 notices acknowledged.")
        expect(page.get_by_text("No new notices", exact=True)).to_be_visible()


async def ring(node: CasesInMemory) -> None:
    node.rang.set()


def test_doctor_runs_once_for_all_pages_and_shows_progress(browser: Browser) -> None:
    node = CasesInMemory()
    node.told = {"mdns": ("warn", "nobody is heard"), "links": ("fail", "0 of 1 connected")}
    node.hold = asyncio.Event()
    with Served(node) as served, visiting(browser, served) as (page, _):
        for _each in range(5):
            page.goto(served.origin + "/doctor")
        expect(page.locator(".progress")).to_contain_text(f"0 of {len(NAMES)}, checking home")
        page.get_by_role("button", name="Run all again").click()
        expect(page.locator("#said")).to_contain_text("already running")
        assert node.looked_at == [["home"]]
        served.do(release(node))
        expect(page.locator(".summary")).to_have_text(f"{len(NAMES)} checks: 1 fail, 1 warn, {len(NAMES) - 2} pass.")
        assert node.looked_at == [[name] for name in NAMES]
        expect(page.locator(".check h3").first).to_have_text("links")
        expect(page.locator(".check h3").nth(1)).to_have_text("mdns")
        expect(page.get_by_role("link", name="Open Overview")).to_be_visible()
        node.told["mdns"] = ("pass", "heard")
        again = page.get_by_role("button", name="Run again: mdns")
        again.press("Enter")
        expect(page.locator(".summary")).to_have_text(f"{len(NAMES)} checks: 1 fail, 0 warn, {len(NAMES) - 1} pass.")
        expect(again).to_be_focused()
        assert node.looked_at[len(NAMES) :] == [["mdns"]]


async def release(node: CasesInMemory) -> None:
    assert node.hold is not None
    node.hold.set()


def test_expired_session_is_reported_on_an_open_page(browser: Browser, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(live, "ALIVE_S", 0.1)
    clock = [0.0]
    with Served(CasesInMemory(), clock=lambda: clock[0]) as served, visiting(browser, served) as (page, watch):
        expect(page.locator(".state")).to_have_text("1 of 1 connected, up to date")
        page.goto(served.origin + "/connections")
        watch.expects_loss = True
        clock[0] += SESSION_IDLE_S
        expect(page.get_by_role("alert")).to_contain_text(
            "This session has ended: open meshnode from the application menu, or run meshnode "
            "--home /home/ada/mesh dashboard again."
        )
        page.get_by_role("button", name="Request sync from every device").click()
        expect(page.locator("#said")).to_have_text(
            "This session has ended: open meshnode from the application menu, or run meshnode dashboard again."
        )
        assert violations(page) == []
