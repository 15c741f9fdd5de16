"""The whole files whose header release 0.4.0 has altered are repaired after the upgrade, with their later edits."""

import sqlite3
from contextlib import closing

import pytest
from support.whole_files import SCHEMA, execute, notes, preallocate, query

from compat.builds import RELEASE_0_4_0, Device

pytestmark = pytest.mark.needs("git", "tar")

WAL = f"PRAGMA journal_mode = WAL; {SCHEMA}"
INTACT = [("ok",)]


def save(path, body):
    """Add a note as an application that preallocates space."""
    preallocate(execute(path, f"INSERT INTO note VALUES ('{body}')"))


@pytest.mark.parametrize("edits", [[], ["one"], ["one", "x" * 9000]], ids=["header only", "padded", "stray pages"])
def test_an_upgrade_repairs_a_file(build_of, tmp_path, edits):
    old, new = Device(tmp_path / "home", build_of(RELEASE_0_4_0)), Device(tmp_path / "home")
    path = execute(tmp_path / "app.db", WAL)
    old.run("init"), old.run("adopt", path, "--whole")
    save(path, "reverted")
    old.run("revert", old.json("history")[-1]["id"], "--yes")
    for body in edits:
        save(path, body)
    old.run("history")
    assert old.json("status")["files"][0]["state"] == ("paused" if edits else "up to date")
    assert "replace" not in new.json("status")["files"][0]["problem"]  # that would discard the edits
    with closing(sqlite3.connect(path)) as app:
        app.execute("SELECT * FROM note").fetchall()
        checked = new.attempt("check")
        assert (checked.code != 0, "once the application is closed" in checked.out + checked.err) == (True, True)

    with new.running():
        new.run("wait", "--timeout", 60)
    assert new.json("status")["files"][0]["own_state"] == "up to date"
    save(path, "after")
    assert (query(path, "PRAGMA integrity_check"), notes(path)) == (INTACT, [*edits, "after"])
    new.run("check")


def test_a_version_from_the_release_does_not_damage_a_file(build_of, tmp_path):
    new, old = Device(tmp_path / "new"), Device(tmp_path / "old", build_of(RELEASE_0_4_0))
    ours, theirs = execute(tmp_path / "new.db", WAL), tmp_path / "old.db"
    new.run("init", "--name", "new")
    with new.running() as address:
        old.run("join", new.json("invite")["invite"], "--yes", "--name", "old")
        new.run("adopt", ours, "--whole"), old.run("adopt", theirs, "--whole")
        with old.running(address):
            for path in (None, ours, theirs, ours):
                if path is ours:
                    save(ours, "new")
                    assert query(ours, "PRAGMA integrity_check") == INTACT
                elif path:  # without padding, which would pause it there
                    execute(theirs, "INSERT INTO note VALUES ('old')")
                for device in (new, old, new):
                    device.run("wait", "--timeout", 60)
    assert notes(ours) == notes(theirs) == ["new", "old", "new"]
