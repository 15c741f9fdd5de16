"""Real nodes pair, sync, retire each other and survive kills, over one transport."""

import os
import signal
from contextlib import AsyncExitStack

import pytest
from support.lan_mesh import eventually, links_to, row_at
from support.nodes import PATIENCE_S, TABLE, Process, add_notes, note
from support.transport import ROUTE, settings

from meshnode import Node, join
from meshnode.errors import PairingError, UsageError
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


async def test_a_large_value_travels_on_a_side_stream(open_node):
    a = await open_node("a")
    b = await open_node("b", a)
    title = os.urandom(1_200_000).hex()
    await a.put(TABLE, {"id": "large"}, {"title": title})
    await row_at(b, "large")
    assert (await b.get(TABLE, {"id": "large"})).columns["title"] == title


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


async def test_a_running_node_moves_with_its_rows_on_an_invite_made_before_a_pause(open_node):
    a, b = await open_node("a"), await open_node("b")
    await b.put(TABLE, {"id": "from b"}, {"title": "b"})
    invite = (await a.invite()).invite
    await a.set_online(False)
    with pytest.raises(UsageError, match="sync is paused"):
        await a.invite()
    await a.set_online(True)
    await b.join(invite)
    await row_at(a, "from b")


async def test_a_used_invite_admits_nobody(open_node, tmp_path):
    a = await open_node("a")
    invite = (await a.invite()).invite
    await join(new_home(tmp_path / "b"), invite, name="b")
    with pytest.raises(PairingError, match="invite"):
        await join(new_home(tmp_path / "c"), invite, name="c")
    assert [peer.name for peer in await a.peers()] == ["b"]


async def test_killing_either_side_in_mid_transfer_loses_nothing(tmp_path):
    homes = [new_home(tmp_path / name) for name in "ab"]
    async with Node(homes[0]) as founder:
        await add_notes(founder)
        await join(homes[1], (await founder.invite()).invite, name="b")

    async def in_flight():
        return (await sender.client.peers())[0].in_flight > 0

    async with Process(homes[0]) as sender, Process(homes[1]) as receiver:
        await links_to(sender.client, "b")
        for first, victim in ((0, receiver), (500, sender)):
            os.kill(receiver.pid, signal.SIGSTOP)  # so that the transfer cannot finish before the kill
            await sender.client.import_rows(TABLE, [note(number) for number in range(first, first + 500)])
            await eventually(in_flight)
            await victim.kill()
            if victim is sender:
                os.kill(receiver.pid, signal.SIGCONT)
            await victim.start()
            assert (await sender.client.wait(timeout_s=PATIENCE_S)).complete
        assert [table.rows for table in await receiver.client.tables()] == [1000]
        assert await receiver.client.digest() == await sender.client.digest()
