"""Write meshes in which `desk` and `laptop` run 0.5.0, and `old` an earlier build. `generate.py` archives them."""

import time

from support.damage import execute

from compat.builds import RELEASE_0_5_0, WORKING_COPY_FORMAT, Device, checkout, python, sql, until
from compat.full_home import use_relative_paths, use_relative_store_path

SCHEMA = "CREATE TABLE t (id TEXT PRIMARY KEY, label, data)"
LARGE = "CAST(printf('%.1500000c', '{}') AS BLOB)"  # larger than an event
LARGE_WRITES = f"""
UPDATE t SET data = {LARGE.format("u")} WHERE id IN ('updated', 'edited');
UPDATE t SET data = replace(hex(zeroblob(300000)), '0', 'é') WHERE id = 'text';
DELETE FROM t WHERE id = 'recreated';
INSERT INTO t VALUES ('recreated', 'new', {LARGE.format("r")}), ('inserted', 'new', {LARGE.format("i")});
"""
NOTES = ("table", "add", "notes", "--key", "id:TEXT", "--column", "title:TEXT", "--column", "body:TEXT")
# The application's first version, which has no column `pinned`.
EDIT_NOTES = """
import asyncio, dataclasses, sys
from meshnode import Node

Note = dataclasses.make_dataclass("Note", [("id", str), ("title", str), ("body", str)])

async def main(home):
    async with Node.open(home, listen="127.0.0.1", port=0, mdns_enabled=False) as node:
        notes = await node.table("notes", Note).create(key="id")
        await notes.upsert(Note("reused", "new", "text"))
        await notes.patch("edited", title="offline")

asyncio.run(main(sys.argv[1]))
"""


def pair(folder, build, *others):
    """Return `desk` and `old`, and then the other devices, all in one mesh."""
    newer = checkout(RELEASE_0_5_0, folder.parent / "newer")
    desk = Device(folder / "desk", newer)
    guests = [Device(folder / "old", build), *(Device(folder / name, newer) for name in others)]
    desk.run("init", "--name", "desk")
    with desk.running():
        for guest in guests:
            guest.run("join", desk.json("invite")["invite"], "--yes", "--name", guest.home.name)
    return desk, *guests


def adopt(device):
    """Adopt the table `t` in the home's `app.db`."""
    sql(device.home / "app.db", SCHEMA)
    device.adopt_rows(device.home / "app.db")
    (stored_format,) = sql(store_of(device), "SELECT value FROM meshnode_meta WHERE name = 'format'")[0]
    if stored_format >= WORKING_COPY_FORMAT:
        use_relative_paths(device)
    else:
        use_relative_store_path(device)


def store_of(device):
    is_in_app_file = '"app.db"' in (config := (device.home / "config.toml").read_text()) or "/app.db" in config
    return device.home / ("app.db" if is_in_app_file else "meshnode.db")


def forget_addresses(*devices):
    """Keep the nodes from dialing ports that other programs may use later."""
    for device in devices:
        execute(store_of(device), "DELETE FROM meshnode_addresses")


def write_concurrent_edits(folder, build):
    """Write unsent edits of the same rows. No event has ancestry, because `old` has never been upgraded."""
    devices = desk, old, laptop = pair(folder, build, "laptop")
    old.run(*NOTES)
    desk.run(*NOTES, "--column", "pinned:INTEGER")
    for key in ("newer", "mixed", "edited", "reused"):
        desk.run("put", "notes", f"id={key}", "title=old", "body=text", "pinned:=1")
    desk.run("rm", "notes", "id=reused")
    desk.run("table", "add", "tags", "--key", "id:TEXT")  # which `old` lacks
    desk.run("put", "tags", "id=food")
    with desk.running() as address, old.running(address), laptop.running(address):
        desk.run("wait", "--all", "--timeout", 20)
    forget_addresses(*devices)
    for key, writers in (("newer", (desk, laptop)), ("mixed", (old, desk))):
        for device in writers:
            device.run("put", "notes", f"id={key}", f"title={device.home.name}")
    desk.run("rm", "notes", "id=edited")
    python(build, "-c", EDIT_NOTES, old.home)
    return {}


def write_ignored_value(folder, build):
    """Write a row whose large value `old` has ignored. It has edited that row, and has a large value of its own."""
    desk, old = pair(folder, build)
    for device in (desk, old):
        adopt(device)
    sql(desk.home / "app.db", f"INSERT INTO t VALUES ('x', 'new', {LARGE.format('x')})")
    with desk.running() as address, old.running(address):
        until(lambda: sql(old.home / "app.db", "SELECT * FROM t") == [("x", "new", None)])
    forget_addresses(desk, old)
    sql(old.home / "app.db", "UPDATE t SET label = 'edited'")
    sql(old.home / "app.db", f"INSERT INTO t VALUES ('y', 'own', {LARGE.format('y')})")
    old.run("export-events", folder.parent / "bundle", "--all")  # which signs the writes
    return {}


def write_local_values(folder, build, *, evicts=False):
    """Write large values that `old` has kept local. `desk` has what it could sign of those writes."""
    desk, old = pair(folder, build)
    for device in (desk, old):
        adopt(device)
    file, bundle = old.home / "app.db", folder.parent / "bundle"
    forget_addresses(desk, old)
    rows = ", ".join(f"('{key}', 'old', x'00')" for key in ("updated", "edited", "text", "recreated"))
    for number, script in enumerate((f"INSERT INTO t VALUES {rows}", LARGE_WRITES)):
        execute(file, script)
        old.run("export-events", f"{bundle}{number}", "--all")
        desk.run("import-events", f"{bundle}{number}")
    assert sql(file, "SELECT * FROM meshnode_captured") == []
    if evicts:
        old.run("evict", "t", "--before", time.time_ns() // 10**6, "--all")
        assert sql(file, "SELECT count(*) FROM meshnode_log") == [(0,)]
    return {}
