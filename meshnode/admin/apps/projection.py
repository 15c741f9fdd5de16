"""An attached app's database: a copy of one schema of a node, and its position in the node's change feed.

Pages are committed together with their position, so the app resumes correctly after a crash. Commits are not synced to
disk, because the node resends whatever a power failure loses. Other tables in the file belong to the app.

`page.rows` says which part of a snapshot a page is, and is empty in a page of changes. The copy is *erasing* from when
the node erases a row until a snapshot has shown which row that was. The file is then rewritten, as the node's is.
"""

import logging
from collections.abc import Callable
from contextlib import suppress
from itertools import groupby
from typing import Final

import msgspec

from meshnode.admin.apps import projection_tables
from meshnode.admin.apps.projection_tables import Feed, IncomingChange, Rows, SnapshotPruner
from meshnode.api.views.apps import ProjectionPage, TableShape
from meshnode.app_files.sqlite import remnants
from meshnode.errors import BusyError, ConfigError, CorruptStateError, StoreError
from meshnode.home.database_file import DatabaseFile
from meshnode.mesh.retention import erasure
from meshnode.mesh.retention.space_queries import vacuum
from meshnode.store.log import changes
from meshnode.store.sqlite import meta, migrations
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import queries, search_index, write_guards
from meshnode.tables.typed.indexes import Indexes, set_indexes
from meshnode.util.log_events import LogEvent, log_event

IDLE_PAGES: Final = 256  # changes to other schemas that may pass before the position is saved

_NAME: Final = meta.PROJECTION

logger = logging.getLogger("meshnode.attached")


class CopyPosition(msgspec.Struct, frozen=True, kw_only=True):
    """The source and position of the copy. An empty epoch means that it needs a snapshot of all rows."""

    schema: str
    mesh: str = ""
    site: str = ""
    epoch: str = ""
    seq: int = 0
    erasing: bool = False  # the node erased a row, and only a snapshot reveals which one
    erasures: int = 0  # the node's count of erased rows, as last seen
    shapes: list[TableShape] = []

    def without_position(self) -> CopyPosition:
        return msgspec.structs.replace(self, epoch="", seq=0)


class Projection:
    """Writes the copy. Other threads may read only `at`, its position, and `has_traces`.

    `_stored` is the position on disk. `has_traces` says that free pages or the WAL may still hold an erased row.
    """

    def __init__(self, file: DatabaseFile, schema_name: str, wall_ms: Callable[[], int]) -> None:
        """Open the copy. Raises ConfigError if the file serves another purpose, StoreError if it is unusable."""
        self._file = file
        self._database = file.writer()
        try:
            self._database.disable_fsync()
            self._database.overwrite_deleted()  # so that erased rows leave no trace in the file
            with self._database.transaction() as tx:
                self.at = _load_attachment(tx, file, schema_name, wall_ms)
                self.has_traces = erasure.erasure_due(tx) is not None
        except BaseException:
            self._database.close()
            raise
        self._stored = self.at
        self._pruner: SnapshotPruner | None = None
        self._rewrite_failed = False
        self.erase_traces()

    def apply(self, *pages: ProjectionPage) -> bool:
        """Apply consecutive pages atomically. Return False if the caller must resubscribe from `at`.

        Raises ConfigError for a page from another mesh, unless the same device has moved there, and for one that
        would leave an encrypted node's rows in a plain file.
        """
        if self._file.key is None and any(page.encrypted for page in pages):
            raise ConfigError(
                f"the node is encrypted, and {self._file.path} is not: attach again, from a program that can read the "
                "node's home"
            )
        if any(self.at.mesh not in ("", page.mesh) and self.at.site != page.site for page in pages):
            raise ConfigError("this database is a copy of another mesh; attach a different file to this node")
        if all(map(self._is_idle, pages)):
            self.at = msgspec.structs.replace(self.at, seq=pages[-1].seq)
            return True
        position, ends_erasure = self.at, False
        try:
            with self._database.transaction() as tx:
                for page in pages:
                    is_erasing = position.erasing or _reports_erasure(position, page)
                    ends_erasure |= is_erasing and page.rows in ("last", "all")
                    position, self._pruner = self._apply_page(tx, page, position)
                    # Without an epoch the position is unknown, which is expected only in the middle of a snapshot.
                    if not (continues := bool(position.epoch) or self._pruner is not None):
                        break
                meta.write(tx, meta.MESH_ID, bytes.fromhex(position.mesh))
                meta.write(tx, meta.SITE, bytes.fromhex(position.site))
                meta.write(tx, _NAME, msgspec.json.encode(position))
        except BaseException:
            # The pruner removes the rows that a snapshot omits. It may have advanced past rows whose removal was rolled
            # back, so the snapshot must start again.
            self._pruner = None
            raise
        self.at = self._stored = position
        if ends_erasure:
            self.has_traces, self._rewrite_failed = True, False
            self.erase_traces()
        return continues

    def erase_traces(self) -> None:
        """Remove erased rows from free pages and the WAL. If another connection prevents it, call again later."""
        if not self.has_traces:
            return
        with suppress(StoreError):
            if not self._rewrite_failed and self._transact(erasure.erasure_due) == erasure.REWRITE:
                self._rewrite()
            self._database.empty_wal(wait_ms=0)
            if self._transact(erasure.erasure_due) == erasure.EMPTY_WAL:
                self._transact(erasure.end_erasure)
            self.has_traces = False

    def _rewrite(self) -> None:
        """Rewrite the file, or leave that to the next erasure or start, as when the disk is full. Raises BusyError."""
        try:
            vacuum(self._database, self._transact)
            self._transact(lambda tx: erasure.record_erasure(tx, erasure.EMPTY_WAL))
        except BusyError:
            raise
        except StoreError as error:
            self._rewrite_failed = True
            log_event(logger, logging.WARNING, LogEvent.WORK_WAITS, work="erasing a row", reason=str(error))

    def set_indexes(self, name: tuple[str, str], indexes: Indexes) -> None:
        self._transact(lambda tx: set_indexes(tx, self._database.sqlite, name, indexes))

    def close(self) -> None:
        self.erase_traces()
        with suppress(StoreError):
            if self.at != self._stored:
                with self._database.transaction() as tx:
                    meta.write(tx, _NAME, msgspec.json.encode(self.at))
        self._database.close()

    def _is_idle(self, page: ProjectionPage) -> bool:
        """Return whether the page needs no commit, because it only advances past changes to other schemas.

        The position is still saved after `IDLE_PAGES` such changes.
        """
        if page.changes or page.rows or page.tables is not None or page.site != self.at.site:
            return False
        is_same_run = (page.epoch, page.erasures) == (self.at.epoch, self.at.erasures)
        return is_same_run and page.seq - self._stored.seq < IDLE_PAGES

    def _apply_page(
        self, tx: Tx, page: ProjectionPage, position: CopyPosition
    ) -> tuple[CopyPosition, SnapshotPruner | None]:
        """Apply a page of changes or of a snapshot. Return the new position, and an unfinished snapshot's pruner."""
        begins_snapshot = page.rows in ("first", "all")
        known = {each.name: each for each in position.shapes}
        # A new snapshot is needed if the page is from another node, or continues one whose start was not seen.
        needs_snapshot = position.site not in ("", page.site) or (
            self._pruner is None and page.rows in ("more", "last")
        )
        if page.tables is not None:  # it carries the node's table definitions
            needs_snapshot = projection_tables.sync_tables(tx, known, page.tables) or needs_snapshot
            known.update({each.name: each for each in page.tables})
        forgot = _reports_erasure(position, page)  # no page names the row, so only a snapshot can show which it was
        position = msgspec.structs.replace(
            position,
            mesh=page.mesh,
            site=page.site,
            shapes=list(known.values()),
            erasing=position.erasing or forgot,
            erasures=page.erasures,
        )
        feed = Feed(tx)  # the copy's own change feed, which queues entries until `end`
        if not page.rows and not needs_snapshot:
            _apply_changes(tx, feed, page)
            feed.end()
            position = msgspec.structs.replace(position, epoch=page.epoch, seq=page.seq)
        if (needs_snapshot or forgot) and not begins_snapshot:
            return position.without_position(), None
        if not page.rows:
            return position, None
        pruner = SnapshotPruner() if begins_snapshot or self._pruner is None else self._pruner
        return self._apply_snapshot(tx, feed, page, position, pruner)

    def _apply_snapshot(
        self, tx: Tx, feed: Feed, page: ProjectionPage, position: CopyPosition, pruner: SnapshotPruner
    ) -> tuple[CopyPosition, SnapshotPruner | None]:
        """Apply a snapshot page: record the differences as changes, and remove the rows that it omits."""
        if position.erasing and page.rows in ("first", "all"):
            tx.execute("DELETE FROM meshnode_changes")  # they contain the erased values
        feed.is_erasing = position.erasing
        for name, group in groupby(page.changes, lambda each: each.change.table):
            rows, incoming = Rows(tx, name), [IncomingChange.of(each) for each in group]
            pruner.rows(tx, feed, name, rows, incoming)
            rows.write_differences(feed, incoming)
        if page.rows in ("first", "more"):
            feed.end()
            return position.without_position(), pruner
        pruner.end(tx, feed, [each.name for each in position.shapes])
        if position.erasing:
            # A full-text index may still contain the words of deleted rows.
            for _, table in queries.registered_tables(tx):
                if not isinstance(table, str):
                    search_index.erase_deleted(tx, table)
            remnants.erase(tx, self._database.sqlite)
            erasure.record_erasure(tx, erasure.REWRITE)
        feed.end()
        return msgspec.structs.replace(position, epoch=page.epoch, seq=page.seq, erasing=False), None

    def _transact(self, work: Callable[[Tx], object]) -> object:
        with self._database.transaction() as tx:
            return work(tx)


def _reports_erasure(position: CopyPosition, page: ProjectionPage) -> bool:
    """Return whether the node has erased a row since a position. Its stored feed may predate the count."""
    return page.erasures != position.erasures or any(each.change.op == changes.FORGET for each in page.changes)


def _apply_changes(tx: Tx, feed: Feed, page: ProjectionPage) -> None:
    """Record each change and write its row."""
    tables: dict[str, tuple[Rows, list[IncomingChange]]] = {}
    for each in page.changes:
        if each.change.op == changes.FORGET:
            continue  # the copy's subscribers are told once the row has left it
        name = each.change.table
        if name not in tables:
            tables[name] = Rows(tx, name), []
        rows, incoming = tables[name]
        incoming.append(change := IncomingChange.of(each))
        feed.add_incoming(rows.number, change)
    for rows, incoming in tables.values():
        rows.write(incoming)


def _load_attachment(tx: Tx, file: DatabaseFile, schema_name: str, wall_ms: Callable[[], int]) -> CopyPosition:
    """Return where the app's copy left off, and set up a new file. Raises ConfigError if it is the wrong file."""
    if migrations.is_present(tx) and meta.read(tx, _NAME) is None:
        raise ConfigError(f"{file.path} is a node's own database; attach a separate file for the app")
    migrations.migrate(tx)
    stored = meta.read(tx, _NAME)
    if stored is None:
        # Start above any position from a deleted copy, so that a subscriber holding one gets a snapshot.
        meta.write(tx, meta.NEXT_CHANGE, wall_ms() * 1000)
        fresh = CopyPosition(schema=schema_name)
        meta.write(tx, _NAME, msgspec.json.encode(fresh))
        return fresh
    try:
        position = msgspec.json.decode(stored, type=CopyPosition)
    except msgspec.MsgspecError as error:
        raise CorruptStateError(f"{file.path} has damaged sync state; remove it to rebuild the copy") from (error)
    if position.schema != schema_name:
        raise ConfigError(
            f"{file.path} is a copy of schema {position.schema!r}; attach another file for {schema_name!r}"
        )
    write_guards.update(tx, (each.name for each in position.shapes))
    # A table that the app has dropped or altered must be recreated and filled from a snapshot.
    intact = [each for each in position.shapes if projection_tables.is_intact(tx, each.name)]
    return (
        position
        if len(intact) == len(position.shapes)
        else msgspec.structs.replace(position.without_position(), shapes=intact)
    )
