"""`meshnode discover` through the control socket: tables, JSON and escaping."""

import json

import msgspec
import pytest
from support.command import meshnode
from support.memory_node import PEER, MemoryNode

from meshnode.api.views.common import Status
from meshnode.api.views.discovery import AnnouncementView, DiscoverView
from meshnode.home.directory import Home

OWN = AnnouncementView(instance="desk-0a0b0c0d", standing="own", reason="this very node")


async def test_members_non_members_and_interfaces_have_separate_sections(home: Home, node: MemoryNode) -> None:
    shown = await meshnode("discover", "--seconds", "0", home=home.path)
    assert (shown.code, node.waits) == (0, [0.0])
    parts = dict(part.partition(":\n")[::2] for part in shown.out.split("\n\n"))
    assert "docker0" in parts["Interfaces"]
    assert "allow_interfaces" in parts["Interfaces"]
    assert "linked at 10.0.0.2:4747" in parts["Devices in the mesh"]
    assert PEER.short in parts["Devices in the mesh"]
    assert "10.0.0.9:4747" in parts["Addresses in the setting `peers`"]
    assert "wrong-port" in parts["Devices outside the mesh (never dialed)"]
    assert "desk-0a0b0c0d" in parts["This device's own announcement"]
    assert "\x1b" not in shown.out


async def test_json_and_jsonl_output(home: Home, node: MemoryNode) -> None:
    whole = await meshnode("discover", "--seconds", "0", "--output", "json", home=home.path)
    assert whole.json["members"][0]["dial"]["state"] == "linked"
    lines = await meshnode("discover", "--seconds", "0", "--output", "jsonl", home=home.path)
    *found, last = map(json.loads, lines.out.splitlines())
    assert [each["kind"] for each in found] == ["interface", "member", "peer", "own", "stranger"]
    assert (last["line"], last["discovery"], last["running"]) == ("summary", "on", True)
    assert "\x9b" not in whole.out + lines.out


@pytest.mark.parametrize("seconds", ["-1", "61", "nan", "soon"])
async def test_invalid_seconds_are_a_usage_error(home: Home, seconds: str) -> None:
    refused = await meshnode("discover", "--seconds", seconds, home=home.path)
    assert (refused.code, refused.out, refused.err.count("\n")) == (2, "", 1)
    assert f"--seconds takes a number from 0 to 60, not {seconds!r}" in refused.err


async def test_status_names_the_interfaces_that_are_skipped(home: Home, node: MemoryNode) -> None:
    shown = await meshnode("status", home=home.path)
    assert "discovery: off; not on docker0 (see `meshnode discover`)" in shown.out


async def test_status_reports_quiet_interfaces_once_and_why_mdns_is_off(
    home: Home, node: MemoryNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    status = await node.status()
    quiet = 'quiet on docker0: joined to "Cafe"'
    said = {"discovery": quiet, "discovery_off": "`mdns_enabled` is off"}

    async def told() -> Status:
        return msgspec.structs.replace(status, **said)

    monkeypatch.setattr(node, "status", told)
    shown = await meshnode("status", home=home.path)
    assert f"discovery: {quiet} (`mdns_enabled` is off)\n" in shown.out


@pytest.mark.parametrize(
    ("found", "says"),
    [
        (
            DiscoverView(running=True, discovery="off", deaf="`mdns_enabled` is off"),
            "Could not search the network: `mdns",
        ),
        (DiscoverView(running=True, discovery="on"), "No devices found on this network."),
        (DiscoverView(running=True, discovery="on", own=(OWN,)), "No other devices found on this network."),
        (DiscoverView(running=False, discovery="on"), "No devices found on this network, or a firewall blocks"),
    ],
    ids=["deaf", "nobody", "own", "no-node"],
)
async def test_empty_result_is_explained(
    home: Home, node: MemoryNode, monkeypatch: pytest.MonkeyPatch, found: DiscoverView, says: str
) -> None:
    async def discover(*, seconds: float) -> DiscoverView:
        return found

    monkeypatch.setattr(node, "discover", discover)
    shown = await meshnode("discover", "--seconds", "0", home=home.path)
    assert says in shown.out
