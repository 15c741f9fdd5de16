"""Retention, blob collection and downloads keep what conflicts need, between events or in adopted files."""

import pytest
from support.engines import PLAIN, Bench
from support.working_copies import adopted, agreed, sync

from meshnode import Attachment
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.conflicts import conflict_store
from meshnode.limits import CONFLICT_VALUE_BYTES, UNUSED_ATTACHMENT_MS
from meshnode.mesh.blobs import garbage
from meshnode.mesh.blobs.wanted import needed_blobs
from meshnode.mesh.retention import eviction
from meshnode.model.blobs import LargeValue, blob_of
from meshnode.model.hlc import Hlc
from meshnode.review.conflicts.service import resolve
from meshnode.store.blobs import content

FILES = "CREATE TABLE t(id INTEGER PRIMARY KEY, file)"


def run(sweep):
    while sweep.step():
        pass
    sweep.finish()


def compact(bench):
    run(eviction.compaction(bench.engine.context, "main", "t"))


def evict_all(bench):
    bench.time.now_ms += 10_000
    run(eviction.evict(bench.engine.context, "main", "t", Hlc(bench.time.now_ms, 0), everything=True))


def attach(device, data):
    """Add an attachment that no row refers to yet."""
    blob = LargeValue.of(data).blob

    def add(_, tx):
        content.put(tx, blob, data)
        until_ms = device.time.now_ms + UNUSED_ATTACHMENT_MS
        tx.execute("UPDATE meshnode_blobs SET kept_until_ms = ? WHERE hash = ?", (until_ms, blob.hash))

    device.transact(add)
    return Attachment(blob.hash.hex(), blob.size, "file")


def survives_collection(device, attachment):
    unused = device.bench.read(garbage.unused_attachments, device.time.now_ms + 2 * UNUSED_ATTACHMENT_MS)
    return device.bench.read(content.has, blob_of(attachment)) and blob_of(attachment) not in unused


@pytest.mark.parametrize("drop", [compact, evict_all])
def test_a_value_that_is_too_long_for_the_conflict_store_can_still_be_chosen(tmp_path, drop):
    bench, long = Bench(tmp_path), "x" * CONFLICT_VALUE_BYTES
    bench.engine.register_table(PLAIN)
    bench.engine.write([LocalChange("main", "t", {"id": 1}, {"a": long})])
    bench.deliver([bench.event(2, 2000, {"id": 1}, {"a": "y"})])
    drop(bench)
    (conflict,) = bench.read(lambda tx: list(conflict_store.read_all(tx)))
    resolve(bench.engine.context, conflict.id, conflict.ours.site)
    assert bench.sql("SELECT a FROM t") == [(long,)]


def test_an_attachment_that_lost_before_it_was_captured_stays_until_its_conflict_is_resolved(tmp_path):
    a, b = adopted(tmp_path, FILES, "INSERT INTO t VALUES(1, NULL)")
    file = attach(a, b"ours")
    a.do(f"UPDATE t SET file = '{file}'")
    b.do("UPDATE t SET file = 'later'")
    b.settle()
    a.receive(b)
    assert agreed([a, b], "SELECT file FROM t") == [("later",)]
    evict_all(a.bench)
    assert survives_collection(a, file)
    a.choose("later")
    evict_all(a.bench)  # the lost value was signed, so the log refers to it too
    assert not survives_collection(a, file)


def test_an_attachment_stays_while_its_file_cannot_be_captured(tmp_path):
    a, _ = adopted(tmp_path, FILES)
    file = attach(a, b"ours")
    a.do(f"INSERT INTO t VALUES(1, '{file}')")
    moved = a.path.rename(a.path.with_name("away.db"))
    assert a.copy.step().problem
    assert survives_collection(a, file)
    moved.rename(a.path)
    a.settle()
    assert survives_collection(a, file)


def test_an_attachment_stays_until_a_file_that_is_adopted_again_has_been_read(tmp_path, monkeypatch):
    a, _ = adopted(tmp_path, FILES)
    a.release()
    file, unused = attach(a, b"ours"), attach(a, b"unused")
    a.do(f"INSERT INTO t VALUES(1, '{file}')")
    with monkeypatch.context() as patch:
        patch.setattr(a, "settle", lambda strict: None)  # stop before the first round
        a.adopt()
    assert survives_collection(a, file)
    a.settle()
    assert survives_collection(a, file)
    assert not survives_collection(a, unused)


def test_the_other_side_of_a_conflict_in_a_file_is_kept_and_downloaded(tmp_path):
    a, b = adopted(tmp_path, FILES, "INSERT INTO t VALUES(1, NULL)")
    file = attach(b, b"theirs")
    b.do(f"UPDATE t SET file = '{file}'")
    b.settle()
    a.receive(b)
    a.do("UPDATE t SET file = 'later'")
    a.settle()
    a.transact(lambda _, tx: content.set_problem(tx, [blob_of(file)], content.Problem.UNAVAILABLE))
    compact(a.bench)
    assert [each.blob for each in a.bench.read(needed_blobs)] == [blob_of(file)]


@pytest.mark.parametrize("drop", [compact, evict_all])
def test_an_invalid_row_keeps_the_valid_version_that_it_can_go_back_to(tmp_path, drop):
    schema = "CREATE TABLE t(id TEXT PRIMARY KEY, low, high, CHECK (low <= high))"
    a, b, c = adopted(tmp_path, schema, count=3)
    a.do("INSERT INTO t VALUES('x', 1, 9)")
    sync(a, b)
    for device, change in ((a, "low = 5"), (b, "high = 3")):
        device.do(f"UPDATE t SET {change}")
        device.settle()
    c.receive(a)
    c.receive(b)
    c.settle()
    drop(c.bench)
    c.resolve(*c.conflicts(), first=True)
    assert c.query("SELECT * FROM t") == [("x", 5, 9)]
