"""Some scenarios of the simulator, and the planted faults that it must catch."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from support.waiting import PATIENCE_S

from meshnode.app_files.whole_files import replacement, snapshots, state, status
from meshnode.model.notice_kinds import NEWER_VERSION
from sim.turns.run import Process, Scenario, run

pytestmark = pytest.mark.needs("linux")  # for file leases

COMMIT = Scenario("read-open", "commit", within="take_unit")
HALF = Scenario("read-open", "begin", "memory", within="_copy_all")
RACE = Scenario("replace", "commit", within="install")
MIXTURE = Scenario("replace", "crash-and-commit", files=3, within="_write")


def test_two_threads_may_wait_for_one_reply(tmp_path):
    application = Process("delete", [tmp_path / "app.db"])
    with application.child, ThreadPoolExecutor() as threads, application.child.stdin:  # closing it ends a hang
        for _ in range(200):
            application.running = "close"
            waiting = [threads.submit(application.proceed) for _ in range(2)]
            print("close", file=application.child.stdin, flush=True)
            for each in waiting:
                each.result(PATIENCE_S)
            assert application.replies.popitem() == ("close", "ok")


async def test_commits_while_the_node_reads(tmp_path):
    assert (await run(COMMIT, tmp_path, stride=5))["up to date"] > 3


@pytest.mark.parametrize(
    ("scenario", "outcome"),
    [
        (COMMIT, "up to date"),
        (HALF, "up to date"),
        (Scenario("read-open", "commit", "wal", 3, within="_copy:"), "up to date"),
        (RACE, "conflict"),
        (Scenario("replace", "open", "wal", has_leases=True, within="install"), "conflict"),
        (Scenario("replace", "crash", "wal", 3, within="_write"), "up to date"),
        (MIXTURE, "paused"),
    ],
    ids=str,
)
async def test_every_step(tmp_path, scenario, outcome):
    outcomes = await run(scenario, tmp_path)
    assert outcomes[outcome]
    assert outcomes["good states"]


def stamp_after_the_copy(paths, *arguments, take=snapshots.take_unit):
    return take(paths, *arguments)._replace(stamps=snapshots.stamps_of(paths))


def ignoring(code, assess=status._assess):
    """Return a fault that shows a file as up to date despite one kind of problem."""

    def faulty(*arguments):
        found = assess(*arguments)
        return status._Assessment("up to date") if found.problem and found.problem.code == code else found

    return status, "_assess", faulty


@pytest.mark.parametrize(
    ("scenario", "fault", "finding"),
    [
        (COMMIT, (snapshots, "take_unit", stamp_after_the_copy), "a commit is in no version"),
        (HALF, (snapshots, "_check_at_rest", lambda *_: None), "half of a transaction"),
        (RACE, (replacement, "_lock_exclusively", lambda _: None), "a commit was lost"),
        (MIXTURE, (state.Installation, "is_void", lambda *_: True), "a version is a mixture"),
        (COMMIT, ignoring("unsent"), r"'node', 'file', 'peer'] are up to date with the unsent"),
        (RACE, ignoring(NEWER_VERSION), r"'node', 'file'] are up to date without the received"),
    ],
    ids=["late stamp", "no look at the locks", "no lock", "no record of the installation", "unsent", "lacking"],
)
async def test_a_planted_fault_is_found(tmp_path, monkeypatch, scenario, fault, finding):
    monkeypatch.setattr(*fault)
    with pytest.raises(AssertionError, match=finding):
        await run(scenario, tmp_path)
