"""Two new devices in the dashboard, with no command but `up` and `dashboard`.

With MESHNODE_SCREENSHOTS set to a folder, the test saves each page there at two widths.
"""

import re
import subprocess
import sys
from contextlib import ExitStack, contextmanager

from playwright.sync_api import expect
from support.command import TIMEOUT_S, environment
from support.cookbook import CLASHES, ROWS, SCHEMA, column, execute
from support.dashboard import SCREENS, look, violations, visiting
from support.nodes import free_port

SERVINGS = "SELECT servings FROM recipes WHERE title = 'Soup'"
INGREDIENTS = "SELECT name FROM ingredients"
# Only the Advanced tab may use the protocol's words. No step of this test needs a command.
JARGON = re.compile(r"\b(sites?|groups?|frontier|horizon|watermark|(with)?held|members|events?|meshnode --home)\b")


class DashboardUser:
    """A node in its own process, an application's database, and the user's browser."""

    def __init__(self, browser, folder, name):
        self.name, self.home, self.database = name, folder / name, folder / f"{name}-cookbook.db"
        self._browser, self._port, self._running = browser, free_port(), ExitStack()

    def __enter__(self):
        return self

    def __exit__(self, *error):
        return self._running.__exit__(*error)

    def start(self):
        self._running.enter_context(self._up())
        self.page, _ = self._running.enter_context(visiting(self._browser, self))

    def stop(self):
        self._running.close()

    @contextmanager
    def _up(self):
        options = ["--name", self.name, "--listen", "127.0.0.1", "--port", str(self._port), "--no-mdns"]
        command = [sys.executable, "-m", "meshnode", "--home", self.home, "up", *options]
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True, env=environment()) as process:
            try:
                assert any(" is up " in line for line in process.stderr)
                yield
            finally:
                process.terminate()
                process.communicate(timeout=TIMEOUT_S)

    def login_url(self):
        command = [sys.executable, "-m", "meshnode", "--home", self.home, "dashboard", "--no-browser"]
        return subprocess.check_output(command, text=True, env=environment(), timeout=TIMEOUT_S).strip()

    def open(self, tab):
        self.page.locator(".places").get_by_role("link", name=tab).click()

    def follow(self, link):
        self.page.get_by_role("link", name=link).first.click()

    def press(self, button):
        self.page.get_by_role("button", name=button).click()

    def shows(self, text, where="main"):
        expect(self.page.locator(where)).to_contain_text(text)

    def look(self, name):
        look(self.page, name)
        assert not JARGON.findall(self.page.locator("main").inner_text()), name


def test_from_first_start_to_undo(browser, tmp_path):
    with DashboardUser(browser, tmp_path, "desk") as desk, DashboardUser(browser, tmp_path, "lap") as lap:
        desk.start()
        lap.start()
        pair(desk, lap)
        add_database(desk, lap)
        set_sync_folder(desk, lap, tmp_path / "stick")
        work_apart(desk, lap)
        decide(lap)
        undo(lap)

        desk.start()
        desk.open("Activity")
        expect(desk.page.locator("#activity tbody tr").first).to_contain_text(re.compile(r"lap.*added\s+“Bread", re.S))
        desk.open("Overview")
        desk.shows("1 of 1 connected, up to date", ".state")
        desk.look("up-to-date")
        for each in (desk, lap):
            assert column(each.database, SERVINGS) == [6]
            assert column(each.database, INGREDIENTS) == ["flour", "lettuce", "yeast"]
        visit_other_pages(desk)


def pair(desk, lap):
    lap.look("first-start")
    assert violations(lap.page) == []
    desk.follow("Add a device")
    desk.press("Start pairing")
    address = desk.page.locator(".command").inner_text()
    desk.look("add-a-device")
    lap.follow("Join a mesh")
    lap.page.get_by_label("Name or address").fill(address)
    lap.press("Pair")
    expect(lap.page.locator(".digits")).to_have_text(desk.page.locator(".digits").inner_text())
    lap.look("digits")
    assert violations(lap.page) == []
    for each in (desk, lap):
        each.press("Yes, they match")
    lap.shows("has joined the mesh of desk")
    expect(lap.page.locator(".digits")).to_have_count(0)
    lap.look("joined")
    for each in (desk, lap):
        each.open("Overview")
        each.shows("up to date", "#devices")


def add_database(desk, lap):
    execute(desk.database, SCHEMA, ROWS)
    execute(lap.database, SCHEMA, "INSERT INTO recipes (title) VALUES ('Example')")
    for each, link in ((desk, "Add a database"), (lap, "Add here")):
        each.follow(link)
        each.page.get_by_label("Database file").fill(str(each.database))
        each.look("add-a-database")
        each.press("Preview")
        if each is lap:
            each.page.get_by_label("New: the application has just created it").check()
        else:
            each.look("choice")
            each.page.get_by_role("radio", name="Rows").check()
            each.press("Continue")
        each.look("preview")
        each.press("Adopt")
        each.shows("up to date", ".database .badge")
    lap.look("databases")
    assert column(lap.database, "SELECT title FROM recipes") == ["Bread", "Curry", "Pancakes", "Pizza", "Salad", "Soup"]


def set_sync_folder(desk, lap, folder):
    folder.mkdir()
    for each in (desk, lap):
        each.open("Settings")
        each.page.get_by_label("Sync folder").fill(str(folder))
        each.press("Save")
        each.shows("Sync folder: in effect now.", "#said")
    lap.look("settings")


def work_apart(desk, lap):
    """Edit one value on both devices. They never run together meanwhile, so only the folder can carry the edit."""
    lap.stop()
    for each, statement in zip((desk, lap), CLASHES["Soup"], strict=True):
        execute(each.database, statement)
    desk.open("Overview")
    desk.shows("1 change left in the folder", "#devices")
    desk.stop()
    lap.start()


def decide(lap):
    lap.shows("1 conflict to decide")
    lap.look("needs-attention")
    lap.page.get_by_role("list", name="Needs attention").get_by_role("link", name="Conflicts").click()
    lap.look("conflict")
    lap.press("desk's version")
    lap.shows("No unresolved conflicts")


def undo(lap):
    lap.open("Activity")
    execute(lap.database, "DELETE FROM recipes WHERE title = 'Bread'")
    lap.shows("deleted", "#activity")
    lap.look("activity")
    lap.follow("Undo…")
    lap.look("undo")
    lap.press("Revert 3 rows")
    lap.shows("3 restored", "#said")


def visit_other_pages(desk):
    for name, link in (("rows", "recipes"), ("row", "1")):
        desk.page.set_viewport_size(SCREENS["phone"])  # its sections start folded
        desk.page.get_by_role("link", name=link, exact=True).click()
        desk.look(name)
    desk.open("Overview")
    desk.page.locator("#devices a").click()
    desk.look("device")
    desk.open("Advanced")
    for title in ("Connections", "Doctor", "Notices", "Tables", "Events", "All settings"):
        desk.page.locator(".sections").get_by_role("link", name=title).click()
        expect(desk.page.locator("h1")).to_have_text(title)
        look(desk.page, f"advanced-{title}")
