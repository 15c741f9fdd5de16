"""A running node that has only part of a transaction."""

from dataclasses import dataclass

import pytest
from support.blobs import eventually, sql

from meshnode.engine.apply import changesets
from meshnode.engine.apply.commit import commit_events
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.apply.local_writes import write_changes
from meshnode.features.blobs.wanted import unfinished_reason
from meshnode.model.scope import Scope
from meshnode.runtime import storage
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
