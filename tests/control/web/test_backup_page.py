"""The Backup page of a real node, in a real browser."""

import sqlite3
import threading
from contextlib import closing
from pathlib import Path

from playwright.sync_api import expect
from support.dashboard import Served, look, overflows, violations, visiting
from support.nodes import PATIENCE_S, TABLE, loopback
from support.separate import separate, write

from meshnode import Node, open_database, restore
from meshnode.recovery.backup import backup

SECRET = "correct horse battery"


def submit(page, file, passphrase="", repeated=""):
    page.get_by_label("New file").fill(str(file))
    page.get_by_label("Passphrase", exact=True).fill(passphrase)
    page.get_by_label("Repeat the passphrase").fill(repeated)
    page.get_by_role("button", name="Back up").click()


def test_a_backup_shows_progress_and_can_be_restored(browser, tmp_path, monkeypatch):
    node, file, taken = separate(tmp_path / "desk"), tmp_path / "<b>desk.backup", tmp_path / "taken"
    taken.write_text("mine")
    may_verify, read_back = threading.Event(), backup._read_back
    monkeypatch.setattr(backup, "_read_back", lambda *arguments: may_verify.wait(PATIENCE_S) and read_back(*arguments))
    with Served(node) as served, visiting(browser, served, viewport={"width": 360, "height": 800}) as (page, watch):
        served.do(write(node, a="Milk"))
        page.get_by_role("link", name="Settings", exact=True).click()
        page.get_by_role("link", name="Back up this device").click()
        watch.expects_loss = True  # the browser logs the refused requests
        for path, repeated, error in (
            ("desk.backup", SECRET, "enter a full path"),
            (taken, SECRET, "already exists"),
            (tmp_path / "unplugged" / "desk.backup", SECRET, "unplugged"),
            (node.home.path / "desk.backup", SECRET, "choose a folder outside"),
            (file, "another", "passphrases differ"),
        ):
            submit(page, path, SECRET, repeated)
            expect(page.locator("#said")).to_contain_text(error)
        assert (taken.read_text(), file.exists()) == ("mine", False)

        submit(page, file, SECRET, SECRET)
        expect(page.get_by_role("progressbar", name="Writing")).to_be_visible()
        page.reload()  # the backup goes on
        submit(page, tmp_path / "second.backup", SECRET, SECRET)
        expect(page.locator("#said")).to_contain_text("already being written")
        may_verify.set()
        expect(page.locator("#last-backup")).to_contain_text(str(file))
        assert (violations(page), overflows(page)) == ([], False)
    assert restore(file, tmp_path / "new", passphrase=SECRET).encrypted
    with closing(open_database(tmp_path / "new")) as db:
        assert db.execute(f"SELECT title FROM {TABLE}").fetchall() == [("Milk",)]


def test_an_unencrypted_backup_must_be_chosen_and_lacks_the_recovery_key(browser, tmp_path):
    node, file = separate(tmp_path / "desk"), tmp_path / "desk.backup"
    with Served(node) as served, visiting(browser, served) as (page, watch):
        page.goto(f"{served.origin}/backup")
        watch.expects_loss = True  # the browser logs the refused request
        submit(page, file)
        expect(page.locator("#said")).to_contain_text("enter a passphrase")
        assert not file.exists()

        page.get_by_label("Back up without a passphrase").check()
        submit(page, file)
        expect(page.locator("#said")).to_contain_text("written and verified")
        expect(page.locator("#last-backup")).to_contain_text("The recovery key is left out")
    assert node.home.recovery_key().seed not in file.read_bytes()


def test_the_last_backup_is_known_after_a_restart_and_its_folder_is_suggested(browser, tmp_path):
    node, folder = separate(tmp_path / "desk"), tmp_path / "usb"
    folder.mkdir()
    with Served(node) as served:
        served.do(node.backup(folder / "desk.backup"))
    with Served(Node(tmp_path / "desk", config=loopback())) as served, visiting(browser, served) as (page, _):
        page.goto(f"{served.origin}/backup")
        expect(page.locator("#last-backup")).to_contain_text(str(folder / "desk.backup"))
        assert Path(page.get_by_label("New file").input_value()).parent == folder
        page.locator("#last-backup").scroll_into_view_if_needed()
        look(page, "last-backup")


def test_a_missing_database_is_named_even_without_javascript(browser, tmp_path):
    node, path = separate(tmp_path / "desk"), tmp_path / "app.db"
    with closing(sqlite3.connect(path)) as db:
        db.execute("CREATE TABLE notes (id TEXT PRIMARY KEY NOT NULL, title TEXT)")
    with Served(node) as served, visiting(browser, served, java_script_enabled=False) as (page, _):
        served.do(node.adopt_file(path, whole=False))
        path.unlink()
        page.goto(f"{served.origin}/backup")
        submit(page, tmp_path / "desk.backup", SECRET, SECRET)
        expect(page.locator("main")).to_contain_text(f"The backup lacks {path}")
        page.get_by_role("link", name="Back").click()
        expect(page.locator("#last-backup")).to_contain_text("app.db is not included")
