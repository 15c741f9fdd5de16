"""A device has its invite's role from the start (protocol §9.2)."""

import pytest
from support.foreign_bytes import Site, now_ms
from support.foreign_node import running
from support.foreign_pairing import pair
from support.foreign_peer import Foreigner
from support.seeded import random_bytes
from support.separate import invite, separate, synced, titles, write

from meshnode.errors import MembershipError, UsageError

pytestmark = pytest.mark.slow


async def role_of(node, name):
    return next(each.role for each in await node.members() if each.name == name)


@pytest.mark.parametrize("role", ["reader", "member", "authority"])
async def test_only_an_invited_reader_cannot_backdate(tmp_path, role):
    async with running(tmp_path) as here:
        peer = Foreigner(Site(random_bytes(32)), "guest")
        await pair(peer, here.port, (await here.node.invite(role=role)).invite)
        assert await role_of(here.node, "guest") == role
        async with peer.greeted(here.port) as link:
            link.open()
            for hlc in ((1, 0), (now_ms() - 3_600_000, 0), peer.hlc()):
                await link.offered(peer.event({"id": str(hlc)}, {"title": "x"}, hlc))
                assert await here.title(str(hlc)) == (None if role == "reader" else "x")


async def test_an_unknown_role_creates_no_invite(tmp_path):
    async with running(tmp_path) as here:
        with pytest.raises(UsageError, match="unknown role"):
            await here.node.invite(role="owner")
        assert await here.node.invites() == []


async def test_a_peer_is_found_by_its_public_key(tmp_path):
    async with running(tmp_path) as here:
        peer = await here.member()
        (found,) = await here.node.frontier(peer.keys[peer.site.site].hex())
        assert found.site == peer.site.site.hex()


@pytest.mark.parametrize("vouch_first", [True, False])
async def test_a_reader_stays_one_when_its_inviter_is_retired(tmp_path, vouch_first):
    async with running(tmp_path) as here:
        inviter, other, guest = await here.member("inviter"), await here.member(), Site(random_bytes(32))
        await here.node.set_role("inviter", "authority")
        mesh, at = inviter.mesh, (now_ms() + 1000, 0)
        admission = [inviter.site.role(mesh, guest, "reader", at), inviter.site.vouch(mesh, guest, at, "guest")]
        retirement = here.recovery().retirement(mesh, inviter.site, (1, 0), at)
        async with other.greeted(here.port) as link:
            link.open()
            await link.acked(link.offer("records", records=admission))
            if vouch_first:
                await here.node.vouch("guest")
            await link.acked(link.offer("records", records=[retirement]))
            if not vouch_first:
                await here.node.vouch("guest")
            await link.offered(guest.event(mesh, {"id": "a"}, {"title": "x"}, (1, 0)))
        assert (await role_of(here.node, "guest"), await here.title("a")) == ("reader", None)


async def test_a_reader_brings_its_rows_only_once_promoted(tmp_path):
    async with separate(tmp_path / "a") as first, separate(tmp_path / "b") as second:
        await write(second, old="kept")
        with pytest.raises(MembershipError, match="reader"):
            await second.join((await first.invite(role="reader")).invite, merge=True)
        await first.set_role("b", "member")
        await second.join(await invite(first), merge=True)
        await synced(second, first)
        assert await titles(first) == await titles(second) == {"old": "kept"}
