"""Real nodes sync through the real Hyperswarm package, behind NAT and on a private DHT (protocol §7.8)."""

import asyncio
import os
import re
import signal
import sqlite3
import sys
from contextlib import closing, suppress
from pathlib import Path

import pytest
from support.lan_mesh import eventually, make_homes, row_at, started
from support.nat_lab import AWAY_ROUTER, DESK, LAPTOP, PUBLIC, REMOTE
from support.nodes import PATIENCE_S, TABLE, note
from support.swarm_lab import reached_by, swarm_lab

from meshnode.net.hyperswarm.endpoint import topic_of
from meshnode.store.sqlite import meta

pytestmark = pytest.mark.needs("root", "ip", "nft", "node")


def command_of(pid):
    """Return a process's command line, which is empty once it has ended."""
    with suppress(OSError):
        return Path(f"/proc/{pid}/cmdline").read_bytes()
    return b""


def forwarder_of(node):
    children = Path(f"/proc/{node.pid}/task/{node.pid}/children").read_text().split()
    (pid,) = (int(child) for child in children if b"forwarder.cjs" in command_of(child))
    return pid


async def has_ended(pid):
    return not command_of(pid)


async def exchange(one, other, key):
    """Send a row in each direction."""
    for writer, reader, suffix in (one, other, "there"), (other, one, "back"):
        await writer.client.put(TABLE, {"id": f"{key} {suffix}"}, {"title": key})
        await row_at(reader.client, f"{key} {suffix}")


async def state_becomes(node, start):
    async def holds():
        return (await node.client.status()).hyperswarm.startswith(start)

    await eventually(holds)


def query(home, sql, *parameters):
    with closing(sqlite3.connect(home / "meshnode.db")) as database:
        return database.execute(sql, parameters).fetchall()


async def total_of(node, name):
    metrics = {metric.name: metric for metric in await node.client.metrics()}
    return sum(sample.value for sample in metrics[name].samples)


async def test_two_nodes_behind_nat_sync_and_leave_nothing_behind(tmp_path):
    homes = await make_homes(tmp_path, 2)
    with swarm_lab() as lab:
        async with started([lab.node(DESK, homes[0]), lab.node(REMOTE, homes[1])]) as (desk, remote):
            await exchange(desk, remote, "first")
            await state_becomes(desk, "on")
            (peer,) = await desk.client.peers()
            assert peer.transport == "hyperswarm"
            assert peer.address.startswith(f"{lab.lan.address(AWAY_ROUTER, PUBLIC)}:")
            (finding,) = (await desk.client.doctor(checks=["hyperswarm"])).findings
            assert finding.found == "on"
            shown = await asyncio.to_thread(
                lab.lan.run, DESK, [sys.executable, "-m", "meshnode", "--home", homes[0], "status"]
            )
            assert "Hyperswarm: on" in shown.stdout
            assert re.search(r"n1 .* hyperswarm", shown.stdout)
            found = await desk.client.discover(seconds=0)
            assert found.members[0].dial.why.startswith("connected over Hyperswarm")
            stopped, orphaned = forwarder_of(desk), forwarder_of(remote)
            assert command_of(stopped).rstrip(b"\0").endswith(b"forwarder.cjs"), "the topic is not in argv"
            await desk.stop()
            assert await has_ended(stopped)
            await remote.kill()
            await eventually(lambda: has_ended(orphaned))
    assert [query(home, "SELECT * FROM meshnode_addresses") for home in homes] == [[], []]


@pytest.mark.full("variants")
@pytest.mark.parametrize("kinds", [("port-preserving", "symmetric"), ("symmetric", "port-preserving")], ids="-".join)
async def test_one_nat_may_randomize_ports(tmp_path, kinds):
    homes = await make_homes(tmp_path, 2)
    with swarm_lab(*kinds) as lab:
        async with lab.node(DESK, homes[0], transports=["hyperswarm"]) as desk:
            await desk.client.import_rows(TABLE, [note(number) for number in range(500)])
            await state_becomes(desk, "on")  # so that the other side opens the tunnel
            async with lab.node(REMOTE, homes[1]) as remote:
                await exchange(desk, remote, "first")
                await desk.client.wait(timeout_s=PATIENCE_S)
                assert await desk.client.digest(TABLE) == await remote.client.digest(TABLE)
                assert (await desk.client.status()).addresses == []
                (port,) = (await desk.client.doctor(checks=["port"])).findings
                assert "only transport" in port.found


@pytest.mark.full("variants")
async def test_two_nats_that_randomize_ports_cannot_connect_and_status_shows_why(tmp_path):
    homes = await make_homes(tmp_path, 2)
    with swarm_lab("symmetric", "symmetric") as lab:
        async with started([lab.node(DESK, homes[0]), lab.node(REMOTE, homes[1])]) as nodes:
            for node in nodes:
                await state_becomes(node, "on, behind a NAT that randomizes")
            await asyncio.sleep(5)
            assert not (await nodes[0].client.peers())[0].linked


@pytest.mark.full("variants")
async def test_an_unreachable_dht_is_reported_and_tried_again(tmp_path):
    homes = await make_homes(tmp_path, 2)
    with swarm_lab("port-preserving", "udp-blocked") as lab:
        async with started([lab.node(DESK, homes[0]), lab.node(REMOTE, homes[1])]) as (desk, remote):
            await state_becomes(remote, "the DHT does not answer")
            (finding,) = (await remote.client.doctor(checks=["hyperswarm"])).findings
            assert (finding.verdict, finding.found) == ("warn", "the DHT does not answer")
            assert lab.lan.run(AWAY_ROUTER, ["nft", "flush chain ip router through"]).returncode == 0
            await exchange(desk, remote, "unblocked")


@pytest.mark.full("variants")
async def test_three_devices_prefer_the_lan_and_resume_after_a_move(tmp_path):
    homes = await make_homes(tmp_path, 3)  # n1 and n2 have never met
    with swarm_lab() as lab:
        nodes = [lab.node(host, home) for host, home in zip((DESK, LAPTOP, REMOTE), homes, strict=True)]
        async with started(nodes) as (desk, laptop, remote):
            await reached_by(laptop, n0="lan", n2="hyperswarm")
            await reached_by(remote, n0="hyperswarm", n1="hyperswarm")
            await remote.stop()
            await desk.client.import_rows(TABLE, [note(number) for number in range(500)])
            await exchange(desk, laptop, "at home")
            before = await total_of(laptop, "meshnode_events_total")

            lab.nat.leave_home()
            print(f"resumed after {await reached_by(laptop, n0='hyperswarm'):.1f} s")
            await exchange(desk, laptop, "away")

            lab.nat.come_home()
            await reached_by(laptop, n0="lan")
            await reached_by(desk, n1="lan")
            await exchange(desk, laptop, "home again")
            assert await total_of(laptop, "meshnode_events_total") <= before + 4, (
                "only unacknowledged events are repeated"
            )


@pytest.mark.full("variants")
@pytest.mark.parametrize("how", [signal.SIGKILL, signal.SIGSTOP], ids=["killed", "stuck"])
async def test_a_failed_forwarder_is_replaced(tmp_path, how):
    homes = await make_homes(tmp_path, 2)
    with swarm_lab() as lab:
        async with started([lab.node(DESK, homes[0]), lab.node(REMOTE, homes[1])]) as (desk, remote):
            await exchange(desk, remote, "before")
            failed = forwarder_of(desk)
            os.kill(failed, how)
            await exchange(desk, remote, "after")
            assert await has_ended(failed)
            assert forwarder_of(desk) != failed


@pytest.mark.full("variants")
async def test_strangers_on_the_topic_are_limited_and_dropped(tmp_path):
    homes = await make_homes(tmp_path, 2)
    ((mesh_id,),) = query(homes[0], "SELECT value FROM meshnode_meta WHERE name = ?", meta.MESH_ID)
    loop = asyncio.get_running_loop()

    async def times_of(lab, count, junk):
        """Return when strangers' tunnels opened, and when they closed."""
        strangers = lab.script("swarm_strangers.cjs", lab.bootstrap, topic_of(mesh_id).hex(), count, junk)
        times = {"open": [], "close": []}
        async with asyncio.timeout(PATIENCE_S):
            while len(times["close"]) < count:
                line = await asyncio.to_thread(strangers.stdout.readline)
                times[line.strip()].append(loop.time())
        return times["open"], times["close"]

    with swarm_lab() as lab:
        async with lab.node(DESK, homes[0], limits={"PROBATION_TUNNELS": 2, "PROBATION_S": 12.0}) as desk:
            await state_becomes(desk, "on")
            (opened,), (closed,) = await times_of(lab, 1, "stream")
            assert closed - opened < 10, "stream data ends a tunnel before its time"
            opens, closes = await times_of(lab, 5, "datagrams")
            assert sum(at - opens[0] < 10 for at in closes) == 3, "all but two make room, and those expire"
            await reached_by(desk)

            async with lab.node(REMOTE, homes[1]) as remote:
                await exchange(desk, remote, "first")
                await asyncio.sleep(4)  # for a duplicate link to be resolved
                before = await total_of(desk, "meshnode_handshakes_total")
                await asyncio.sleep(12)
                await exchange(desk, remote, "later")
                assert await total_of(desk, "meshnode_handshakes_total") == before, "a member's tunnel does not expire"


async def test_a_retired_device_is_told_so_and_gets_no_rows(tmp_path):
    homes = await make_homes(tmp_path, 2)
    with swarm_lab() as lab:
        async with lab.node(DESK, homes[0]) as desk:
            await desk.client.retire("n1")
            await desk.client.put(TABLE, {"id": "secret"}, {"title": "a"})
            async with lab.node(REMOTE, homes[1]) as remote:

                async def knows():
                    return (await remote.client.status()).retired

                await eventually(knows)
                assert await remote.client.get(TABLE, {"id": "secret"}) is None
                await reached_by(desk)
