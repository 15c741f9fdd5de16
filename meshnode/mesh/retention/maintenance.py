"""Running retention work in small steps from the event loop, and resuming it after an interruption."""

import asyncio
import logging
import shutil
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from meshnode.api.times import checked_time
from meshnode.api.views.common import RetentionReport, parse_table, table_text
from meshnode.engine.apply import old_versions
from meshnode.engine.core.context import Context
from meshnode.engine.members import purge
from meshnode.errors import BusyError, MeshError, StoreError, UsageError
from meshnode.limits import ERASURE_RETRY_S, ERASURE_WAIT_MS, MIB, SCHEMA_POLL_S
from meshnode.mesh.blobs import garbage
from meshnode.mesh.replication.mesh import Mesh
from meshnode.mesh.replication.peer_status import MeshSnapshot
from meshnode.mesh.retention import attachment_search, eviction, risks, space_queries
from meshnode.mesh.retention.erasure import EMPTY_WAL, erasure_due, resume_erasure
from meshnode.mesh.retention.sweep import Sweep
from meshnode.model.hlc import Hlc
from meshnode.runtime import row_queries
from meshnode.runtime.storage import Storage, wall_ms
from meshnode.store.delivery.site_names import site_label
from meshnode.store.log import schema_records
from meshnode.store.log.history_gaps import NEVER
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry, TableNumbers
from meshnode.store.tables import deleted_values, pending_rows
from meshnode.util.log_events import LogEvent, log_event
from meshnode.util.supervisor import report_success

LOG = logging.getLogger("meshnode.node")
SHRINK_STEPS = 64  # transactions per pass, so that a long backlog does not hold up the other work
COLLECT_S = 60.0  # time between searches for blobs that a purge or an abandoned attachment left
MIN_GAIN: Final = 0.05  # of the database; less does not justify blocking writers for a rewrite
READER_WAIT_MS: Final = 2000


async def run_maintenance(storage: Storage, mesh: Mesh) -> None:
    """Finish an interrupted erasure, then erase, shrink and collect what is due until cancelled.

    The periodic read also lets an idle node notice the application's schema changes.
    """
    loop = asyncio.get_running_loop()
    await finish_erasure(storage)
    retry_at = collect_at = loop.time()
    collected_ms = 0
    while True:
        await asyncio.sleep(SCHEMA_POLL_S)
        due = await storage.read(erasure_due)
        if loop.time() >= collect_at:
            collect_at = loop.time() + COLLECT_S
            # Judge expiry by the time of the previous pass. After days asleep, an adopted file must be read before
            # the attachments that only its new rows refer to are removed.
            await collect_garbage(storage, mesh, collected_ms)
            collected_ms = wall_ms()
        # Emptying the WAL is cheap enough to retry on every pass. A rewrite of the file is not.
        if due is not None and (due == EMPTY_WAL or loop.time() >= retry_at):
            await finish_erasure(storage)
            retry_at = loop.time() + ERASURE_RETRY_S
        await shrink_old_versions(storage)
        report_success()


async def shrink_old_versions(storage: Storage) -> None:
    """Store as deltas the old versions that waited for an acknowledgement, or that an earlier release wrote."""
    if await storage.read(lambda tx: old_versions.ready(tx, storage.engine.context.membership, 1)):
        for _ in range(SHRINK_STEPS):
            if not await storage.transact(old_versions.shrink):
                return


async def finish_erasure(storage: Storage) -> None:
    """Finish an erasure that a crash or a reader interrupted. If that fails, its notice stays."""
    try:
        if await storage.read(erasure_due) is not None:
            await storage.write(lambda engine: resume_erasure(engine.context, ERASURE_WAIT_MS))
    except MeshError as error:
        log_deferred("removing the traces of a forgotten row", error)


async def follow_requests(storage: Storage, send_requests: Callable[[], Awaitable[None]]) -> None:
    """Send each new request for a table's history, which would otherwise wait for the next connection."""
    sent = 0

    def is_due() -> bool:
        return storage.engine.context.pending.table_requests != sent  # it counts the requests stored so far

    while True:
        if is_due():
            sent = storage.engine.context.pending.table_requests
            await send_requests()
        report_success()
        await storage.changed.until(is_due)


async def follow_purges(storage: Storage, send_events: Callable[[], None]) -> None:
    """Ask peers for the values that a retired device had overwritten, whenever its events have been purged.

    Compaction may have dropped those values here. Runs until cancelled.
    """
    handled_snapshot = None  # a snapshot is replaced when the membership changes or the store is reopened

    def is_due() -> bool:
        context = storage.engine.context
        return context.snapshot is not handled_snapshot and not context.pending.purge

    while True:
        if is_due():
            snapshot = storage.engine.context.snapshot
            # False means that a purge is running after all, so this is tried again when it ends.
            if await storage.write(lambda engine: purge.rehydrate_partial_tables(engine.context)):
                send_events()  # a purge may have queued events to resend
                handled_snapshot = snapshot
        report_success()
        await storage.changed.until(is_due)


async def evict(storage: Storage, mesh: Mesh, table: str, before_ms: int, *, everything: bool) -> RetentionReport:
    """Set a table's horizon, remove the events below it, and shrink the file.

    With `everything`, even the events that still decide a row are removed, which an adopted table refuses. A restored
    device that has yet to catch up only compacts, and sets no horizon.
    """
    schema, name = parse_table(table)
    horizon = Hlc(checked_time("before_ms", before_ms), 0)
    if everything:
        await storage.read(lambda tx: _check_not_adopted(tx, schema, name))
    if members := await mesh.read(risks.members_to_fetch_from):
        report = await compact(storage, mesh, table, before_ms=before_ms)
        advice = (
            f"only overwritten changes were dropped: a cutoff would shut out what this restored device has yet to "
            f"fetch from {', '.join(members)}. Evict again after `meshnode wait --all`, or retire devices that are gone"
        )
        return replace(report, warnings=[advice, *report.warnings])

    def assess(now: MeshSnapshot) -> tuple[list[str], str, Hlc | None]:
        """Return the members that would miss evicted events, a warning about them, and the first unconfirmed clock."""
        entry = TableNumbers().named(now.tx, schema, name)
        sites = risks.members_lacking(now, entry, horizon) if everything else []
        warning = risks.eviction_warning(now, entry.text, sites) if sites else ""
        return [now.name_of(site) for site in sites], warning, risks.first_unconfirmed(now, entry)

    lacking, warning, unconfirmed = await mesh.read(assess)
    size_before = await asyncio.to_thread(size_on_disk, storage.file.path)
    sweep = await storage.write(
        lambda engine: eviction.evict(
            engine.context, schema, name, horizon, everything=everything, warning=warning, unconfirmed=unconfirmed
        )
    )
    await _run_eviction(storage, schema, name, sweep)
    report = await _shrink(storage, mesh, [(schema, name)], [sweep], size_before)
    warnings = [warning, *report.warnings] if warning else report.warnings
    return replace(report, horizon=(before_ms, 0), lacking=lacking, warnings=warnings)


def _check_not_adopted(tx: Tx, schema: str, name: str) -> None:
    """Raise UsageError if a file shows the table, here or on a member. Syncing one needs each row's winning events."""
    entry = TableNumbers().named(tx, schema, name)
    definitions = schema_records.definitions_of(tx, entry.schema, entry.name)
    if entry.no in pending_rows.adopted_tables(tx) or any(each.file for each in definitions):
        raise UsageError(
            f"table {table_text(schema, name)!r} belongs to an adopted database, which needs each row's current "
            "changes: evict it without `--all` (`everything` in Python)"
        )


async def finish_evictions(storage: Storage, mesh: Mesh) -> None:
    def unconfirmed(tx: Tx, entry: TableEntry) -> Hlc | None:
        return risks.first_unconfirmed(mesh.snapshot(tx, {}), entry)

    for entry, sweep in await storage.write(lambda engine: eviction.pending(engine.context, unconfirmed)):
        await _run_eviction(storage, entry.schema, entry.name, sweep)
        await _shrink(storage, mesh, [(entry.schema, entry.name)], [sweep])


async def compact(storage: Storage, mesh: Mesh, table: str | None, *, before_ms: int = NEVER) -> RetentionReport:
    """Remove superseded events from one table, or from all, and shrink the file."""
    names = await storage.read(row_queries.table_names) if table is None else [parse_table(table)]
    size_before = await asyncio.to_thread(size_on_disk, storage.file.path)
    sweeps = [await compact_table(storage, mesh, schema, name, before_ms=before_ms) for schema, name in names]
    return await _shrink(storage, mesh, names, sweeps, size_before)


async def compact_table(
    storage: Storage,
    mesh: Mesh,
    schema: str,
    name: str,
    *,
    before_ms: int = NEVER,
    is_cancelled: Callable[[], bool] = lambda: False,
) -> Sweep:
    """Remove a table's superseded events, or only those that were already superseded at `before_ms`."""
    unconfirmed = await mesh.read(lambda now: risks.first_unconfirmed(now, TableNumbers().named(now.tx, schema, name)))
    sweep = await storage.write(
        lambda engine: eviction.compaction(engine.context, schema, name, unconfirmed, before_ms)
    )
    await run_sweep(storage, sweep, is_cancelled)
    return sweep


async def _shrink(
    storage: Storage, mesh: Mesh, names: Sequence[tuple[str, str]], sweeps: Sequence[Sweep], size_before: int = 0
) -> RetentionReport:
    """Free the space that the sweeps of these tables left, and report it. `size_before` is in bytes on disk."""
    await collect_garbage(storage, mesh, wall_ms())
    removed = sum(each.bytes for each in sweeps)
    warnings = await storage.write(lambda engine: shrink(engine.context, names, removed))
    size = await asyncio.to_thread(size_on_disk, storage.file.path)
    return RetentionReport(
        tables=[table_text(*each) for each in names],
        events=sum(each.events for each in sweeps),
        bytes=removed,
        freed_bytes=max(size_before - size, 0),
        warnings=[*await waiting_warnings(storage, sweeps), *warnings],
    )


async def waiting_warnings(storage: Storage, sweeps: Sequence[Sweep]) -> list[str]:
    """Name each member for which these sweeps have kept events, and say how to end the wait."""
    membership, awaited = storage.engine.context.membership, sorted({site for each in sweeps for site in each.awaited})
    labels = await storage.read(lambda tx: [site_label(tx, membership, site) for site in awaited]) if awaited else []
    return [
        f"some overwritten changes were kept until {label} confirms that "
        "it still has its writes: sync with that device and try again, or if it is gone, run `meshnode retire`"
        for label in labels
    ]


async def collect_garbage(storage: Storage, mesh: Mesh, expired_ms: int) -> None:
    """Remove the blobs that no retained event and no row refers to, except those that expire after `expired_ms`."""
    if unused := await storage.read(lambda tx: garbage.unused_attachments(tx, expired_ms)):
        found = await attachment_search.search(storage, mesh.home_path)
        if found.problem:
            log_deferred("removing unused attachments", found.problem)
        needed = unused if found.problem else unused & found.attachments
        await storage.transact(
            lambda _, tx: garbage.settle_attachments(tx, expired_ms, wall_ms(), needed=needed, unneeded=unused - needed)
        )
    await collect_blobs(storage, expired_ms)


async def collect_blobs(storage: Storage, expired_ms: int) -> None:
    """Do that part of `collect_garbage` which needs no search of the rows: everything but attachments."""
    if await storage.read(lambda tx: garbage.exists(tx, expired_ms)):
        while await storage.transact(lambda _context, tx: garbage.collect(tx, expired_ms)):
            pass


async def _run_eviction(storage: Storage, schema: str, name: str, sweep: Sweep) -> None:
    await run_sweep(storage, sweep)
    await storage.write(lambda engine: eviction.finish_eviction(engine.context, schema, name))


async def run_sweep(storage: Storage, sweep: Sweep, is_cancelled: Callable[[], bool] = lambda: False) -> None:
    """Run a sweep, one transaction at a time, until it ends or is cancelled."""
    try:
        while not is_cancelled() and await storage.write(lambda _engine: sweep.step()):
            pass
    finally:
        await storage.write(lambda _engine: sweep.finish())
    if sweep.events:  # it may have removed values of deleted rows that are recorded as fetched
        await storage.transact(lambda _context, tx: deleted_values.remove_outdated_fetched(tx))


def log_deferred(work: str, error: MeshError | str) -> None:
    """Log that background work failed and will be tried again."""
    log_event(LOG, logging.WARNING, LogEvent.WORK_WAITS, work=work, reason=str(error))


def size_on_disk(database: Path) -> int:
    """Return the size of a database and its WAL in bytes."""
    return sum(file.stat().st_size for file in (database, Path(f"{database}-wal")) if file.exists())


def shrink(
    context: Context, tables: Sequence[tuple[str, str]], removed_bytes: int, *, min_gain: float = MIN_GAIN
) -> list[str]:
    """Trim the change feed, rewrite the file if that is worthwhile, and truncate the WAL.

    A rewrite is worthwhile if the free pages or `removed_bytes` make up the fraction `min_gain` of the file.
    Return warnings instead of raising: the events are already removed, and SQLite reuses their pages in any case.
    """
    try:
        with context.transaction() as tx:
            space_queries.trim_changes(
                tx, [context.tables.number(tx, context.tables.named(tx, *name)) for name in tables]
            )
            total, free = space_queries.usage(tx)
        context.db.empty_wal(READER_WAIT_MS)  # first, because a rewrite under a long reader would only grow the WAL
        if max(free, removed_bytes) >= total * min_gain:
            _require_room(context.db.path, total - free)
            space_queries.vacuum(context.db, context.transact)
            context.db.empty_wal(READER_WAIT_MS)
    except BusyError:
        reason = "another connection has a transaction open; run the command again when it has finished"
    except StoreError as error:
        reason = str(error.__cause__ or error)
        with suppress(StoreError):
            context.db.empty_wal(0)  # a failed rewrite leaves its pages there
    else:
        return []
    return [f"the freed space will be reused, but the database file did not shrink: {reason}"]


def _require_room(database: Path, used_bytes: int) -> None:
    needed = 2 * used_bytes  # a temporary copy, and the WAL
    if shutil.disk_usage(database.parent).free < needed:
        raise StoreError(f"that needs {needed // MIB + 1} MiB of free disk space; make room and run the command again")
