"""A running node that has only part of a transaction."""

import asyncio
from dataclasses import dataclass

import pytest
from support import own_database
from support.blobs import eventually, sql

from meshnode.engine.apply import changesets
from meshnode.engine.apply.commit import commit_events
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.apply.local_writes import write_changes
from meshnode.mesh.blobs.wanted import unfinished_reason
from meshnode.model.scope import Scope
from meshnode.runtime import storage
from meshnode.store.log import event_log
from meshnode.testing import LocalMesh

pytestmark = pytest.mark.slow


@dataclass
class Account:
    id: str
    cents: int


async def balances(node):
    return dict(await sql(node, "SELECT id, cents FROM accounts"))


async def send_half_a_transfer(mesh):
    """Partition the mesh once lap has the first of a transfer's two events."""
    desk, lap = mesh
    accounts, _ = [await node.table("accounts", Account).create(key="id") for node in mesh]
    await accounts.upsert(Account("a", 0), Account("b", 0))
    await mesh.wait_synced()
    await mesh.partition()
    legs = [LocalChange("main", "accounts", {"id": key}, {"cents": cents}) for key, cents in (("a", -30), ("b", 30))]
    first, _ = await desk.storage.transact(lambda context, tx: write_changes(context, tx, legs, changeset=True))
    checked = lap.storage.engine.verify([first.data])
    await lap.storage.transact(
        lambda context, tx: commit_events(context, tx, checked, author_stream=True, scope=Scope(), peer=first.site)
    )


async def test_maintenance_keeps_the_transaction_waiting_and_loses_nothing(tmp_path):
    async with LocalMesh("desk", "lap") as mesh:
        await send_half_a_transfer(mesh)
        desk, lap = mesh
        assert await lap.storage.read(unfinished_reason) == "some rows wait for the rest of a transaction"
        assert (await lap.status()).blobs.waiting_rows == 0
        await lap.compact()
        assert not (await lap.check()).differences
        assert not (await lap.check(repair=True)).differences
        await lap.backup(tmp_path / "lap.backup", passphrase="a long passphrase")
        lap = await mesh.restart(lap)
        assert await balances(lap) == {"a": 0, "b": 0}
        await mesh.heal()
        await mesh.wait_synced()
        assert await balances(lap) == await balances(desk) == {"a": -30, "b": 30}
        assert not (await lap.check()).differences


async def test_a_local_write_to_a_waiting_row_is_a_conflict_on_both_devices():
    async with LocalMesh("desk", "lap") as mesh:
        await send_half_a_transfer(mesh)
        desk, lap = mesh
        await lap.table("accounts", Account).upsert(Account("a", 7))
        assert await balances(lap) == {"a": 7, "b": 0}
        await mesh.heal()
        await mesh.wait_synced()
        assert await balances(lap) == await balances(desk)
        assert [len(await node.conflicts()) for node in mesh] == [1, 1]


async def test_an_idle_node_stops_waiting(monkeypatch):
    monkeypatch.setattr(storage, "REVIEW_S", 0.02)
    async with LocalMesh("desk", "lap") as mesh:
        await send_half_a_transfer(mesh)
        _, lap = mesh
        monkeypatch.setattr(changesets, "GIVE_UP_MS", 100)

        async def has_given_up():
            return await balances(lap) == {"a": -30, "b": 0}

        await eventually(has_given_up)


async def test_a_file_shows_an_edit_and_its_transaction_after_the_row(tmp_path):
    def in_file(database, *statements):
        return asyncio.to_thread(own_database.sql, database, *statements)

    async with LocalMesh("desk", "lap", "shed") as mesh:
        desk, lap, shed = mesh
        files = []
        for number, node in enumerate(mesh):
            (tmp_path / str(number)).mkdir()
            files.append(await node.database(tmp_path / str(number) / "tasks.db"))
            await in_file(
                files[-1], "CREATE TABLE IF NOT EXISTS tasks (id TEXT PRIMARY KEY, title TEXT NOT NULL, done)"
            )
            await mesh.wait_synced()
        await shed.set_online(False)
        await in_file(files[0], "INSERT INTO tasks VALUES ('a', 'beans', NULL)")
        await desk.wait_synced("lap")
        await lap.wait_synced("desk")
        await in_file(files[1], "UPDATE tasks SET done = 1", "INSERT INTO tasks VALUES ('b', 'peas', NULL)")
        await lap.wait_synced("desk")
        edits = await lap.storage.read(lambda tx: [event_log.read_at(tx, position) for position in (2, 3)])
        checked, peer = shed.storage.engine.verify(edits), lap.storage.engine.context.site
        await shed.storage.transact(
            lambda context, tx: commit_events(context, tx, checked, author_stream=True, scope=Scope(), peer=peer)
        )
        await files[2]._file.settle()
        assert (await in_file(files[2], "SELECT * FROM tasks"), list(await shed.conflicts())) == ([], [])
        await shed.set_online(True)
        await mesh.wait_synced()
        assert await in_file(files[2], "SELECT * FROM tasks ORDER BY id") == [("a", "beans", 1), ("b", "peas", None)]


@pytest.mark.parametrize("overwrites", [False, True], ids=["alone", "overwriting an earlier one"])
async def test_a_new_file_waits_for_a_transaction_that_began_to_arrive_before_it_existed(overwrites):
    async def install(node, statement="SELECT 1"):
        database = await node.database(node.home.path / "bank.db")
        async with database.migration():
            await asyncio.to_thread(own_database.sql, database, "CREATE TABLE legs (id TEXT PRIMARY KEY, cents)")
        await asyncio.to_thread(own_database.sql, database, statement)
        await database._file.settle()
        return database

    async with LocalMesh("desk", "lap") as mesh:
        desk, lap = mesh
        await mesh.wait_synced()
        await lap.set_online(False)
        source, arrived = await install(desk, "INSERT INTO legs VALUES ('a', -30), ('b', 30)"), [1]
        if overwrites:  # none of a's winning events is then in the transaction that inserted b
            statements = "UPDATE legs SET cents = -50 WHERE id = 'a'", "INSERT INTO legs VALUES ('c', 20)"
            await asyncio.to_thread(own_database.sql, source, *statements)
            await source._file.settle()
            arrived += [2, 3]
        events = await desk.storage.read(lambda tx: [event_log.read_at(tx, each) for each in arrived])
        checked = lap.storage.engine.verify(events)
        peer = desk.storage.engine.context.site
        await lap.storage.transact(
            lambda context, tx: commit_events(context, tx, checked, author_stream=True, scope=Scope(), peer=peer)
        )
        database = await install(lap)
        assert await database.query("SELECT id FROM legs") == []
        await lap.set_online(True)
        await mesh.wait_synced()
        legs = [(each["id"], each["cents"]) for each in await database.query("SELECT * FROM legs ORDER BY id")]
        assert legs == ([("a", -50), ("b", 30), ("c", 20)] if overwrites else [("a", -30), ("b", 30)])


@pytest.mark.parametrize("route", ["connection", "bundle"])
async def test_an_edit_stops_waiting_for_an_insert_that_was_compacted(tmp_path, route):
    @dataclass
    class Named(Account):
        name: str | None = None

    async with LocalMesh("desk", "lap", "shed") as mesh:
        desk, lap, shed = mesh
        for node in mesh:
            await node.table("accounts", Named).create(key="id")
        await mesh.wait_synced()
        await shed.set_online(False)
        await desk.put("accounts", {"id": "a"}, {"cents": 1})
        await desk.wait_synced("lap")
        await lap.put("accounts", {"id": "a"}, {"cents": 2})
        await lap.wait_synced("desk")
        await desk.set_online(False)
        await lap.compact()
        if route == "bundle":
            assert [each async for each in lap.export_events(tmp_path / "bundle", peer="shed")]
            assert [each async for each in shed.import_events(tmp_path / "bundle")]
        else:
            await shed.set_online(True)
        await eventually(lambda: balances(shed))
        assert (await balances(shed), await sql(shed, "SELECT count(*) FROM meshnode_log")) == ({"a": 2}, [(1,)])
