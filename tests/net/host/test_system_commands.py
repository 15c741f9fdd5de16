"""A system command that hangs, floods, fails or is missing gives a clear error in bounded time."""

import asyncio
import os
import time
from pathlib import Path

import pytest
from support.waiting import eventually

from meshnode.errors import TransportError
from meshnode.net.host.system_commands import run_tool


@pytest.fixture
def stub(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Put a tool on PATH that prints its arguments and locale."""
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setenv("LC_ALL", "de_DE.UTF-8")
    return write(tmp_path / "stub", 'printf "%s|" "$LC_ALL" "$@"; cat; echo trouble >&2')


def write(path: Path, script: str) -> Path:
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)
    return path


def has_ended(stub: Path) -> bool:
    return not Path("/proc", Path(f"{stub}.pid").read_text().strip()).exists()


@pytest.mark.needs("cat")
async def test_stdout_is_returned_unchanged(stub: Path) -> None:
    assert await run_tool(["stub", "a b", "$HOME; exit 3"]) == b"C|a b|$HOME; exit 3|"
    write(stub, r"printf 'a\377\000b\n'")
    assert await run_tool(["stub"]) == b"a\xff\0b\n"


@pytest.mark.needs("sleep", "yes", "head", "/proc")
@pytest.mark.parametrize(
    ("script", "reason"),
    [
        ("echo half; exit 1", "stub exited with code 1"),
        ("echo >&2; echo 'no \033[31mbus' >&2; echo more >&2; exit 8", "stub exited with code 8: no ?[31mbus"),
        (f"echo {'x' * 300} >&2; exit 1", f"stub exited with code 1: {'x' * 200}"),
        ("kill -9 $$", "stub exited with code -9"),
        ("exec sleep 60", "stub did not answer within 0.3 s"),
        ("sleep 5 & exit 0", "stub did not answer within 0.3 s"),
        ("yes | head -c 300000", "stub printed more than 262144 bytes"),
        ("exec sleep 60 >&-", "stub did not answer within 0.3 s"),
    ],
    ids=[
        "fails",
        "complains",
        "complains at length",
        "killed",
        "hangs",
        "leaves a child",
        "floods",
        "closes and stays",
    ],
)
async def test_failures_have_clear_messages(stub: Path, script: str, reason: str) -> None:
    write(stub, f"echo $$ >{stub}.pid; {script}")
    turns = 0

    async def turning() -> None:
        nonlocal turns
        while True:
            await asyncio.sleep(0.01)
            turns += 1

    other = asyncio.create_task(turning())
    started = time.monotonic()
    with pytest.raises(TransportError) as raised:
        await run_tool(["stub"], timeout_s=0.3 if "answer" in reason else 30)
    other.cancel()
    assert (str(raised.value), time.monotonic() - started < 20) == (reason, True)
    if "answer" in reason:
        assert turns > 1, "the loop went on meanwhile"
    assert has_ended(stub)


async def test_missing_and_unrunnable_commands_have_different_errors(stub: Path) -> None:
    with pytest.raises(TransportError, match="stub2 is not installed"):
        await run_tool(["stub2"])
    os.chmod(stub, 0o644)
    with pytest.raises(TransportError, match="stub cannot be run: "):
        await run_tool(["stub"])


@pytest.mark.needs("sleep", "/proc")
async def test_a_cancelled_run_returns_at_once_and_its_process_ends_at_the_timeout(stub: Path) -> None:
    pipe = f"{stub}.pipe"
    os.mkfifo(pipe)
    write(stub, f"echo $$ >{stub}.pid; echo ready >{pipe}; exec sleep 600")
    run = asyncio.create_task(run_tool(["stub"], timeout_s=3))
    await asyncio.to_thread(Path(pipe).read_text)
    run.cancel()
    with pytest.raises(asyncio.CancelledError):
        await run
    assert not has_ended(stub)
    await eventually(lambda: has_ended(stub))
