"""Watermarks between real nodes, both connected and offline."""

from pathlib import Path

import pytest
from support.command import meshnode
from support.nodes import TABLE, add_notes, free_port, linked, loopback, note, until

from meshnode import Node, join

pytestmark = pytest.mark.slow


async def level(*nodes: Node) -> None:
    """Wait until every node's watermarks match those reported by its peers."""

    async def holds() -> bool:
        statuses = [await node.status() for node in nodes]
        return not any(status.lagging or any(peer.groups for peer in status.peers) for status in statuses)

    for node in nodes:
        await until(node, holds)


async def test_synced_peers_have_no_lag_and_an_offline_peer_lags_by_missed_events(tmp_path: Path) -> None:
    port = free_port()
    async with Node(tmp_path / "a", config=loopback(port=port, name="desk")) as a:
        await add_notes(a)
        await join(tmp_path / "b", (await a.invite()).invite, name="lap")
        async with Node(tmp_path / "b", config=loopback(port)) as b:
            await add_notes(b)
            await linked(a, b)
            await a.import_rows(TABLE, [note(number) for number in range(600)])
            await b.put(TABLE, {"id": "b's"}, {"title": "x"})
            await level(a, b)
        missed = await a.put(TABLE, {"id": "missed"}, {"title": "x"})
        (peer,) = await a.peers()
        ((group,), told) = peer.groups, peer.told_ms
        assert (peer.linked, peer.groups_behind, peer.groups_ahead, peer.groups_more) == (False, 1, 0, 0)
        assert (group.name, group.table, group.side, group.applied) == ("desk", TABLE, "behind", missed.hlc)
        assert group.told is not None
        assert group.gap_ms == missed.hlc[0] - group.told[0] >= 0
    shown = await meshnode("status", home=tmp_path / "a")
    (line,) = [line for line in shown.out.splitlines() if line.startswith("lap: ")]
    assert f" behind in the changes to {TABLE} from desk (as of " in line
    assert line.endswith(" ago)")
    status = (await meshnode("status", "--output", "json", home=tmp_path / "a")).json
    assert status["peers"][0]["groups"][0]["told"] == [*group.told]
    assert status["peers"][0]["told_ms"] == told
    check = await meshnode("check", "--output", "json", home=tmp_path / "a")
    assert (check.json["count"], check.json["given"]) == (0, 0)
