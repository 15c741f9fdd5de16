"""`check`: recompute rows, clocks and watermarks from the retained events and report differences. Read-only.

State is a pure function of the delivered events (protocol §5), so any state that the log does not reproduce is a
difference. State whose events are below a horizon, evicted, forgotten, compacted or purged cannot be verified. It is
accepted and counted as `assumed`.
"""

from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from types import ModuleType
from typing import Any, Final

from meshnode.codec import cbor
from meshnode.errors import CorruptStateError
from meshnode.merge.rows import RowMerge, RowState
from meshnode.model.event import Event
from meshnode.model.formatting import key_text, pluralize
from meshnode.model.hlc import Rank, hlc_of_rank
from meshnode.model.tokens import plain_column
from meshnode.recovery.integrity.check_file import check_file
from meshnode.recovery.integrity.check_log import KeyLookup, RowEvents, check_held, check_log
from meshnode.recovery.integrity.check_state import UNREADABLE, check_conflicts, state_faults
from meshnode.recovery.integrity.check_streams import check_streams
from meshnode.recovery.integrity.check_watermarks import WatermarkChecker
from meshnode.recovery.integrity.findings import Findings, append_bounded
from meshnode.store.blobs import content, large_values, waiting_rows
from meshnode.store.log import gaps, held, removed_ranges
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import adopted_files, queries, shapes
from meshnode.store.tables.conversion import convert, sqlite_may_store
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.store.tables.row_states import read_state
from meshnode.util import own_connections

_UNLOGGED_ROWS_ADVICE: Final = ": write them with `meshnode import`, or delete them"


def check_store(tx: Tx, sqlite: ModuleType, key_of: KeyLookup) -> Findings:
    """Check the file, the log and the rows; `key_of` gives the public keys that signatures are verified under."""
    findings = Findings()
    with _reporting_damage(sqlite, findings), closing(RowEvents(tx, sqlite)) as applied:
        check_file(tx, sqlite, findings)
        watermarks = WatermarkChecker(tx, findings)
        is_purged = not gaps.pending_purges(tx)
        tables = dict(_table_checkers(tx, sqlite, findings, watermarks, applied)) if is_purged else {}

        def on_applied(table_no: int, event: Event, position: int) -> None:
            matches = table_no in tables and not findings.needs_rebuild and tables[table_no].matches_row(event)
            applied.add(table_no, event.key_bytes, position, matches_row=matches)

        check_log(tx, findings, key_of, on_applied)
        applied.flush()
        check_held(tx, findings)
        check_conflicts(tx, findings)
        check_blobs(tx, findings)
        for table in tables.values():
            table.check()
        if is_purged:
            watermarks.check()
        else:
            findings.add_difference("", "membership", "revoked events are not fully purged yet: run the node")
    return findings


def check_node(tx: Tx, sqlite: ModuleType, key_of: KeyLookup) -> Findings:
    """Check the store, and also the membership records, internal values and delivery state."""
    findings = check_store(tx, sqlite, key_of)
    with _reporting_damage(sqlite, findings):
        for fault in state_faults(tx, sqlite):
            findings.require_rebuild("internal state", fault)
        check_streams(tx, findings)
    return findings


@contextmanager
def _reporting_damage(sqlite: ModuleType, findings: Findings) -> Iterator[None]:
    """Turn errors that damage explains into findings. Any other error is raised."""
    try:
        yield
    except UNREADABLE as error:
        findings.require_rebuild("internal state", f"the check stopped at an unreadable value: {error}")
    except sqlite.Error as error:
        if "no such table: meshnode_" in str(error):
            findings.require_rebuild("internal state", str(error))
        elif not findings.needs_rebuild:  # no damage has been found that would explain it
            raise


def _table_checkers(
    tx: Tx, sqlite: ModuleType, findings: Findings, watermarks: WatermarkChecker, applied: RowEvents
) -> Iterator[tuple[int, _TableChecker]]:
    """Yield the number and checker of each table that has no unfinished rewrite, and report the other tables."""
    for entry, table in queries.registered_tables(tx):
        if not isinstance(table, ReplicatedTable):
            findings.add_difference(entry.text, "table", table)  # the reason why it cannot be opened
        # The recorded columns must equal the actual ones, with no rebuild in progress.
        elif shapes.read(tx, table.no) != (shapes.shape_of(table), None):
            findings.add_difference(entry.text, "table", "a schema change is not applied to all rows yet: run the node")
        elif adopted_files.has_old_unsigned(tx, table.no):
            findings.add_difference(entry.text, "table", "some SQL writes are not signed yet: run the node")
        else:
            findings.tables += 1
            yield table.no, _TableChecker(tx, sqlite, entry, table, findings, watermarks, applied)


class _TableChecker:
    def __init__(
        self,
        tx: Tx,
        sqlite: ModuleType,
        entry: TableEntry,
        table: ReplicatedTable,
        findings: Findings,
        watermarks: WatermarkChecker,
        applied: RowEvents,
    ) -> None:
        self._tx = tx
        self._entry = entry
        self._table = table
        self._findings = findings
        self._watermarks = watermarks
        self._applied = applied
        self._shadow = ShadowTable(sqlite, table)
        self._evicted = removed_ranges.any_of(tx, [removed_ranges.EVICTED])  # no horizon shows it after `rehydrate`
        self._rows_in_sql = 0  # SQL rows that have a row state; any others were inserted with plain SQL
        self._rows_with_events = 0  # stored rows whose events were found

    def matches_row(self, event: Event) -> bool:
        """Return whether an event writes a whole row, and the row's state and values are what it alone would give.

        Most rows have only that event, which `check` then need not read again.
        """
        if not event.columns or len(event.columns) < len(self._table.columns) or event.referring:
            return False
        merged = RowMerge(None)
        merged.upsert(event.rank, self._table.accepted(event.columns))
        if not self._counts(event) or self._stored_state(event.key_bytes) != (merged.state.pack(),):
            return False
        sql_row = self._shadow.find(self._tx, event.key or {})
        return sql_row is not None and not self._shadow.differences(merged.values, sql_row)

    def check(self) -> None:
        """Check each row state against its events, then look for events and SQL rows that have no row state."""
        table_no = self._table.no
        waiting = waiting_rows.keys(self._tx, table_no)  # their newest events are not merged yet
        stored = self._tx.execute("SELECT key, state, reason FROM meshnode_rows WHERE table_no = ?", (table_no,))
        for key_bytes, packed, withheld_reason in stored:
            if key_bytes in waiting:
                # A waiting row is only counted, so that it is not mistaken for one that SQL inserted.
                key = queries.key_of(key_bytes)
                self._rows_in_sql += self._table.resolves(key) and self._shadow.find(self._tx, key) is not None
            else:
                self._findings.rows += 1
                self._check_row(key_bytes, packed, withheld_reason)
        if self._rows_with_events != self._applied.row_count(table_no):  # some events may belong to no stored row
            for key_bytes in self._applied.row_keys(table_no):
                if key_bytes not in waiting:
                    self._check_has_clocks(key_bytes)
        in_sql = self._tx.execute(f"SELECT count(*) FROM {self._table.quoted} NOT INDEXED").fetchone()[0]  # noqa: S608
        if in_sql > self._rows_in_sql:
            self._report(
                "rows in SQL", f"{in_sql - self._rows_in_sql} of them have no event in the log{_UNLOGGED_ROWS_ADVICE}"
            )
        self._shadow.close()

    def _check_has_clocks(self, key_bytes: bytes) -> None:
        """Report a row that has events in the log but no row state, unless it was erased with `forget`."""
        if self._stored_state(key_bytes) or self._is_forgotten(key_bytes):
            return
        if events := sum(1 for _ in self._events(key_bytes)):
            self._report_row(key_bytes, f"it has {pluralize(events, 'event')} and no clocks")

    def _stored_state(self, key_bytes: bytes) -> object:
        sql = "SELECT state FROM meshnode_rows WHERE table_no = ? AND key = ?"
        return self._tx.execute(sql, (self._table.no, key_bytes)).fetchone()

    def _events(self, key_bytes: bytes) -> Iterator[Event]:
        return filter(self._counts, self._applied.of_row(self._table.no, key_bytes))

    def _counts(self, event: Event) -> bool:
        """Return whether an event is replayed: not below the horizon, for a former key or for another device's row."""
        return event.hlc >= self._entry.horizon and self._table.takes(event)

    def _replay(self, key_bytes: bytes, start: RowState | None, ranks: set[Rank]) -> tuple[RowMerge, set[Rank]]:
        """Merge a row's events into the state `start`. Also return those of `ranks` whose event is not in the log."""
        replayed, absent = RowMerge(start), set(ranks)
        for event in self._events(key_bytes):
            rank = event.rank
            absent.discard(rank)
            replayed.apply(rank, None if event.columns is None else self._table.accepted(event.columns))
        return replayed, absent

    def _check_row(self, key_bytes: bytes, packed: bytes, withheld_reason: str | None) -> None:
        if self._applied.is_settled(self._table.no, key_bytes) and not self._is_forgotten(key_bytes):
            self._rows_in_sql += 1
            self._rows_with_events += 1
            return
        key: Any = cbor.decode_untrusted(key_bytes)
        if key.keys() != self._table.key_names:
            return  # written under an earlier primary key
        sql_row = self._shadow.find(self._tx, key)
        self._rows_in_sql += sql_row is not None
        try:
            state = read_state(self._tx, packed)
        except CorruptStateError as error:
            self._report_row(key_bytes, str(error))
            return
        if self._is_forgotten(key_bytes):
            self._report(_row_label(key_bytes), "the row was forgotten but its clocks remain: forget it again")
            return
        replayed, absent = self._replay(key_bytes, None, state.ranks())
        self._rows_with_events += replayed.touched
        if absent:
            # A clock is taken on trust if its event may have been evicted.
            assumed = {rank for rank in absent if hlc_of_rank(rank) < self._entry.horizon or self._evicted}
            for rank in absent - assumed:
                # The event is missing without a reason, so a watermark that covers it is wrong too.
                self._watermarks.record_missing(self._table.no, rank)
            replayed, _ = self._replay(key_bytes, self._assumed_state(state, assumed), absent)
        if replayed.state != state:
            self._report_row(key_bytes, _describe_clock_mismatch(state, replayed.state))
        elif withheld_reason is None:  # a trigger may leave anything in a withheld row
            self._check_values(key_bytes, replayed, sql_row)

    def _assumed_state(self, state: RowState, assumed: set[Rank]) -> RowState:
        """Return the part of a row's state whose events are legitimately absent from the log."""
        columns = {name: rank for name, rank in state.columns.items() if rank in assumed}
        tombstone, upsert = state.tombstone, state.upsert
        keeps_tombstone, keeps_upsert = tombstone in assumed, upsert in assumed
        self._findings.assumed += len(columns) + keeps_tombstone + keeps_upsert
        return RowState(tombstone if keeps_tombstone else None, upsert if keeps_upsert else None, columns)

    def _check_values(self, key_bytes: bytes, replayed: RowMerge, sql_row: tuple[Any, ...] | None) -> None:
        """Check that the SQL row holds the winning events' values, after type affinity."""
        if not replayed.state.exists or sql_row is None:
            if replayed.state.exists:
                self._report_row(key_bytes, "the row exists in the log but is missing from the SQL table")
            elif sql_row is not None:
                self._report_row(key_bytes, "the row is deleted in the log but present in the SQL table")
            return
        values = large_values.load_available(self._tx, replayed.values)  # `check_blobs` reports the others
        unknown = replayed.state.columns.keys() - values.keys()
        self._findings.assumed += len(unknown)
        # A column that no event has written shows its SQL default, which the log cannot confirm.
        # In a row that was ever deleted, it shows NULL instead.
        defaults = self._table.shows_defaults if replayed.state.tombstone is None else ()
        unchecked = unknown | {name for name in defaults if name not in replayed.state.columns}
        for name, expected, actual in self._shadow.differences(values, sql_row):
            if name not in unchecked:
                what = f"column {plain_column(name)!r} holds {actual!r:.80}, the log says {expected!r:.80}"
                self._report_row(key_bytes, what)

    def _is_forgotten(self, key_bytes: bytes) -> bool:
        return self._entry.forgotten and held.is_forgotten(self._tx, self._table.no, key_bytes)

    def _report_row(self, key_bytes: bytes, what: str) -> None:
        """Report a difference in a row, and list the row for `check --repair` to rewrite."""
        self._report(_row_label(key_bytes), what)
        append_bounded(self._findings.repairable.rows, (self._table.no, key_bytes))

    def _report(self, where: str, what: str) -> None:
        self._findings.add_difference(self._entry.text, where, what)


def _describe_clock_mismatch(stored: RowState, computed: RowState) -> str:
    names = [name for name in ("tombstone", "upsert") if getattr(stored, name) != getattr(computed, name)]
    names += [
        f"column {plain_column(name)!r}"
        for name in sorted(stored.columns.keys() | computed.columns.keys())
        if stored.columns.get(name) != computed.columns.get(name)
    ]
    return f"its clocks do not match its events: {', '.join(names)}"


def _row_label(key_bytes: bytes) -> str:
    return f"row {key_text(cbor.decode_untrusted(key_bytes))}"


def check_blobs(tx: Tx, findings: Findings) -> None:
    """Report damaged chunks. Content that has not been downloaded is not damage."""
    for stored in content.known(tx):
        if damaged := content.damaged_chunks(tx, stored):
            what = f"{pluralize(len(damaged), 'chunk')} of its content cannot be verified"
            findings.add_difference("", f"blob {stored.blob.hash.hex()[:16]}", what)
            append_bounded(findings.repairable.blobs, stored.blob)


class ShadowTable:
    """An in-memory table with a replicated table's column types, which shows how affinity converts a value."""

    def __init__(self, sqlite: ModuleType, destination: ReplicatedTable) -> None:
        self._names = tuple(destination.columns)
        self._affinities = [column.affinity for column in destination.columns.values()]
        self._key = tuple(column.name for column in destination.key)
        self._connection = own_connections.connect(":memory:", sqlite, isolation_level=None)
        declared = [
            f"c{at} {column.strict or column.affinity}" for at, column in enumerate(destination.columns.values())
        ]
        # SQL needs at least one column, even if the table has only its key.
        types = ", ".join(declared) or ("none ANY" if destination.strict else "none")
        self._connection.execute(f"CREATE TABLE shadow ({types}){' STRICT' if destination.strict else ''}")
        self._connection.execute("INSERT INTO shadow DEFAULT VALUES")
        self._update = f"UPDATE shadow SET {', '.join(f'c{at} = ?' for at in range(len(self._names)))}"  # noqa: S608
        self._select = destination.select_by_key

    def find(self, tx: Tx, key: Mapping[str, Any]) -> tuple[Any, ...] | None:
        found: tuple[Any, ...] | None = tx.execute(self._select, [key[name] for name in self._key]).fetchone()
        return found

    def differences(self, values: Mapping[str, Any], found: tuple[Any, ...]) -> list[tuple[str, Any, Any]]:
        """Return `(column, expected, found)` where the log's `values` and the SQL row differ. A missing one is null."""
        written = tuple(map(values.get, self._names))
        if all(map(_is_same, written, found, strict=False)):  # affinity does not change a stored value again
            return []
        self._connection.execute(self._update, tuple(map(convert, written, self._affinities, strict=False)))
        stored = self._connection.execute("SELECT * FROM shadow").fetchone()
        columns = zip(self._names, self._affinities, written, stored, found, strict=True)
        return [
            (name, expected, actual)
            for name, affinity, value, expected, actual in columns
            if not (_is_same(expected, actual) or sqlite_may_store(value, affinity, actual))
        ]

    def close(self) -> None:
        self._connection.close()


def _is_same(one: object, other: object) -> bool:
    """Compare values and types, because Python treats 1 and 1.0 as equal."""
    return type(one) is type(other) and one == other
