"""`wait` compares what connected members show, and repairs or reports a difference."""

import asyncio
from itertools import islice

import pytest
from support.adopted_homes import select
from support.blobs import eventually, later_than
from support.damage import execute
from support.nodes import PATIENCE_S, TABLE, add_notes, linked, note

from meshnode import BehindError
from meshnode.admin.status.row_check import CHANGING_ROUNDS, RowCheck
from meshnode.errors import CloseCode
from meshnode.mesh.retention.erasure import remove_row
from meshnode.recovery.reconcile.checksum_exchange import ChecksumExchange
from meshnode.runtime.storage import wall_ms
from meshnode.store.log import event_log, removed_ranges
from meshnode.store.tables import row_checksums
from meshnode.testing import LocalMesh
from meshnode.util.tasks import cancel_and_wait

pytestmark = pytest.mark.slow

KEY = {"id": "k"}


@pytest.fixture
async def mesh():
    async with LocalMesh() as mesh:
        a, b = mesh
        await add_notes(a, b)
        await a.import_rows(TABLE, [note(number) for number in range(20)])
        await mesh.wait_synced()
        yield mesh


@pytest.fixture
def scans(monkeypatch):
    scanned, measure = [], row_checksums.measure_error

    def counted(tx, table_no):
        scanned.append(table_no)
        return measure(tx, table_no)

    monkeypatch.setattr(row_checksums, "measure_error", counted)
    return scanned


async def wait(node, timeout_s=PATIENCE_S):
    return await node.wait(timeout_s=timeout_s)


async def lose_last_write(node):
    """Remove the newest event and its row, and leave the cursors and watermarks past it."""

    def lose(context, tx):
        position = context.next_position - 1
        event, entry = event_log.read_row(tx, position), context.tables.named(tx, "main", TABLE)
        remove_row(context, tx, entry, context.destination(tx, entry), event.key_bytes, event.key)
        event_log.remove(tx, [position])
        removed_ranges.record(tx, [position], removed_ranges.LOST)

    await node.storage.transact(lose)


async def test_equal_tables_are_compared_without_reading_their_rows(mesh, scans):
    a, b = mesh
    await a.put(TABLE, KEY, {"title": "one"})
    await b.remove(TABLE, note(1).key)
    await mesh.wait_synced()
    await b.put(TABLE, KEY, {"done": 1})
    await a.compact()
    await mesh.restart(a)
    await mesh.wait_synced()
    assert scans == []


async def test_a_member_that_connects_during_the_check_is_compared_too(mesh, monkeypatch):
    a, b = mesh
    await b.put(TABLE, KEY, {"title": "one"})
    await mesh.wait_synced()
    await lose_last_write(a)
    await mesh.partition()
    monkeypatch.setattr("meshnode.admin.status.wait.DIAL_S", 0)
    compare = RowCheck.compare

    async def connects_afterwards(check, peers):
        result = await compare(check, peers)
        if not peers[0].linked:
            await mesh.heal()
            await linked(a, b)
        return result

    monkeypatch.setattr(RowCheck, "compare", connects_afterwards)
    result = await wait(a)
    assert (result.complete, result.unreached) == (True, [])
    assert await a.get(TABLE, KEY) is not None


@pytest.mark.parametrize("loser", [0, 1], ids=["its author", "its receiver"])
@pytest.mark.parametrize("waiter", [0, 1])
async def test_a_write_that_delivery_has_passed_is_sent_again(mesh, loser, waiter):
    nodes = list(mesh)
    await nodes[0].put(TABLE, KEY, {"title": "lost"})
    await mesh.wait_synced()
    await lose_last_write(nodes[loser])
    assert (await wait(nodes[waiter])).complete
    assert (await nodes[loser].get(TABLE, KEY)).columns["title"] == "lost"


@pytest.mark.parametrize("stored", [None, b"damaged", bytes.fromhex("93c30180")], ids=["missing", "damaged", "wrong"])
async def test_checksums_that_are_missing_or_wrong_are_computed_again(mesh, scans, stored):
    a, b = mesh
    sql = "UPDATE meshnode_meta SET value = ? WHERE name GLOB 'row_checksums_*'"
    await b.storage.transact(lambda _, tx: tx.execute(sql, (stored or "",)))
    await a.put(TABLE, KEY, {"title": "later"})
    assert (await wait(a)).complete
    assert scans
    scans.clear()
    assert ((await wait(a)).complete, scans) == (True, [])


async def test_a_write_that_a_horizon_keeps_out_ends_the_wait_until_the_table_is_rehydrated(mesh):
    a, b = mesh
    await mesh.partition()
    await later_than(await b.put(TABLE, KEY, {"title": "late"}))
    await a.evict(TABLE, before_ms=wall_ms())
    await mesh.heal()
    async with asyncio.timeout(PATIENCE_S):
        with pytest.raises(BehindError, match="`meshnode rehydrate notes` here"):
            await a.wait_synced(timeout_s=10 * PATIENCE_S)
        (behind,) = (await wait(b, 10 * PATIENCE_S)).behind
    assert (behind.name, "`meshnode rehydrate notes` there" in behind.reason) == ("a", True)
    await a.rehydrate(TABLE)
    await mesh.wait_synced()
    assert await a.digest() == await b.digest()


async def test_a_connection_that_closes_just_before_the_comparison_confirms_nothing(mesh, monkeypatch):
    a, b = mesh
    await a.put(TABLE, KEY, {"title": "lost"})
    await mesh.wait_synced()
    await lose_last_write(b)
    deleted_rows = a._network.comparisons._deleted_rows

    async def replace_connection(driver):
        monkeypatch.undo()
        driver.link.close(CloseCode.DUPLICATE, "replaced")

    monkeypatch.setattr(deleted_rows, "fetch", replace_connection)
    await a.wait_synced(timeout_s=PATIENCE_S)
    assert await b.get(TABLE, KEY) is not None


async def test_a_connection_that_is_replaced_just_before_the_repair_does_not_hold_it_up(mesh, monkeypatch):
    a, b = mesh
    await b.put(TABLE, KEY, {"title": "lost"})
    await mesh.wait_synced()
    await lose_last_write(a)
    resend, drivers = ChecksumExchange._resend, a._network.open_drivers

    async def resend_after_reconnecting(exchange, driver, table):
        monkeypatch.undo()
        driver.link.close(CloseCode.DUPLICATE, "replaced")
        await eventually(lambda: any(each is not driver and each.session.hello for each in drivers()))
        await resend(exchange, driver, table)

    monkeypatch.setattr(ChecksumExchange, "_resend", resend_after_reconnecting)
    await a.wait_synced(timeout_s=PATIENCE_S)
    assert await a.get(TABLE, KEY) is not None


async def test_a_forgotten_row_is_only_a_warning(mesh, scans):
    a, b = mesh
    await a.forget(TABLE, note(1).key)
    result = await wait(b)
    assert (result.complete, scans) == (True, [])
    assert ["a: rows of table 'notes' differ there" in each for each in result.warnings] == [True]


async def test_columns_that_only_one_device_has_are_left_out(scans):
    async with LocalMesh() as mesh:
        a, b = mesh
        await mesh.partition()
        await a.add_table(TABLE, {"id": "TEXT"}, {"title": "TEXT", "done": "INTEGER"})
        await b.add_table(TABLE, {"id": "TEXT"}, {"title": "TEXT", "done": "TEXT"})
        await a.put(TABLE, KEY, {"title": "one", "done": 1})
        await mesh.heal()
        await mesh.wait_synced()
        assert ((await wait(a)).warnings, scans) == ([], [])


def write_in_every_round(a, monkeypatch, rounds=10_000):
    exchange, numbers = a._network.comparisons._checksums, iter(range(100, 100 + rounds))
    checksums = exchange._own_checksums

    async def after_another_write(driver, request):
        for row in map(note, islice(numbers, 1)):
            await a.put(TABLE, row.key, row.columns)
        return await checksums(driver, request)

    monkeypatch.setattr(exchange, "_own_checksums", after_another_write)


async def test_a_member_that_keeps_writing_does_not_keep_the_wait_from_ending(mesh, monkeypatch):
    a, _ = mesh
    write_in_every_round(a, monkeypatch)
    result = await wait(a)
    assert (result.complete, result.warnings) == (True, ["b: some rows keep changing, and were not compared"])


async def test_new_writes_do_not_mask_a_lasting_difference(mesh, monkeypatch):
    a, b = mesh
    await a.put(TABLE, KEY, {"title": "lost"})
    await mesh.wait_synced()
    await lose_last_write(b)
    write_in_every_round(a, monkeypatch, rounds=2 * CHANGING_ROUNDS)
    assert (await wait(a)).complete
    assert await b.get(TABLE, KEY) is not None


@pytest.fixture
async def files(tmp_path):
    async with LocalMesh() as mesh:
        for node, name in zip(mesh, "ab", strict=True):
            execute(tmp_path / name, "CREATE TABLE t(id INTEGER PRIMARY KEY, v UNIQUE, parent REFERENCES t)")
            await node.adopt_file(tmp_path / name, whole=False)
        await mesh.wait_synced()
        yield mesh


async def test_both_files_have_both_writes_when_one_wait_succeeds(files, tmp_path):
    a, b = files
    await cancel_and_wait(*(task for task in b._tasks if task.get_name() == "starting to sync the adopted files"))
    for name in "ab":
        execute(tmp_path / name, f"INSERT INTO t(v) VALUES('{name}')")
    assert (await wait(a)).complete
    assert [select(tmp_path / name, "SELECT v FROM t ORDER BY v") for name in "ab"] == [[("a",), ("b",)]] * 2


async def test_files_that_hide_the_same_row_agree(files, tmp_path):
    await files.partition()
    for name in "ab":
        execute(tmp_path / name, f"INSERT INTO t(v, parent) VALUES('same', {'NULL' if name == 'a' else 0})")
    await files.heal()
    await files.wait_synced()
    assert [len(await node.conflicts()) for node in files] == [1, 1]


async def test_the_wait_does_not_succeed_while_the_file_of_a_member_cannot_be_written(files, tmp_path):
    a, _ = files
    moved = (tmp_path / "b").rename(tmp_path / "moved")
    execute(tmp_path / "a", "INSERT INTO t(v) VALUES('a')")

    async def names_the_file():
        result = await wait(a, 0)
        assert not result.complete
        return any("a is paused on " in each.reason for each in result.behind)

    await eventually(names_the_file)
    moved.rename(tmp_path / "b")
    assert (await wait(a)).complete
    assert select(tmp_path / "b", "SELECT v FROM t") == [("a",)]


async def test_a_row_that_only_one_file_refuses_is_reported(tmp_path):
    async with LocalMesh() as mesh:
        a, b = mesh
        for node, name, check in ((a, "a", ""), (b, "b", "CHECK (v > 0)")):
            execute(tmp_path / name, f"CREATE TABLE t(id TEXT PRIMARY KEY, v {check})")
            await node.adopt_file(tmp_path / name, whole=False)
        await mesh.wait_synced()
        execute(tmp_path / "a", "INSERT INTO t VALUES('x', 0)")
        (behind,) = (await wait(a)).behind
        assert "hides other rows of 't'" in behind.reason
