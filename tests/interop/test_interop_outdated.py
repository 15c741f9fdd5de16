"""A peer that lacks a feature is refused until it has been upgraded (protocol §13)."""

import pytest
from support.foreign_bytes import FEATURES
from support.foreign_node import running
from support.waiting import eventually

from meshnode.admin.status.summary import problems
from meshnode.model.scope import Scope
from meshnode.store.delivery import peers

pytestmark = pytest.mark.slow

OLD = {"features": [each for each in FEATURES if each != "zstd"], "software": "meshnode/0.3.0"}
SUMMARY = "lap runs a release of meshnode that is too old to sync. Upgrade it there"


async def refused(here, peer, event):
    async with peer.dial(here.port) as link:
        link.hello(**OLD)
        link.open()
        link.offer(events=[event])
        assert await link.wire.end() == (7, "meshnode is too old to sync: upgrade it on lap")
    peer.last = None


async def names_the_device(node):
    status = await node.status()
    return status.summary.startswith(SUMMARY)


async def test_it_is_named_until_its_upgrade_and_then_its_writes_arrive(tmp_path):
    async with running(tmp_path) as here:
        peer = await here.member("lap")
        event = peer.event({"id": "a"}, {"title": "written before the upgrade"})
        await refused(here, peer, event)
        await eventually(lambda: names_the_device(here.node))
        assert await here.title("a") is None

    async with running(tmp_path) as here:
        status = await here.node.status()
        (lap,) = status.peers
        assert (status.state, lap.state, lap.software) == ("needs attention", "needs upgrade", "meshnode/0.3.0")
        assert [(each.code, each.data["device"]) for each in problems(status)] == [("device-needs-upgrade", "lap")]
        result = await here.node.wait(timeout_s=0)
        assert not result.complete
        assert result.text.startswith(SUMMARY)
        (finding,) = (await here.node.doctor(checks=["links"])).findings
        assert (finding.verdict, SUMMARY.startswith(finding.found)) == ("warn", True)

        async with peer.greeted(here.port) as link:
            link.open()
            await link.offered(event)
            assert await here.title("a") == "written before the upgrade"
        status = await here.node.status()
        assert not status.peers[0].needs_upgrade
        assert [*problems(status)] == []


async def test_retiring_it_ends_the_problem(tmp_path):
    async with running(tmp_path) as here:
        peer = await here.member("lap")
        await refused(here, peer, peer.event({"id": "a"}, {}))
        await eventually(lambda: names_the_device(here.node))
        await here.node.retire("lap")
        assert not await names_the_device(here.node)


async def test_only_a_bundle_from_other_software_ends_the_problem(tmp_path):
    async with running(tmp_path) as here:
        peer = await here.member("lap")
        await refused(here, peer, peer.event({"id": "a"}, {}))
        await eventually(lambda: names_the_device(here.node))
        for software, is_named in (("meshnode/0.3.0", True), ("meshnode/0.6.0", False)):
            header = peers.PeerRow(peer.site.site, "lap", software, 1, 0)
            await here.node.storage.transact(lambda _, tx, row=header: peers.save_bundle_header(tx, row, Scope()))
            assert await names_the_device(here.node) == is_named
