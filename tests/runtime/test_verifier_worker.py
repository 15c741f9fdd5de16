"""Worker processes give the same results as in-process verification, even when they fail."""

import logging
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

import pytest
from support.engines import members
from support.records import MESH_ID, site_key

from meshnode.engine.core.signature_verification import VerificationResult, VerifiedEvent, verify_untrusted
from meshnode.engine.core.writer_state import Snapshot
from meshnode.model.event import author_event
from meshnode.model.hlc import Hlc
from meshnode.runtime import verifier_pool
from meshnode.runtime.verifier_pool import (
    MANY_EVENTS,
    SOME_EVENTS,
    VerifierPool,
    VerifierProcess,
    command,
)
from meshnode.runtime.verifier_worker import VerifyRequest, encode

AUTHOR, STRANGER = site_key(1), site_key(9)
DOOR = Snapshot(MESH_ID, members([AUTHOR.public_key]), 7)
ONE_REFUSED = repr(encode([None]))


def signed(number: int, key: object = None, mesh_id: bytes = MESH_ID) -> bytes:
    """Sign an event as a member."""
    return author_event(
        AUTHOR if key is None else STRANGER,
        mesh_id,
        schema="main",
        table="notes",
        row_key={"id": f"{number}"},
        columns={"n": number, "x": 0.5, "blob": b"\x00", "title": None, "t": True, "z": -0.0, "low": -(2**63)},
        hlc=Hlc(2**64 - 1, number),
    ).data


def all_sorts() -> list[bytes]:
    """Build enough events to use a worker, including several kinds of invalid ones."""
    events = [signed(number) for number in range(2 * SOME_EVENTS)]
    events[3], events[13], events[23] = b"", b"\x84" * 300, signed(23, STRANGER)
    events[33], events[43] = signed(33, mesh_id=bytes(16)), events[43][:-1] + bytes([events[43][-1] ^ 1])
    events[53] = events[53] + b"\x00"
    return events


def here(events: Sequence[bytes]) -> list[VerificationResult]:
    """Verify the events in-process."""
    return verify_untrusted(events, DOOR)


def ordinary() -> VerifierProcess:
    """Start a worker process as a node does."""
    line = command()
    assert line is not None
    return VerifierProcess(line)


def saying(program: str, answer_s: float = verifier_pool.ANSWER_S) -> VerifierProcess:
    """Start a worker process that runs a different program."""
    return VerifierProcess([sys.executable, "-I", "-S", "-c", program], answer_s=answer_s)


@pytest.fixture
def rush() -> list[bytes]:
    """Enough dummy events to make the pool start a worker."""
    return [b""] * MANY_EVENTS


def test_a_worker_reports_valid_events() -> None:
    events = all_sorts()
    keys = [(AUTHOR.site, AUTHOR.public_key)]
    with closing(ordinary()) as process:
        answer = process.verify(VerifyRequest(MESH_ID, keys, events))
        assert [at for at, each in enumerate(answer) if each is None] == [3, 13, 23, 33, 43, 53]
        opened = [each.event for each in here(events) if isinstance(each, VerifiedEvent)]
        assert repr([each for each in answer if each is not None]) == repr(opened)  # True is not 1, nor -0.0 0
        assert process.verify(VerifyRequest(MESH_ID, [], events[:1])) == [None]


def test_worker_results_match_local_results(rush: list[bytes]) -> None:
    events = all_sorts()
    with closing(VerifierPool(ordinary)) as pool:
        assert pool.verify(events, DOOR).result() == here(events)
        assert not pool.pids  # too few events to start a worker
        pool.verify(rush, DOOR).result()
        assert pool.pids
        assert pool.verify(events, DOOR).result() == here(events)
        assert pool.verify(events[:3], DOOR).result() == here(events[:3])


def test_a_trickle_starts_no_process(rush: list[bytes]) -> None:
    """Events spread over minutes are not a burst, whatever their total."""
    seconds = iter(range(0, 10_000, 2))
    with closing(VerifierPool(ordinary, now=lambda: float(next(seconds)))) as pool:
        for _ in range(4):
            pool.verify(rush[: MANY_EVENTS // 2], DOOR).result()
        assert not pool.pids


@pytest.mark.parametrize(
    "program",
    [
        "",  # exits immediately
        "import sys; sys.stdin.buffer.read(9)",  # exits mid-request
        "import sys; sys.stdin.buffer.read(9); sys.stdout.write('garbage' * 99)",
        f"import sys; sys.stdout.buffer.write({ONE_REFUSED}); sys.stdout.flush(); sys.stdin.buffer.read()",
    ],
)
def test_a_broken_worker_falls_back_to_a_thread(
    program: str, rush: list[bytes], caplog: pytest.LogCaptureFixture
) -> None:
    events, begun = all_sorts(), []

    def start() -> VerifierProcess:
        begun.append(saying(program))
        return begun[-1]

    with closing(VerifierPool(start)) as pool, caplog.at_level(logging.WARNING):
        pool.verify(rush, DOOR).result()
        for _ in range(3):
            assert pool.verify(events, DOOR).result() == here(events)
            pool.verify(rush, DOOR).result()
        assert not pool.pids
    assert len(begun) == 1
    assert [record.getMessage().split()[0] for record in caplog.records] == ["work-waits"]


def test_a_process_that_hangs_is_killed(rush: list[bytes]) -> None:
    events = all_sorts()
    with closing(VerifierPool(lambda: saying("import time; time.sleep(3600)", answer_s=0.05))) as pool:
        pool.verify(rush, DOOR).result()
        assert pool.verify(events, DOOR).result() == here(events)
        assert not pool.pids


def test_a_failed_start_falls_back_to_a_thread(rush: list[bytes], tmp_path: Path) -> None:
    events = all_sorts()
    with closing(VerifierPool(lambda: VerifierProcess([str(tmp_path / "none")]))) as pool:
        pool.verify(rush, DOOR).result()
        assert pool.verify(events, DOOR).result() == here(events)


@pytest.mark.parametrize(("name", "value"), [("frozen", True), ("executable", ""), ("executable", "/usr/bin/blender")])
def test_a_frozen_or_embedding_program_starts_no_worker(
    name: str, value: object, rush: list[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, name, value, raising=False)
    assert command() is None
    with closing(VerifierPool(verifier_pool.start)) as pool:
        pool.verify(rush, DOOR).result()
        assert not pool.pids


def test_an_idle_worker_is_stopped(rush: list[bytes]) -> None:
    """The next burst starts a new worker."""
    line = command()
    assert line is not None
    with closing(VerifierPool(lambda: VerifierProcess(line, idle_s=0.01))) as pool:
        pool.verify(rush, DOOR).result()
        first = pool._slots[-1].process
        assert first is not None
        first._process.wait()
        first._stopped.wait()
        pool.verify(rush, DOOR).result()
        assert pool._slots[-1].process is not first


def test_a_worker_inherits_no_environment_secrets(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MESHNODE_PASSPHRASE", "a secret")
    program = "import os, sys; sys.stdin.buffer.read(1); assert 'MESHNODE_PASSPHRASE' not in os.environ"
    with closing(saying(f"{program}; sys.stdout.buffer.write({ONE_REFUSED})")) as process:
        assert process.verify(VerifyRequest(MESH_ID, [], [b""])) == [None]


def test_a_process_that_was_killed_is_replaced_after_a_while(rush: list[bytes]) -> None:
    seconds = [0.0]
    with closing(VerifierPool(ordinary, now=lambda: seconds[0])) as pool:
        pool.verify(rush, DOOR).result()
        os.kill(*pool.pids, signal.SIGKILL)
        for _ in range(2):
            assert pool.verify(rush, DOOR).result() == here(rush)
        assert not pool.pids
        seconds[0] += verifier_pool.AGAIN_S
        pool.verify(rush, DOOR).result()
        assert pool.pids


@pytest.mark.slow
@pytest.mark.parametrize(("cores", "processes"), [(1, 1), (2, 2), (64, verifier_pool.MOST_PROCESSES)])
def test_a_backlog_starts_one_worker_per_core(cores: int, processes: int, rush: list[bytes]) -> None:
    side_by_side = threading.Barrier(processes, timeout=60)

    def start() -> VerifierProcess:
        side_by_side.wait()
        return ordinary()

    batches = [[*rush, signed(number)] for number in range(12)]
    with closing(VerifierPool(start, cores=cores)) as pool:
        begun = [pool.verify(batch, DOOR) for batch in batches]
        assert [each.result() for each in begun] == [here(batch) for batch in batches]
        assert len(pool.pids) == processes


@pytest.mark.parametrize(("announced", "processes"), [(verifier_pool.MANY_EVENTS, 0), (10_000, 2)])
def test_a_large_announced_backlog_starts_each_worker_once(announced: int, processes: int) -> None:
    started = []

    def start() -> VerifierProcess:
        started.append(process := ordinary())
        return process

    with closing(VerifierPool(start, cores=2)) as pool:
        pool.expect(announced)
        pool.expect(announced)
    assert len(started) == processes
    pool.expect(announced)  # a late announcement is not an error


@pytest.mark.needs("/proc")
def test_a_worker_exits_when_the_node_is_killed() -> None:
    """The node cannot stop the worker, so the worker exits on EOF."""
    program = (
        "import sys\n"
        "from meshnode.runtime.verifier_pool import VerifierProcess, command\n"
        "from meshnode.runtime.verifier_worker import VerifyRequest as Asked\n"
        "process = VerifierProcess(command())\n"
        "process.verify(Asked(b'', [], [b'']))\n"
        "print(process.pid, flush=True)\n"
        "sys.stdin.read()\n"
    )
    with subprocess.Popen(
        [sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as node:
        assert node.stdout is not None
        pid = int(node.stdout.readline())
        node.kill()
    while _runs(pid):
        pass


def _runs(pid: int) -> bool:
    """Return whether the process is running and not a zombie."""
    try:
        return Path(f"/proc/{pid}/stat").read_text(encoding="ascii").rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


def test_closing_does_not_wait_for_a_process_to_read_the_end_of_its_input() -> None:
    """EOF never arrives if the program has forked in the meantime."""
    process = ordinary()
    process.close()
    assert process._process.returncode == -signal.SIGKILL
