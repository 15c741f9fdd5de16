"""Compare tables with connected members for `wait`, and repair or report a difference (protocol §26).

Two devices never take their checksums at the same moment, so one difference proves nothing. A table moves on by one
`_Step` each time the same difference is found again while neither side has anything left to send.
"""

import asyncio
import secrets
from collections.abc import Collection, Hashable, Sequence
from enum import IntEnum
from functools import lru_cache, partial
from typing import NamedTuple

import msgspec

from meshnode.api.views.common import table_text
from meshnode.app_files.adoption.status import version_differences
from meshnode.codec.digest import blake3_256
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.core.context import Context
from meshnode.engine.core.missed_events import exchange_covering
from meshnode.errors import MeshError
from meshnode.limits import COMPARED_COLUMNS, COMPARED_TABLES
from meshnode.mesh.replication.handlers import CONNECTION_CLOSED, RowComparison
from meshnode.mesh.replication.session_driver import SessionDriver
from meshnode.model.hlc import ZERO
from meshnode.model.scope import Scope
from meshnode.recovery.reconcile.table_negotiation import ReplicatedTables, key_shape
from meshnode.runtime.files import FLUSH_S
from meshnode.runtime.runtime import Runtime
from meshnode.runtime.storage import wall_ms
from meshnode.store.blobs import waiting_rows
from meshnode.store.delivery.backlog import backlog
from meshnode.store.log import history_gaps, schema_records
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import adopted_files, queries, row_checksums, whole_files
from meshnode.store.tables.adopted_files import AdoptedFile
from meshnode.store.tables.definition import Column, ReplicatedTable
from meshnode.util.supervisor import BackgroundTasks, log_failure
from meshnode.util.tasks import cancel_and_wait, start_tracked
from meshnode.wire.comparison import ID_BYTES, Checksum, TableChecksums, shape_digest
from meshnode.wire.frames import ChecksumsRequest, ChecksumsResponse
from meshnode.wire.stream_state import PATH

type _Name = tuple[str, str]


class _Step(IntEnum):
    """What has been done about a difference."""

    RESCAN = 1  # the next round computes both checksums from the rows, in case one is wrong
    RESENT = 2  # each side is sending the other the events of its current rows
    LASTING = 3  # nothing more can be tried, so it is reported


class _Peer(msgspec.Struct):
    round: asyncio.Task[RowComparison] | None = None
    awaited: dict[bytes, asyncio.Future[ChecksumsResponse | None]] = {}
    differences: dict[_Name, Comparable] = {}  # found in the last round
    steps: dict[_Name, tuple[Comparable, _Step]] = {}  # for those found twice
    request: ChecksumsRequest | None = None  # the peer's latest request that is not being answered yet
    is_answering: bool = False


class ChecksumExchange:
    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._storage = runtime.storage
        self._peers: dict[SessionDriver, _Peer] = {}
        self._tasks = BackgroundTasks(runtime.supervisor)
        self._rounds: set[asyncio.Task[RowComparison]] = set()
        self._scanning = asyncio.Lock()

    async def compare(self, driver: SessionDriver) -> RowComparison:
        """Run one round with a peer. Cancelling this leaves the round running, so that its scans are not wasted."""
        if driver.link.closed:
            return CONNECTION_CLOSED
        peer = self._peers.setdefault(driver, _Peer())
        if peer.round is not None and not peer.round.done():  # it began too early to cover the caller's writes
            await asyncio.wait([peer.round])
        if peer.round is None or peer.round.done():  # another caller may have started one during the wait
            peer.round = start_tracked(self._run_round(driver, peer), self._rounds)
        running = peer.round
        await asyncio.wait([running])
        return RowComparison(pending="the node went offline") if running.cancelled() else running.result()

    def on_frame_untrusted(self, driver: SessionDriver, frame: ChecksumsRequest | ChecksumsResponse) -> None:
        peer = self._peers.setdefault(driver, _Peer())
        if isinstance(frame, ChecksumsRequest):
            peer.request = frame
            if not peer.is_answering:
                peer.is_answering = True
                self._tasks.spawn(self._answer(driver, peer))
        else:
            answer = peer.awaited.pop(frame.id, None)
            if answer is not None and not answer.done():
                answer.set_result(frame)

    def ended(self, driver: SessionDriver) -> None:
        peer = self._peers.pop(driver, _Peer())
        for answer in peer.awaited.values():
            if not answer.done():
                answer.set_result(None)

    async def stop(self) -> None:
        await cancel_and_wait(*self._rounds)
        await self._tasks.stop()

    # --- Both sides

    async def _own_checksums(self, driver: SessionDriver, request: ChecksumsRequest) -> ChecksumsResponse:
        """Bring the adopted files up to date, and return our checksums. They are `settled` if no change is pending."""
        peer_scope, home = driver.offered.scope, self._runtime.home.path
        stale_paths = await self._runtime.files.flush() | await self._runtime.sync_whole_files(FLUSH_S)
        await self._runtime.publish_states()  # the peer's `wait` needs them too
        await self._recompute_checksums(driver, request.rescan)
        is_rewriting = self._storage.engine.context.pending.is_rewriting

        def read(tx: Tx) -> ChecksumsResponse:
            pending = backlog(tx, driver.peer, PATH, peer_scope.contains, wall_ms())
            # Rows will still change if history is requested, a table is being rewritten or large values are awaited.
            settled = pending.settled and not (pending.requests or is_rewriting or waiting_rows.exist(tx))
            stale_files = [file.no for file in adopted_files.read_all(tx) if str(home / file.path) in stale_paths]
            stale_files += [file.no for file in whole_files.read_all(tx) if str(home / file.path) in stale_paths]
            return ChecksumsResponse(request.id, settled, summarize(tx, peer_scope, stale_files))

        return await self._storage.read(read)

    async def _recompute_checksums(self, driver: SessionDriver, tables: Collection[_Name]) -> None:
        """Compute from the rows the checksums of these tables, and those that were never complete."""

        def due(tx: Tx) -> list[int]:
            return [
                table.no
                for entry, table in compared_tables(tx, driver.offered.scope)
                if (entry.schema, entry.name) in tables or not row_checksums.read(tx, table.no).complete
            ]

        # The scan reads a snapshot while writes go on, so its result is applied as a correction.
        async with self._scanning:
            for table_no in await self._storage.read(due):
                correction = await self._storage.read_isolated(partial(row_checksums.measure_error, table_no=table_no))
                await self._storage.transact(partial(_correct, table_no, correction))

    # --- Answering

    async def _answer(self, driver: SessionDriver, peer: _Peer) -> None:
        loop = asyncio.get_running_loop()
        try:
            while (request := peer.request) is not None and not driver.link.closed:
                peer.request, begun = None, loop.time()
                # The peer is waiting to be in sync, so stop delaying offers of events to it.
                driver.hurry()
                try:
                    response = await self._own_checksums(driver, request)
                except Exception as error:  # the peer must get an answer, and asks again
                    log_failure("comparing rows", error)
                    response = ChecksumsResponse(request.id, settled=False, tables=None)
                driver.send_comparison(response)
                if request.rescan:  # a member must not be able to keep this node scanning
                    await asyncio.sleep(loop.time() - begun)
        finally:
            peer.is_answering = False

    # --- Asking

    async def _run_round(self, driver: SessionDriver, peer: _Peer) -> RowComparison:
        rescan = tuple(name for name, (_, step) in peer.steps.items() if step is _Step.RESCAN)
        request = ChecksumsRequest(secrets.token_bytes(ID_BYTES), rescan)
        answer = peer.awaited[request.id] = asyncio.get_running_loop().create_future()
        driver.send_comparison(request)
        theirs = None if driver.link.closed else await answer
        if theirs is None:
            return RowComparison(pending="the connection closed while rows were being compared")
        if theirs.tables is None:
            return RowComparison(pending="it cannot read its database: run `meshnode doctor` there")
        try:
            ours = await self._own_checksums(driver, request)
            our_tables = {(each.schema, each.name): each for each in ours.tables or ()}
            their_tables = {(each.schema, each.name): each for each in theirs.tables}
            pairs = {name: (table, their_tables[name]) for name, table in our_tables.items() if name in their_tables}
            if not all(other.current for _, other in pairs.values()):
                return RowComparison(pending="an adopted file there is not current: `meshnode status` there says why")
            return await self._follow_up(driver, peer, pairs, settled=ours.settled and theirs.settled)
        except MeshError as error:
            return RowComparison(pending=f"rows cannot be compared: {error}")

    async def _follow_up(
        self,
        driver: SessionDriver,
        peer: _Peer,
        pairs: dict[_Name, tuple[TableChecksums, TableChecksums]],
        *,
        settled: bool,
    ) -> RowComparison:
        """Take the next step for each table that differs, and report it as undecided, lasting or intended.

        `pairs` has our checksums and the peer's. `settled` says that neither side has anything left to send.
        A difference is intended if a user erased rows.
        """
        previous_round = peer.differences
        peer.differences = {name: found for name, pair in pairs.items() if (found := difference(*pair))}
        peer.steps = {name: step for name, step in peer.steps.items() if name in peer.differences}
        undecided = list[tuple[str, Hashable, Hashable]]()
        lasting = list[str]()
        intended = list[str]()
        for name, found in peer.differences.items():
            ours, theirs = pairs[name]
            is_intended = ours.erased or theirs.erased
            # Act only on a difference that two rounds have found, since a write in between can cause one.
            if settled and found == previous_round.get(name):
                # Unless it is `in_store`, only the adopted files differ, which resending cannot change.
                await self._try_next_remedy(driver, peer, name, is_repairable=found.in_store and not is_intended)
            if settled and peer.steps.get(name) == (found, _Step.LASTING):
                (intended if is_intended else lasting).append(_describe(found, ours, theirs))
            else:
                undecided.append((table_text(*name), comparable(ours, theirs), comparable(theirs, ours)))
        if not undecided:
            return RowComparison("", tuple(lasting), tuple(intended))
        if settled:
            self._storage.changed.notify()  # the next round can follow at once
        # Differences that vary while no backlog is arriving mean that someone keeps writing.
        changing = peer.differences != previous_round and not driver.session.incoming
        pending = f"rows of {', '.join(table for table, _, _ in undecided)} are not equal yet"
        return RowComparison(pending, tuple(lasting), tuple(intended), changing, tuple(undecided))

    async def _try_next_remedy(self, driver: SessionDriver, peer: _Peer, table: _Name, *, is_repairable: bool) -> None:
        found = peer.differences[table]
        last_difference, last_step = peer.steps.get(table, (None, None))
        if not is_repairable:
            step = _Step.LASTING
        elif found != last_difference:  # a new difference starts over
            step = _Step.RESCAN
        elif last_step is _Step.RESCAN:
            step = _Step.RESENT
        else:
            step = _Step.LASTING
        if step is _Step.RESENT:
            await self._resend(driver, table)
        peer.steps[table] = found, step

    async def _resend(self, driver: SessionDriver, table: _Name) -> None:
        """Make both sides send each other the events that determine a table's current rows."""
        await self._storage.transact(lambda context, tx: exchange_covering(context, tx, driver.peer, *table))
        await self._runtime.peers.ask()  # another connection may have replaced the driver's by now
        self._runtime.peers.log_grew()


def _correct(table_no: int, error: row_checksums.Checksums, _context: Context, tx: Tx) -> None:
    row_checksums.correct(tx, table_no, error)


def _describe(found: Comparable, ours: TableChecksums, theirs: TableChecksums) -> str:
    table = table_text(ours.schema, ours.name)
    # The stores may be equal while the adopted files leave out different rows.
    if not found.in_store:
        return f"its adopted file hides other rows of {table!r} than this one: see `meshnode conflicts` on both devices"
    if ours.erased or theirs.erased:
        cause = "after `forget` or `evict --all`; `meshnode verify` lists them"
    elif ours.has_horizon or theirs.has_horizon:
        where = "on both devices" if ours.has_horizon == theirs.has_horizon else "here" if ours.has_horizon else "there"
        cause = f"and a history cutoff keeps older writes out: run `meshnode rehydrate {table}` {where}"
    else:
        cause = "and sending them again did not help: run `meshnode verify`, and `meshnode check` on both devices"
    return f"rows of table {table!r} differ there, {cause}"


class Comparable(NamedTuple):
    """The checksums of a table that two devices can compare, or their difference."""

    rows: int
    columns: tuple[int, ...]
    hidden: int

    @property
    def in_store(self) -> bool:
        return bool(self.rows or self.columns)


def compared_tables(tx: Tx, offered: Scope) -> list[tuple[TableEntry, ReplicatedTable]]:
    """Return the usable tables that replicate in full with a peer whose scope is `offered`, up to a frame's limits."""
    replicated, columns = ReplicatedTables(tx, offered), 0
    tables: list[tuple[TableEntry, ReplicatedTable]] = []
    for entry, table in queries.registered_tables(tx):
        if not isinstance(table, str) and replicated.is_fully_replicated(entry):
            columns += len(table.columns)
            if columns > COMPARED_COLUMNS or len(tables) == COMPARED_TABLES:
                break
            tables.append((entry, table))
    return tables


def summarize(tx: Tx, offered: Scope, stale_files: Collection[int]) -> tuple[TableChecksums, ...]:
    """Return the checksums of the compared tables. `stale_files` has the numbers of the files that are not current."""
    stale_whole = {(file.schema, whole_files.TABLE) for file in whole_files.read_all(tx) if file.no in stale_files}
    tables = compared_tables(tx, offered)
    file_of = dict(tx.execute("SELECT table_no, file_no FROM meshnode_file_tables").fetchall())
    not_erased = {table.no: entry for entry, table in tables if not _is_erased(tx, entry)}
    file_shapes = {
        file.no: _file_shape(tx, file, [not_erased.get(no) for no in file_of if file_of[no] == file.no])
        for file in adopted_files.read_all(tx)
    }
    summaries = []
    for entry, table in tables:
        stored = row_checksums.read(tx, table.no)
        file_shape = file_shapes.get(file_of.get(table.no, 0))  # also None if the table is in no adopted file
        if file_shape is not None and _lists_unconverted(tx, table.no):
            file_shape = None
        columns = (Checksum(_column_shape(each), stored.columns.get(name, 0)) for name, each in table.columns.items())
        summaries.append(
            TableChecksums(
                entry.schema,
                entry.name,
                rows=Checksum(key_shape(table), stored.rows),
                columns=tuple(columns),
                hidden=None if file_shape is None else Checksum(file_shape, _hidden_checksum(tx, table.no)),
                current=file_of.get(table.no) not in stale_files and (entry.schema, entry.name) not in stale_whole,
                erased=table.no not in not_erased,
                has_horizon=entry.horizon != ZERO,
            )
        )
    return tuple(summaries)


def comparable(own: TableChecksums, other: TableChecksums) -> Comparable:
    shapes = {shape for shape, _ in other.columns}
    columns = tuple(value for shape, value in sorted(dict(own.columns).items()) if shape in shapes)
    # `hidden` is the checksum of the rows that a device's adopted file hides, so it counts only if both have one.
    if own.hidden is not None and other.hidden is not None and own.hidden.shape == other.hidden.shape:
        return Comparable(own.rows.value, columns, own.hidden.value)
    return Comparable(own.rows.value, columns, 0)


def difference(ours: TableChecksums, theirs: TableChecksums) -> Comparable | None:
    """Compare the parts of a table that both devices define alike. Return None if they are equal."""
    if ours.rows.shape != theirs.rows.shape:  # with different primary keys, nothing can be compared
        return None
    here, there = comparable(ours, theirs), comparable(theirs, ours)
    # A write that both sides apply cancels out in the XOR, so the same difference can be recognized again.
    columns = tuple(one ^ other for one, other in zip(here.columns, there.columns, strict=False) if one != other)
    found = Comparable(here.rows ^ there.rows, columns, here.hidden ^ there.hidden)
    return found if any(found) else None


def _is_erased(tx: Tx, entry: TableEntry) -> bool:
    """Return whether a user has removed current values on purpose, here or on a member that had yet to send them."""
    return entry.forgotten or any(gap.reason == history_gaps.EVICTED_ALL for gap in history_gaps.of_table(tx, entry))


@lru_cache(maxsize=COMPARED_COLUMNS)
def _column_shape(column: Column) -> bytes:
    """Hash a column's definition. Two devices compare a column's values only if this is equal."""
    return shape_digest([column.name, column.affinity.value, column.strict, sorted(column.former_names)])


def _file_shape(tx: Tx, file: AdoptedFile, tables: Sequence[TableEntry | None]) -> bytes | None:
    """Hash an adopted file's NOT NULL, UNIQUE and foreign key constraints, which decide the rows that it hides.

    Return None if two devices may hide different rows despite equal constraints: a table is not compared or has erased
    rows (None in `tables`), its definition is unknown, or the application's versions differ.
    """
    site = meta.read_bytes(tx, meta.SITE)
    described: dict[str, object] = {}
    for entry in tables:
        defined = entry and schema_records.definition_by(tx, site, entry.schema, entry.name)
        if not defined or defined.file is None:
            return None
        columns = sorted([each.name, each.not_null] for each in defined.columns)
        references = [
            [[*each.columns], each.parent, [*each.parent_columns], each.on_delete] for each in defined.file.references
        ]
        described[defined.table] = [columns, sorted(map(list, defined.file.uniques)), sorted(references)]
    if file.state.waiting or version_differences(tx, file):  # `waiting` tables need the file to be migrated
        return None
    return shape_digest([described])


def _lists_unconverted(tx: Tx, table_no: int) -> bool:
    """Return whether a value is listed as missed by a migration. A device that converted it itself knows better."""
    listed = conflict_store.select(tx, "active AND table_no = ? AND column_name NOT NULL", table_no)
    return any(each.ours.rank == each.theirs.rank for each in listed)  # both sides are the one write


def _hidden_checksum(tx: Tx, table_no: int) -> int:
    checksum = 0
    # A file's conflict is `active` while its row is hidden or invalid.
    sql = (
        "SELECT DISTINCT key FROM meshnode_conflicts INDEXED BY meshnode_conflicts_active WHERE active AND table_no = ?"
    )
    for (key,) in tx.execute(sql, (table_no,)):
        checksum ^= int.from_bytes(blake3_256(key)[:8])
    return checksum
