"""The pairing commands, against an in-memory node."""

import asyncio
import json
from pathlib import Path

import pytest
from support.command import Result, meshnode
from support.memory_node import MemoryNode
from support.waiting import eventually

from meshnode.api.views.pairing import CandidateView, InvitedView, OpenInviteView
from meshnode.home.directory import Home

LAP = CandidateView(site="cd" * 16, short="cd" * 4, name="lap\x1b[0m")
SHOWN = "'lap\\x1b[0m' (cdcdcdcd)"
ASKS = InvitedView(state="asks", who=LAP)


def complains(result: Result, code: int, says: str) -> None:
    """Assert that the last line of output contains the error."""
    assert result.code == code
    assert "Traceback" not in result.err
    last = result.err.strip().splitlines()[-1]
    assert last.startswith("meshnode: ")
    assert says in last


async def test_invite_waits_for_a_device(home: Home, node: MemoryNode) -> None:
    node.becomes = [InvitedView(state="joined", who=LAP)]
    waited = await meshnode("invite", "--wait", home=home.path)
    assert (waited.code, waited.out) == (0, f"meshnode-invite:abc\n{SHOWN} joined.\n")
    as_json = await meshnode("invite", "--wait", "--output", "jsonl", home=home.path)
    made, came = map(json.loads, as_json.out.splitlines())
    assert (made["id"], made["confirm"], came["site"]) == ("00" * 8, False, LAP.site)
    assert node.asked_of == [("00" * 8, "open")] * 2


@pytest.mark.parametrize(
    ("state", "says"),
    [
        ("expired", "invite expired"),
        ("withdrawn", "the invite was withdrawn"),
        ("burnt", "too many failed attempts"),
        ("denied", "request denied"),
    ],
)
async def test_failed_invite_reports_the_reason(home: Home, node: MemoryNode, state: str, says: str) -> None:
    node.becomes = [InvitedView(state=state)]
    complains(await meshnode("invite", "--wait", home=home.path), 1, says)


@pytest.mark.parametrize(("word", "code", "state"), [("y", 0, "joined"), ("YES", 0, "joined"), ("n", 1, "denied")])
async def test_confirm_prompts_for_approval(home: Home, node: MemoryNode, word: str, code: int, state: str) -> None:
    node.becomes = [ASKS]
    asked = await meshnode("invite", "--confirm", home=home.path, stdin=f"{word}\n".encode())
    assert asked.code == code, asked.err
    assert f"{SHOWN} has the invite and wants to join. Approve? [y/N]" in asked.err
    assert node.becomes == [InvitedView(state=state, who=LAP)]
    assert (f"{SHOWN} joined." in asked.out) == (code == 0)


async def test_another_command_can_approve_without_a_terminal(home: Home, node: MemoryNode) -> None:
    node.becomes = [ASKS]
    asking = asyncio.create_task(meshnode("invite", "--confirm", home=home.path))
    await eventually(lambda: asking.done() or ("00" * 8, "asks") in node.asked_of)
    assert ("00" * 8, "asks") in node.asked_of
    said = await meshnode("invite", "approve", LAP.short, home=home.path)
    assert (said.code, said.out) == (0, f"{SHOWN} is now a member.\n")
    asked = await asking
    assert (asked.code, asked.out) == (0, f"meshnode-invite:abc\n{SHOWN} joined.\n")
    assert f"`meshnode invite approve {LAP.short}`" in asked.err


async def test_status_shows_pending_join_requests(home: Home, node: MemoryNode) -> None:
    node.becomes = [ASKS]
    shown = await meshnode("status", home=home.path)
    assert f"{SHOWN} has an invite and wants to join: run `meshnode invite approve {LAP.short}`" in shown.out
    denied = await meshnode("invite", "deny", LAP.short, "--output", "json", home=home.path)
    assert (denied.code, denied.json["name"]) == (0, LAP.name)
    assert (await meshnode("status", "--output", "json", home=home.path)).json["asking"] == []


async def test_open_invites_are_listed_and_withdrawn(home: Home, node: MemoryNode) -> None:
    nothing = await meshnode("invite", "list", home=home.path)
    assert (nothing.code, nothing.out, nothing.err) == (0, "", "No open invites.\n")
    node.open_invites = [OpenInviteView(id="00" * 8, expires_ms=0, confirm=True, who=LAP)]
    listed = await meshnode("invite", "list", home=home.path)
    assert f"{'00' * 8}  1970-01-01T00:00:00.000Z " in listed.out
    assert f"yes             {SHOWN}" in listed.out
    gone = await meshnode("invite", "withdraw", "00" * 8, home=home.path)
    assert gone.out == f"Invite {'00' * 8} withdrawn. The request from {SHOWN} was denied.\n"
    complains(await meshnode("invite", "withdraw", "00" * 8, home=home.path), 1, "no invite")


@pytest.mark.slow
async def test_invalid_arguments_are_refused(home: Home, node: MemoryNode) -> None:
    for arguments, code, says in (
        (["invite", "approve"], 2, "needs a device"),
        (["invite", "withdraw"], 2, "needs an invite id"),
        (["invite", "list", "x"], 2, "no arguments"),
        (["invite", "perhaps", "lap"], 2, "perhaps"),
        (["invite", "approve", "x"], 1, ""),
        (["nearby", "--open", "--minutes", "16"], 2, "--minutes"),
        (["nearby", "--open", "--minutes", "nan"], 2, "--minutes"),
        (["nearby", "--seconds", "0"], 2, "--seconds"),
        (["pair"], 2, "DEVICE"),
        (["pair", "x", "--timeout", "0"], 2, "--timeout"),
        (["pair", "x", "--name", ""], 2, "already a node"),
    ):
        node.becomes = [ASKS]
        complains(await meshnode(*arguments, home=home.path), code, says)


async def test_host_shows_the_pairing_code(home: Home, node: MemoryNode) -> None:
    joined = await meshnode("nearby", "--open", home=home.path, stdin=b"y\n")
    assert joined.code == 0, joined.err
    assert "'lap' (abababab) wants to join. Does it show the same digits, 012 345? [y/N]" in joined.err
    lines = joined.out.splitlines()
    assert lines[0].endswith("(83561adb) is open to one nearby device for 2 minutes.")
    assert lines[1] == "Other devices may not find it by name (discovery: off)."
    assert lines[2] == "On that device: `meshnode pair 83561adb`, or `meshnode pair 192.0.2.1:4748`"
    assert lines[3] == "'lap' (abababab) joined."
    assert node.near.state == "closed"  # regardless of the outcome


@pytest.mark.parametrize("word", [b"n\n", b""])
async def test_declined_or_unanswered_prompt_admits_no_device(home: Home, node: MemoryNode, word: bytes) -> None:
    refused = await meshnode("nearby", "--open", home=home.path, stdin=word)
    complains(refused, 1, "'lap' (abababab): no device joined: declined here")


async def test_nearby_open_needs_a_node(home: Home) -> None:
    home.unfinished_path.touch()
    complains(await meshnode("nearby", "--open", home=home.path), 1, "there is no node")


async def test_pair_fails_for_an_unknown_device(tmp_path: Path) -> None:
    nobody = await meshnode("pair", "127.0.0.1:9", "--timeout", "0.3", "--name", "lap", home=tmp_path / "lap")
    complains(nobody, 1, "cannot be reached (tried 127.0.0.1:9")
    complains(await meshnode("pair", "host:port:x", home=tmp_path / "lap"), 2, "invalid address")


async def test_a_script_is_told_how_to_replace_an_earlier_installation(home: Home, node: MemoryNode) -> None:
    _, old = await node.members()
    node.becomes = [InvitedView(state="joined", who=CandidateView(site=LAP.site, short=LAP.short, name=old.name))]
    waited = await meshnode("invite", "--wait", home=home.path, stdin=b"y\n")
    assert waited.code == 0
    assert f"If this one replaces it, run `meshnode retire {old.short}`." in waited.err
