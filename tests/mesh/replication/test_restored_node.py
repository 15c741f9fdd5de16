"""A node restored from an older database recovers its members and history (protocol §7.2, §8.8)."""

from pathlib import Path

import pytest
from msgspec.structs import replace
from support.nodes import PATIENCE_S, TABLE, add_notes, free_port, linked, loopback, pair_of_homes, until

from meshnode import Node, backup, join, restore
from meshnode.engine.delivery import session_setup
from meshnode.engine.delivery.session_setup import request_own_history
from meshnode.errors import BusyError
from meshnode.model.hlc import ZERO
from meshnode.wire.stream_state import PATH


async def equal(one: Node, other: Node) -> bool:
    return await one.digest() == await other.digest()


@pytest.mark.usefixtures("fast_redial")
async def test_a_member_admitted_after_the_backup_reconnects_without_an_invite(tmp_path: Path) -> None:
    ports, homes = (free_port(), free_port()), (tmp_path / "a", tmp_path / "b")
    async with Node(homes[0], config=loopback(port=ports[0], name="a")) as a:
        await add_notes(a)
        database = a.home.database_path
    copy = database.read_bytes()
    async with Node(homes[0], config=loopback(port=ports[0])) as a:
        await join(homes[1], (await a.invite()).invite, name="b")
        async with Node(homes[1], config=loopback(ports[0], port=ports[1])) as b:
            await add_notes(b)
            await b.put(TABLE, {"id": "n1"}, {"title": "kept by b"})
            assert (await b.wait(timeout_s=PATIENCE_S)).complete
    database.write_bytes(copy)
    async with (
        Node(homes[1], config=loopback(ports[0], port=ports[1])) as b,
        Node(homes[0], config=loopback(port=ports[0])) as a,
    ):
        assert await a.peers() == []
        await linked(b, a)
        await until(a, lambda: equal(a, b))
        assert len(await a.peers()) == 1


@pytest.mark.slow
@pytest.mark.parametrize("by_bundle", [True, False], ids=["bundle", "connection"])
async def test_only_the_answer_with_its_own_events_ends_history_recovery(tmp_path: Path, by_bundle: bool) -> None:
    ports = free_port(), free_port()
    homes = await pair_of_homes(tmp_path, ports)
    async with (
        Node(homes[0], config=loopback(port=ports[0])) as a,
        Node(homes[1], config=loopback(*([] if by_bundle else ports[:1]))) as b,
    ):
        await b.set_online(not by_bundle)

        async def exchange() -> None:
            await a.request_sync()
            if by_bundle:
                for giver, taker in ((a, b), (b, a)):
                    assert [each async for each in giver.export_events(tmp_path / "bundle", force=True)][-1].done
                    assert [each async for each in taker.import_events(tmp_path / "bundle")][-1].done
            else:
                await a.wait_synced(timeout_s=PATIENCE_S)

        await exchange()
        peer = b.storage.engine.context.site
        assert a._network is not None
        a._network._own_history.on_claim(peer)  # as a connection would report
        await exchange()
        with pytest.raises(BusyError, match="restored"):
            await a.put(TABLE, {"id": "n1"}, {"title": "too early"})
        await a.storage.write(lambda engine: request_own_history(engine.context, peer, PATH))
        await exchange()
        await a.put(TABLE, {"id": "n1"}, {"title": "now"})


@pytest.mark.slow
async def test_a_write_that_reaches_the_peer_before_its_hello_is_no_sign_of_a_restore(tmp_path, monkeypatch) -> None:
    def as_before_the_write(context, *args, open_link=session_setup.open_link):
        """A connection's state is read before the hello arrives. A third device may relay a write in between."""
        state = open_link(context, *args)
        return replace(state, own_newest=ZERO, max_hlc=()) if context is a.storage.engine.context else state

    ports = free_port(), free_port()
    homes = await pair_of_homes(tmp_path, ports)
    async with Node(homes[0], config=loopback(port=ports[0])) as a, Node(homes[1], config=loopback(ports[0])) as b:
        await add_notes(a)
        await a.put(TABLE, {"id": "n1"}, {"title": "relayed"})
        await a.wait_synced(timeout_s=PATIENCE_S)
        await b.set_online(False)
        monkeypatch.setattr(session_setup, "open_link", as_before_the_write)
        await b.set_online(True)
        await linked(b, a)
        await a.wait_synced(timeout_s=PATIENCE_S)
        assert "rolled-back" not in [each.kind for each in await a.notices()]


@pytest.mark.slow
async def test_a_write_returns_to_its_restored_author_from_a_newer_backup_of_a_peer(tmp_path: Path) -> None:
    ports = free_port(), free_port()
    homes = await pair_of_homes(tmp_path, ports)

    async def meet(key: str | None = None) -> None:
        async with (
            Node(homes[0], config=loopback(port=ports[0])) as a,
            Node(homes[1], config=loopback(ports[0], port=ports[1])) as b,
        ):
            await until(a, lambda: equal(a, b))
            if key is not None:
                await a.wait_synced()
                await a.put(TABLE, {"id": key}, {"title": key})
                await a.wait_synced()

    await meet("first")
    for home in homes:
        backup(home.with_suffix(".old"), home)
    await meet("missed")
    backup(tmp_path / "b.new", homes[1])
    for home in homes:
        restore(home.with_suffix(".old"), home, force=True)
    await meet("later")
    restore(tmp_path / "b.new", homes[1], force=True)
    await meet()
    async with Node(homes[0], config=loopback()) as a:
        assert {row.key["id"] for row in await a.rows(TABLE)} == {"first", "missed", "later"}
