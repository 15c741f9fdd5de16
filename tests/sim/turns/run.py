"""Run one scenario on two real nodes, once for each step of the second one's round.

A *step* is a call to the file system or to SQLite, from a place in the code that the round has not been at before.
"""

import asyncio
import itertools
import select
import subprocess
import sys
import tempfile
import threading
import traceback
from collections import Counter
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch

from support.whole_files import BALLAST, SCHEMA, Unit, contents, eventually, notes, query, sharing_unit

from meshnode.app_files.whole_files import follower, handles, replacement, snapshots, state, version_table
from meshnode.testing import LocalMesh
from meshnode.util import file_use
from sim.turns.good_states import check_good_states

# What the application does at the step, and after the round
EVENTS = {
    "commit": ("commit {}, close", "close"),
    "open": ("open", "commit {}, close"),
    "begin": ("begin", "close"),
    "crash": (None, "close"),
    "crash-and-commit": (None, "commit {}, close"),
}
CALLS = {"stat", "connect", "executescript", "backup", "pread", "write", "ftruncate", "fsync", "replace", "unlink"}
SOURCES = {each.__file__ for each in (handles, replacement, snapshots)}


class Scenario(NamedTuple):
    work: str  # reading a closed or an open file, or replacing it
    event: str
    mode: str = "delete"
    files: int = 1
    has_leases: bool = False
    within: str = ""  # only the steps within this function


SCENARIOS = [
    Scenario(*each)
    for each in itertools.product(
        ("read", "read-open", "replace"), EVENTS, ("delete", "memory", "wal"), (1, 3), (False, True)
    )
    if each[0] == "replace" or "crash" not in each[1]
]


class Crash(BaseException):
    """Ends a round, which can then store nothing more."""


class Process:
    """The application on the second device."""

    def __init__(self, mode, paths):
        command = [sys.executable, "-IS", Path(__file__).with_name("application.py"), mode, *paths]
        self.child = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.paths, self.running, self.replies = paths, None, {}
        self.reading = threading.Lock()  # any worker thread of the nodes may wait for a reply, but only one gets it

    def do(self, command):
        self.proceed()
        self.running = command
        print(command, file=self.child.stdin, flush=True)
        self.proceed()

    def proceed(self):
        """Wait until the command has finished, or this thread's lease delays it."""
        while self.running and not any(map(file_use.is_awaited, self.paths)):
            with self.reading:
                if select.select([self.child.stdout], [], [], 0.002)[0]:
                    self.replies[self.running], self.running = self.child.stdout.readline().strip(), None


class Run:
    def __init__(self, scenario, a: Unit, b: Unit, application, folder):
        self.scenario, self.a, self.b, self.application, self.folder = scenario, a, b, application, folder
        self.outcomes, self.place, self.checks_states = Counter(), "", True

    async def try_step(self, step):
        """Return whether the round has that many steps. Raises AssertionError."""
        a, b, application, note = self.a, self.b, self.application, f"during-{step}"
        application.replies.clear()
        self.checks_states = step % 3 == 1  # it would add half to the time of every step
        if self.scenario.work == "replace":
            await a.write(f"before-{step}")
            await self.deliver(a, b)
            delivered = notes(a.path)
        else:
            application.do(f"commit before-{step}" + (", close" if self.scenario.work == "read" else ""))
            delivered = []
        await self.check_states(b, a, delivered)
        during, after = EVENTS[self.scenario.event]
        has_happened = await self.interrupted_round(step, during and during.format(note))
        await self.version_of(b)
        await self.check_states(b, a, delivered)
        application.do(after.format(note))
        await self.check_states(b, a, delivered)
        await b.round()
        await self.check_states(b, a, delivered)
        refusals = {each for each in application.replies.values() if each != "ok"}
        may_be_locked = self.scenario.work == "replace" and not self.scenario.has_leases
        assert refusals <= ({"database is locked"} if may_be_locked else set()), f"the application failed: {refusals}"
        if any(note in command and reply == "ok" for command, reply in application.replies.items()):
            assert all(note in each for each in contents(b.paths)), "a commit was lost"
        await self.settle(f"before-{step}")
        self.outcomes["refused"] += bool(refusals)
        return has_happened

    async def interrupted_round(self, step, command):
        loop = asyncio.get_running_loop()
        seen, run_in_executor, save = set(), loop.run_in_executor, state.save

        def on_call(frame, kind, function):
            if kind != "c_call" or function.__name__ not in CALLS:
                return
            self.application.proceed()
            stack = traceback.walk_stack(frame)
            place = tuple(f"{at.f_code.co_name}:{line}" for at, line in stack if at.f_code.co_filename in SOURCES)
            if place not in seen and any(each.startswith(self.scenario.within) for each in place):
                seen.add(place)
                if len(seen) == step:
                    self.place = f"{function.__name__} in {' < '.join(place)}"
                    if command is None:
                        raise Crash
                    self.application.do(command)

        def observed(work, *arguments):
            sys.setprofile(on_call)
            try:
                return work(*arguments)
            finally:
                sys.setprofile(None)

        def save_unless_crashed(*arguments):
            if command or len(seen) < step:
                save(*arguments)

        (its_follower,) = self.b.node._services.whole_files._followers.values()
        with (
            patch.object(loop, "run_in_executor", lambda executor, *call: run_in_executor(executor, observed, *call)),
            patch.object(state, "save", save_unless_crashed),
            suppress(Crash),
        ):
            await its_follower.sync()
        return len(seen) >= step

    async def check_states(self, device, other, delivered):
        if self.checks_states:
            self.outcomes["good states"] += await check_good_states(device, other, delivered)

    async def version_of(self, device):
        """Check the version that a device's files last had, and return its notes."""
        with tempfile.TemporaryDirectory(dir=self.folder) as folder:
            paths = list(map(Path, await device.node.save_version((await file_of(device)).version, folder)))
            half = query(paths[0], "SELECT 1 FROM photo WHERE data = zeroblob(length(data))")
            assert not half, "a version has half of a transaction"
            first, *others = found = contents(paths)
        assert all(each == first for each in others), "a version is a mixture"
        return found

    async def settle(self, earlier_note):
        """Check what has become of the second device's files, and bring both devices to one version."""
        a, b, file = self.a, self.b, await file_of(self.b)
        self.outcomes[file.own_state] += 1
        published = await self.version_of(b)
        if file.own_state == "paused":
            assert (self.scenario.event, file.cause.code) == ("crash-and-commit", "mixed-files"), file.problem
            await b.adopt(existing="replace")
        else:
            assert published == contents(b.paths), "a commit is in no version"
        if file.own_state == "conflict":
            assert "commit" in str(EVENTS[self.scenario.event]), "a conflict has no cause"
            await b.node.resolve_conflict("main", prefer="a")
        await self.deliver(b, a)
        await self.check_states(a, b, notes(b.path))
        await a.round()
        await self.check_states(b, a, notes(a.path))
        assert contents(a.paths) == contents(b.paths), "the devices differ"
        assert earlier_note in notes(b.path), "the earlier change was lost"
        assert all(query(each, "PRAGMA integrity_check") == [("ok",)] for each in b.paths[:2]), "a file is damaged"

    async def deliver(self, sender, receiver):
        version = (await file_of(sender)).version

        def has_arrived(tx):
            graph = version_table.read(tx, "main").graph
            return any(each.id == version and graph.stored(each) for each in graph.versions)

        await eventually(lambda: receiver.node._runtime.storage.read(has_arrived))


async def file_of(device):
    return (await device.node.adopted_files())[0]


async def run(scenario, folder, first=1, stride=1):
    """Try every `stride`-th step, and count the outcomes. Raises AssertionError at the first finding."""
    lease = file_use.lease
    with ExitStack() as stack:
        stack.enter_context(patch.object(follower.Follower, "_follow", lambda _self: asyncio.Event().wait()))
        stack.enter_context(patch.object(snapshots, "_COMMIT_S", 0.02))
        if not scenario.has_leases:  # the node can only ask whether a file is open now
            stack.enter_context(patch.object(file_use, "lease", lambda path, _seconds: lease(path, 0)))
        async with LocalMesh("a", "b") as mesh:
            script = f"PRAGMA journal_mode = {scenario.mode}; {SCHEMA}; {BALLAST.format(30)}"
            a, b = await sharing_unit(mesh, folder, script, scenario.files)
            application = Process(scenario.mode, b.paths)
            stack.enter_context(application.child)
            running, step = Run(scenario, a, b, application, folder), first
            try:
                while await running.try_step(step):
                    step += stride
            except AssertionError as error:
                number = SCENARIOS.index(scenario._replace(within=""))
                replay = f"python tests/sim/turns --scenario {number} --within '{scenario.within}' --step {step}"
                raise AssertionError(f"{error}, at {running.place}: {replay}") from error
    return +running.outcomes
