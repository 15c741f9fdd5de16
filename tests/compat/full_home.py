"""Write a mesh of two homes that use working copies, blobs and a backup. `generate.py` archives it."""

import re
import shutil

from support.damage import execute

from compat.builds import BLOB_FORMAT, FORMATS, Device, releases_since, sql

COMMITS = [FORMATS[BLOB_FORMAT], *releases_since(BLOB_FORMAT)]
# Each is larger than an event and than a chunk, and compresses well.
COVER, NEW_COVER, PHOTO = (bytes(range(period)) * 5000 for period in (251, 241, 239))
LONG_TEXT = "Grüße 🙂 " * 100_000

PHOTOS = ("table", "add", "photos", "--key", "id:TEXT", "--column", "file:TEXT")
LIBRARY = """
CREATE TABLE authors (id INTEGER PRIMARY KEY, name TEXT NOT NULL UNIQUE, born INTEGER);
CREATE TABLE books (id INTEGER PRIMARY KEY, author_id INTEGER REFERENCES authors (id), title TEXT, cover BLOB);
CREATE TABLE settings (name TEXT PRIMARY KEY NOT NULL, value);
CREATE TABLE drafts (id INTEGER PRIMARY KEY, text TEXT);
"""
LIBRARY_ROWS = f"""
INSERT INTO authors VALUES (1, 'Ann', 1950);
INSERT INTO books VALUES (1, 1, 'Large', x'{COVER.hex()}'), (2, 1, 'Edited', NULL), (3, 1, 'Deleted', NULL);
INSERT INTO settings VALUES ('theme', 'plain'), ('licence', '{LONG_TEXT}');
INSERT INTO drafts VALUES (1, 'local');
"""
UNCAPTURED_WRITES = f"""
INSERT INTO books (author_id, title, cover) VALUES (1, 'Uncaptured', x'{NEW_COVER.hex()}');
UPDATE books SET title = 'Renamed' WHERE id = 2;
DELETE FROM books WHERE id = 3;
INSERT INTO settings VALUES ('zoom', 1.5);
"""
# These builds sync `entries` and keep its parent local, because they find no key in `batches`.
PARTIAL = """
CREATE TABLE batches (label TEXT UNIQUE);
CREATE TABLE entries (id TEXT PRIMARY KEY NOT NULL, batch TEXT REFERENCES batches (label));
"""
PINS = "CREATE TABLE pins (id TEXT PRIMARY KEY NOT NULL, value TEXT);"
ADOPTIONS = {  # by file: its schema, its rows on `desk`, and the flags of `adopt`
    "library.db": (LIBRARY, LIBRARY_ROWS, ("--local", "drafts")),
    "partial.db": (PARTIAL, "INSERT INTO entries VALUES ('old', NULL);", ("--schema", "partial")),
    "released.db": (PINS, "INSERT INTO pins VALUES ('ours', 'old'), ('theirs', 'old');", ("--schema", "released")),
}
REPORTS = ("status", "peers", "members", "digest", "conflicts", "rows photos")


def use_relative_paths(device):
    """Record the adopted files relative to the home, so that it can be unpacked anywhere."""
    store = device.home / "meshnode.db"
    execute(store, f"UPDATE meshnode_files SET path = replace(path, '{device.home}/', '')")
    (first,) = sql(store, "SELECT path FROM meshnode_files ORDER BY no LIMIT 1")
    device.adopt_rows(device.home / first[0])  # rewrites the manifest, which has the paths too
    shutil.rmtree(device.home / "before-adopt", ignore_errors=True)  # an empty file is not copied


def use_relative_store_path(device):
    """Do the same for a home whose store is inside its adopted file, `app.db`."""
    config = device.home / "config.toml"
    config.write_text(re.sub(r"(?m)^database = .*", 'database = "app.db"', config.read_text()))


def adopt_files(device, *, with_rows):
    for name, (schema, rows, flags) in ADOPTIONS.items():
        execute(device.home / name, schema + (rows if with_rows else ""))
        device.adopt_rows(device.home / name, *flags)
    use_relative_paths(device)


def sync(desk, laptop):
    """Run both nodes until each has the other's writes, in its store and in its files."""
    with desk.running() as address, laptop.running(address):
        for device in (laptop, desk, laptop):
            device.run("wait", "--all", "--timeout", "100")


def write(folder, build):
    """Write the homes. `desk` has open conflicts, uncaptured writes, a released file and a backup of all that."""
    desk, laptop = Device(folder / "desk", build), Device(folder / "laptop", build)
    desk.run("init", "--name", "desk")
    adopt_files(desk, with_rows=True)
    desk.run(*PHOTOS)
    photo = folder.parent / "beach.jpg"
    photo.write_bytes(PHOTO)
    desk.run("attachment", "add", "photos", "file", "id=beach", "--file", photo)
    with desk.running():
        laptop.run("join", desk.json("invite")["invite"], "--yes", "--name", "laptop")
    adopt_files(laptop, with_rows=False)
    sync(desk, laptop)

    desk.run("release", desk.home / "released.db")
    execute(desk.home / "released.db", "UPDATE pins SET value = 'new' WHERE id = 'ours'")
    execute(laptop.home / "released.db", "UPDATE pins SET value = 'new' WHERE id = 'theirs'")
    for device, born in ((desk, 1960), (laptop, 1961)):
        execute(device.home / "library.db", f"UPDATE settings SET value = '{device.home.name}' WHERE name = 'theme'")
        execute(device.home / "library.db", f"INSERT INTO authors (name, born) VALUES ('Bob', {born})")
    sync(desk, laptop)

    for device in (desk, laptop):  # other programs may use those ports later
        execute(device.home / "meshnode.db", "DELETE FROM meshnode_addresses")
    execute(desk.home / "library.db", UNCAPTURED_WRITES)
    desk.run("backup", folder / "desk.backup")
    return {command: desk.json(*command.split()) for command in REPORTS}
