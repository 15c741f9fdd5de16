"""Real nodes pair, sync, retire each other and survive kills, over one transport."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack

import pytest
from support.lan_mesh import eventually, links_to, row_at
from support.nodes import PATIENCE_S, TABLE, Process, add_notes, note
from support.transport import ROUTE, settings

from meshnode import Node, join
from meshnode.errors import PairingError
from meshnode.home.config_file import change_settings

pytestmark = [pytest.mark.every_transport, pytest.mark.slow]


def new_home(folder):
    folder.mkdir(mode=0o700)
    change_settings(folder / "config.toml", settings(name=folder.name))
    return folder


@pytest.fixture
async def open_node(tmp_path):
    """Opens a node in a new home, which joins `inviter` if one is given."""
    async with AsyncExitStack() as stack:

        async def open_one(name, inviter=None):
            invite = "" if inviter is None else (await inviter.invite()).invite
            node = await stack.enter_async_context(Node.open(tmp_path / name, invite=invite, **settings(name=name)))
            await add_notes(node)
            return node

        yield open_one


async def test_paired_nodes_sync_in_both_directions_and_after_going_offline(open_node):
    a = await open_node("a")
    b = await open_node("b", a)
    await b.put(TABLE, {"id": "from b"}, {"title": "b"})
    await row_at(a, "from b")
    assert [peer.transport for node in (a, b) for peer in await node.peers()] == [ROUTE, ROUTE]
    for node in (a, b):
        await node.set_online(False)
    assert [peer.transport for peer in await a.peers()] == [None]
    await a.put(TABLE, {"id": "from a"}, {"title": "a"})
    for node in (a, b):
        await node.set_online(True)
    await row_at(b, "from a")


async def test_a_retired_member_is_told_and_cannot_sync(open_node):
    a = await open_node("a")
    b = await open_node("b", a)
    await links_to(a, "b")
    await a.wait_synced(timeout_s=PATIENCE_S)
    await b.set_online(False)
    await a.retire("b")
    await a.put(TABLE, {"id": "secret"}, {"title": "a"})
    await b.put(TABLE, {"id": "late"}, {"title": "b"})
    await b.set_online(True)

    async def knows():
        return (await b.status()).retired

    await eventually(knows)
    assert await b.get(TABLE, {"id": "secret"}) is None
    assert await a.get(TABLE, {"id": "late"}) is None


async def test_a_used_invite_admits_nobody(open_node, tmp_path):
    a = await open_node("a")
    invite = (await a.invite()).invite
    await join(new_home(tmp_path / "b"), invite, name="b")
    with pytest.raises(PairingError, match="invite"):
        await join(new_home(tmp_path / "c"), invite, name="c")
    assert [peer.name for peer in await a.peers()] == ["b"]


async def test_killing_either_side_in_mid_transfer_loses_nothing(tmp_path):
    rows, homes = 6000, [new_home(tmp_path / name) for name in "ab"]
    async with Node(homes[0]) as founder:
        await add_notes(founder)
        await join(homes[1], (await founder.invite()).invite, name="b")
        for first in range(0, rows, 1000):
            await founder.import_rows(TABLE, [note(number) for number in range(first, first + 1000)])

    async def received():
        return sum(table.rows for table in await receiver.client.tables())

    async with Process(homes[0]) as sender, Process(homes[1]) as receiver:
        for victim in (receiver, sender):
            async with asyncio.timeout(PATIENCE_S):
                before = await received()
                while (count := await received()) == before < rows:  # noqa: ASYNC110
                    await asyncio.sleep(0.002)
            await victim.kill()
            assert victim is sender or count < rows, "the transfer ended before the first kill"
            await victim.start()
        assert (await sender.client.wait(timeout_s=PATIENCE_S)).complete
        assert await received() == rows
        assert await receiver.client.digest() == await sender.client.digest()
