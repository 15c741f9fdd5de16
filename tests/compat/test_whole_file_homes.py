"""Whole files continue from where 0.3.0 has left them, and those whose header 0.4.0 has altered are repaired."""

import sqlite3
from contextlib import closing

import msgspec
import pytest
from support.whole_files import notes, query

from compat.builds import Device
from compat.whole_file_homes import EDITS_AFTER_ALTERATION, save
from meshnode.util.file_birth import birth_of

pytestmark = pytest.mark.slow


def keep_identity(home, written_birth):
    """Make the unpacked file count as the one that the release knew, as after an upgrade in place."""
    old, new = (msgspec.msgpack.encode(birth) for birth in (written_birth, birth_of(home / "app.db")))
    with closing(sqlite3.connect(home / "meshnode.db")) as store, store:
        for name, value in store.execute("SELECT * FROM meshnode_meta WHERE typeof(value) = 'blob'").fetchall():
            store.execute("UPDATE meshnode_meta SET value = ? WHERE name = ?", (value.replace(old, new), name))


@pytest.mark.parametrize(
    ("left", "expected", "versions"),
    [("idle", ["one"], 2), ("edited", ["one", "two"], 3), ("before-rename", [], 3), ("after-rename", [], 3)],
)
def test_a_file_continues_from_where_release_0_3_0_has_left_it(unpack, tmp_path, left, expected, versions):
    written, device = unpack("interrupted-files")[left], Device(tmp_path / left)
    keep_identity(device.home, written["birth"])
    device.run("compact")  # a command that only reads leaves a home of an earlier format as it is
    assert len(device.json("history")) == versions
    assert device.json("status")["files"][0]["own_state"] == "up to date"
    assert notes(device.home / "app.db") == expected
    device.run("history", written["second"], "--save", tmp_path / "saved.db")
    assert notes(tmp_path / "saved.db") == ["one"]


@pytest.mark.parametrize(("left", "edits"), EDITS_AFTER_ALTERATION.items(), ids=EDITS_AFTER_ALTERATION)
def test_a_file_that_release_0_4_0_has_altered_is_repaired(unpack, tmp_path, left, edits):
    written, device = unpack("altered-files")[left], Device(tmp_path / left)
    keep_identity(device.home, written["birth"])
    path = device.home / "app.db"
    assert "replace" not in device.json("status")["files"][0]["problem"]  # that would discard the edits
    with closing(sqlite3.connect(path)) as app:
        app.execute("SELECT * FROM note").fetchall()
        checked = device.attempt("check")
    assert checked.code != 0
    assert "once the application is closed" in checked.out + checked.err

    with device.running():
        device.run("wait", "--timeout", 60)
    assert device.json("status")["files"][0]["own_state"] == "up to date"
    save(path, "after")
    assert (query(path, "PRAGMA integrity_check"), notes(path)) == ([("ok",)], [*edits, "after"])
    device.run("check")
