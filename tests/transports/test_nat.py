"""Real nodes pair and sync over iroh from behind NAT, and move between networks (protocol §7.7)."""

import asyncio
import json
import sys

import pytest
from support.lan_mesh import eventually, make_homes, row_at, started
from support.nat_lab import DESK, LAPTOP, REMOTE, ROUTERS, nat_lab
from support.nodes import PATIENCE_S, TABLE, Process, note

from meshnode.home.config_file import change_settings

pytestmark = pytest.mark.needs("root", "ip", "nft")


def node_at(lab, host, home):
    return Process(home, "--port", "4747", before=lab.lan.enter(host))


def enable_iroh(lab, home):
    change_settings(home / "config.toml", {"transports": ["quic", "iroh"], "iroh_relays": [lab.relay_url]})


async def connected_by(node, *transports):
    async def holds():
        return (await node.client.peers())[0].transport in transports

    await eventually(holds)


async def has_relay(node):
    return (await node.client.status()).iroh_relay


async def events_received(node):
    """Count the events that arrived in full, including duplicates."""
    metrics = {metric.name: metric for metric in await node.client.metrics()}
    return sum(sample.value for sample in metrics["meshnode_events_total"].samples)


@pytest.mark.parametrize(
    "kind", [pytest.param(each, marks=() if each == "symmetric" else pytest.mark.full("variants")) for each in ROUTERS]
)
async def test_two_nodes_behind_nat_pair_and_sync(tmp_path, kind):
    (home,) = await make_homes(tmp_path, 1)
    with nat_lab(kind) as lab:
        enable_iroh(lab, home)
        async with node_at(lab, DESK, home) as desk:
            await desk.client.put(TABLE, {"id": "from desk"}, {"title": "a"})
            invite = (await desk.client.invite()).invite
            command = [sys.executable, "-m", "meshnode", "--home", str(tmp_path / "remote"), "--output", "json"]
            command += ["join", invite, "--yes", "--name", "remote", "--iroh-relay", lab.relay_url]
            joined = await asyncio.to_thread(lab.lan.run, REMOTE, command, timeout=2 * PATIENCE_S)
            assert joined.returncode == 0, joined.stderr
            assert json.loads(joined.stdout)["inviter_name"] == "n0"
            async with node_at(lab, REMOTE, tmp_path / "remote") as remote:
                await connected_by(remote, "relayed")
                await remote.client.wait(timeout_s=PATIENCE_S)
                await eventually(remote.client.tables)
                await row_at(remote.client, "from desk")
                await remote.client.put(TABLE, {"id": "from remote"}, {"title": "b"})
                await row_at(desk.client, "from remote")
                await eventually(lambda: has_relay(desk))
                links, iroh = sorted(
                    (await desk.client.doctor(checks=["links", "iroh"])).findings,
                    key=lambda each: each.check != "links",
                )
                assert links.found.endswith(" relayed")
                assert lab.relay_url in iroh.found


@pytest.mark.full("variants")
async def test_a_laptop_leaves_the_lan_and_returns_without_resending(tmp_path):
    homes = await make_homes(tmp_path, 2)  # paired without iroh, so the ids must be learned over the LAN
    with nat_lab("symmetric") as lab:
        for home in homes:
            enable_iroh(lab, home)
        async with started([node_at(lab, DESK, homes[0]), node_at(lab, LAPTOP, homes[1])]) as (desk, laptop):
            await connected_by(laptop, "lan")
            await desk.client.import_rows(TABLE, [note(number) for number in range(500)])
            await desk.client.wait(timeout_s=PATIENCE_S)
            before = await events_received(laptop)
            assert before >= 500

            lab.leave_home()
            await desk.client.put(TABLE, {"id": "while away"}, {"title": "a"})
            seconds = await row_at(laptop.client, "while away")
            print(f"resumed after {seconds:.1f} s")
            await connected_by(laptop, "relayed")
            await desk.client.wait(timeout_s=PATIENCE_S)

            lab.come_home()
            await connected_by(laptop, "lan")
            await connected_by(desk, "lan")
            await desk.client.put(TABLE, {"id": "back home"}, {"title": "b"})
            await row_at(laptop.client, "back home")
            await desk.client.wait(timeout_s=PATIENCE_S)
            assert await events_received(laptop) == before + 2
            assert seconds < 10
