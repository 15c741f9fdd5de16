"""Ask the devices for their status during a run, and check each "up to date" against what the simulator knows.

A call takes time, so a state is false only if its cause existed before the call and still does after it.
"""

import asyncio
import re
import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from operator import attrgetter
from typing import Any, Final, NamedTuple

from meshnode.api.states import UP_TO_DATE
from meshnode.api.views.common import Status
from meshnode.model.event import Event
from meshnode.model.hlc import ZERO
from sim.apps import notes, tasks
from sim.apps.cluster import Finding
from sim.apps.device import Device
from sim.apps.holdings import EventId, Holdings, Report, store_of
from sim.apps.mesh import Mesh
from sim.chance import Chance

UNSENT: Final = "good_states_have_sent_all"
LACKING: Final = "good_states_lack_nothing"
THINNING: Final = ("compaction", "history_days", "eviction")  # the features with which devices drop events
DELAYS_S: Final = (0.003, 0.02, 0.1, 0.5, 3)  # from a step to a later question
UNIQUE_TEXT: Final = re.compile(r"v\d+")
# The columns in which a transaction leaves its own number
NUMBERED: Final = {notes.TABLE: ("modified",), **dict.fromkeys(tasks.TABLES, tuple(tasks.DEVICE_COLUMNS))}


class Value(NamedTuple):
    """A value that only one transaction has written, so that it can be recognized in any file or event."""

    table: str
    value: Any
    key: str = ""  # only for the `NUMBERED` columns
    column: str = ""


class Before(NamedTuple):
    """What a device had and knew when it was asked."""

    events: set[EventId]
    values: set[Value]  # in its file
    reports: set[Report]


class Claim(NamedTuple):
    """One good state in a status, and what it vouches for."""

    subject: str
    peers: dict[bytes, Device]  # by site
    with_file: list[Device]  # those of them that the status says have the file
    tables: list[str] | None = None  # None for all
    covers_own_rows: bool = True


@contextmanager
def checking_states(mesh: Mesh) -> Iterator[None]:
    """Ask after the steps, if the plan has the feature `status`, and check what `mesh.ask_status` returns."""
    if not mesh.has("status"):
        yield
        return
    holdings = Holdings(mesh.devices)
    checker = GoodStates(mesh, holdings)
    mesh.after_step, mesh.ask_status = checker.after_step, checker.ask
    with holdings.recording():
        yield


class GoodStates:
    def __init__(self, mesh: Mesh, holdings: Holdings) -> None:
        self._mesh = mesh
        self._holdings = holdings
        self._chance = Chance(mesh.plan.seed, "status")
        self._is_thinned = any(map(mesh.has, THINNING))
        self._reader_admitted_at = ZERO

    async def after_step(self, device: Device) -> None:
        """Ask now, and again while later steps run. Asking can hasten a capture, so some steps are left alone."""
        chance = self._chance
        for each in chance.some([device, chance.pick(self._mesh.members)], 0.6):
            if each.is_running:
                each.run_in_background(self._ask_later(each, chance.spread(chance.pick(DELAYS_S))))
        if device.is_running and chance.hit(0.5):
            await self.ask(device)

    async def _ask_later(self, device: Device, delay_s: float) -> None:
        await asyncio.sleep(delay_s)
        await self.ask(device)

    async def ask(self, device: Device) -> Status:
        mesh, holdings = self._mesh, self._holdings
        if device not in mesh.members:
            return await device.node.status()
        before = Before(holdings.read(device), self._values_in_file(device), holdings.reports(device))
        status = await device.node.status()
        mesh.happened["statuses"] += 1
        if (claims := [*self._claims(status)]) and all(map(holdings.is_readable, mesh.members)):
            mesh.happened["good states"] += len(claims)
            self._judge(device, status, claims, before)
        return status

    def _claims(self, status: Status) -> Iterator[Claim]:
        by_name = {each.name: each for each in self._mesh.members}
        peers = {bytes.fromhex(x.site): by_name[x.name] for x in status.peers if not x.retired and x.name in by_name}
        added = {x.name for file in status.files for x in file.devices if x.state not in ("not added", "released")}
        sharing = {site: each for site, each in peers.items() if each.name in added}
        if status.state == UP_TO_DATE:
            yield Claim("it", peers, [*sharing.values()])
        for file in (each for each in status.files if each.state == UP_TO_DATE):
            yield Claim("its file", sharing, [*sharing.values()], file.tables)
        for peer in (each for each in status.peers if each.state == UP_TO_DATE):
            only = {site: each for site, each in peers.items() if each.name == peer.name}
            yield Claim(peer.name, only, [x for x in only.values() if x.name in added], covers_own_rows=False)

    def _judge(self, device: Device, status: Status, claims: list[Claim], before: Before) -> None:
        for each in (each for each in self._mesh.members if each.is_running):
            self._holdings.read(each)
        self._reader_admitted_at = device.node.storage.engine.context.membership.last_reader_admission()
        # A retired author's events may be revoked, and a device cannot accept those of one that it does not know.
        authors = {bytes.fromhex(each.site) for each in (status, *status.peers) if not each.retired}
        events = {each for each in before.events if each.author in authors}
        values = before.values & self._values_in_file(device) if status.files else set()
        before = Before(events, values, {each for each in before.reports if each.author in authors})
        for claim in claims:
            for checker, causes in (
                (UNSENT, self._unsent(claim, before)),
                (LACKING, self._lacking(device, claim, before)),
            ):
                if cause := min(causes, default=""):
                    self._mesh.report(
                        Finding(f"{device.name} says that {claim.subject} is up to date, {cause}", checker)
                    )

    # --- The two halves

    def _unsent(self, claim: Claim, before: Before) -> Iterator[str]:
        for peer in claim.peers.values():
            held = self._holdings.ever[peer]  # a confirmation does not expire, even if that device loses its disk
            for each in self._missing(before.events - self._withheld_from(peer), held, claim):
                yield f"but {peer.name} has never had {self._describe(each)}"
            if peer in claim.with_file:
                for value in before.values - self._values_in_events(held):
                    yield f"but {peer.name} has never had {value.value!r} in {value.table} {value.key}".rstrip()

    def _lacking(self, device: Device, claim: Claim, before: Before) -> Iterator[str]:
        held = self._holdings.in_this_store[device]
        for site, peer in claim.peers.items():
            reported = self._reported([x for x in before.reports if x.member == site], self._holdings.ever[peer] - held)
            for each in self._missing(reported - self._withheld_from(device), held, claim):
                yield f"but lacks {self._describe(each)}, which {peer.name} has reported"
        if claim.covers_own_rows and self._mesh.tasks.exist and not device.is_released:
            yield from (f"but does not show {self._describe(each)}" for each in self._not_shown(device, before.events))

    def _withheld_from(self, device: Device) -> set[EventId]:
        """Return the events that a reader must not get, because their rows were deleted before its admission."""
        events = self._holdings.events if device.is_reader else {}
        deletes = (each for each in events.values() if each.columns is None and each.hlc <= self._reader_admitted_at)
        last = {(each.table, each.key_bytes): each.rank for each in sorted(deletes, key=attrgetter("rank"))}
        return {key for key, x in events.items() if x.columns and x.rank < last.get((x.table, x.key_bytes), b"")}

    def _reported(self, reports: list[Report], events: Iterable[EventId]) -> set[EventId]:
        def covers(report: Report, key: EventId) -> bool:
            is_earlier = key.hlc < report.hlc and self._holdings.events[key].table == report.table
            return key.author == report.author and (key.hlc == report.hlc or is_earlier)

        return {key for key in events if any(covers(each, key) for each in reports)}

    def _missing(self, wanted: set[EventId], held: set[EventId], claim: Claim) -> Iterator[EventId]:
        events = self._holdings.events
        for key in wanted - held:
            event = events[key]
            if claim.tables is not None and _table_of(event) not in claim.tables:
                continue
            later = (events[each] for each in held if each.hlc > key.hlc) if self._is_thinned else ()
            if not any((each.table, each.key_bytes) == (event.table, event.key_bytes) for each in later):
                yield key

    def _not_shown(self, device: Device, arrived: set[EventId]) -> Iterator[EventId]:
        """Yield the events that the tasks do not reflect. Only there does no conflict ever hide a write."""
        try:
            with self._open(device) as db:
                shown = {task.id: task for task in tasks.read(db)}
        except sqlite3.OperationalError:  # a commit is under way
            return
        for key in arrived:
            event = self._holdings.events[key]
            if (
                event.table in tasks.TABLES
                and event.key
                and not self._mesh.tasks.shows(shown, event.key["id"], event.columns)
            ):
                yield key

    # --- Values

    @contextmanager
    def _open(self, device: Device) -> Iterator[sqlite3.Connection]:
        if self._mesh.has("typed"):
            yield store_of(device)
        else:
            with device.connect() as db:
                yield db

    def _values_in_file(self, device: Device) -> set[Value]:
        """Return nothing for typed tables, whose commits are events, or while the file is locked."""
        if self._mesh.has("typed") or not device.file.exists():
            return set()
        try:
            with device.connect() as db:
                db.row_factory = sqlite3.Row
                names = {name for (name,) in db.execute("SELECT name FROM sqlite_master")}
                tables = names.intersection((*self._mesh.schema.synced, *NUMBERED))
                rows = [(table, dict(row)) for table in sorted(tables) for row in db.execute(f"SELECT * FROM {table}")]
        except sqlite3.OperationalError as error:
            if error.sqlite_errorcode != sqlite3.SQLITE_BUSY:
                raise
            return set()
        return {value for table, row in rows for value in self._values(table, row)}

    def _values_in_events(self, keys: set[EventId]) -> set[Value]:
        events = (self._holdings.events[key] for key in keys)
        return {value for x in events for value in self._values(_table_of(x), (x.key or {}) | (x.columns or {}))}

    def _values(self, table: str, row: dict[str, Any]) -> Iterator[Value]:
        for column, value in row.items():
            if column in NUMBERED.get(table, ()) and value is not None:
                yield Value(table, value, row["id"], column)
            elif isinstance(value, str) and UNIQUE_TEXT.fullmatch(value):
                yield Value(table, value)

    def _describe(self, key: EventId) -> str:
        event = self._holdings.events[key]
        return f"the event of {key.author.hex()[:8]} at {tuple(key.hlc)} for {event.table} {event.key}"


def _table_of(event: Event) -> str:
    """Return the application's name for the table. Events add a suffix if its rows are numbered."""
    return event.table.partition(":")[0]
