"""Daily use with no command after `service install`: real nodes that the menu entry starts, and a real browser.

With MESHNODE_SCREENSHOTS set to a folder, the tests save each page there at two widths.
"""

import shlex
import socket
import sys
from contextlib import ExitStack, closing

import pytest
from playwright.sync_api import expect
from support.dashboard import TIMEOUT_MS, look, violations
from support.desktop import Desktop
from support.nodes import free_port
from support.user_systemd import unit_properties, user_systemd
from support.waiting import wait_until
from support.whole_files import execute, query

from meshnode.home.config_file import load_config

pytestmark = pytest.mark.needs("linux", "/proc", "gio")

PLACES = """
    PRAGMA journal_mode = WAL;
    CREATE TABLE moz_places (id INTEGER PRIMARY KEY, url TEXT);
    CREATE TABLE moz_bookmarks (id INTEGER PRIMARY KEY, fk INTEGER, title TEXT);
"""


class User:
    """One device's desktop, with a page that shows whatever its menu entry opens."""

    def __init__(self, browser, desktop):
        self.desktop, self.context = desktop, browser.new_context()
        self.context.set_default_timeout(2 * TIMEOUT_MS)
        self.page, self.errors = self.context.new_page(), []
        self.page.on("pageerror", self.errors.append)

    def close(self):
        self.context.close()

    def open_from_menu(self):
        self.page.goto(self.desktop.launch(), wait_until="commit")
        self.page.wait_for_url("http://127.0.0.1:*/~*/")

    def open(self, tab):
        self.page.locator(".places").get_by_role("link", name=tab).click()

    def follow(self, link):
        self.page.get_by_role("link", name=link).first.click()

    def press(self, button):
        self.page.get_by_role("button", name=button).click()

    def shows(self, text, where="main"):
        expect(self.page.locator(where)).to_contain_text(text, timeout=2 * TIMEOUT_MS)


@pytest.fixture
def new_user(browser, tmp_path, monkeypatch):
    with ExitStack() as stack:

        def create(name):
            user = User(browser, stack.enter_context(Desktop(tmp_path, name)))
            stack.callback(user.close)
            user.desktop.install(monkeypatch)
            user.open_from_menu()
            return user

        yield create


class Firefox:
    """The two files of a profile. The tests in tests/applications run Firefox itself."""

    def __init__(self, folder, *titles):
        folder.mkdir(parents=True)
        self.places, self.icons = folder / "places.sqlite", folder / "favicons.sqlite"
        execute(self.places, PLACES)
        for path in (self.icons, folder / "cookies.sqlite"):
            execute(path, "CREATE TABLE items (name TEXT)")
        self._stamp = self._stamp_now()
        for title in titles:
            self.bookmark(title)

    def _stamp_now(self):
        return self.places.stat().st_ino, self.places.stat().st_mtime_ns

    def bookmark(self, title):
        execute(
            self.places,
            f"""ATTACH '{self.icons}' AS icons; BEGIN IMMEDIATE;
            INSERT INTO moz_places (url) VALUES ('https://example.org/{title}');
            INSERT INTO moz_bookmarks (fk, title) VALUES (last_insert_rowid(), '{title}');
            INSERT INTO items VALUES ('{title}'); COMMIT""",
        )
        self._stamp = self._stamp_now()

    def gets(self, *titles):
        wait_until(lambda: self._stamp_now() != self._stamp)  # opening the file would keep the node from replacing it
        rows = [(title,) for title in titles]
        wait_until(lambda: query(self.places, "SELECT title FROM moz_bookmarks") == rows)
        wait_until(lambda: query(self.icons, "SELECT name FROM items") == rows)
        self._stamp = self._stamp_now()


def test_from_the_menu_to_going_back(new_user):
    desk, lap = new_user("desk"), new_user("lap")
    on_desk = Firefox(desk.desktop.user / ".mozilla/firefox/k3x9.default-esr", "Recipes")
    on_lap = Firefox(lap.desktop.user / "snap/firefox/common/.mozilla/firefox/p7q2.default")
    pair(desk, lap)
    add_firefox(desk, lap)
    on_lap.gets("Recipes")

    on_lap.bookmark("Trains")  # a turn
    on_desk.gets("Recipes", "Trains")
    for each in (desk, lap):
        each.open("Overview")
        each.shows("You may open it here", "#data")
    expect(desk.page.locator("#data a")).to_have_text("Firefox")
    desk.shows("'desk' (")  # the only authority has the name in config.toml, not the computer's
    look(desk.page, "menu-overview")

    lap.press("Pause syncing")
    lap.shows("Resume syncing")
    look(lap.page, "menu-paused")
    on_desk.bookmark("Holiday")
    on_lap.bookmark("Taxes")
    lap.press("Resume syncing")
    lap.shows("1 conflict to decide")
    lap.open("Conflicts")
    lap.shows("Firefox", ".case")
    lap.shows("Holiday", ".case")
    look(lap.page, "menu-conflict")
    lap.press("Keep the version from desk")
    lap.shows("No unresolved conflicts")
    on_lap.gets("Recipes", "Trains", "Holiday")

    lap.open("Activity")
    lap.shows("Firefox", "#activity")
    look(lap.page, "menu-activity")
    lap.page.locator("#activity tbody tr").last.get_by_role("link", name="Bring back").click()
    lap.shows("Firefox", "#preview")
    look(lap.page, "menu-going-back")
    lap.press("Revert 1 file")
    for each in (on_lap, on_desk):
        each.gets("Recipes")
    assert desk.errors + lap.errors == []


def pair(desk, lap):
    desk.follow("Add a device")
    desk.press("Start pairing")
    lap.follow("Join a mesh")
    lap.page.get_by_label("Name or address").fill(desk.page.locator(".command").inner_text())
    lap.press("Pair")
    for each in (desk, lap):
        each.press("Yes, they match")
    lap.shows("has joined the mesh of desk")


def add_firefox(desk, lap):
    desk.open("Overview")
    desk.follow("Add a database")
    desk.shows("Bookmarks and history", "#found")
    look(desk.page, "menu-applications")
    assert violations(desk.page) == []
    desk.follow("Add Firefox")
    desk.shows("favicons.sqlite", "#preview")
    expect(desk.page.locator("#preview")).not_to_contain_text("cookies.sqlite")
    look(desk.page, "menu-preview")
    desk.press("Adopt")
    desk.shows("Syncing Firefox", "#said")

    lap.open("Overview")
    lap.shows("Firefox is on desk")
    lap.follow("Add here")
    lap.follow("Add Firefox")
    lap.page.get_by_label("New or out of date").check()
    look(lap.page, "menu-second-preview")
    lap.press("Adopt")
    lap.shows("up to date", ".database .badge")
    expect(lap.page.locator(".database h2").first).to_have_text("Firefox")


def test_restarting_and_restoring(new_user, tmp_path):
    desk = new_user("desk")
    pid = desk.desktop.pid
    desk.open("Settings")
    desk.page.get_by_label("Device name").fill("study")
    desk.press("Save")
    desk.shows("to apply: “Device name”", "#restart")
    look(desk.page, "menu-restart")
    desk.press("Restart now")
    desk.shows("study", ".node-name")  # the page has reloaded, and is still signed in
    expect(desk.page.locator("#restart")).to_have_count(0)

    with socket.create_server(("127.0.0.1", 0)) as taken:
        desk.follow("All settings")
        desk.page.get_by_label("dashboard_port").fill(str(taken.getsockname()[1]))
        desk.press("Save")
        desk.press("Restart now")
        desk.shows("could not start, so it has set “Dashboard port” back")
    expect(desk.page.locator("#said")).to_be_empty()
    look(desk.page, "menu-restart-failed")
    assert (load_config(desk.desktop.config).dashboard_port, desk.desktop.pid) == (0, pid)

    back_up_and_restore(desk)


@pytest.mark.needs("root", "cgroups", "unshare", "/lib/systemd/systemd")
def test_restarting_and_restoring_under_systemd(browser, tmp_path):
    with Desktop(tmp_path, "desk") as desktop, user_systemd(desktop), closing(User(browser, desktop)) as desk:
        desktop.run(sys.executable, "-m", "meshnode", "service", "install")
        pid = desktop.pid
        assert unit_properties(desktop)["MainPID"] == str(pid)

        desk.open_from_menu()
        desk.open("Settings")
        desk.page.get_by_label("Device name").fill("study")
        desk.press("Save")
        desk.press("Restart now")
        desk.shows("study", ".node-name")
        unit = unit_properties(desktop)
        assert (unit["ActiveState"], unit["SubState"], unit["MainPID"]) == ("active", "running", str(pid))

        back_up_and_restore(desk)
        unit = unit_properties(desktop)
        assert (unit["ActiveState"], unit["NRestarts"]) == ("active", "0")
        assert unit["MainPID"] == str(desktop.pid) != str(pid), "the menu entry has started it through systemd"


def back_up_and_restore(desk):
    """Follow the Backup page's steps on a device named "study"."""
    desk.open("Settings")
    desk.follow("Back up this device")
    desk.page.get_by_label("Back up without a passphrase").check()
    desk.press("Back up")
    desk.shows("written and verified", "#said")
    look(desk.page, "menu-backup")
    (backup,) = desk.desktop.user.glob("*.backup")
    desk.desktop.config.write_text(desk.desktop.config.read_text().replace("study", "later"))
    for command in desk.page.locator("#restore code").all_inner_texts()[:2]:
        words = shlex.split(command.replace("FILE", str(backup)))
        desk.desktop.run(sys.executable, "-m", *words)
    desk.open_from_menu()
    desk.shows("study", ".node-name")
    assert desk.errors == []


def test_the_page_follows_the_dashboard_to_a_new_port(new_user):
    desk, port = new_user("desk"), free_port()
    desk.open("Settings")
    desk.follow("All settings")
    desk.page.get_by_label("dashboard_port").fill(str(port))
    desk.press("Save")
    former_url, requests = desk.page.url, []
    desk.page.on("request", lambda request: requests.append(request))
    desk.press("Restart now")
    desk.page.wait_for_url(f"http://127.0.0.1:{port}/~*/")
    desk.shows("desk", ".node-name")
    reloads = [each for each in requests if each.is_navigation_request() and each.url == former_url]
    assert len(reloads) == 1, "a second reload cancels the first"
    assert desk.errors == []
