"""Earlier releases relay the versions of whole files, and their states on each device."""

import subprocess
import sys

import pytest
from support.whole_files import BALLAST, SCHEMA, execute, notes

from compat.builds import FORMATS, RELEASE_0_2_0, RELEASE_0_3_0, Device

pytestmark = [pytest.mark.full("releases"), pytest.mark.needs("git", "tar")]


@pytest.mark.parametrize(("release", "state"), [(RELEASE_0_2_0, "not added"), (FORMATS[14], "unknown")])
def test_an_earlier_release_as_relay(build_of, tmp_path, release, state):
    a, old, c = Device(tmp_path / "a"), Device(tmp_path / "old", build_of(release)), Device(tmp_path / "c")
    files = {a.home: execute(tmp_path / "a.db", SCHEMA), c.home: tmp_path / "c.db"}
    a.run("init", "--name", "a")
    with a.running():
        for device in (old, c):
            device.run("join", a.json("invite")["invite"], "--yes", "--name", device.home.name)
    if state == "unknown":  # release 0.3.0 syncs the file too, and publishes no state
        old.run("adopt", tmp_path / "old.db", "--whole")
    with old.running() as address:
        for device in (a, c, a):  # they never run at the same time
            device.run("adopt", files[device.home], "--whole")
            with device.running(address):
                device.run("wait", "--live", "--timeout", 30)
                execute(files[device.home], f"INSERT INTO note VALUES ('{device.home.name}')")
                device.run("wait", "--live", "--timeout", 30)
    assert notes(files[a.home]) == ["a", "c", "a"]
    states = {each["name"]: each["state"] for each in a.json("status")["files"][0]["devices"]}
    assert states == {"old": state, "c": "behind"}
    old.run("compact")
    old.run("check")


def test_release_0_3_0_takes_turns_with_one_file_and_leaves_a_unit_alone(build_of, tmp_path):
    new, old = Device(tmp_path / "new"), Device(tmp_path / "old", build_of(RELEASE_0_3_0))
    ours, theirs = tmp_path / "new.db", execute(tmp_path / "old.db", SCHEMA)
    new.run("init", "--name", "new")
    with new.running() as address:
        old.run("join", new.json("invite")["invite"], "--yes", "--name", "old")
        old.run("adopt", theirs, "--whole"), new.run("adopt", ours, "--whole")
        with old.running(address):
            for path, body in ((theirs, "old"), (ours, "new"), (theirs, "old again")):
                execute(path, f"INSERT INTO note VALUES ('{body}')")
                for device in (old, new, old):
                    device.run("wait", "--timeout", 60)
            assert notes(ours) == notes(theirs) == ["old", "new", "old again"]
            assert [each["name"] for each in new.json("history")] == ["old", "new", "old", "old"]

            new.run("adopt", ours, "--with", execute(tmp_path / "data.db", SCHEMA))
            execute(ours, "INSERT INTO note VALUES ('unit')")
            new.run("wait", "--sent", "--timeout", 60)
            assert "from a later release" in old.json("status")["files"][0]["problem"]
    assert "unit" not in notes(theirs)


KILLED_IN_A_REVERT = """
import os, runpy, sys
from meshnode.features.whole_files import replacement
moment = sys.argv.pop()
replacement.replace_file = lambda *paths: (moment == "after the rename" and os.replace(*paths), os._exit(9))
runpy.run_module("meshnode", run_name="__main__")
"""


@pytest.mark.parametrize(
    ("left", "expected", "versions"),
    [("idle", ["one"], 2), ("edited", ["one", "two"], 3), ("before the rename", [], 3), ("after the rename", [], 3)],
)
def test_a_file_continues_from_where_release_0_3_0_has_left_it(build_of, tmp_path, left, expected, versions):
    old, new = Device(tmp_path / "home", build_of(RELEASE_0_3_0)), Device(tmp_path / "home")
    path = execute(tmp_path / "app.db", f"{SCHEMA}; {BALLAST.format(10)}")
    old.run("init"), old.run("adopt", path, "--whole")
    execute(path, "INSERT INTO note VALUES ('one')")
    second, first = (each["id"] for each in old.json("history"))
    if left == "edited":  # which pauses, unless the file is known to be the same
        execute(path, "INSERT INTO note VALUES ('two'); DELETE FROM photo")
    elif left != "idle":
        command = [sys.executable, "-c", KILLED_IN_A_REVERT, "--home", old.home, "revert", first, "--yes", left]
        assert subprocess.run(command, cwd=old.build).returncode == 9
    new.run("compact")  # a command that only reads leaves a home of an earlier format as it is
    assert len(new.json("history")) == versions
    assert (new.json("status")["files"][0]["own_state"], notes(path)) == ("up to date", expected)
    new.run("history", second, "--save", tmp_path / "saved.db")
    assert notes(tmp_path / "saved.db") == ["one"]
