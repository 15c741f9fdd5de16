"""Listing transactions, undoing one, and reverting every table."""

import random
from itertools import product

import pytest
from support.table_mesh import devices as running_devices

from meshnode import NotFoundError, RowChange, UsageError
from meshnode.review.history import service, transactions

TABLES = ("memos", "tasks")


@pytest.fixture
async def pair(devices, clock):
    nodes = await devices.create("a", "b")
    for node, table in product(nodes, TABLES):
        columns = {"title": "TEXT", "n": "INTEGER", "changed": "INTEGER"}
        await node.add_table(table, {"id": "TEXT"}, columns, merge={"changed": "latest"})
    clock.mark()
    return nodes


@pytest.fixture
def write(clock):
    async def write(node, key, table="memos", **columns):
        """Write a row, or without columns delete it. Return the transaction's id."""
        clock.mark()
        await (node.put(table, {"id": key}, columns) if columns else node.remove(table, {"id": key}))
        clock.mark()
        return (await node.activity()).transactions[0].id

    return write


async def rows(node):
    sql = " UNION ALL ".join(f"SELECT id, title, n, changed FROM {table}" for table in TABLES)
    return [tuple(row.values()) for row in (await node.run_query(f"{sql} ORDER BY id")).rows]


async def test_every_device_lists_the_same_transactions(pair, devices, write, monkeypatch):
    monkeypatch.setattr(transactions, "_PAGE", 2)
    a, b = pair
    await a.import_rows("tasks", [RowChange(key={"id": f"t{n}"}, columns={"title": f"Task {n}"}) for n in range(8)])
    await write(a, "k", title="Milk")
    await devices.send(a, b)
    await write(b, "k", title="Milk", n=2)
    await devices.send(b, a)
    await write(a, "k")
    await devices.send(a, b)
    listed = (await a.activity()).transactions
    assert [(t.name, t.rows[0].action, t.rows[0].label, t.rows[0].columns, t.rest) for t in listed] == [
        ("a", "delete", "“Milk”", [], ""),
        ("b", "update", "“Milk”", ["n"], ""),
        ("a", "insert", "“Milk”", [], ""),
        ("a", "insert", "“Task 0”", [], "and 3 more rows"),
    ]
    assert (await b.activity("tasks")).transactions == listed[3:]
    for at, each in enumerate(listed):
        page = await b.activity(before=each.id, limit=1)
        assert (page.transactions, page.more) == (listed[at + 1 : at + 2], at < 2)


async def test_undoing_keeps_later_changes(pair, write):
    a, _ = pair
    insert = await write(a, "k", title="one", n=1, changed=1)
    first = await write(a, "k", title="two", changed=2)
    second = await write(a, "k", title="three", changed=3)
    await write(a, "k", n=4, changed=4)
    for blocked in insert, first:
        assert "changed again" in (await a.revert(transaction=blocked)).rows[0].reason
    assert [(await a.revert(transaction=each)).updated for each in (second, first, first)] == [1, 1, 0]
    assert await rows(a) == [("k", "one", 4, 4)]


async def test_undoing_a_delete_keeps_an_edit_that_missed_it_and_a_new_row_with_its_key(pair, devices, write):
    a, b = pair
    await write(a, "k", title="one", n=1)
    await devices.send(a, b)
    delete = await write(a, "k")
    await write(b, "k", n=2)
    await devices.send(b, a)
    assert (await a.revert(transaction=delete)).restored == 1
    assert await rows(a) == [("k", "one", 2, None)]
    delete = await write(a, "k")
    await write(a, "k", title="other")
    assert (await a.revert(transaction=delete)).skipped == 1


async def test_an_edit_whose_past_was_compacted_is_not_taken_for_an_insert(pair, write):
    a, _ = pair
    await write(a, "k", title="one")
    edit = await write(a, "k", title="two")
    await a.compact()
    assert [each.rows[0].action for each in (await a.activity()).transactions] == ["update"]
    assert (await a.revert(transaction=edit)).skipped == 1


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
async def test_undoing_each_transaction_in_turn_passes_through_every_earlier_state(seed, pair, write):
    (a, _), chance, past = pair, random.Random(seed), []
    for _ in range(15):
        before, key = await rows(a), chance.choice("xy")
        columns = {name: chance.choice([1, "2", None]) for name in chance.sample(["title", "n"], chance.randint(1, 2))}
        deletes = any(row[0] == key for row in before) and chance.random() < 0.3
        past.append((await write(a, key, **({} if deletes else columns)), before))
    for transaction, before in reversed(past):
        assert (await a.revert(transaction=transaction)).skipped == 0
        assert await rows(a) == before


async def test_everything_that_one_device_did_since_a_time_is_reverted(pair, devices, write, clock, monkeypatch):
    monkeypatch.setattr(service, "BATCH_ROWS", 2)
    a, b = pair
    then = clock.mark()
    for table, key in product(TABLES, "xyz"):
        await write(b, key, table, n=1)
    await write(a, "own", n=2)
    await devices.send(b, a)
    preview = await a.preview_revert(to_ms=then, by="b")
    assert [each.table for each in preview.rows] == ["memos"] * 3 + ["tasks"] * 3
    assert await a.revert(to_ms=then, by="b", previewed=preview.position) == preview
    assert await rows(a) == [("own", None, 2, None)]


async def test_unclear_arguments_change_nothing(pair, write):
    a, _ = pair
    insert = await write(a, "k", n=1)
    with_time = [{"transaction": insert}, {"key": {"id": "k"}}, {"table": ""}, {"file": "other.db"}, {"file": ""}]
    for arguments in [{}, {"transaction": "0" * 12}, {"transaction": ""}, *({"to_ms": 1, **x} for x in with_time)]:
        with pytest.raises((UsageError, NotFoundError)):
            await a.revert(**arguments)
    assert await rows(a) == [("k", None, 1, None)]


async def test_an_edit_that_was_merged_is_undone_and_the_merge_is_not_listed(tmp_path):
    async with running_devices(tmp_path) as mesh:
        a, b = await mesh.start("a"), await mesh.start("b")
        await a.add_table("counts", {"id": "TEXT"}, {"n": "INTEGER"}, merge={"n": "sum"})
        await mesh.sync()
        await a.put("counts", {"id": "k"}, {"n": 10})
        await mesh.sync()
        await b.set_online(False)
        await a.put("counts", {"id": "k"}, {"n": 15})
        await b.put("counts", {"id": "k"}, {"n": 11})
        await b.set_online(True)
        await mesh.sync()
        *edits, insert = (await a.activity()).transactions
        assert sorted(each.name for each in edits) == ["a", "b"]
        await a.revert(transaction=next(each.id for each in edits if each.name == "a"))
        assert (await a.run_query("SELECT n FROM counts")).rows == [{"n": 11}]
        await a.put("counts", {"id": "k"}, {"n": 20})
        await a.revert(to_ms=insert.time_ms, by="b")
        assert (await a.run_query("SELECT n FROM counts")).rows == [{"n": 19}]
        await a.revert(to_ms=insert.time_ms)
        assert (await a.run_query("SELECT n FROM counts")).rows == [{"n": 10}]
        assert (await a.revert(to_ms=insert.time_ms, by="b")).rows == []


async def test_a_transaction_is_not_undone_in_part_if_a_row_changes_after_the_preview(pair, write):
    a, _ = pair
    await a.import_rows("tasks", [RowChange(key={"id": key}, columns={"n": 1}) for key in "xy"])
    (imported,) = (await a.activity()).transactions
    preview = await a.preview_revert(transaction=imported.id)
    await write(a, "y", "tasks", n=2)
    with pytest.raises(UsageError, match="changed since the preview"):
        await a.revert(transaction=imported.id, previewed=preview.position)
    assert await rows(a) == [("x", None, 1, None), ("y", None, 2, None)]
