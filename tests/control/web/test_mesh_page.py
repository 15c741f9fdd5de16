"""The Overview and Connections pages in a real browser: layout, live updates, keyboard use and hostile names."""

import re
from pathlib import Path

import pytest
from playwright.sync_api import Browser, expect
from support.dashboard import MeshInMemory, Served, large_mesh, overflows, peer, violations, visiting
from support.nodes import COLUMNS, KEY, TABLE, loopback

from meshnode import Node
from meshnode.api.views.common import GroupView
from meshnode.control.web import live
from meshnode.control.web.pages import PAGES

HOSTILE = (
    "<script>document.title='owned'</script>",
    "\u202egnihton\u202c <img src=x onerror=alert(1)>",
    "{{ 7*7 }}'\"><svg onload=alert(1)>" + "x" * 10_000,
)


@pytest.fixture
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the refresh intervals."""
    monkeypatch.setattr(live, "TICK_S", 0.1)
    monkeypatch.setattr(live, "MIN_INTERVAL_S", 0.1)


@pytest.mark.parametrize(
    ("members", "width", "scheme"),
    [
        (3, 360, "light"),
        (3, 1600, "dark"),
        *(pytest.param(*each, marks=pytest.mark.full("variants")) for each in [(50, 360, "dark"), (20, 1600, "light")]),
    ],
)
def test_page_passes_the_audit_at_every_width_and_in_both_themes(
    browser: Browser, members: int, width: int, scheme: str
) -> None:
    options = {"viewport": {"width": width, "height": 900}, "color_scheme": scheme}
    with Served(large_mesh(members)) as served, visiting(browser, served, **options) as (page, _):
        expect(page.locator("#devices > li")).to_have_count(members)
        assert (violations(page), overflows(page)) == ([], False)
        page.get_by_role("link", name="Advanced").click()
        expect(page.locator("tbody tr")).to_have_count(members)
        expect(page.locator("svg.picture:visible")).to_have_count(1)
        assert violations(page) == []
        assert not overflows(page)


@pytest.mark.usefixtures("quick")
def test_real_node_changes_appear_without_a_reload(browser: Browser, tmp_path: Path) -> None:
    node = Node(tmp_path / "n", config=loopback(name="desk"))
    with Served(node) as served, visiting(browser, served) as (page, _):
        expect(page.locator(".node-name")).to_have_text("desk")
        expect(page.get_by_text("No other devices yet", exact=True)).to_be_visible()
        page.evaluate("window.stayed = true")
        served.do(node.add_table(TABLE, KEY, COLUMNS))
        served.do(node.put(TABLE, {"id": "n1"}, {"title": "Milk"}))
        expect(page.locator("#data > li")).to_have_text(re.compile(rf"{TABLE}\s+1 row\s+up to date"))
        assert page.evaluate("window.stayed")


@pytest.mark.usefixtures("quick")
def test_connection_changes_appear_live_and_keep_focus(browser: Browser) -> None:
    node = MeshInMemory([peer(0), peer(1)])
    with Served(node) as served, visiting(browser, served) as (page, _):
        state = page.locator(".state")
        expect(state).to_have_text("2 of 2 connected, up to date")
        link = page.get_by_role("link", name="lap")
        link.focus()
        node.changed(1, linked=False, opened_by_us=None)
        expect(state).to_have_text("1 of 2 connected, up to date")
        expect(page.locator(f"#peer-{peer(1).site}")).to_contain_text("offline")
        expect(link).to_be_focused()


@pytest.mark.usefixtures("quick")
def test_first_screen_shows_the_state_of_each_device(browser: Browser) -> None:
    held = GroupView(site="ab", name="tablet", table="photos", side="ahead")
    peers = [
        peer(0, transport="lan"),
        peer(1, behind=400),
        peer(2, linked=False, last_seen_ms=1_700_000_000_000),
        peer(3, stuck=True, note="stored delivery state cannot be read"),
        peer(4, groups_ahead=1, groups=[held]),
        peer(5, ahead=1, transport="relayed"),
        *map(peer, range(6, 10)),
    ]
    node = MeshInMemory(peers, waiting={"photos": 3}, events=100)
    with Served(node) as served, visiting(browser, served, viewport={"width": 1280, "height": 800}) as (page, _):
        row = {each.name: page.locator(f"#peer-{each.site}") for each in peers}
        for each in row.values():
            expect(each).to_be_in_viewport(ratio=1)
        expect(row["lap"]).to_contain_text("up to date")
        expect(row["phone"]).to_contain_text(re.compile(r"last seen \d+ days ago\s*offline"))
        expect(row["studio"]).to_contain_text(re.compile(r"stored delivery state cannot be read\s*stalled"))
        expect(row["tablet"]).to_contain_text(re.compile(r"3 changes waiting for table photos.*\s*tables differ"))
        node.changed(1, behind=100)
        node.said["events"] = 150
        expect(row["nas"]).to_contain_text(re.compile(r"100 changes to send \(75% done\)\s*syncing"))
        expect(row["nas"].get_by_role("progressbar")).to_have_js_property("position", 0.75)
        expect(row["attic"]).to_contain_text("50 new changes so far")
        for left, shown in (
            (800, "800 changes to receive (0% done)"),
            (200, "200 changes to receive (75% done)"),
        ):
            node.changed(0, incoming=left)
            expect(row[peers[0].name]).to_contain_text(shown)
        page.get_by_role("link", name="Advanced").click()
        expect(row["lap"]).to_contain_text("LAN")
        expect(row["attic"]).to_contain_text("relayed")


def test_a_long_list_of_problems_says_how_many_more_there_are(browser: Browser) -> None:
    node = MeshInMemory([peer(0)], waiting={f"table{number}": 1 for number in range(15)})
    with Served(node) as served, visiting(browser, served) as (page, _):
        expect(page.locator(".attention li").last).to_contain_text("And 3 more. Open Doctor")


def test_sync_is_requested_by_keyboard(browser: Browser) -> None:
    node = MeshInMemory([peer(0), peer(1, linked=False)])
    with Served(node) as served, visiting(browser, served) as (page, _):
        page.goto(served.origin + "/connections")
        page.keyboard.press("Tab")
        expect(page.get_by_role("link", name="Skip to content")).to_be_focused()
        page.keyboard.press("Enter")
        page.keyboard.press("Tab")
        expect(page.get_by_role("button", name="Request sync from every device")).to_be_focused()
        page.keyboard.press("Enter")
        expect(page.locator("#said")).to_have_text(
            "Asked 2 devices for everything; 1 of them will get the request after reconnecting."
        )
        expect(page.get_by_role("button", name="Request sync from every device")).to_be_focused()
        page.get_by_role("button", name="Request sync from lap").press("Enter")
        expect(page.locator("#said")).to_have_text("Asked 1 device for everything.")
        assert node.asked == [None, peer(0).site]


def test_success_message_disappears_after_twenty_seconds(browser: Browser) -> None:
    with Served(MeshInMemory([peer(0)])) as served, visiting(browser, served) as (page, _):
        page.clock.install()
        page.goto(served.origin + "/connections")
        page.get_by_role("button", name="Request sync from every device").click()
        expect(page.locator("#said")).to_have_text("Asked 1 device for everything.")
        page.mouse.move(0, 0)
        page.clock.fast_forward(19_000)
        expect(page.locator("#said")).to_have_text("Asked 1 device for everything.")
        page.clock.fast_forward(2_000)
        expect(page.locator("#said")).to_have_text("")


def test_retired_device_shows_a_warning_and_no_sync_button(browser: Browser) -> None:
    node = MeshInMemory([peer(0, behind=7)], retired=True)
    with Served(node) as served, visiting(browser, served) as (page, _):
        expect(page.locator(".attention-bad")).to_contain_text("This device is retired")
        expect(page.locator("#devices > li")).to_have_text(re.compile(r"lap\s+up to date"))
        page.goto(served.origin + "/connections")
        expect(page.get_by_role("button", name="Request sync")).to_have_count(0)


@pytest.mark.parametrize(("width", "scheme"), [(360, "dark"), (1600, "light")])
def test_access_denied_page_is_styled_and_accessible(browser: Browser, width: int, scheme: str) -> None:
    with Served(MeshInMemory()) as served:
        context = browser.new_context(viewport={"width": width, "height": 600}, color_scheme=scheme)  # type: ignore[arg-type]
        page = context.new_page()
        for path in ("/", "/enter?token=x"):
            page.goto(served.origin + path)
            expect(page.locator("main")).to_contain_text("run meshnode dashboard")
            ground = page.evaluate("getComputedStyle(document.documentElement).backgroundColor")
            assert ground == ("rgb(14, 17, 22)" if scheme == "dark" else "rgb(245, 246, 248)")
            assert violations(page) == []
            assert not overflows(page)
        context.close()


def test_page_reports_a_lost_connection(browser: Browser) -> None:
    with Served(MeshInMemory([peer(0)])) as served, visiting(browser, served) as (page, watch):
        expect(page.locator(".state")).to_have_text("1 of 1 connected, up to date")
        expect(page.get_by_role("alert")).to_be_hidden()
        watch.expects_loss = True
        served.stop()
        expect(page.get_by_role("alert")).to_contain_text("Not connected to the node.")
        expect(page.get_by_role("alert")).to_contain_text(re.compile(r"Last updated at \d\d:\d\d:\d\d UTC\S*\."))
        assert violations(page) == []


def test_open_page_reloads_after_a_new_login(browser: Browser) -> None:
    """The old cookie is invalid, because another program that took the port may have received it."""
    with Served(MeshInMemory([peer(0)])) as before, visiting(browser, before) as (page, watch):
        page.evaluate("window.stayed = true")
        watch.expects_loss = True
        before.stop()
        with Served(MeshInMemory([peer(0), peer(1)]), port=before.port) as served:
            expect(page.get_by_role("alert")).to_contain_text(
                "This session has ended: open meshnode from the application menu, or run meshnode "
                "--home /home/ada/mesh dashboard again"
            )
            tab = page.context.new_page()
            tab.goto(served.login_url())
            tab.wait_for_url(served.origin + "/")
            page.evaluate("dispatchEvent(new Event('focus'))")
            expect(page.locator(".state")).to_have_text("2 of 2 connected, up to date")
            expect(page.get_by_role("alert")).to_be_hidden()
            assert not page.evaluate("window.stayed")


@pytest.mark.usefixtures("quick")
def test_hidden_tab_closes_its_stream_and_reopens_it(browser: Browser) -> None:
    """Browsers allow six connections per host, so a seventh page would block forever."""
    node = MeshInMemory([peer(0)])
    with Served(node) as served, visiting(browser, served) as (page, watch):
        page.clock.install()
        page.reload()
        expect(page.locator(".state")).to_have_text("1 of 1 connected, up to date")
        look = "hidden => { Object.defineProperty(document, 'hidden', {value: hidden, configurable: true});"
        look += " document.dispatchEvent(new Event('visibilitychange')); }"
        with page.expect_event("requestfailed", lambda request: "/live" in request.url):
            page.evaluate(look, True)
            page.clock.fast_forward(21_000)
        expect(page.get_by_role("alert")).to_be_hidden()
        node.changed(0, linked=False)
        page.evaluate(look, False)
        expect(page.locator(".state")).to_have_text("0 of 1 connected")
        expect(page.get_by_role("alert")).to_be_hidden()
        watch.wrong = [text for text in watch.wrong if "[object Event]" not in text]  # htmx logs the closed stream


@pytest.mark.usefixtures("quick")
def test_hostile_names_are_escaped(browser: Browser) -> None:
    node = MeshInMemory([peer(at, name=name) for at, name in enumerate(HOSTILE)])
    with Served(node) as served, visiting(browser, served, viewport={"width": 360, "height": 900}) as (page, _):
        rows = page.locator("#devices > li")
        expect(rows.filter(has_text="<script>document.title=")).to_have_count(1)
        expect(rows.filter(has_text="\\u202egnihton\\u202c <img src=x")).to_have_count(1)
        expect(rows.filter(has_text="{{ 7*7 }}")).to_have_count(1)
        node.changed(0, behind=7)
        expect(rows.filter(has_text="7 changes to send")).to_have_count(1)
        assert page.title() == "Overview · desk · meshnode"
        assert page.locator("main script, main img, main [onload], main [onerror]").count() == 0
        assert len(page.content()) < 60_000
        assert not overflows(page)
        assert violations(page) == []


def test_every_page_has_a_keyboard_shortcut(browser: Browser) -> None:
    with Served(MeshInMemory([peer(0)])) as served, visiting(browser, served) as (page, _):
        expect(page.locator(".places a")).to_have_text(["Overview", "Conflicts", "Activity", "Settings", "Advanced"])
        tabs = {each.name: each.tab for each in PAGES}
        for each in (each for each in PAGES if each.key):
            page.keyboard.press("g")
            page.keyboard.press(each.key)
            expect(page.locator("h1")).to_have_text(each.title)
            expect(page.locator(".places [aria-current=page]")).to_have_text(tabs[each.under or each.name])
        page.keyboard.press("?")
        expect(page.get_by_role("dialog")).to_be_visible()
        assert violations(page) == []
        page.get_by_label("Disable shortcuts").check()
        page.keyboard.press("Escape")
        page.keyboard.press("g")
        page.keyboard.press("m")
        expect(page.locator("h1")).to_have_text(PAGES[-1].title)


def test_chosen_theme_persists(browser: Browser) -> None:
    with Served(MeshInMemory()) as served, visiting(browser, served, color_scheme="light") as (page, _):
        theme = page.get_by_role("button", name="Theme")
        ground = "getComputedStyle(document.documentElement).backgroundColor"
        light = page.evaluate(ground)
        theme.click()
        theme.click()
        expect(theme).to_have_text("Theme: dark")
        dark = page.evaluate(ground)
        page.reload()
        assert (page.evaluate(ground), dark == light) == (dark, False)
