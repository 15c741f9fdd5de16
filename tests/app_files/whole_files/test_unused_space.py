"""A version has none of the deleted content that SQLite leaves in a file's unused space."""

import random
import sqlite3
from contextlib import closing

import pytest
from support.whole_files import BALLAST, SCHEMA, WholeFile, execute, query, sync

from meshnode.app_files.whole_files import pages, snapshots, unused_space

LEAVES_CONTENT = "PRAGMA secure_delete = OFF"  # some builds have another default
DELETED = (
    f"{LEAVES_CONTENT}; {SCHEMA}; INSERT INTO note VALUES ('news'), ('zebra7lantern'); DELETE FROM note WHERE rowid = 2"
)
TABLES = """CREATE TABLE plain(id INTEGER PRIMARY KEY, v); CREATE INDEX by_v ON plain(v);
CREATE TABLE keyed(id PRIMARY KEY, v) WITHOUT ROWID"""
OLD, NEW = b"\xee", b"\xdd"


def taken(path):
    """Return the content of a file's next version, and its copy."""
    folder = path.with_name(f"{path.name}-copies")
    folder.mkdir()
    copy = snapshots.take_unit([path], folder, None, (), pages.no_progress)
    return copy.reading, copy.files[path]


def rows(path):
    return query(
        path, "SELECT * FROM plain INDEXED BY by_v UNION ALL SELECT * FROM plain UNION ALL SELECT * FROM keyed"
    )


def replace_all_values(path, page_size, auto_vacuum):
    """Fill a file with OLD values of all sizes, and then delete each or replace it with a NEW one."""
    rng = random.Random(page_size)
    sizes = {key: rng.randrange(3, rng.choice([20, 20, 300, 3 * page_size])) for key in range(120)}
    with closing(sqlite3.connect(path)) as db, db:
        db.executescript(
            f"PRAGMA page_size = {page_size}; PRAGMA auto_vacuum = {auto_vacuum}; {LEAVES_CONTENT}; {TABLES}"
        )
        for table in "plain", "keyed":
            for key, size in sizes.items():
                db.execute(f"INSERT INTO {table} VALUES (?, ?)", (key, OLD * size))
            for key, size in rng.sample(list(sizes.items()), len(sizes)):
                if rng.random() < 0.4:
                    db.execute(f"DELETE FROM {table} WHERE id = ?", (key,))
                else:
                    shorter = rng.choice([size - 2, size - 3, size // 2])
                    db.execute(f"UPDATE {table} SET v = ? WHERE id = ?", (NEW * shorter, key))


@pytest.mark.parametrize("auto_vacuum", ["none", "full", "incremental"])
@pytest.mark.parametrize("page_size", [512, 4096, 65536])
def test_a_copy_has_every_row_and_no_earlier_value(tmp_path, page_size, auto_vacuum):
    path = tmp_path / "app.db"
    replace_all_values(path, page_size, auto_vacuum)
    own = path.read_bytes()
    content, copy = taken(path)
    assert (OLD * 2 in own, OLD * 2 in copy.read_bytes()) == (True, False)
    assert (rows(copy), path.read_bytes()) == (rows(path), own)
    assert taken(copy)[0] == content
    assert query(execute(copy, BALLAST.format(200)), "PRAGMA integrity_check") == [("ok",)]


def test_pages_whose_reserved_bytes_an_unknown_extension_uses_stay_as_they_are(tmp_path):
    path = execute(tmp_path / "app.db", "PRAGMA user_version = 1")
    page = bytearray(path.read_bytes())
    page[20], page[105:107], page[-12:] = 12, (4096 - 12).to_bytes(2), b"a page's MAC"
    path.write_bytes(page)
    own = execute(path, DELETED).read_bytes()
    assert taken(path)[1].read_bytes() == own


async def test_a_deleted_row_reaches_no_other_device(mesh, tmp_path):
    a, b = (WholeFile(node, tmp_path / f"files{at}" / "app.db") for at, node in enumerate(mesh))
    own = execute(a.path, DELETED).read_bytes()
    await a.adopt()
    await b.adopt()
    await sync(a, b)
    assert (b"7lantern" in own, a.path.read_bytes() == own) == (True, True)
    assert (b.notes, b"7lantern" in b.path.read_bytes()) == (["news"], False)
    for device in a, b:
        device.path.touch()
    await sync(a, b)
    assert (len(await a.versions()), (await a.node.check()).count) == (1, 0)


async def test_a_version_from_0_5_0_is_no_edit_and_the_next_one_is_cleared(mesh, tmp_path, monkeypatch):
    a, b = (WholeFile(node, tmp_path / f"files{at}" / "app.db") for at, node in enumerate(mesh))
    own = execute(a.path, DELETED).read_bytes()
    with monkeypatch.context() as as_released:
        as_released.setattr(unused_space, "clear", lambda *_: False)
        await a.adopt()
        await a.round()
    await b.adopt()
    await sync(a, b)
    for device in a, b:
        device.path.touch()
    await sync(a, b)
    assert (b.path.read_bytes(), len(await b.versions()), (await b.node.check()).count) == (own, 1, 0)
    await b.write("a")
    await sync(b, a)
    assert (a.notes, b"lantern" in a.path.read_bytes()) == (["news", "a"], False)
