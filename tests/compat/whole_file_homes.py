"""Write homes with one whole file each, in the states that 0.3.0 and 0.4.0 could leave. `generate.py` archives them."""

import subprocess
import sys

from support.whole_files import BALLAST, SCHEMA, execute, preallocate

from compat.builds import Device
from meshnode.util.file_birth import birth_of

EDITS_AFTER_ALTERATION = {"header-only": [], "padded": ["one"], "stray-pages": ["one", "x" * 9000]}
INTERRUPTIONS = ("idle", "edited", "before-rename", "after-rename")
KILLED_IN_A_REVERT = """
import os, runpy, sys
from meshnode.features.whole_files import replacement  # where the old release has it
moment = sys.argv.pop()
replacement.replace_file = lambda *paths: (moment == "after-rename" and os.replace(*paths), os._exit(9))
runpy.run_module("meshnode", run_name="__main__")
"""


def save(path, body):
    """Add a note as an application that preallocates space."""
    preallocate(execute(path, f"INSERT INTO note VALUES ('{body}')"))


def adopt(device, script):
    device.run("init")
    path = execute(device.home / "app.db", script)
    device.run("adopt", path, "--whole")
    return path


def use_relative_paths(device):
    """Record the whole files relative to the home, so that it can be unpacked anywhere."""
    relative = f"CAST(replace(value, '{device.home}/', '') AS BLOB)"
    execute(device.home / "meshnode.db", f"UPDATE meshnode_meta SET value = {relative} WHERE name = 'whole_files'")


def write_altered(folder, build):
    """Write files whose header 0.4.0 has altered by installing a version, and that were edited afterwards."""
    expected = {}
    for name, edits in EDITS_AFTER_ALTERATION.items():
        device = Device(folder / name, build)
        path = adopt(device, f"PRAGMA journal_mode = WAL; {SCHEMA}")
        save(path, "reverted")
        device.run("revert", device.json("history")[-1]["id"], "--yes")
        for body in edits:
            save(path, body)
        device.run("history")
        assert device.json("status")["files"][0]["state"] == ("paused" if edits else "up to date")
        use_relative_paths(device)
        expected[name] = {"birth": birth_of(path)}
    return expected


def write_interrupted(folder, build):
    """Write files with two versions, which 0.3.0 has left idle, with an unread edit, or in the middle of a revert."""
    expected = {}
    for name in INTERRUPTIONS:
        device = Device(folder / name, build)
        path = adopt(device, f"{SCHEMA}; {BALLAST.format(10)}")
        execute(path, "INSERT INTO note VALUES ('one')")
        second, first = (each["id"] for each in device.json("history"))
        if name == "edited":  # which pauses, unless the file is known to be the same
            execute(path, "INSERT INTO note VALUES ('two'); DELETE FROM photo")
        elif name != "idle":
            command = [sys.executable, "-c", KILLED_IN_A_REVERT, "--home", device.home, "revert", first, "--yes", name]
            assert subprocess.run(command, cwd=build).returncode == 9
        use_relative_paths(device)
        expected[name] = {"birth": birth_of(path), "second": second}
    return expected
