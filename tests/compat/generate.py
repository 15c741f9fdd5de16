"""Write the missing files of `data/` by running released builds. Existing files are never rewritten.

Joining may use mDNS, so run this in a network namespace:

    cd tests && unshare -n sh -c 'ip link set lo up && python -m compat.generate'

Each archive holds homes, and in `expected.json` what the build that wrote them reported. The keys are test keys.
To write an archive with an earlier build, first install the aioquic that its pyproject.toml requires.
"""

import json
import sqlite3
import tarfile
import tempfile
from contextlib import closing
from functools import partial
from pathlib import Path

from compat import folder_home, full_home, mixed_homes, program_home, whole_file_homes
from compat.builds import (
    DATA,
    FORMATS,
    LAST_RELEASE,
    OLDEST_RELEASE,
    PASSPHRASE,
    RELEASE_0_3_0,
    RELEASE_0_4_0,
    RELEASES,
    WORKING_COPY_FORMAT,
    Device,
    checkout,
    python,
    sql,
    until,
)

ENCRYPTED_FORMATS = (4, 6)  # not every format, because encrypted databases do not compress
OLD_ADOPTIONS = (FORMATS[5], OLDEST_RELEASE, FORMATS[7])  # builds that keep the store inside the adopted file
NOTES = ("table", "add", "notes", "--key", "id:TEXT", "--column", "title:TEXT", "--column", "n:INTEGER")
LATER = ("table", "add", "later", "--key", "id:TEXT")
APP_SCHEMA = """
CREATE TABLE items (id TEXT PRIMARY KEY NOT NULL, label TEXT, done INTEGER);
CREATE TABLE pairs (a INTEGER NOT NULL, b TEXT NOT NULL, label TEXT, PRIMARY KEY (a, b));
CREATE TABLE numbered (id INTEGER PRIMARY KEY, label TEXT);
CREATE TABLE drafts (text TEXT);
"""
APP_ROWS = """
INSERT INTO items VALUES ('kept', 'old', 0), ('edited', 'old', 0), ('deleted', 'old', 0);
INSERT INTO pairs VALUES (1, 'edited', 'old'), (1, 'deleted', 'old');
INSERT INTO numbered VALUES (1, 'old'), (2, 'old');
INSERT INTO drafts VALUES ('local');
"""
UNSIGNED_WRITES = """
INSERT INTO items VALUES ('new', 'new', 0); UPDATE items SET done = NULL WHERE id = 'edited';
DELETE FROM items WHERE id = 'deleted';
UPDATE pairs SET label = 'new' WHERE b = 'edited'; DELETE FROM pairs WHERE b = 'deleted';
INSERT INTO numbered VALUES (3, 'new'); UPDATE numbered SET label = 'new' WHERE id = 1;
DELETE FROM numbered WHERE id = 2;
"""
ATTACH = """
import asyncio, dataclasses, sys, meshnode

@dataclasses.dataclass
class Task:
    id: str

async def main(file, home, key):
    async with meshnode.attach(file, schema="todo", home=home) as app:
        tasks = await app.table("tasks", Task).create(key="id")
        await tasks.upsert(Task(key))
        print(*sorted([task.id async for task in tasks.rows()]))

asyncio.run(main(*sys.argv[1:]))
"""


def write_mesh(folder, build, number):
    """Write two members with a conflict, a deleted row, a held event and, on each side, an unsent write."""
    desk, laptop = Device(folder / "desk", build), Device(folder / "laptop", build)
    desk.run("init", "--name", "desk")
    desk.run(*NOTES)
    desk.run("put", "notes", "id=kept", "title=Grüße 🙂", f"n:={2**63 - 1}")
    desk.run("put", "notes", "id=deleted", "title=gone")
    desk.run("rm", "notes", "id=deleted")
    desk.run("put", "notes", "id=conflict", "title=from desk", "n:=null")
    with desk.running() as address:
        laptop.run("join", desk.json("invite")["invite"], "--yes", "--name", "laptop")
        laptop.run(*NOTES)
        laptop.run(*LATER)
        laptop.run("put", "later", "id=held")
        laptop.run("put", "notes", "id=conflict", "title=from laptop")
        with laptop.running(address):
            laptop.run("wait", "--all", "--timeout", "100")
            until(lambda: desk.json("digest", "notes") == laptop.json("digest", "notes"))
        if number >= 4:
            Device(folder.parent / "lost", build).run("join", desk.json("invite")["invite"], "--yes", "--name", "lost")
            desk.run("retire", "lost", "--yes")
    for device in (desk, laptop):
        device.run("put", "notes", f"id=unsent-{device.home.name}", "title=offline")
    if number in ENCRYPTED_FORMATS:
        write_vault(Device(folder / "vault", build))
    if number >= 5:
        adopt(desk, number)
    commands = ["status", "peers", "digest", "rows notes"] + (["members", "conflicts", "events"] if number >= 4 else [])
    return {command: desk.json(*command.split()) for command in commands}


def write_vault(vault):
    """Write a home with protected keys and an encrypted database."""
    for words in (("init", "--name", "vault", "--encrypt"), NOTES, ("put", "notes", "id=secret", "title=Milk")):
        vault.run(*words, "--passphrase-fd", "0", stdin=PASSPHRASE)


def adopt(device, number):
    database = device.home / "app.db"
    sql(database, "CREATE TABLE items (id TEXT PRIMARY KEY, value)")
    sql(database, "INSERT INTO items VALUES ('signed', x'00ff')")
    device.adopt_rows(database)
    if number >= WORKING_COPY_FORMAT:
        full_home.use_relative_paths(device)
    else:
        full_home.use_relative_store_path(device)
    sql(database, "INSERT INTO items VALUES ('unsigned', 0.1)")


def write_adopted(folder, build):
    """Write two synced members with adopted files and a table of `table add`. `desk` has unsigned writes too."""
    desk, laptop = Device(folder / "desk", build), Device(folder / "laptop", build)

    def execute(device, script):
        with closing(sqlite3.connect(device.home / "app.db")) as connection:
            connection.executescript(script)

    def adopt_tables(device, script):
        device.run("table", "add", "notes", "--key", "id:TEXT")
        execute(device, script)
        tables = (f"--table={name}" for name in ("items", "pairs", "numbered"))
        device.adopt_rows(device.home / "app.db", *tables, "--own-numbers")
        full_home.use_relative_store_path(device)

    desk.run("init", "--name", "desk")
    adopt_tables(desk, APP_SCHEMA + APP_ROWS)
    desk.run("put", "notes", "id=added")
    with desk.running() as address:
        laptop.run("join", desk.json("invite")["invite"], "--yes", "--name", "laptop")
        adopt_tables(laptop, APP_SCHEMA)
        with laptop.running(address):
            until(lambda: desk.json("digest") == laptop.json("digest"))
    execute(desk, UNSIGNED_WRITES)
    return {}


def write_files(folder, build):
    """Write protected keys, settings, a bundle, an identity export and an attached file."""
    desk, moved = Device(folder / "desk", build), Device(folder.parent / "moved", build)
    desk.run("init", "--name", "desk")
    desk.run(*NOTES)
    with desk.running():
        python(build, "-c", ATTACH, folder / "attached.db", desk.home, "old")
        moved.run("join", desk.json("invite")["invite"], "--yes", "--name", "moved")
    for setting in ("mdns_enabled false", "max_links 7", "replay_budget_days 9", "trusted_ssids Café Home"):
        desk.run("config", "set", *setting.split())
    moved.run(*NOTES)
    moved.run("put", "notes", "id=carried", "title=Milk")
    moved.run("export-events", folder / "events.bundle", "--all")
    expected = {"config": desk.json("config", "show"), "site": moved.json("status")["site"]}
    expected["rows"] = moved.json("rows", "notes")
    moved.run("identity", "export", folder / "identity.export", "--passphrase-fd", "0", stdin=PASSPHRASE)
    desk.run("identity", "protect", "--new-passphrase-fd", "0", stdin=PASSPHRASE)
    return expected


def archive(name, commit, write):
    target = DATA / f"{name}.tar.xz"
    if target.exists():
        return
    print(f"writing {target.name} with {commit}", flush=True)
    with tempfile.TemporaryDirectory() as scratch:
        folder = Path(scratch) / "content"
        folder.mkdir()
        expected = write(folder, checkout(commit, Path(scratch) / "build"))
        (folder / "expected.json").write_text(json.dumps(expected, indent=1).replace(str(folder), "."))
        with tarfile.open(target, "w:xz") as tar:
            tar.add(folder, ".")


def snapshot_surface(commit):
    target = DATA / f"surface-{commit}.json"
    if not target.exists():
        with tempfile.TemporaryDirectory() as scratch:
            target.write_text(python(checkout(commit, Path(scratch)), Path(__file__).with_name("surface.py")))


def main():
    for number, commit in FORMATS.items():
        archive(f"format-{number}", commit, partial(write_mesh, number=number))
    for commit in OLD_ADOPTIONS:
        archive(f"adopted-{commit}", commit, write_adopted)
    for commit in full_home.COMMITS:
        archive(f"home-{commit}", commit, full_home.write)
    for commit in program_home.COMMITS:
        archive(f"program-{commit}", commit, program_home.write)
    for commit in folder_home.COMMITS:
        archive(f"folder-{commit}", commit, folder_home.write)
    for commit in (FORMATS[5], OLDEST_RELEASE):
        archive(f"local-values-{commit}", commit, mixed_homes.write_local_values)
    archive("local-values-evicted", OLDEST_RELEASE, partial(mixed_homes.write_local_values, evicts=True))
    archive("ignored-value", OLDEST_RELEASE, mixed_homes.write_ignored_value)
    archive("concurrent-edits", OLDEST_RELEASE, mixed_homes.write_concurrent_edits)
    archive("starter-rows", RELEASE_0_3_0, partial(program_home.write_installed, scripts=program_home.STARTER_ROWS))
    archive("first-version", RELEASE_0_4_0, partial(program_home.write_installed, scripts=program_home.FIRST_VERSION))
    archive("interrupted-files", RELEASE_0_3_0, whole_file_homes.write_interrupted)
    archive("altered-files", RELEASE_0_4_0, whole_file_homes.write_altered)
    for commit in RELEASES:
        archive(f"files-{commit}", commit, write_files)
    snapshot_surface(LAST_RELEASE)


if __name__ == "__main__":
    main()
