"""Members that do not use iroh themselves exchange signed iroh addresses over QUIC (protocol §23)."""

import pytest
from support.lan_mesh import eventually, links_to
from support.separate import invite, separate

from meshnode.model.iroh_address import IrohAddress, seal_iroh_record
from meshnode.model.site import SiteKey
from meshnode.runtime.storage import wall_ms
from meshnode.store.delivery import peers
from meshnode.wire.frames import IrohRecords

pytestmark = pytest.mark.slow

FIRST, SECOND = IrohAddress(bytes(32), "https://one.example/"), IrohAddress(bytes(32), "https://two.example/")


def site_of(node):
    return node._mesh.settings.key.site


def known(node):
    return node._network.finder.plans._iroh_addresses


async def learns(node, about, address):
    async def holds():
        return known(node).get(about, "unknown") == address

    await eventually(holds)


async def stored(node):
    await node._network._iroh_directory.flush()
    return await node.storage.read(peers.read_iroh_records)


async def test_addresses_are_stored_forwarded_withdrawn_and_dropped(tmp_path):
    async with separate(tmp_path / "a") as a, separate(tmp_path / "b", invite=await invite(a)) as b:
        await links_to(b, "a")
        assert await stored(a) == []
        b._network._iroh_directory.publish(FIRST)
        await learns(a, site_of(b), FIRST)
        await b.set_online(False)
        await a.set_online(False)
        await a.set_online(True)
        async with separate(tmp_path / "c", invite=await invite(a)) as c:
            await learns(c, site_of(b), FIRST)
            await b.set_online(True)  # without iroh
            await learns(c, site_of(b), None)
        assert len(await stored(a)) == 1
        await a.retire("b")
        assert await stored(a) == []


async def test_forged_old_and_malformed_records_are_ignored(tmp_path):
    async with separate(tmp_path / "a") as a, separate(tmp_path / "b", invite=await invite(a)) as b:
        await links_to(b, "a")
        key, mesh_id = b._mesh.settings.key, b._mesh.settings.mesh_id
        other = SiteKey.from_seed(bytes(32))
        records = [
            seal_iroh_record(key, mesh_id, FIRST, 2),
            seal_iroh_record(key, mesh_id, SECOND, 1),
            seal_iroh_record(key, bytes(16), SECOND, 3),
            seal_iroh_record(SiteKey(other.public_key, key.site, other.secret), mesh_id, SECOND, 4),
            seal_iroh_record(other, mesh_id, SECOND, 5),
        ]
        b._network.driver_to(site_of(a)).send_iroh_records(IrohRecords((b"garbage", *(each.data for each in records))))
        await learns(a, key.site, FIRST)
        assert await stored(a) == [records[0].data]


async def test_a_device_overrides_its_own_record_from_the_future(tmp_path):
    async with separate(tmp_path / "a") as a, separate(tmp_path / "b", invite=await invite(a)) as b:
        await links_to(b, "a")
        future = seal_iroh_record(b._mesh.settings.key, b._mesh.settings.mesh_id, FIRST, 2 * wall_ms())
        b._network.driver_to(site_of(a)).send_iroh_records(IrohRecords((future.data,)))
        await learns(a, site_of(b), FIRST)
        await b.set_online(False)
        await b.set_online(True)
        b._network._iroh_directory.publish(SECOND)
        await learns(a, site_of(b), SECOND)
