"""`meshnode up`: one process per home, the control socket and clean shutdown."""

import asyncio
import json
import signal
from pathlib import Path

import pytest
from support.command import TIMEOUT_S, meshnode, start
from support.forks import Running
from support.nodes import free_port, loopback, pair_of_homes

from meshnode import Node
from meshnode.cli.commands.lifecycle import _up
from meshnode.cli.main import parsed
from meshnode.errors import BusyError
from meshnode.limits import SKEW_MS
from meshnode.model.hlc import Hlc
from meshnode.runtime.engine import Engine
from meshnode.store.sqlite import meta

ADD_NOTES = ("table", "add", "notes", "--key", "id:TEXT", "--column", "title:TEXT")


async def up(home: Path, *arguments: str) -> Running:
    """Start a node and wait until it responds."""
    process = await start("up", "--no-mdns", "--listen", "127.0.0.1", *arguments, home=home)
    assert process.stderr is not None
    async with asyncio.timeout(TIMEOUT_S):
        while b"is up on" not in (line := await process.stderr.readline()):
            assert line, "the node ended while it was starting"
    return process


async def ended(process: Running, number: signal.Signals) -> int | None:
    """Send a signal and return the exit code."""
    process.send_signal(number)
    async with asyncio.timeout(TIMEOUT_S):
        await process.communicate()
    return process.returncode


@pytest.mark.slow
async def test_up_creates_a_mesh_and_serves_commands(tmp_path: Path) -> None:
    home = tmp_path / "n"
    node = await up(home, "--name", "desk")
    status = (await meshnode("status", "--output", "json", home=home)).json
    assert (status["running"], status["name"], status["pid"]) == (True, "desk", node.pid)
    assert (await meshnode(*ADD_NOTES, home=home)).code == 0
    assert (await meshnode("put", "notes", "id=n1", "title=Milk", home=home)).code == 0
    watching = await start("watch", "--since", "0", home=home)
    assert watching.stdout is not None
    assert json.loads(await watching.stdout.readline())["key"] == {"id": "n1"}
    again = await meshnode("up", home=home)
    assert again.code == 1
    assert f"process {node.pid} (`meshnode up`) is using the node" in again.err
    assert await ended(node, signal.SIGTERM) == 0
    async with asyncio.timeout(TIMEOUT_S):
        await watching.communicate()
    assert watching.returncode == 0  # `watch` exits when the node stops
    assert not (home / "control.sock").exists()
    alone = await meshnode("get", "notes", "id=n1", "--output", "json", home=home)
    assert alone.json == {"id": "n1", "title": "Milk"}


async def test_a_clock_warning_is_not_logged_as_the_reason_for_retirement(tmp_path: Path) -> None:
    def advance_clock(engine: Engine) -> None:
        with engine.context.transaction() as tx:
            meta.write_clock(tx, Hlc(meta.read_clock(tx).physical + 100 * SKEW_MS, 0))

    _, home = await pair_of_homes(tmp_path, (free_port(), free_port()))
    async with Node(home, config=loopback()) as node:
        await node.leave(timeout_s=0)
        await node.storage.write(advance_clock)
    process = await up(home)
    status = await meshnode("status", "--output", "json", home=home)
    process.send_signal(signal.SIGTERM)
    async with asyncio.timeout(TIMEOUT_S):
        _, log = await process.communicate()
    assert status.json["clock_warning"]
    assert "this device was retired" in log.decode()


async def test_sighup_during_startup_does_not_stop_the_node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    heeded = []

    async def busy(*_: object) -> None:
        heeded.append(signal.getsignal(signal.SIGHUP) is not signal.SIG_DFL)
        raise BusyError("somebody has it")

    monkeypatch.setattr("meshnode.cli.commands.lifecycle.acquire_lock_or", busy)
    with pytest.raises(BusyError):
        await _up(parsed(["--home", str(tmp_path / "n"), "up"])[1])
    asyncio.get_running_loop().remove_signal_handler(signal.SIGHUP)
    assert heeded == [True]


@pytest.mark.slow
async def test_a_killed_node_loses_nothing_and_its_home_can_be_used_at_once(tmp_path: Path) -> None:
    home = tmp_path / "n"
    node = await up(home)
    await meshnode(*ADD_NOTES, home=home)
    assert (await meshnode("put", "notes", "id=n1", "title=Milk", home=home)).code == 0
    await ended(node, signal.SIGKILL)
    got = await meshnode("get", "notes", "id=n1", "--output", "json", home=home)
    assert got.json == {"id": "n1", "title": "Milk"}
    assert (await meshnode("status", "--output", "json", home=home)).json["running"] is False
    node = await up(home)
    assert (await meshnode("put", "notes", "id=n2", home=home)).code == 0
    assert await ended(node, signal.SIGINT) == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "says"),
    [
        (["--port", "65536"], "port"),
        (["--port", "x"], "--port"),
        (["--peer", "nonsense"], "nonsense"),
        (["--listen", "256.0.0.1"], "256.0.0.1"),
        (["--scope", "a.b*"], "scope"),
        (["--name", "x" * 200], "name"),
    ],
)
async def test_invalid_setting_gives_a_one_line_error(tmp_path: Path, arguments: list[str], says: str) -> None:
    home = tmp_path / "n"
    assert (await meshnode("init", home=home)).code == 0
    result = await meshnode("up", *arguments, home=home)
    assert result.code != 0
    assert says in result.err
    assert result.err.count("\n") == 1
