"""`wait` and `status` count a blob as delivered only to a device that is known to need it no longer."""

import pytest
from support.blobs import Note, data, eventually, notes

from meshnode import BehindError
from meshnode.cli.commands.status import peer_lines
from meshnode.control.web.pages.mesh import attention_of
from meshnode.mesh.blobs import exchange
from meshnode.mesh.progress import report_store
from meshnode.mesh.progress.report_jobs import _own_report
from meshnode.testing import LocalMesh


async def peer(node, name):
    return next(each for each in await node.peers() if each.name == name)


async def report_through_relay(mesh):
    a, relay, far = mesh

    async def has_arrived():
        stored = (await relay.storage.read(report_store.read_all)).get(far.storage.engine.context.site)
        return stored and stored.signed.content == await far.storage.read(lambda tx: _own_report(tx, set()))

    await eventually(has_arrived)
    await mesh.partition(a, relay)


@pytest.mark.slow
async def test_a_device_behind_an_on_demand_relay(monkeypatch):
    monkeypatch.setattr(exchange, "UNAVAILABLE_AFTER_S", 0)
    async with LocalMesh("a", "relay", "far") as mesh:
        a, relay, far = mesh
        ours, _, _ = await notes(a, relay, far)
        await relay.set_config({"attachments_on_demand": ["main.notes"]})
        await mesh.partition(far)
        await ours.upsert(Note("1", file=(file := await a.add_attachment(b"file"))))
        await a.wait_synced("relay")

        async def has_given_up():
            return (await far.status()).blobs.problem

        async def is_reported():
            view = await peer(a, "far")
            return view.via and not view.behind and not view.ahead

        await mesh.partition(relay, far)
        await eventually(has_given_up)
        await report_through_relay(mesh)
        await eventually(is_reported)
        with pytest.raises(BehindError, match="1 large item to send"):
            await a.wait_synced("far", timeout_s=0.1)
        assert "far: was not in sync" in "\n".join(peer_lines(await a.peers()))
        assert (await relay.status()).blobs.on_demand == 1
        assert any("on demand" in each.text for each in attention_of(await far.status()))

        _ = [step async for step in relay.fetch_attachment(file)]
        await mesh.partition(relay, far)
        await far.wait_synced("relay")
        await report_through_relay(mesh)
        await a.wait_synced("far")


async def test_a_device_that_starts_replicating_a_table_must_confirm_its_blobs_again():
    async with LocalMesh() as mesh:
        a, b = mesh
        ours, _ = await notes(a, b)
        await b.classify("notes", "private")
        await b.set_config({"blob_quota_mib": 1})
        await ours.upsert(Note("1", data=data(1)))
        await a.wait_synced()
        await b.classify("notes", "shared")

        async def only_content_is_missing():
            view = await peer(a, "b")
            return (await b.status()).blobs.problem and not view.behind

        await eventually(only_content_is_missing)
        view = await peer(a, "b")
        assert (view.blobs_behind, view.state) == (1, "syncing")
        assert "1 large item" in view.detail
