"""Build a new database for the same device from a damaged one and the manifest.

Signed records and events are verified again. The application's tables and the owner's settings are copied. Delivery
state is dropped, so every stream restarts and peers resend whatever is missing.

Up to database format 7, the store lived inside the adopted file. *Old* refers to that layout, in which the table
`meshnode_captured` queues the keys of rows that the application has written and the node has not signed yet.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from itertools import chain
from typing import Any, Final

import msgspec

from meshnode.engine.conflicts import conflict_store, repeats
from meshnode.engine.core.context import Context
from meshnode.engine.core.environment import Environment
from meshnode.engine.core.missed_events import RESUMED
from meshnode.engine.members.membership import add_records, load_membership
from meshnode.errors import CorruptStateError, StoreError
from meshnode.limits import ATTACHMENT_BYTES, SKEW_MS
from meshnode.mesh.blobs import garbage
from meshnode.mesh.blobs.damage import refill_from_rows
from meshnode.model.blobs import Blob
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.formatting import pluralize
from meshnode.model.hlc import ZERO, Hlc, Stride
from meshnode.model.policy import TableClass
from meshnode.model.site import SiteKey
from meshnode.recovery.integrity.check_state import UNREADABLE, is_intact, mistyped
from meshnode.recovery.integrity.repair import MENDED
from meshnode.recovery.integrity.salvage_log import LogSalvage, LogTally
from meshnode.recovery.integrity.salvage_reader import SCHEMA, Salvage, TableCopier, insert
from meshnode.runtime.engine import Engine
from meshnode.store.blobs import content
from meshnode.store.blobs.references import EXPIRED_ATTACHMENT
from meshnode.store.delivery import policies
from meshnode.store.log import event_log, history_gaps, own_events, relay_positions, removed_ranges
from meshnode.store.log.notices import NoticeBuffer
from meshnode.store.sqlite import meta, migrations, old_records
from meshnode.store.sqlite.database import Database, Tx
from meshnode.store.sqlite.meta import DUPLICATE_IDENTITY
from meshnode.store.sqlite.u64 import from_sql
from meshnode.store.tables import adopted_files, catalog, origins, queries, renames, search_index, shapes, whole_files
from meshnode.store.tables.adopted_files import FileState, Position, Wait, decode_options
from meshnode.store.tables.definition import ReplicatedTable, quote
from meshnode.store.tables.manifest import Manifest

# The values of `meshnode_meta` that are carried over, each with the reader that validates it.
_KEPT_META: Final[dict[str, Callable[[Tx], object]]] = {
    meta.CLOCK: meta.read_clock,
    meta.INCARNATION: lambda tx: meta.read_bytes(tx, meta.INCARNATION),
    meta.STRIDE: meta.read_stride,
    "policy": policies.read,
    origins.ORIGINS: origins.read,
    whole_files.LIST: whole_files.read_all,
    DUPLICATE_IDENTITY: lambda _tx: None,
    adopted_files.OLD_JOURNAL: lambda _tx: None,
    adopted_files.CAPTURED_BEFORE: lambda tx: meta.read_counter(tx, adopted_files.CAPTURED_BEFORE),
}
_NO_MEMBERSHIP: Final = (
    "neither the database nor the home has a readable copy of this device's membership, so nothing was changed: run "
    "`meshnode invite` on another device and `meshnode check --repair --rejoin` here, or use `meshnode restore FILE`"
)
_MIN_STEP = 2**24  # beyond any counter that counted up from zero
_RANDOM_STEP_BYTES = 3  # separates two restores of one backup


@dataclass(slots=True)
class SalvageReport:
    """What a rebuild recovered, and what it could not."""

    summary: str = ""
    losses: list[str] = field(default_factory=list)


class Rebuilder:
    """One rebuild. `progress` is called with the number of events verified so far."""

    def __init__(
        self,
        source: Salvage,
        manifest: Manifest,
        env: Environment,
        key: SiteKey,
        progress: Callable[[int], None] = lambda _events: None,
    ) -> None:
        self._source = source
        self._manifest = manifest
        self._env = env
        self._key = key
        self._progress = progress
        self._copier = TableCopier(source, manifest.schema, env.sqlite)
        self._report = SalvageReport()

    def build(self, database: Database, incarnation: bytes) -> SalvageReport:
        """Fill an empty database; `incarnation` is used if the stored one is lost. Raises StoreError."""
        with database.transaction() as tx:
            migrations.migrate(tx)
            self._restore_meta(tx, incarnation)
            self._restore_settings(tx)
        context = Context(database, self._env, self._key, load_membership)
        with context.transaction() as tx:
            self._restore_records(context, tx)  # first: records decide which events are acceptable
            copied = self._copier.copy_tables(tx)
            self._report.losses += self._copier.create_all(tx, "index") + self._copier.create_all(tx, "view")
        with context.transaction() as tx:
            copy_blobs(context, tx, self._source)
            self._restore_log(context, tx)
            refill_values(context, tx)
            self._restore_tables(context, tx, copied)
            self._restore_conflicts(context, tx)
            self._restore_adoption(context, tx)
        # Up to format 7, tables may have SQL writes that the log lacks, and that rewriting them from it would undo.
        with keeping_unsigned_rows(context):
            engine = Engine.open(database, self._env, self._key)
            while engine.follow_schema():  # writes lost rows from the log
                pass
        engine.context.transact(lambda tx: self._finish(engine.context, tx))
        return self._report

    def _restore_meta(self, tx: Tx, incarnation: bytes) -> None:
        """Restore the mesh id, site, clock and policy. Raises StoreError if the mesh can no longer be identified."""
        stored: dict[str, Any] = {}
        # `verified` includes rows from orphaned pages, which may be another table's. Only known names are used below.
        for row in self._source.rows(tx, "meshnode_meta", verified=True):
            stored.setdefault(row["name"], row.get("value"))
        if file_key := self._manifest.file_key or stored.get(meta.FILE_KEY):
            meta.write(tx, meta.FILE_KEY, file_key)
        for name, in_manifest in ((meta.MESH_ID, self._manifest.mesh_id), (meta.FOUNDER, self._manifest.founder)):
            value = in_manifest or stored.get(name)
            if type(value) is not bytes:
                raise StoreError(_NO_MEMBERSHIP)
            meta.write(tx, name, value)
        meta.write(tx, meta.SITE, self._key.site)
        meta.write(tx, meta.INCARNATION, incarnation)
        meta.write(tx, RESUMED, 1)  # every peer is asked for this device's own events
        for name, validate in _KEPT_META.items():
            with suppress(*UNREADABLE), tx.savepoint():
                meta.write(tx, name, stored[name])
                validate(tx)
        for name, value in stored.items():
            if str(name).startswith((whole_files.PIN, garbage.UNREAD_PIN)) and type(value) is bytes:
                meta.write(tx, name, value)  # a pin is validated when it is read
        if self._manifest.whole_files:  # their states are not kept, so each is recognized by its content
            whole_files.write_all(tx, self._manifest.whole_files)
        meta.write_clock(tx, max(meta.read_clock(tx), Hlc(self._manifest.clock_limit_ms, 0)))
        # Without the manifest's upper bound, the stored clock may predate lost events. Advance it in random strides, so
        # that new events do not reuse their HLCs.
        if not self._manifest.clock_limit_ms:
            start_stride(tx, self._env)
        # Skip past every position that a subscriber may hold, so that it reloads instead of missing changes.
        meta.write(tx, meta.NEXT_CHANGE, self._env.wall_ms() * 1000 + 1)

    def _copy_settings(self, tx: Tx, table: str) -> None:
        """Copy the readable rows of a settings table, and fill its gaps from the manifest."""
        for row in self._source.rows(tx, table):
            # Horizons and schema state are restored after the replay.
            kept = {name: row[name] for name in row if not name.startswith(("horizon", "shape", "progress"))}
            if not insert(tx, self._env.sqlite, table, kept):
                self._source.damaged.add(table)
        if tx.execute(f"DELETE FROM {table} WHERE {mistyped(tx, table)}").rowcount:  # noqa: S608
            self._source.damaged.add(table)
        for row in self._manifest.rows.get(table, ()):
            if table == "meshnode_tables":  # a garbled name would make a private table look like a new, shared one
                sql = "UPDATE OR IGNORE meshnode_tables SET schema = ?, name = ? WHERE no = ?"
                tx.execute(sql, (row["schema"], row["name"], row["no"]))
            insert(tx, self._env.sqlite, table, row)

    def _restore_settings(self, tx: Tx) -> None:
        """Copy the tables of settings, and report those that neither the damaged file nor the manifest has."""
        for table in ("meshnode_tables", "meshnode_forgotten", "meshnode_addresses", "meshnode_adopted"):
            self._copy_settings(tx, table)
        self._restore_unreadable_renames(tx)
        tx.execute(
            "DELETE FROM meshnode_adopted WHERE table_no NOT IN (SELECT no FROM meshnode_tables WHERE registered)"
        )
        if self._is_lost("meshnode_forgotten"):
            self._report_loss(
                "the list of forgotten rows: peers may resend them; erase them again with `meshnode forget`"
            )
        if SCHEMA in self._source.damaged and not self._manifest.schema:
            self._report_loss("table definitions may be missing: add them again with `meshnode table add`")
        # With no manifest and no readable page, nothing says whether the file was encrypted.
        if not (self._manifest.schema or self._manifest.encrypted or self._source.pages.is_readable()):
            self._report_loss(
                "the encryption setting, so the new database is not encrypted: to encrypt it, run "
                "`meshnode identity export FILE` and `meshnode identity import FILE --encrypt` before syncing"
            )

    def _restore_unreadable_renames(self, tx: Tx) -> None:
        """Take a table's renames from the manifest if its own are garbled. The members' definitions have them too."""
        saved = {row["no"]: row.get("renames") for row in self._manifest.rows.get("meshnode_tables", ())}
        for (number,) in tx.execute("SELECT no FROM meshnode_tables").fetchall():
            try:
                renames.read(tx, number)
            except CorruptStateError:
                tx.execute("UPDATE meshnode_tables SET renames = ? WHERE no = ?", (saved.get(number), number))

    def _restore_records(self, context: Context, tx: Tx) -> None:
        """Verify and store the membership and schema records. Raises StoreError if they do not name this device."""
        stored = (row.get("record") for row in self._source.rows(tx, "meshnode_records", verified=True))
        schema = (row.get("record") for row in self._source.rows(tx, "meshnode_schema_records", verified=True))
        records = [data for data in chain(self._manifest.records, stored, schema) if type(data) is bytes]
        add_records(context, tx, records, peer=None)
        if context.site not in context.membership.by_site:
            raise StoreError(_NO_MEMBERSHIP)

    def _restore_log(self, context: Context, tx: Tx) -> None:
        """Refill the log from the readable events, and record that its history may now have gaps."""
        # Positions restart. One empty position per reason tells `check` and `verify` that history was removed.
        reasons = {row.get("why") for row in self._source.rows(tx, "meshnode_removed")}
        for why in (removed_ranges.EVICTED, removed_ranges.COMPACTED, removed_ranges.FORGOTTEN):
            if why in reasons:
                removed_ranges.record(tx, [context.counters.allocate_position()], why)
        tables_before_replay = {entry.text for entry in context.tables.known(tx)}
        self._describe_log(LogSalvage(context, tx, self._source, self._progress).run())
        self._restore_history_gaps(context, tx, reasons)
        context.notices = NoticeBuffer()  # the replay only repeats old notices
        relay_positions.record(tx, 1, stream_of=None)  # offer peers their own events too: they may have lost them
        own_events.note_removed(tx, context.clock)  # our own events up to now may be lost
        meta.write(tx, meta.LOST_UNTIL, self._env.wall_ms())
        for entry in context.tables.known(tx):
            # Only its events show that this table exists. It may have been private, so it must not be shared.
            if entry.text not in tables_before_replay and self._is_lost("meshnode_tables"):
                context.tables.set_class(tx, entry, TableClass.PRIVATE)
                self._report_loss(
                    f"the settings of table {entry.text!r}: it stays private until you run `meshnode table add` and "
                    "`meshnode table class` for it"
                )

    def _restore_history_gaps(self, context: Context, tx: Tx, removal_reasons: set[Any]) -> None:
        """Copy the known gaps in the history. If there may be others, mark all history up to now as incomplete."""
        self._copy_settings(tx, "meshnode_history_gaps")
        has_gaps = tx.execute("SELECT 1 FROM meshnode_history_gaps").fetchall()
        # `removal_reasons` say why events left the old log. These three should each have recorded a gap.
        expects_gaps = removal_reasons & {removed_ranges.EVICTED, removed_ranges.COMPACTED, removed_ranges.LOST}
        if (expects_gaps and not has_gaps) or self._source.damaged & {"meshnode_log", "meshnode_history_gaps"}:
            history_gaps.record_loss(tx, max(context.clock.physical, self._env.wall_ms()))

    def _describe_log(self, tally: LogTally) -> None:
        self._report.summary = f"salvaged {pluralize(tally.read, 'event')}"
        if tally.reconstructed:
            self._report.summary += f" and reconstructed {tally.reconstructed:,} more from their rows"
        if "meshnode_log" in self._source.damaged:
            self._report_loss(
                "events in the unreadable part of the log: peers resend those they have once the node runs; a write "
                "that never left this device is lost unless its row survived"
            )
        if "meshnode_blob_chunks" in self._source.damaged:
            self._report_loss("parts of large values or attachments: peers resend those they have once the node runs")
        if tally.own_missing:
            self._report_loss(
                f"{pluralize(tally.own_missing, 'event')} of this device whose rows survived: if `meshnode check` "
                "still lists those rows after syncing, write them again"
            )

    def _restore_tables(self, context: Context, tx: Tx, copied: dict[str, int]) -> None:
        """Restore each table's recorded columns and horizon, and report the damaged tables that no peer can refill."""
        entries = {entry.no: entry for entry in context.tables.known(tx)}
        for number, shape in self._manifest.former_shapes.items():  # or a released file could not be adopted again
            tx.execute("UPDATE meshnode_tables SET shape = ? WHERE no = ? AND NOT registered", (shape, number))
        for row in self._source.rows(tx, "meshnode_tables"):
            with suppress(*UNREADABLE):
                entry = entries[row["no"]]
                horizon = Hlc(from_sql(row["horizon_physical"]), from_sql(row["horizon_logical"]))
                # A damaged table gets no horizon, which would keep out the old events that must refill it.
                if self._source.damaged.isdisjoint((entry.text, "meshnode_rows")):
                    context.tables.set_horizon(tx, entry, horizon)
                elif horizon != ZERO:
                    self._report_loss(f"the horizon of table {entry.text!r}: after syncing, run `meshnode evict` again")
                self._restore_shape(tx, row, context.next_position)
        replicated = {
            entry.text for entry in entries.values() if entry.registered and context.policy.days(entry.table_class)
        }
        for table in sorted((copied.keys() & self._source.damaged) - replicated):
            self._report_loss(
                f"table {table!r} is damaged and no peer has a copy: {pluralize(copied[table], 'row')} could be "
                "read, and others may be missing"
            )

    def _restore_shape(self, tx: Tx, row: dict[str, Any], top: int) -> None:
        """Carry over a table's recorded columns. An unfinished schema change restarts from the log position `top`."""
        with tx.savepoint():
            sql = "UPDATE meshnode_tables SET shape = ?, progress = ? WHERE no = ?"
            tx.execute(sql, (row["shape"], row["progress"], row["no"]))
            if progress := shapes.read(tx, row["no"])[1]:
                shapes.write_progress(tx, row["no"], progress._replace(top=top))

    def _restore_conflicts(self, context: Context, tx: Tx) -> None:
        """Copy the readable conflicts, with the user's decisions, over those that replaying the log has produced."""
        last_change = conflict_store.last_change(tx)
        tx.execute("DELETE FROM meshnode_conflicts WHERE NOT derived")  # those come only from the damaged file
        is_mistyped = f"SELECT 1 FROM meshnode_conflicts WHERE id = ? AND ({mistyped(tx, 'meshnode_conflicts')})"  # noqa: S608
        for row in chain(self._source.rows(tx, "meshnode_conflicts"), older_conflicts(tx, self._source)):
            try:
                with tx.savepoint():
                    # A conflict that the replay has not derived again may have the only copy of its values.
                    row["derived"] = tx.execute("DELETE FROM meshnode_conflicts WHERE id = ?", (row["id"],)).rowcount
                    # Row numbers, log positions and site numbers are all different in the new database.
                    row["no"] = None
                    if row.get("status") != "resolved":  # the conflict that was listed in its place may be lost
                        row["joined"] = None
                    row["position"] = next(event_log.positions_of(tx, [row["ours"]]), 1)
                    row["their_no"] = 0 if row.get("detail") else context.sites.find(tx, row["theirs"][SITE_OF_RANK])
                    is_stored = insert(tx, self._env.sqlite, "meshnode_conflicts", row) and is_intact(tx, row["id"])
                    if not is_stored or tx.execute(is_mistyped, (row["id"],)).fetchall():
                        raise ValueError("damaged conflict")
                    last_change = max(last_change, row["change"])
            except UNREADABLE:
                self._source.damaged.add("meshnode_conflicts")
        meta.write(tx, meta.NEXT_CONFLICT_CHANGE, last_change + 1)
        repeats.join_all(tx)
        if self._source.damaged & {"meshnode_conflicts", "meshnode_file_conflicts"}:
            self._report_loss(
                "conflicts may be missing: the other author of each still has it, unless it was "
                "a value that only an adopted file had"
            )

    def _restore_adoption(self, context: Context, tx: Tx) -> None:
        source = self._source
        restore_files(context, tx, source, self._manifest)
        old_records.convert(tx)  # the damaged database, or the manifest, may be of an older format
        # An older database format has no table `meshnode_files`, so its absence is no loss.
        predates_files = ("table", "meshnode_files") not in source.schema and SCHEMA not in source.damaged
        if self._is_lost("meshnode_adopted") or (self._is_lost("meshnode_files") and not predates_files):
            self._report_loss("the list of adopted tables: if there were any, run `meshnode adopt` again")
        if adopted_files.has_old_adoption(tx):  # up to format 7, the store lived inside the adopted file
            restore_old_queue(context, tx, source)
            if "meshnode_captured" in source.damaged:
                self._report_loss(
                    "the queue of unsigned SQL writes: deleted rows may reappear, and edits become conflicts"
                )

    def _finish(self, context: Context, tx: Tx) -> None:
        """Create triggers and search indexes, clear the change feed that the replay filled, and record a notice."""
        # Triggers come last: they already fired when the restored rows were first written.
        self._report.losses += self._copier.create_all(tx, "trigger")
        for _, table in queries.registered_tables(tx):
            if not isinstance(table, str):  # a string says why the table cannot be opened
                search_index.rebuild(tx, table)
        # Record the new schema as checked, or the engine would take these triggers and indexes for a schema change.
        catalog.write_seen(tx, catalog.read_now(tx))
        tx.execute("DELETE FROM meshnode_changes")
        losses = "".join(f". Not salvaged: {each}" for each in self._report.losses)
        context.record_notice(tx, MENDED, context.site, f"the database was rebuilt: {self._report.summary}{losses}")

    def _is_lost(self, table: str) -> bool:
        """Return whether an internal table is damaged and the manifest has no copy of it."""
        return table in self._source.damaged and table not in self._manifest.rows

    def _report_loss(self, text: str) -> None:
        self._report.losses.append(text)


def copy_blobs(context: Context, tx: Tx, source: Salvage) -> None:
    """Copy the blobs. Call this before the log is replayed, which looks for them."""
    for table in ("meshnode_blobs", "meshnode_blob_chunks"):
        source.copy_rows(tx, context.env.sqlite, table)
        if tx.execute(f"DELETE FROM {table} WHERE {mistyped(tx, table)}").rowcount:  # noqa: S608
            source.damaged.add(table)
    tx.execute("DELETE FROM meshnode_blobs WHERE size NOT BETWEEN 0 AND ?", (ATTACHMENT_BYTES,))
    _recreate_lost_entries(tx)
    for stored in content.known(tx):
        damaged = content.damaged_chunks(tx, stored)
        content.drop_chunks(tx, stored, damaged)
        if damaged:
            source.damaged.add("meshnode_blob_chunks")


def refill_values(context: Context, tx: Tx) -> None:
    """Restore the missing large values that the tables still show."""
    for stored in content.known(tx):
        if stored.missing:
            refill_from_rows(context, tx, stored)


def _recreate_lost_entries(tx: Tx) -> None:
    """Recreate lost blob entries by hashing their chunks. If a chunk is lost too, no event will match the hash."""
    orphans = tx.execute(
        "SELECT blob_no, total(length(data)) FROM meshnode_blob_chunks"
        " WHERE blob_no NOT IN (SELECT no FROM meshnode_blobs) GROUP BY blob_no"
    )
    for number, size in orphans.fetchall():
        blob = Blob.of_digests(content.listed_digests(tx, number), int(size))
        sql = "INSERT INTO meshnode_blobs (no, hash, size, missing, kept_until_ms) VALUES (?, ?, ?, 0, ?)"
        if content.find(tx, blob):  # hashes are unique, so a duplicate gets none, like a blob that is being removed
            tx.execute(sql, (number, None, blob.size, 0))
        else:  # it may be a local row's attachment
            tx.execute(sql, (number, blob.hash, blob.size, EXPIRED_ATTACHMENT))


def start_stride(tx: Tx, env: Environment) -> None:
    """Make the HLC's logical counter advance in large random steps, so that new events miss the clocks of lost ones.

    A lost event may be dated up to the allowed clock skew ahead, so the steps last until that time has passed.
    """
    step = _MIN_STEP + int.from_bytes(env.random_bytes(_RANDOM_STEP_BYTES))
    meta.write_stride(tx, Stride(step, until_ms=max(meta.read_clock(tx).physical, env.wall_ms()) + SKEW_MS))


def restore_files(context: Context, tx: Tx, source: Salvage, manifest: Manifest) -> None:
    """List the adopted files again, without their base rows, so that each is reconciled with the store."""
    stored = {row["no"]: row for row in source.rows(tx, "meshnode_files")}
    in_manifest = {row["no"]: row for row in manifest.rows.get("meshnode_files", ())}
    for no, row in (stored | in_manifest).items():  # the manifest is authenticated, so its path and options win
        state = _reset_state(stored.get(no, {}))
        # An entry with unreadable state that the manifest's list lacks is taken to be a product of the damage.
        is_garbage = not state and "meshnode_files" in manifest.rows and no not in in_manifest
        try:
            decode_options(row["options"])  # raises if they are damaged
            if type(row["path"]) is not str or is_garbage:
                raise ValueError("damaged entry")
        except UNREADABLE:
            source.damaged.add("meshnode_files")
            continue
        insert(tx, context.env.sqlite, "meshnode_files", row | {"state": state})


def _reset_state(row: dict[str, Any]) -> bytes | None:
    """Return a file's stored state, reset so that it is compared afresh, or None if it is unreadable.

    The user's answers and any pending erasure are kept. The file waits for a peer, because it may have rows that peers
    have yet to resend.
    """
    with suppress(*UNREADABLE):
        state = msgspec.msgpack.decode(row["state"], type=FileState)
        state.position = Position()
        state.planned = state.note = state.note_before_match = None
        state.problem, state.cause = "", None
        state.modified_ms = 0
        state.wait = Wait.NONE
        state.awaits_peer = True
        # The file may have synced rows that the rebuilt store lacks, so one peer may not be enough.
        state.was_ahead = True
        return msgspec.msgpack.encode(state)
    return None


def older_conflicts(tx: Tx, source: Salvage) -> Iterator[dict[str, Any]]:
    """Yield the conflicts that had a table of their own up to format 13, as rows of the conflict store."""
    if ("table", "meshnode_file_conflicts") in source.schema:
        # `rows` takes the layout from a table of that name.
        columns = "id PRIMARY KEY, table_no, key, status, active, change, recorded_ms, detail"
        tx.execute(f"CREATE TEMP TABLE meshnode_file_conflicts ({columns}) WITHOUT ROWID")
        for row in source.rows(tx, "meshnode_file_conflicts"):
            yield row | migrations.detail_columns(row.get("detail")) | {"certain": 1, "watched": 0}


def restore_old_queue(context: Context, tx: Tx, source: Salvage) -> None:
    """Copy the queue of unsigned writes of a store that is inside an adopted file."""
    # The queue has one column per part of the longest key: k0, k1 and so on. A new one has only k0.
    for at in range(1, max((len(table.key) for table in _old_tables(context, tx)), default=1)):
        tx.execute(f"ALTER TABLE meshnode_captured ADD COLUMN k{at}")
    source.copy_rows(tx, context.env.sqlite, "meshnode_captured")
    tx.execute(f"DELETE FROM meshnode_captured WHERE {mistyped(tx, 'meshnode_captured')}")  # noqa: S608
    if not source.damaged.isdisjoint(("meshnode_log", "meshnode_rows")):
        # The store may lack rows. A non-null `looked` marks the first scan as unfinished, so the file waits for a peer.
        tx.execute("UPDATE meshnode_adopted SET looked = x''")


@contextmanager
def keeping_unsigned_rows(context: Context) -> Iterator[None]:
    """Preserve the rows with unsigned writes across a block that rewrites tables from the log, which lacks them."""
    with context.transaction() as tx:
        tables = _old_tables(context, tx) if adopted_files.has_old_adoption(tx) else []
        for table in tables:
            tx.execute(
                f"CREATE TEMP TABLE meshnode_kept_{table.no} AS SELECT {_columns(table)} FROM {table.quoted}"  # noqa: S608
                f" WHERE {_queued_condition(table)}"
            )
    yield
    with context.transaction() as tx:
        for table in tables:
            kept = f"temp.meshnode_kept_{table.no}"
            key = ", ".join(quote(column.name) for column in table.key)
            tx.execute(
                # Undo the block's writes to rows that the application had deleted (`gone`) or written.
                f"DELETE FROM {table.quoted} WHERE {_queued_condition(table, 'gone')}"  # noqa: S608
                f" OR ({key}) IN (SELECT {key} FROM {kept})"
            )
            sql = f"INSERT OR REPLACE INTO {table.quoted} ({_columns(table)}) SELECT * FROM {kept}"  # noqa: S608
            tx.execute(sql)
            tx.execute(f"DROP TABLE {kept}")


def _old_tables(context: Context, tx: Tx) -> list[ReplicatedTable]:
    numbers = [no for (no,) in tx.execute("SELECT table_no FROM meshnode_adopted").fetchall()]
    return [table for no in numbers if (table := context.destination(tx, context.tables.numbered(tx, no)))]


def _columns(table: ReplicatedTable) -> str:
    return ", ".join(map(quote, [*(column.name for column in table.key), *table.columns]))


def _queued_condition(table: ReplicatedTable, condition: str = "1") -> str:
    """Return an SQL condition for the rows of a table that have an unsigned write matching `condition`."""
    key = ", ".join(quote(each.name) for each in table.key)
    queued_key = ", ".join(f"k{at}" for at in range(len(table.key)))
    return f"({key}) IN (SELECT {queued_key} FROM meshnode_captured WHERE table_no = {table.no} AND {condition})"  # noqa: S608
