"""An installed file has its application's own bytes, and one that release 0.4.0 has altered is repaired."""

import sqlite3
from contextlib import closing

import pytest
from support.whole_files import BALLAST, SCHEMA, WholeFile, execute, notes, preallocate, query, sharing, sync

from meshnode.app_files.whole_files import repair, snapshots
from meshnode.app_files.whole_files.state import Defect

WAL = f"PRAGMA journal_mode = WAL; {SCHEMA}"
INTACT = [("ok",)]


def raise_counter(path):
    """Change a header as release 0.4.0 did."""
    with path.open("r+b") as file:
        counter = int.from_bytes(file.read(28)[24:])
        file.seek(24)
        file.write((counter + 1).to_bytes(4))


def read(path):
    (copy := path.with_name("copy")).unlink(missing_ok=True)
    return snapshots.take(path, copy, lambda *_: None), copy


async def test_a_preallocated_file_stays_intact(mesh, tmp_path):
    a, b = await sharing(mesh, tmp_path, WAL)
    for writer, reader in ((a, b), (b, a), (a, b)):
        async with writer.between_rounds():
            writer.add("turn")
            written = writer.path.read_bytes()
            preallocate(writer.path)
            assert query(writer.path, "PRAGMA integrity_check") == INTACT
        await sync(a, b)
        assert reader.path.read_bytes() == written
    assert b.notes == ["turn"] * 3


@pytest.mark.parametrize("last", ["CREATE TABLE later(x)", "PRAGMA wal_checkpoint; INSERT INTO note VALUES (1)"])
def test_a_copy_of_an_open_file_has_the_applications_header(tmp_path, last):
    path = execute(tmp_path / "app.db", WAL)
    with closing(sqlite3.connect(path)) as app:
        app.executescript(f"{BALLAST.format(5)}; PRAGMA user_version = 1; PRAGMA user_version = 0; {last}")
        _, copy = read(path)
    assert copy.read_bytes() == path.read_bytes()


@pytest.mark.parametrize("later_edits", [0, 1, 3], ids=["header only", "padded", "stray pages"])
async def test_a_file_that_0_4_0_has_installed_is_repaired_with_its_later_edits(mesh, tmp_path, later_edits):
    a, b = await sharing(mesh, tmp_path, WAL)
    async with b.between_rounds():
        raise_counter(b.path)
        for number in range(later_edits):
            b.add("x" * 5000 * number)
            preallocate(b.path)
        assert (query(b.path, "PRAGMA integrity_check") == INTACT) == (not later_edits)
    await sync(a, b)
    for device in a, b:
        preallocate(device.path)
        assert query(device.path, "PRAGMA integrity_check") == INTACT
        assert device.notes == ["x" * 5000 * number for number in range(later_edits)]
    assert len(await a.versions()) == (2 if later_edits else 1)


async def test_a_version_from_0_4_0_is_installed_and_saved_with_a_valid_header(mesh, tmp_path, monkeypatch):
    a, b = (WholeFile(node, tmp_path / f"files{at}" / "app.db") for at, node in enumerate(mesh))
    own = execute(a.path, WAL).read_bytes()
    raise_counter(a.path)
    with monkeypatch.context() as as_released:
        as_released.setattr(repair, "repair_header", lambda _copy: False)
        await a.adopt()
    await b.adopt()
    await sync(a, b)
    await b.node.save_version((await b.file()).version, tmp_path / "saved.db")
    assert b.path.read_bytes() == (tmp_path / "saved.db").read_bytes() == own


@pytest.mark.parametrize("auto_vacuum", ["none", "full", "incremental"])
@pytest.mark.parametrize("page_size", [512, 4096, 65536])
def test_sqlite_reuses_stray_pages_after_their_repair(tmp_path, page_size, auto_vacuum):
    path = execute(tmp_path / "app.db", f"PRAGMA page_size = {page_size}; PRAGMA auto_vacuum = {auto_vacuum}; {WAL}")
    raise_counter(execute(path, BALLAST.format(1)))
    preallocate(path)
    execute(path, "INSERT INTO photo VALUES (randomblob(200000)); INSERT INTO note (rowid, body) VALUES (7, 'later')")
    assert query(path, "PRAGMA integrity_check") != INTACT
    content, copy = read(path)
    repaired = copy.rename(tmp_path / "repaired.db")
    assert read(repaired)[0] == content
    assert query(repaired, "PRAGMA integrity_check") == INTACT
    assert query(repaired, "SELECT * FROM photo") == query(path, "SELECT * FROM photo")
    for script in ("INSERT INTO photo VALUES (zeroblob(1500000))", "DELETE FROM photo; PRAGMA incremental_vacuum"):
        assert query(execute(repaired, script), "PRAGMA integrity_check") == INTACT
    assert query(repaired, "SELECT rowid, body FROM note") == [(7, "later")]


def test_unused_pages_with_content_are_damage(tmp_path):
    path = execute(tmp_path / "app.db", f"{SCHEMA}; {BALLAST.format(5)}")
    execute(path, "PRAGMA writable_schema = ON; DELETE FROM sqlite_master WHERE name = 'photo'")
    assert read(path)[0] is Defect.DAMAGED


def test_stray_pages_do_not_hide_other_damage(tmp_path):
    path = execute(tmp_path / "app.db", WAL)
    raise_counter(path)
    preallocate(path)
    with path.open("r+b") as file:
        file.seek(2 * 4096)
        file.write(bytes(4096))
    assert read(path)[0] is Defect.DAMAGED


def test_the_stale_page_count_of_an_early_sqlite_is_left_alone(tmp_path):
    path = execute(tmp_path / "app.db", SCHEMA)
    header = path.read_bytes()[:100]
    execute(path, f"INSERT INTO note VALUES ('{'x' * 9000}')")
    with path.open("r+b") as file:  # before 3.7.0, SQLite kept only the change counter current
        file.write(header)
    raise_counter(path)
    _, copy = read(path)
    assert copy.read_bytes() == path.read_bytes()
    assert notes(copy) == ["x" * 9000]
