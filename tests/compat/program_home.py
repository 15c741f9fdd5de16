"""Write a mesh of two homes with a program's own database, whole files and deltas. `generate.py` archives it."""

from support.damage import execute
from support.whole_files import SCHEMA

from compat import whole_file_homes
from compat.builds import WHOLE_FILE_FORMAT, Device, python, releases_since, until
from compat.full_home import sync, use_relative_paths

COMMITS = releases_since(WHOLE_FILE_FORMAT)
PROGRAM = """
import contextlib, pathlib, sys, meshnode

home, script = pathlib.Path(sys.argv[1]), sys.argv[2]
with meshnode.BlockingNode.open(home, listen="127.0.0.1", port=0, mdns_enabled=False) as node:
    with contextlib.closing(node.database(home / "board.db", profile=home / "board.toml").connect()) as connection:
        connection.executescript(f"BEGIN IMMEDIATE; {script}; COMMIT")
"""
PROFILE = """
[tables.settings]
local = true

[tables.cards]
merge = { votes = "sum" }
"""
# Release 0.3.0 keeps `card_labels` local, because it has no key.
INSTALL = """
CREATE TABLE labels (id INTEGER PRIMARY KEY, name TEXT NOT NULL UNIQUE);
CREATE TABLE cards (id INTEGER PRIMARY KEY, title TEXT, price INTEGER, votes INTEGER NOT NULL DEFAULT 0);
CREATE TABLE card_labels (card_id INTEGER REFERENCES cards (id), label_id INTEGER REFERENCES labels (id));
CREATE TABLE settings (name TEXT PRIMARY KEY NOT NULL, value);
INSERT INTO labels (name) VALUES ('Starter');
PRAGMA user_version = 1
"""
ROWS = """
INSERT INTO cards (title, price) VALUES ('Milk', 2), ('Tea', 5);
INSERT INTO card_labels SELECT cards.id, labels.id FROM cards, labels;
INSERT INTO settings VALUES ('theme', 'dark')
"""
TO_CENTS = "UPDATE cards SET price = price * 100; PRAGMA user_version = 2"
VOTE = "UPDATE cards SET votes = votes + 1 WHERE title = 'Tea'"
DRAFTS = [f"{'text ' * 1000}{number}" for number in range(4)]
REPORTS = ("status", "peers", "members", "digest", "conflicts", "history essays id=long")
# Each argument after the peer is a version to declare, or 0, and a script.
SCRIPTED_PROGRAM = """
import contextlib, pathlib, sys, meshnode

home = pathlib.Path(sys.argv[1])
with meshnode.BlockingNode.open(home, listen="127.0.0.1", port=0, mdns_enabled=False, peers=[sys.argv[2]]) as node:
    db = node.database(home / "app.db")
    for version, script in (line.split(" ", 1) for line in sys.argv[3:]):
        with db.migration(version=int(version)) if int(version) else contextlib.nullcontext():
            with contextlib.closing(db.connect()) as connection:
                connection.executescript(script)
        node.wait_synced()
"""
FOLDERS = (
    "BEGIN IMMEDIATE",
    "CREATE TABLE folder (id INTEGER PRIMARY KEY, name TEXT)",
    "INSERT INTO folder (name) VALUES ('Inbox'), ('Work'), ('Samples')",
    "PRAGMA user_version = 1",
)
STARTER_ROWS = (
    f"0 {'; '.join(FOLDERS)}; COMMIT",
    "0 UPDATE folder SET name = 'Office' WHERE name = 'Work'",
    "0 DELETE FROM folder WHERE name = 'Samples'",
)
PRODUCTS = "CREATE TABLE products (id INTEGER PRIMARY KEY, name TEXT, price INTEGER)"
FIRST_VERSION = (f"1 {PRODUCTS}", "0 INSERT INTO products (name, price) VALUES ('Tea', 3), ('Water', 0)")


def run_program(device, script):
    python(device.build, "-c", PROGRAM, device.home, script)
    device.run("history")  # captures the writes, so that later ones do not pass for part of a migration


def add_note(device, name, body):
    execute(device.home / f"{name}.db", f"INSERT INTO note VALUES ('{body}')")


def write(folder, build):
    """Write the homes. Only `desk` has migrated, and it has unsent changes. `diary.db` has several versions."""
    devices = desk, laptop = Device(folder / "desk", build), Device(folder / "laptop", build)
    desk.run("init", "--name", "desk")
    with desk.running():
        laptop.run("join", desk.json("invite")["invite"], "--yes", "--name", "laptop")
    for device in devices:
        (device.home / "board.toml").write_text(PROFILE)
        run_program(device, INSTALL)
    run_program(desk, ROWS)
    desk.run("table", "add", "essays", "--key", "id:TEXT", "--column", "text:TEXT")
    for draft in DRAFTS[:-1]:
        desk.run("put", "essays", "id=long", f"text={draft}")
    for name in ("diary", "disputed"):
        execute(desk.home / f"{name}.db", SCHEMA)
        for device in devices:
            device.run("adopt", device.home / f"{name}.db", "--whole", "--schema", name)
    for device in devices:
        add_note(device, "diary", device.home.name)
        sync(desk, laptop)
    desk.run("put", "essays", "id=long", f"text={DRAFTS[-1]}")  # shrinks the acknowledged versions

    run_program(desk, TO_CENTS)
    for device in devices:
        add_note(device, "disputed", device.home.name)
    with desk.running() as address, laptop.running(address):
        until(lambda: all(device.json("conflicts") for device in devices))

    for device in devices:
        whole_file_homes.use_relative_paths(device)
        use_relative_paths(device)
        execute(device.home / "meshnode.db", "DELETE FROM meshnode_addresses")  # other programs may use those ports
    expected = {command: desk.json(*command.split()) for command in REPORTS}
    execute(desk.home / "board.db", VOTE)
    add_note(desk, "diary", "unsent")
    return expected


def write_installed(folder, build, scripts):
    """Write two synced homes. Only `laptop` has installed the program, and run these scripts."""
    desk, laptop = Device(folder / "desk", build), Device(folder / "laptop", build)
    desk.run("init", "--name", "desk")
    with desk.running() as address:
        laptop.run("join", desk.json("invite")["invite"], "--yes", "--name", "laptop")
        python(build, "-c", SCRIPTED_PROGRAM, laptop.home, address, *scripts)
    execute(laptop.home / "meshnode.db", "UPDATE meshnode_files SET path = 'app.db'")
    for device in (desk, laptop):  # other programs may use those ports
        execute(device.home / "meshnode.db", "DELETE FROM meshnode_addresses")
    return {}
