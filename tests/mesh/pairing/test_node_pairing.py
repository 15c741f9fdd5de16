"""`invite` and `join` as separate processes on loopback (protocol §10)."""

import asyncio
import json
import os
import shutil
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest
from support.command import Result, meshnode, start
from support.forks import Running
from support.nodes import PATIENCE_S, Process, free_port, loopback

from meshnode import MeshError, Node, join
from meshnode.api.views.pairing import JoinView
from meshnode.engine.members.authority import issue_retirement
from meshnode.errors import PairingError
from meshnode.mesh.pairing import invite_handshake
from meshnode.mesh.pairing.invite_format import Invite, parse_invite_untrusted
from meshnode.mesh.replication.network import Network
from meshnode.runtime.engine import Engine


class Asking:
    """A `meshnode invite …` command running in the foreground."""

    def __init__(self, process: Running, invite: str) -> None:
        self._process = process
        self.invite = invite

    @classmethod
    async def begin(cls, node: Process, *flags: str) -> Asking:
        process = await start("invite", "--no-qr", *flags, home=node.home)
        assert process.stdout is not None
        return cls(process, (await process.stdout.readline()).decode().strip())

    async def until(self, text: str) -> str:
        """Read stderr up to the given text."""
        assert self._process.stderr is not None
        async with asyncio.timeout(PATIENCE_S):
            return (await self._process.stderr.readuntil(text.encode())).decode()

    async def end(self, said: str = "") -> Result:
        """Answer the prompt and return the final output."""
        async with asyncio.timeout(PATIENCE_S):
            out, err = await self._process.communicate(said.encode())
        assert self._process.returncode is not None
        return Result(self._process.returncode, out.decode(), err.decode())

    async def interrupt(self) -> None:
        """Simulate Ctrl-C."""
        self._process.kill()
        await self.end()


def joining(home: Path, invite: str, *flags: str) -> asyncio.Task[Result]:
    return asyncio.create_task(
        meshnode("join", "-", "--yes", "--name", home.name, *flags, home=home, stdin=invite.encode())
    )


@pytest.fixture
async def desk(tmp_path: Path) -> AsyncIterator[Process]:
    async with Process.on_loopback(tmp_path / "desk", free_port()) as process:
        yield process


async def test_a_waiting_inviter_reports_who_joined(desk: Process, tmp_path: Path) -> None:
    asking = await Asking.begin(desk, "--wait")
    joined = await joining(tmp_path / "lap", asking.invite, "--output", "json")
    assert joined.code == 0, joined.err
    lap = joined.json
    assert lap["inviter"] == (await desk.client.status()).site
    ended = await asking.end()
    assert (ended.code, ended.out) == (0, f"'lap' ({lap['short']}) joined.\n")
    status = await meshnode("status", home=desk.home)
    assert "notice" not in status.out.replace(str(desk.home), "")
    assert f"lap ({lap['short']}) joined with an invite" in (await meshnode("notices", home=desk.home)).out


async def test_approval_admits_the_joiner(desk: Process, tmp_path: Path) -> None:
    asking = await Asking.begin(desk, "--confirm")
    lap = joining(tmp_path / "lap", asking.invite)
    question = await asking.until("[y/N]")
    ended = await asking.end("y\n")
    assert ended.code == 0, ended.err
    joined = await lap
    assert joined.code == 0, joined.err
    (peer,) = await desk.client.peers()
    assert f"'lap' ({peer.short}) has the invite and wants to join. Approve?" in question
    assert ended.out == f"'lap' ({peer.short}) joined.\n"
    assert joined.out.splitlines()[0].startswith(f"This device, 'lap' ({peer.short}), is now a member of mesh ")


async def test_denial_refuses_the_joiner(desk: Process, tmp_path: Path) -> None:
    asking = await Asking.begin(desk, "--confirm")
    lap = joining(tmp_path / "lap", asking.invite)
    await asking.until("[y/N]")
    ended, refused = await asking.end("n\n"), await lap
    assert (ended.code, refused.code) == (1, 1)
    assert ended.err.strip().endswith("request denied; the invite is no longer valid")
    assert refused.err.splitlines()[-1].startswith("meshnode: the inviter refused: the request was denied")
    assert await desk.client.peers() == []
    assert not (tmp_path / "lap" / "incarnation").exists()


@pytest.mark.slow
async def test_a_withdrawn_invite_refuses_new_and_pending_joiners(desk: Process, tmp_path: Path) -> None:
    waiting = await Asking.begin(desk, "--wait")
    (listed,) = (await meshnode("invite", "list", "--output", "json", home=desk.home)).json
    assert set(listed) == {"id", "expires_ms", "confirm", "who", "role"}
    said = await meshnode("invite", "withdraw", listed["id"], home=desk.home)
    assert (said.code, said.out) == (0, f"Invite {listed['id']} withdrawn.\n")
    ended = await waiting.end()
    assert (ended.code, ended.err.strip().splitlines()[-1]) == (
        1,
        "meshnode: the invite was withdrawn before any device joined",
    )
    refused = await joining(tmp_path / "lap", waiting.invite)
    assert (refused.code, "used, expired or not for this mesh" in refused.err) == (1, True), refused.err

    view = await desk.client.invite(confirm=True)
    lap = joining(tmp_path / "lap", view.invite)
    assert (await desk.client.invited(view.id, timeout_s=PATIENCE_S)).state == "asks"
    said = await meshnode("invite", "withdraw", view.id, home=desk.home)
    assert said.code == 0, said.err
    assert "'lap' (" in said.out
    assert (await lap).code == 1
    assert (await desk.client.status()).asking == await desk.client.invites() == await desk.client.peers() == []


@pytest.mark.slow
@pytest.mark.parametrize("answer", ["approve", "deny"])
async def test_another_command_can_answer_an_interrupted_prompt(desk: Process, tmp_path: Path, answer: str) -> None:
    asking = await Asking.begin(desk, "--confirm")
    lap = joining(tmp_path / "lap", asking.invite)
    await asking.until("[y/N]")
    await asking.interrupt()
    (who,) = (await desk.client.status()).asking
    shown = await meshnode("status", home=desk.home)
    assert (
        f"'lap' ({who.short}) has an invite and wants to join: run `meshnode invite approve {who.short}`" in shown.out
    )
    nobody = await meshnode("invite", answer, "somebody", home=desk.home)
    assert (nobody.code, nobody.err.count("\n"), "no device named 'somebody'" in nobody.err) == (1, 1, True)
    said = await meshnode("invite", answer, who.short, home=desk.home)
    assert said.code == 0, said.err
    assert (await lap).code == (0 if answer == "approve" else 1)
    assert len(await desk.client.peers()) == (1 if answer == "approve" else 0)
    assert (await desk.client.status()).asking == []


async def test_a_restarted_inviter_prompts_again(desk: Process, tmp_path: Path) -> None:
    view = await desk.client.invite(confirm=True)
    lap = joining(tmp_path / "lap", view.invite)
    assert (await desk.client.invited(view.id, timeout_s=PATIENCE_S)).state == "asks"
    await desk.stop()
    await desk.start()
    asked = await desk.client.invited(view.id)
    assert asked.state == "asks"
    assert asked.who is not None
    await desk.client.decide(asked.who.site, approve=True)
    joined = await lap
    assert joined.code == 0, joined.err


async def test_an_invite_is_valid_as_soon_as_the_restarted_inviter_listens(tmp_path, monkeypatch):
    config, listen = loopback(port=free_port()), Network._listen
    async with Node(tmp_path / "desk", config=config) as desk:
        invite = (await desk.invite()).invite

    async def listen_and_join(network):
        await listen(network)
        await join(tmp_path / "lap", invite, name="lap")

    monkeypatch.setattr(Network, "_listen", listen_and_join)
    async with Node(tmp_path / "desk", config=config) as desk:
        assert "lap" in [member.name for member in await desk.members()]


async def test_a_joiner_killed_while_waiting_can_retry(desk: Process, tmp_path: Path) -> None:
    view = await desk.client.invite(confirm=True)
    home = tmp_path / "lap"
    first = await start("join", view.invite, "--yes", "--name", "lap", home=home)
    asked = await desk.client.invited(view.id, timeout_s=PATIENCE_S)
    first.kill()
    await first.communicate()
    assert asked.who is not None
    await desk.client.decide(asked.who.short, approve=True)
    joined = await joining(home, view.invite, "--output", "json")
    assert joined.code == 0, joined.err
    assert joined.json["site"] == asked.who.site
    assert (await desk.client.invited(view.id)).state == "joined"


async def test_approval_is_deferred_if_no_node_is_running(tmp_path: Path) -> None:
    assert (await meshnode("init", "--name", "desk", home=tmp_path / "desk")).code == 0
    made = await meshnode("invite", "--confirm", "--output", "json", home=tmp_path / "desk")
    assert (made.code, made.json["confirm"]) == (0, True)
    assert "No node is running" in made.err


async def test_json_says_who_joined(desk: Process, tmp_path: Path) -> None:
    process = await start("invite", "--wait", "--output", "jsonl", home=desk.home)
    assert process.stdout is not None
    invite = json.loads(await process.stdout.readline())["invite"]
    joined = await joining(tmp_path / "lap", invite, "--output", "json")
    lap = JoinView(**joined.json)
    async with asyncio.timeout(PATIENCE_S):
        out, _ = await process.communicate()
    who = json.loads(out)
    assert (process.returncode, who["site"], who["name"]) == (0, lap.site, "lap")


# --- errors


async def complains(home: Path, invite: Invite | str, says: str, *, timeout_s: float = 30.0) -> None:
    """Assert that joining fails with this one-line error."""
    text = invite if isinstance(invite, str) else invite.text()
    with pytest.raises(MeshError) as error:
        await join(home, text, name=home.name, timeout_s=timeout_s)
    assert says in str(error.value)
    assert "\n" not in str(error.value)


async def test_each_unusable_invite_gives_a_one_line_error(tmp_path: Path) -> None:
    lap, refused = tmp_path / "lap", "the inviter refused: the invite is used, expired or not for this mesh"
    async with Node(tmp_path / "desk", config=loopback(name="desk")) as desk:
        text = (await desk.invite()).invite
        invite = parse_invite_untrusted(text)
        await complains(lap, replace(invite, secret=bytes(16)), refused)  # unknown invite
        await complains(lap, replace(invite, mesh_id=bytes(16)), refused)
        await complains(lap, replace(invite, expires_ms=1), "this invite has expired")
        await complains(lap, replace(invite, site=bytes(16)), "cannot be reached (tried 127.0.0.1:", timeout_s=0.3)
        nowhere = replace(invite, addrs=("127.0.0.1:9", "[::1]:9"))
        await complains(lap, nowhere, "tried 127.0.0.1:9: no answer; [::1]:9: no answer", timeout_s=0.3)
        await complains(lap, text[:-3] + ("aaa" if text[-3:] != "aaa" else "bbb"), "mistyped or cut short")
        await join(lap, text, name="lap")  # the same home can still join
        await complains(lap, text, f"already a node in {lap}")
        await complains(tmp_path / "phone", text, refused)  # used
        await complains(tmp_path / "desk", text, "already a node in")


async def test_a_retired_device_cannot_rejoin_with_its_key(tmp_path: Path) -> None:
    lap = tmp_path / "lap"
    async with Node(tmp_path / "desk", config=loopback(name="desk")) as desk:
        await join(lap, (await desk.invite()).invite)
        (lap / "unfinished").touch()  # it lost everything but its key
        site = bytes.fromhex((await desk.peers())[0].site)

        def retire(engine: Engine) -> None:
            engine.context.transact(lambda tx: issue_retirement(engine.context, tx, site))

        await desk.storage.write(retire)
        again = (await desk.invite()).invite
        await complains(lap, again, "was retired from the mesh and cannot rejoin with its old key")
        await join(tmp_path / "new", again)  # the invite is unused and works with a new key


async def test_a_reinstalled_device_is_a_new_site(tmp_path: Path) -> None:
    """The device lost its home and key, so it joins with a new invite. Its old site remains until retired."""
    async with Node(tmp_path / "desk", config=loopback(name="desk")) as desk:
        for _ in range(2):
            await join(tmp_path / "lap", (await desk.invite()).invite, name="lap")
            shutil.rmtree(tmp_path / "lap")
        assert [peer.name for peer in await desk.peers()] == ["lap", "lap"]


@pytest.mark.slow
@pytest.mark.parametrize(("word", "code"), [("y", 0), ("n", 2), ("", 2)])
async def test_join_shows_the_inviter_and_waits_for_confirmation(tmp_path: Path, word: str, code: int) -> None:
    """This needs a terminal. Without one, only `--yes` confirms."""
    async with Node(tmp_path / "desk", config=loopback(name="desk")) as desk:
        status, invite = await desk.status(), (await desk.invite()).invite
        ours, theirs = os.openpty()
        try:
            process = await start("join", invite, "--name", "lap", home=tmp_path / "lap", stdin=theirs)
            assert process.stderr is not None
            async with asyncio.timeout(PATIENCE_S):
                asked = (await process.stderr.readuntil(b"[y/N] ")).decode()
                assert asked == f"Join mesh {status.mesh_tag}, invited by device {status.short}? [y/N] "
                os.write(ours, f"{word}\n".encode())
                out, err = await process.communicate()
        finally:
            os.close(ours)
            os.close(theirs)
        assert process.returncode == code
        assert ("admitted by 'desk'" in out.decode()) == (code == 0)
        assert ("not joined: confirm at the prompt or pass --yes" in err.decode()) == (code == 2)
        assert len(await desk.peers()) == (1 if code == 0 else 0)
        silent = await meshnode("join", invite, home=tmp_path / "other")
        assert (silent.code, "not joined" in silent.err) == (2, True)


@pytest.mark.slow
async def test_approval_may_outlast_the_search_timeout(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """`--timeout` limits only the search. Approval can take until the invite expires, across reconnects."""
    monkeypatch.setattr(invite_handshake, "ASKED_S", 0.0)
    async with Node(tmp_path / "desk", config=loopback(name="desk")) as desk:
        for name, hold_s in (("one", 15.0), ("several", 0.1)):
            monkeypatch.setattr(invite_handshake, "CONFIRM_HOLD_S", hold_s)
            told: list[str] = []
            view = await desk.invite(confirm=True)
            started = asyncio.get_running_loop().time()
            lap = asyncio.create_task(join(tmp_path / name, view.invite, name=name, timeout_s=1.0, tell=told.append))
            assert (await desk.invited(view.id, timeout_s=PATIENCE_S)).state == "asks"
            await asyncio.sleep(started + 1.3 - asyncio.get_running_loop().time())  # past the search timeout
            await desk.decide(name, approve=True)
            joined = await lap
            assert told == [
                f"waiting for the other device, which may require approval: this device is {name!r} ({joined.short})"
            ]


async def test_waiting_for_approval_ends_when_the_invite_expires(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(invite_handshake, "CONFIRM_HOLD_S", 0.1)
    async with Node(tmp_path / "desk", config=loopback(name="desk")) as desk:
        view = await desk.invite(1_000, confirm=True)
        # Either side may notice first. The inviter's refusal reads differently once the joiner has begun to wait.
        either = r"expired before the inviter approved|is used, expired|has been used or has expired"
        with pytest.raises(PairingError, match=either):
            await join(tmp_path / "lap", view.invite, name="lap")
        assert (await desk.invited(view.id)).state == "expired"
        assert await desk.peers() == []
