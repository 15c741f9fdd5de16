"""A base keeps a large value once, and has its content wherever a checkout, a repair or a conflict needs it."""

import random
import tracemalloc
from itertools import count

import pytest
from support.older_formats import BACK_TO_FORMAT_17
from support.working_copies import Killed, adopted, agreed, listed, sync

from meshnode.app_files.adoption.rounds import blob_writes
from meshnode.app_files.adoption.showing import batches, deferred_values
from meshnode.mesh.blobs import garbage
from meshnode.mesh.retention import erasure, eviction
from meshnode.recovery.integrity.check_adopted import stored_fault
from meshnode.store.tables import base_values

pytestmark = pytest.mark.slow

PHOTO = "CREATE TABLE photo (id TEXT PRIMARY KEY, name UNIQUE, seen, body)"
ONE, TWO, THREE = (random.Random(seed).randbytes(20_000) for seed in range(3))


@pytest.fixture(autouse=True)
def _hold_no_value(monkeypatch):
    """Make each checkout read its values back from the store, as a large one does."""
    monkeypatch.setattr(deferred_values, "_HELD_BYTES", 0)


def with_photo(folder, schema=PHOTO, body=ONE):
    a, b = adopted(folder, schema)
    a.query("INSERT INTO photo (id, name, seen, body) VALUES ('k', 'first', 0, ?)", body)
    sync(a, b)
    return a, b


def stored(device):
    return [content for (content,) in device.bench.sql("SELECT content FROM meshnode_base_values ORDER BY no")]


def drop_history(device, table="photo"):
    context = device.bench.engine.context
    sweep = eviction.compaction(context, "main", table)
    while sweep.step():
        pass
    sweep.finish()
    while context.transact(lambda tx: garbage.collect(tx, device.time.now_ms)):
        pass


def deliver_without_checkout(author, receiver):
    author.settle()
    receiver.receive(author)


@pytest.mark.parametrize("body", [ONE, ONE.hex() + "\0é"], ids=["blob", "text"])
def test_a_value_is_stored_once_for_as_long_as_a_row_has_it(body, tmp_path):
    members = a, b = with_photo(tmp_path, body=body)
    a.do("INSERT INTO photo SELECT 'copy', 'second', 0, body FROM photo; UPDATE photo SET seen = 1")
    assert agreed(members, "SELECT seen, body FROM photo") == [(1, body)] * 2
    for device in members:
        assert stored(device) == [body]
        assert device.bench.sql("SELECT max(length(row)) < 500 FROM meshnode_base") == [(1,)]

    b.query("UPDATE photo SET body = ? WHERE id = 'k'", TWO)
    sync(a, b)
    assert stored(a) == stored(b) == [body, TWO]
    b.do("DELETE FROM photo WHERE id = 'copy'")
    sync(a, b)
    assert stored(a) == stored(b) == [TWO]
    a.do("DELETE FROM photo")
    sync(a, b)
    assert stored(a) == stored(b) == []


def test_a_text_that_becomes_a_blob_of_the_same_bytes_is_an_edit(tmp_path):
    a, b = with_photo(tmp_path, body=ONE.hex())
    a.do("UPDATE photo SET body = CAST(body AS BLOB)")
    assert agreed([a, b], "SELECT body FROM photo") == [(ONE.hex().encode(),)]


@pytest.mark.parametrize(
    "change",
    [
        "UPDATE photo SET seen = 1",
        "UPDATE photo SET name = 'new ' || name",
        "UPDATE photo SET body = randomblob(100000)",
        "UPDATE photo SET id = 'new ' || id",
        "DELETE FROM photo",
        "INSERT INTO photo SELECT 'new ' || id, NULL, 0, randomblob(100000) FROM photo",
    ],
)
def test_a_checkout_holds_few_values_in_memory(change, tmp_path):
    a, b = adopted(tmp_path, PHOTO)
    a.do("BEGIN;" + "".join(f"INSERT INTO photo VALUES ({n}, {n}, 0, randomblob(100000));" for n in range(60)) + "END")
    sync(a, b)
    a.do(change)
    deliver_without_checkout(a, b)
    tracemalloc.start()
    try:
        b.settle()
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 1_500_000  # a quarter of the table
    assert b.query("SELECT * FROM photo ORDER BY id") == a.query("SELECT * FROM photo ORDER BY id")


def test_new_rows_in_compressed_pages_get_their_values(tmp_path, monkeypatch):
    monkeypatch.setattr(batches, "BATCH_ROWS", 1)
    a, b = adopted(tmp_path, PHOTO)
    a.query("INSERT INTO photo (id, body) VALUES (1, ?), (2, ?), (3, ?)", ONE, TWO, THREE)
    assert agreed([a, b], "SELECT body FROM photo ORDER BY id") == [(ONE,), (TWO,), (THREE,)]


def test_rows_that_swap_a_unique_value_are_inserted_again_whole(tmp_path):
    a, b = with_photo(tmp_path)
    a.query("INSERT INTO photo VALUES ('l', 'second', 0, ?)", TWO)
    sync(a, b)
    a.do("BEGIN; UPDATE photo SET name = NULL; UPDATE photo SET name = iif(id = 'k', 'second', 'first'); END")
    assert agreed([a, b], "SELECT id, body FROM photo ORDER BY name") == [("l", TWO), ("k", ONE)]


def test_a_hidden_row_is_shown_with_its_value(tmp_path):
    members = a, b = adopted(tmp_path, PHOTO)
    a.query("INSERT INTO photo VALUES ('k', 'same', 0, ?)", ONE)
    b.query("INSERT INTO photo VALUES ('l', 'same', 0, ?)", TWO)
    assert agreed(members, "SELECT body FROM photo") == [(ONE,)]
    assert [each.ours.value["body"] for each in a.conflicts()] == [TWO]
    drop_history(a), drop_history(b)
    a.do("DELETE FROM photo")
    assert agreed(members, "SELECT body FROM photo") == [(TWO,)]


def test_equal_rows_are_still_taken_for_one(tmp_path):
    members = a, b = adopted(tmp_path, PHOTO)
    a.query("INSERT INTO photo VALUES ('k', 'same', 0, ?)", ONE)
    b.query("INSERT INTO photo VALUES ('l', 'same', 0, ?)", ONE)
    assert agreed(members, "SELECT id, body FROM photo") == [("k", ONE)]
    assert listed(members) == []


def test_a_row_is_restored_from_its_base_after_compaction(tmp_path):
    a, b = with_photo(tmp_path)
    b.do("DELETE FROM photo")
    a.do("UPDATE photo SET seen = 1")
    a.settle()
    deliver_without_checkout(b, a)
    drop_history(a)
    a.settle()
    (conflict,) = a.listed()
    a.resolve(conflict, first=conflict.ours.value is not None)
    assert agreed([a, b], "SELECT seen, body FROM photo") == [(1, ONE)]


def test_a_repair_restores_a_deleted_parent_with_its_value(tmp_path):
    a, b = with_photo(tmp_path, PHOTO + "; CREATE TABLE tag (id TEXT PRIMARY KEY, photo REFERENCES photo)")
    b.do("DELETE FROM photo")
    a.do("INSERT INTO tag VALUES ('t', 'k')")
    assert agreed([a, b], "SELECT tag.id, body FROM photo, tag") == [("t", ONE)]


def test_a_check_reads_the_value_and_the_last_valid_version_keeps_it(tmp_path):
    a, b = with_photo(tmp_path, PHOTO.replace("body)", "body, CHECK (length(body) > seen))"))
    a.do("UPDATE photo SET seen = 15000")
    assert agreed([a, b], "SELECT seen FROM photo") == [(15000,)]
    a.do("UPDATE photo SET seen = 19000")
    b.query("UPDATE photo SET body = ?", TWO[:16000])
    assert agreed([a, b], "SELECT seen, body FROM photo") == [(15000, TWO[:16000])]


def test_the_base_outlives_the_events_of_its_value(tmp_path):
    a, b = with_photo(tmp_path)
    a.query("UPDATE photo SET name = 'new', seen = 1, body = ?", TWO)
    deliver_without_checkout(a, b)
    drop_history(b)
    b.do("UPDATE photo SET name = 'ours'")
    assert agreed([a, b], "SELECT name, body FROM photo") == [("ours", TWO)]
    assert [each.column for each in b.listed()] == ["name"]


def test_a_write_in_place_is_found_by_the_digest(tmp_path):
    a, b = with_photo(tmp_path)
    with b.app() as db, db.blobopen("photo", "body", 1) as blob:
        blob.write(TWO)
    a.do("UPDATE photo SET seen = 1")
    assert agreed([a, b], "SELECT seen, body FROM photo") == [(1, TWO)]


def test_the_search_for_writes_in_place_reads_only_the_values_that_differ(tmp_path, monkeypatch):
    a, b = with_photo(tmp_path)
    a.query("INSERT INTO photo VALUES ('l', 'second', 0, ?)", TWO)
    sync(a, b)
    with a.app() as db, db.blobopen("photo", "body", 1) as blob:
        blob.write(THREE)
    found, read = [], base_values.read
    with monkeypatch.context() as counting:
        counting.setattr(base_values, "read", lambda tx, digest: found.append(read(tx, digest)) or found[-1])
        blob_writes.note(a.copy.session)
    assert found == [ONE]
    assert agreed([a, b], "SELECT body FROM photo ORDER BY id") == [(THREE,), (TWO,)]


def test_a_crash_at_any_moment_loses_no_value(tmp_path):
    a, b = with_photo(tmp_path)
    for moment in count():
        theirs, ours = (random.Random(2 * moment + each).randbytes(5000) for each in (10, 11))
        a.query("UPDATE photo SET body = ? WHERE id = 'k'", theirs)
        deliver_without_checkout(a, b)
        b.query("REPLACE INTO photo VALUES ('own', NULL, 0, ?)", ours)
        b.fuse = moment
        try:
            b.settle()
        except Killed:
            b.restart()
            drop_history(b)
        survived, b.fuse = b.fuse is not None, None
        assert agreed([a, b], "SELECT body FROM photo ORDER BY id") == [(theirs,), (ours,)]
        assert (set(stored(b)), b.listed(), b.check()) == ({theirs, ours}, [], [])
        if survived:
            break
    assert moment > 8


def test_forgetting_a_row_removes_its_value(tmp_path):
    a, _ = with_photo(tmp_path)
    erasure.forget(a.bench.engine.context, "main", "photo", {"id": "k"})
    a.settle()
    assert (a.query("SELECT * FROM photo"), stored(a)) == ([], [])


def test_bases_of_format_17_are_read_with_their_unsigned_changes(tmp_path, monkeypatch):
    with monkeypatch.context() as earlier:
        earlier.setattr(base_values, "LARGE", 10**9)
        a, b = with_photo(tmp_path)
        b.query("INSERT INTO photo VALUES ('l', 'second', 0, ?)", TWO)
        for moment in count():  # stop between capture and signing
            b.fuse = moment
            with pytest.raises(Killed):
                b.settle()
            if b.bench.sql("SELECT 1 FROM meshnode_unsigned"):
                break
    for statement in (*BACK_TO_FORMAT_17, "UPDATE meshnode_meta SET value = 17 WHERE name = 'format'"):
        b.bench.sql(statement)
    b.restart()
    a.do("UPDATE photo SET seen = 1")
    assert agreed([a, b], "SELECT seen, body FROM photo ORDER BY id") == [(1, ONE), (0, TWO)]
    assert set(stored(b)) == {ONE, TWO}


def test_check_reports_a_missing_value(tmp_path):
    a, _ = with_photo(tmp_path)
    a.bench.sql("DELETE FROM meshnode_base_values")
    assert "a large value in the base" in a.bench.read(stored_fault)
