"""A node is not in sync with a peer whose backlog has yet to end, even if it knows of no missing event."""

import pytest
from support.nodes import linked, until

from meshnode import BehindError
from meshnode.errors import CloseCode
from meshnode.sync.session import SyncSession
from meshnode.testing import LocalMesh

pytestmark = pytest.mark.slow


async def site_of(node):
    return bytes.fromhex((await node.status()).site)


def withhold_backlog(monkeypatch, site):
    real = SyncSession.awaits_backlog.fget
    monkeypatch.setattr(SyncSession, "awaits_backlog", property(lambda session: session.peer == site or real(session)))


async def test_a_device_has_not_caught_up_while_any_connected_member_is_still_sending(monkeypatch):
    async with LocalMesh("author", "relay", "new") as mesh:
        author, _, new = mesh
        await mesh.wait_synced()
        has_caught_up, site = new._services.replication.has_caught_up, await site_of(author)
        await until(new, has_caught_up)
        withhold_backlog(monkeypatch, site)

        async def is_behind_while_connected():
            return not await has_caught_up() and all(peer.linked for peer in await new.peers())

        await until(new, is_behind_while_connected, 10)


async def test_a_connection_that_is_replaced_during_the_backlog_confirms_nothing(monkeypatch):
    async with LocalMesh() as mesh:
        a, b = mesh
        site = await site_of(b)
        withhold_backlog(monkeypatch, site)

        async def replace_connection():
            if driver := a._network.driver_to(site):
                driver.link.close(CloseCode.DUPLICATE, "replaced")
            return driver is not None

        await until(a, replace_connection)
        with pytest.raises(BehindError):
            await a.wait_synced(timeout_s=0.2)


async def test_a_member_whose_sending_is_paused_does_not_keep_a_new_device_from_catching_up():
    async with LocalMesh("a", "paused") as mesh:
        a, paused = mesh
        await mesh.wait_synced()
        paused._network._stop_publishing(await site_of(a))
        new = await mesh.add("new")
        await linked(new, a, paused)
        await until(new, new._services.replication.has_caught_up, 20)
