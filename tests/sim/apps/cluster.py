"""The devices of one run, the connections between them, and the trace. It knows no application and no checker."""

import asyncio
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from itertools import combinations
from pathlib import Path
from typing import Any, NamedTuple

from meshnode.api.views.conflicts import ConflictView
from meshnode.errors import BusyError
from sim.apps.device import Device
from sim.apps.plan import Plan
from sim.apps.sandbox import Sandbox

GLANCE_S = 3  # the timeout of one `wait`
WAIT_S = 150  # longer than the dial backoff, and the minute before a peer restarts its stream
STALLED_S = 15  # longer than a node looks for content before it reports that nobody has it
ROUNDS = 10  # a device may answer what it receives with a repair
SHOWN_CHARACTERS = 24  # of a value in the trace


class Finding(NamedTuple):
    """A broken promise."""

    text: str
    checker: str = ""


class Failed(Exception):
    """Ends a run that has a finding."""


class Cluster(ABC):
    step = -1  # the number of the plan's current step

    def __init__(self, plan: Plan, sandbox: Sandbox, folder: Path, tell: Callable[[str], None] | None) -> None:
        self.plan, self.sandbox, self.folder, self._tell = plan, sandbox, folder, tell
        self.happened = Counter[str]()
        self.findings: list[Finding] = []
        self.devices = [Device(sandbox, folder, number) for number in range(plan.devices)]
        self.members: list[Device] = []
        self.awaiting_merge: set[Device] = set()  # they paired late, and no `wait` has succeeded since
        self.cuts: set[frozenset[Device]] = set()
        self.synced_ms = 0  # when `wait` last succeeded on every device, or 0 if one has joined since
        self._by_port = {device.port: device for device in self.devices}
        sandbox.network.reaches = self._reaches

    @abstractmethod
    async def _install(self, device: Device, release: int) -> None:
        """Create the application's tables, and have the node sync them."""

    @abstractmethod
    def rows(self, device: Device) -> dict[str, list[dict[str, Any]]]:
        """Return the synced rows of a device's file, by table and in the order of their keys."""

    def has(self, feature: str) -> bool:
        return feature in self.plan.features

    @property
    def now_ms(self) -> int:
        return self.sandbox.wall_ns() // 10**6

    @property
    def is_traced(self) -> bool:
        return self._tell is not None

    def note(self, text: str) -> None:
        """Add a line to the trace."""
        if self._tell is not None:
            self._tell(f"{self.sandbox.loop.now_s:10.3f} {text.replace(str(self.folder), '')}")

    def report(self, finding: Finding) -> None:
        self.note(f"{finding.checker}: {finding.text}")
        self.findings.append(finding)

    def did(self, device: Device, action: str, detail: object = "") -> None:
        """Count an action that took effect, and trace it."""
        self.happened[action] += 1
        self.note(f"step {self.step}: {device.name} {action} {detail}".rstrip())

    # --- Devices and connections

    async def join(self, device: Device, release: int = 0) -> None:
        """Pair a device, and then install the application. The first one creates the mesh."""
        self._configure(device)
        await device.start(await self._invite(device) if self.members else "")
        await self._install(device, release)
        self._add_member(device)

    @asynccontextmanager
    async def pairing_later(self, device: Device, release: int = 0) -> AsyncIterator[None]:
        """Install the application on a device that is alone, and pair it after the block."""
        self._configure(device)
        self.awaiting_merge.add(device)
        device.is_isolated = True
        await device.start()
        await self._install(device, release)
        yield
        await device.node.join(await self._invite(device))
        device.is_isolated = False
        self._add_member(device)

    def _add_member(self, device: Device) -> None:
        self.members.append(device)
        self.synced_ms = 0

    def _configure(self, device: Device) -> None:
        peers = [each for each in self.devices if each is not device and self._are_neighbors(device, each)]
        settings = {}
        if self.has("folder"):
            device.sync_folder.mkdir()
            settings["sync_folder"] = str(device.sync_folder)
        device.configure(peers, history_days=int(self.has("history_days")), **settings)
        device.is_reader = self.has("reader") and device is self.devices[-1]

    async def _invite(self, device: Device) -> str:
        inviter, role = self.members[0], "reader" if device.is_reader else "member"
        await inviter.start()
        try:
            return (await inviter.node.invite(role=role)).invite
        except BusyError:  # it was just restored, and asks the user to try again in 30 seconds
            await asyncio.sleep(30)
            return (await inviter.node.invite(role=role)).invite

    def cut(self, device: Device) -> None:
        """Disconnect a device from all others."""
        self.cuts |= {frozenset((device, other)) for other in self.devices}

    async def connect(self, devices: Iterable[Device]) -> None:
        """Start these devices, and let them reach each other."""
        devices = list(devices)
        self.cuts -= set(map(frozenset, combinations(devices, 2)))
        for device in devices:
            await device.start()

    async def wait(self, timeout_s: float = WAIT_S) -> str:
        """Run `wait` on every device until no file changes any more. Return why it failed, or an empty string."""
        for _ in range(ROUNDS):
            before = [self.rows(device) for device in self.members]
            for device in self.members:
                end_ms = self.now_ms + 1000 * timeout_s
                others = [(each, self.rows(each)) for each in self.members if each is not device]
                while not (result := await device.node.wait(timeout_s=GLANCE_S)).complete:
                    if self.now_ms >= end_ms:
                        return f"wait on {device.name} timed out: {result.reason} {result.behind}"
                    await self._answer_questions()
                    if self.now_ms >= end_ms - 1000 * (timeout_s - STALLED_S):
                        await self._help_stalled(device, f"{result.reason} {result.behind}")
                        await asyncio.sleep(1)  # `wait` returns at once if it has found rows that differ
                # A peer can hear from a device that this one cannot reach, just after it has confirmed its rows.
                may_be_outdated = result.unreached and any(self.rows(each) != rows for each, rows in others)
                announces_difference = result.versions or result.notes or result.mismatches
                if not (may_be_outdated or announces_difference):
                    reached = [each for each in self.members if each.name not in result.unreached]
                    if difference := self.difference(reached):
                        self.report(Finding(f"wait on {device.name} succeeded: {difference}", checker="files_equal"))
            if before == [self.rows(device) for device in self.members]:
                self.awaiting_merge.clear()
                return ""
        return "the files keep changing"

    async def _help_stalled(self, device: Device, reason: str) -> None:  # noqa: B027
        """Do what a user would if `wait` keeps failing for a good reason."""

    def difference(self, devices: list[Device] | None = None) -> str:
        """Describe where two files differ, or return an empty string."""
        first, *others = devices or self.members
        for other in others:
            for (table, ours), theirs in zip(self.rows(first).items(), self.rows(other).values(), strict=True):
                if repr(ours) != repr(theirs):  # unlike ==, this tells 1 from 1.0
                    only = [f"{row}"[:300] for row in ours + theirs if (row in ours) != (row in theirs)]
                    return f"{table} differs between {first.name} and {other.name}: {' and '.join(only[:2])}"
        return ""

    async def _answer_questions(self) -> None:
        for device in self.members:
            if await device.answer(self._has_delivered_everything):
                self.did(device, "answers that its file is a copy")

    async def _has_delivered_everything(self) -> bool:
        """Return whether `peers` shows every device connected to its neighbors, with nothing left to send."""
        for device in self.members:
            idle = {each.name for each in await device.node.peers() if each.linked and not (each.ahead or each.behind)}
            if {each.name for each in self.members if self._are_neighbors(device, each)} - {device.name, *idle}:
                return False
        return True

    def _are_neighbors(self, one: Device, other: Device) -> bool:
        return not self.has("relay") or abs(one.number - other.number) == 1

    def _reaches(self, source: int, target: int) -> bool:
        one, other = self._by_port.get(source), self._by_port.get(target)
        if one is None or other is None:
            return True  # pairing, which uses a port of its own
        is_cut = one.is_isolated or other.is_isolated or frozenset((one, other)) in self.cuts
        return not is_cut and self._are_neighbors(one, other)


def describe(conflict: ConflictView) -> str:
    sides = (f"{side.name}: {short(side.value)}" for side in (conflict.ours, conflict.theirs))
    state = f"{conflict.status} {conflict.reason}".strip()
    where = f"{conflict.table}{list(conflict.key.values())}.{conflict.column or '*'}"
    return f"{conflict.kind} conflict on {where} ({state}; {' against '.join(sides)}; shows {conflict.shown})"


def short(value: object) -> object:
    if isinstance(value, dict):
        return {name: short(each) for name, each in value.items() if each is not None}
    if isinstance(value, str) and value.startswith("meshnode-attachment:"):
        return f"attachment {value.rpartition(':')[2]}"
    return value[:8] if isinstance(value, str | bytes) and len(value) > SHOWN_CHARACTERS else value
