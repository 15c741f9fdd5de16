"""Invite approval and nearby pairing with an independent peer over QUIC (protocol §10)."""

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
from support.foreign_bytes import Site, digest, encode, framed, keyed
from support.foreign_nearby import NO_MESH, Nearby, visiting
from support.foreign_node import Here, running
from support.foreign_pairing import Pairing, found, pairing
from support.foreign_peer import Foreigner
from support.foreign_wire import Ended, certificate_for, connection, listener
from support.nodes import PATIENCE_S
from support.seeded import random_bytes

from meshnode.errors import PairingError
from meshnode.mesh.pairing import invite_handshake, invite_store
from meshnode.mesh.pairing.nearby_guest import pair_nearby
from meshnode.mesh.pairing.nearby_handshake import MAX_HANDSHAKES
from meshnode.mesh.pairing.nearby_protocol import CodeComparison

# --- invites


async def tries_of(here: Here, invite_id: str) -> int:
    stored = await here.node.storage.read(lambda tx: invite_store.get(tx, bytes.fromhex(invite_id)))
    assert stored is not None
    return stored.tries


async def test_approval_works_with_a_core_protocol_peer(tmp_path: Path) -> None:
    """The peer is unaware of approval and simply waits for the reply."""
    async with running(tmp_path) as here:
        view = await here.node.invite(60_000, confirm=True)
        peer = Foreigner.create()
        async with pairing(peer, here.port, peer.take_invite(view.invite)) as ceremony:
            ceremony.hello()
            await ceremony.opened()
            ceremony.prove()
            asked = await here.node.invited(view.id, timeout_s=PATIENCE_S)
            assert (asked.state, asked.who is not None and asked.who.name) == ("asks", "foreigner")
            assert not ceremony.wire.received.get(0)  # nothing after `pair-open`
            await here.node.decide(peer.site.site.hex(), approve=True)
            peer.learn_all(await ceremony.paired())
            ceremony.wire.close(0)
        async with peer.greeted(here.port):
            pass


async def test_an_unapproved_joiner_is_closed_with_code_2(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(invite_handshake, "CONFIRM_HOLD_S", 0.05)
    async with running(tmp_path) as here:
        view = await here.node.invite(60_000, confirm=True)
        peer = Foreigner.create()
        async with pairing(peer, here.port, peer.take_invite(view.invite)) as link:
            link.hello()
            await link.opened()
            link.prove()
            assert await link.wire.end() == (2, "waiting for confirmation")
        assert await here.node.peers() == []


async def test_a_non_member_cannot_use_up_an_invite(tmp_path: Path) -> None:
    """The id is derived from the secret, and a joiner that sends no proof uses no attempt."""
    async with running(tmp_path) as here:
        view = await here.node.invite(60_000, confirm=True)
        stranger = Foreigner.create()
        content = stranger.take_invite(view.invite)
        for number in range(6):
            async with pairing(stranger, here.port, content) as link:
                if number % 3 == 0:
                    link.hello(invite=random_bytes(8))
                    assert (await link.wire.end())[0] == 2
                elif number % 3 == 1:
                    link.hello()  # knows the id, but disconnects without a proof
                    await link.opened()
                    link.wire.close(0)
                else:
                    link.wire.write(0, framed(encode({"t": "pair"})))
                    assert (await link.wire.end())[0] == 1
        assert await tries_of(here, view.id) == 0
        assert (await here.node.invited(view.id)).state == "open"


async def test_swapped_nonces_and_another_invites_secret_are_wrong_proofs(tmp_path: Path) -> None:
    async with running(tmp_path) as here:
        one, two = [await here.node.invite(60_000) for _ in range(2)]
        peer = Foreigner.create()
        content, other = peer.take_invite(one.invite), peer.take_invite(two.invite)
        async with pairing(peer, here.port, content) as link:
            link.hello()
            await link.opened()
            link.nonce, link.theirs = link.theirs, link.nonce
            link.prove()
            assert (await link.wire.end())[0] == 2
        async with pairing(peer, here.port, content) as link:
            link.hello()
            await link.opened()
            key = Pairing(link.wire, peer, other, link.certificate)._key()
            link.prove(mac=keyed(key, link.transcript() + b"joiner"))
            assert (await link.wire.end())[0] == 2
        assert [await tries_of(here, each.id) for each in (one, two)] == [2, 0]
        assert await here.node.peers() == []


async def test_a_proof_made_for_another_link_cannot_be_relayed(tmp_path: Path) -> None:
    """A man in the middle forwards the joiner's proof on its own connection, with either key."""
    async with running(tmp_path) as here:
        view = await here.node.invite(60_000)
        joiner, middle = Foreigner.create(), Foreigner.create()
        content = joiner.take_invite(view.invite)
        middle.take_invite(view.invite)
        for claimed in (joiner, middle):
            async with pairing(middle, here.port, content) as link:
                link.hello()
                nonce = await link.opened()
                relayed = Pairing(link.wire, joiner, content, certificate_for(joiner.site, content["mesh"]))
                relayed.nonce, relayed.theirs = link.nonce, nonce
                link.prove(**(relayed.proof() | {"public_key": claimed.site.public_key}))
                assert (await link.wire.end())[0] == 2
        assert await here.node.peers() == []


# --- nearby


async def opened(here: Here) -> int:
    """Open nearby pairing and return its port."""
    return int((await here.node.nearby_open()).addresses[0].rpartition(":")[2])


async def test_an_independent_guest_is_admitted(tmp_path: Path) -> None:
    async with running(tmp_path) as here:
        port = await opened(here)
        peer = Foreigner.create()
        async with visiting(port, peer.site) as guest:
            code = await guest.until_digits()
            view = await here.node.nearby(seen="open", timeout_s=PATIENCE_S)
            assert (view.state, view.code) == ("asks", code)
            guest.say("near-yes")
            await here.node.nearby_answer(code, yes=True)
            welcome = await guest.hear("near-welcome", "mesh", "founder", "records", "port")
            guest.wire.close(0)
        assert (await here.node.nearby(seen="agreed", timeout_s=PATIENCE_S)).state == "joined"
        peer.mesh, peer.founder, peer.node = welcome["mesh"], welcome["founder"], here.node.storage.engine.context.site
        assert welcome["port"] == here.port
        peer.keys[digest(peer.founder)[:16]] = peer.founder
        peer.learn_all(welcome["records"])
        async with peer.greeted(here.port):
            pass


@pytest.mark.slow
async def test_silent_connections_do_not_block_a_guest(tmp_path: Path) -> None:
    async with running(tmp_path) as here, AsyncExitStack() as strangers:
        port = await opened(here)
        for _ in range(2 * MAX_HANDSHAKES):  # each connects and stays silent
            stranger = await strangers.enter_async_context(visiting(port, Site(random_bytes(32))))
            stranger.say("near-hello", commit=stranger.committed(), name="stranger")
        async with visiting(port, Site(random_bytes(32))) as guest:
            code = await guest.until_digits()
            view = await here.node.nearby(seen="open", timeout_s=PATIENCE_S)
            assert (view.state, view.code) == ("asks", code)


async def test_only_one_guest_gets_a_code(tmp_path: Path) -> None:
    async with running(tmp_path) as here:
        port = await opened(here)
        async with visiting(port, Site(random_bytes(32))) as slow, visiting(port, Site(random_bytes(32))) as guest:
            slow.say("near-hello", commit=slow.committed(), name="slow")
            slow.commit = (await slow.hear("near-open", "commit", "name"))["commit"]
            code = await guest.until_digits()
            slow.say("near-reveal", nonce=slow.nonce)
            assert await slow.wire.end() == (8, "busy")
            view = await here.node.nearby(seen="open", timeout_s=PATIENCE_S)
            assert (view.state, view.code) == ("asks", code)


async def test_other_connections_do_not_evict_the_comparing_guest(tmp_path: Path) -> None:
    async with running(tmp_path) as here, AsyncExitStack() as stack:
        port = await opened(here)
        async with visiting(port, Site(random_bytes(32))) as guest:
            code = await guest.until_digits()
            assert (await here.node.nearby(seen="open", timeout_s=PATIENCE_S)).state == "asks"

            # These never answer, because live handshakes would evict each other in an unpredictable order.
            certificate = certificate_for(Site(random_bytes(32)), NO_MESH)
            for _ in range(3 * MAX_HANDSHAKES):
                flood = await stack.enter_async_context(
                    connection(port, certificate, alpn="ssp-near/1", handshake=False)
                )
                flood.vanish()
            for _ in range(MAX_HANDSHAKES):
                async with visiting(port, Site(random_bytes(32))) as stranger:
                    await stranger.wire.end()
            guest.say("near-yes")
            await here.node.nearby_answer(code, yes=True)
            await guest.hear("near-welcome", "mesh", "founder", "records", "port")


async def test_an_independent_host_admits_a_device(tmp_path: Path) -> None:
    peer = found()
    certificate = certificate_for(peer.site, NO_MESH)
    seen: asyncio.Queue[CodeComparison] = asyncio.Queue()

    async def yes(comparison: CodeComparison) -> bool:
        seen.put_nowait(comparison)
        return True

    async with listener(certificate, alpn="ssp-near/1") as listening:
        guest = asyncio.create_task(pair_nearby(tmp_path / "n", f"127.0.0.1:{listening.port}", ask=yes, name="lap"))
        host = Nearby(await listening.wire(), peer.site, certificate, host=True)
        code = await host.until_digits_at_the_host()
        assert await seen.get() == CodeComparison(code, "foreigner")
        await host.hear("near-yes")
        public_key, _ = host.other
        site = Site.__new__(Site)
        site.public_key, site.site = public_key, digest(public_key)[:16]
        vouch = peer.site.vouch(peer.mesh, site, peer.hlc(), "lap")
        host.say("near-welcome", mesh=peer.mesh, founder=peer.founder, records=[*peer.records, vouch], port=4747)
        joined = await guest
        assert (await host.wire.end())[0] == 0
    assert (joined.site, joined.inviter) == (site.site.hex(), peer.site.site.hex())


async def test_a_welcome_requires_both_confirmations(tmp_path: Path) -> None:
    async with running(tmp_path) as here:
        port = await opened(here)
        async with visiting(port, Site(random_bytes(32))) as guest:
            code = await guest.until_digits()
            await here.node.nearby(seen="open", timeout_s=PATIENCE_S)
            guest.say("near-yes")
            await here.node.nearby_answer(code, yes=False)
            assert await guest.wire.end() == (2, "declined")
        assert await here.node.peers() == []


async def test_a_relayed_handshake_shows_no_code(tmp_path: Path) -> None:
    """The relay forwards frames unchanged. Commitments are bound to the TLS endpoints, so the first one fails."""
    middle, asked = Site(random_bytes(32)), []

    async def yes(comparison: CodeComparison) -> bool:
        asked.append(comparison)
        return True

    certificate = certificate_for(middle, NO_MESH)
    async with running(tmp_path / "a") as here, listener(certificate, alpn="ssp-near/1") as posing:
        port = await opened(here)
        at = f"127.0.0.1:{posing.port}"
        guest = asyncio.create_task(pair_nearby(tmp_path / "n", at, ask=yes, name="lap"))
        near_guest = Nearby(await posing.wire(), middle, certificate, host=True)
        async with visiting(port, middle) as near_host:
            hello = await near_guest.hear("near-hello", "commit", "name")
            near_host.say("near-hello", commit=hello["commit"], name=hello["name"])
            opening = await near_host.hear("near-open", "commit", "name")
            near_guest.say("near-open", commit=opening["commit"], name=opening["name"])
            reveal = await near_guest.hear("near-reveal", "nonce")
            near_host.say("near-reveal", nonce=reveal["nonce"])
            with pytest.raises(Ended):
                await near_host.hear("near-reveal", "nonce")
            assert (await near_host.wire.end())[0] == 1
            near_guest.wire.close(1, "over")
        with pytest.raises(PairingError):
            await guest
        assert asked == []
        assert (await here.node.nearby()).state == "open"  # no code was shown, so pairing stays open
        assert await here.node.peers() == []


async def test_a_guest_that_breaks_its_commitment_learns_no_nonce(tmp_path: Path) -> None:
    """Otherwise the guest could control the code by choosing its nonce after seeing the host's."""
    async with running(tmp_path) as here:
        port = await opened(here)
        async with visiting(port, Site(random_bytes(32))) as guest:
            guest.say("near-hello", commit=guest.committed(bytes(32)), name="x")
            await guest.hear("near-open", "commit", "name")
            guest.say("near-reveal", nonce=guest.nonce)
            with pytest.raises(Ended):
                await guest.hear("near-reveal", "nonce")
            assert (await guest.wire.end())[0] == 1
