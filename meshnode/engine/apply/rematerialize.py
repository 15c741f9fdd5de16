"""Rewrite table rows to match their row states (protocol §5, SSP/1 §13.4, §13.6).

Normally a table changes only when an event arrives. This module handles the cases in which the two have come apart: a
schema change has lost values, or revoked events have been taken out of the states.

A row state identifies each value's event by rank, so the log can supply it. To avoid reading every event, a value in
the table is trusted if its rank is unchanged, unless it is *suspect*: NULL or the column's default, which is what
dropping and adding the column leaves behind. Values below the horizon are kept as the table has them, because their
events may be gone.

A row is *shown* as the table has it now. `TableWriter` takes a row's state and values as a `RowMerge`.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from meshnode.engine.apply.materialize import report_lost_row
from meshnode.engine.core.context import Context
from meshnode.merge.rows import RowMerge, RowState
from meshnode.model.blobs import LargeValue
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.event import Cell
from meshnode.model.formatting import key_text
from meshnode.model.hlc import Rank, hlc_of_rank
from meshnode.store.log import changes
from meshnode.store.log.changes import RowEffect
from meshnode.store.sqlite.database import Tx, UnreadableText
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import row_states, withholding
from meshnode.store.tables.affinity import Affinity
from meshnode.store.tables.conversion import convert
from meshnode.store.tables.definition import Column, ReplicatedTable, quote
from meshnode.store.tables.queries import NOTHING, old_values, written_columns
from meshnode.store.tables.table_writer import MergedRow, TableWriter, is_row_level
from meshnode.store.tables.value_lookup import lookup_values

type Shown = Mapping[str, tuple[Any, bool]]
"""For each column, its value in the table and whether that equals the column's default."""

_COLUMNS_AT_ONCE: Final = 500
_CLOSING_QUOTES: Final = {'"': '"', "`": "`", "[": "]"}
_KEYWORDS: Final = frozenset(("NULL", "TRUE", "FALSE", "CURRENT_DATE", "CURRENT_TIME", "CURRENT_TIMESTAMP"))
_REBUILT: Final = "rebuilt"  # a placeholder withholding reason that forces a full row write


class RowUpdate(msgspec.Struct):
    """A row's current state, its target state, and any values that are already known."""

    key_bytes: bytes
    key: tuple[Any, ...]  # in the order of the primary key
    before: RowState | None
    reason: str | None  # why it was withheld
    after: RowState
    values: dict[str, Cell] = {}
    partial: bool = False  # possibly without values from below the horizon


class Rematerializer:
    """Compares one table's rows with their target states and writes those that differ.

    `taken_back` reports the changes as caused by a purge. `anew` skips the comparison and writes every row in full.
    """

    def __init__(
        self,
        context: Context,
        tx: Tx,
        entry: TableEntry,
        destination: ReplicatedTable,
        *,
        taken_back: bool = False,
        anew: bool = False,
    ) -> None:
        self._context = context
        self._tx = tx
        self._entry = entry
        self._table = destination
        self._taken_back = taken_back
        self._anew = anew
        columns = list(destination.columns.values())
        # Each column needs two result columns, and SQLite's column limit applies to results too.
        self._parts = [columns[at : at + _COLUMNS_AT_ONCE] for at in range(0, max(len(columns), 1), _COLUMNS_AT_ONCE)]
        self._from = f"FROM {destination.quoted} WHERE {destination.key_condition}"
        self._selects = [
            self._select([(column, self._can_evaluate_default(column)) for column in part]) for part in self._parts
        ]

    def shown(self, key: Sequence[Any]) -> Shown | None:
        """Return each column's (value, whether it equals the default), or None if the row is missing."""
        shown: dict[str, tuple[Any, bool]] = {}
        for part, select in zip(self._parts, self._selects, strict=True):
            try:
                found = self._tx.execute(select, key).fetchone()
            except self._context.env.sqlite.Error as error:
                if not is_row_level(error):
                    raise
                # A default expression failed. Read again without comparing, so no value counts as a default.
                found = self._tx.execute(self._select([(column, False) for column in part]), key).fetchone()
            if found is None:
                return None
            for column, value, is_default in zip(part, found[0::2], found[1::2], strict=False):
                shown[column.name] = value, bool(is_default)
        return shown

    def _select(self, columns: Sequence[tuple[Column, bool]]) -> str:
        """Build the query for these columns. Each flag says whether to compare the column with its default."""
        parts = ", ".join(_shown_sql(column, compared=compared) for column, compared in columns)
        return f"SELECT {parts or '1'} {self._from}"

    def _can_evaluate_default(self, column: Column) -> bool:
        """Return whether the column's default can be evaluated here. It may call an application-defined function."""
        if column.default is None:
            return False
        try:
            self._tx.execute(f"SELECT {_shown_sql(column, compared=True)} FROM {self._table.quoted} LIMIT 0")  # noqa: S608
            self._tx.execute(f"SELECT ({_default_sql(column.default)})").fetchone()
        except self._context.env.sqlite.Error as error:
            if not is_row_level(error):
                raise
            return False
        return True

    def write(self, updates: Sequence[RowUpdate]) -> int:
        """Write the rows that differ and their change feed entries. Return the number of rows written."""
        to_report: list[tuple[RowUpdate, MergedRow, Shown | None]] = []
        writes: list[MergedRow] = []
        for update in updates:
            shown = self.shown(update.key)
            merge = self._row_to_write(update, shown)
            if merge is not None:
                # The writer rewrites a previously withheld row in full, so pretend that every row was withheld.
                reason_before = _REBUILT if update.reason is None else update.reason
                lost = self._null_lost_columns(update, merge)
                writes.append(MergedRow(update.key_bytes, update.key, merge, reason_before, lost=lost))
                to_report.append((update, writes[-1], shown))
            elif update.after != update.before:
                # Only the state differs, but the change feed distinguishes a NULL left by a delete from an unset cell.
                to_report.append(
                    (update, MergedRow(update.key_bytes, update.key, self._as_full_write(update, {})), shown)
                )
        sites, barred = self._context.sites, self._context.pending.barred
        TableWriter(self._tx, self._context.env.sqlite, self._table, sites, barred).write(writes)
        self._save_states(updates, {write.key_bytes: write.reason for write in writes})
        entries = [self._feed_entry(update, write, shown) for update, write, shown in to_report]
        changes.append(self._tx, [entry for entry in entries if entry is not None])
        return len(writes)

    def _save_states(self, updates: Sequence[RowUpdate], reasons: Mapping[bytes, str | None]) -> None:
        """Store the states that changed. A row with neither a write nor a delete left has no state.

        `reasons` has the rows that were just written, by key, with why each is now withheld, or None if it is visible.
        """
        removed, changed = [], []
        for update in updates:
            reason = reasons.get(update.key_bytes, update.reason)
            if not update.after.exists and update.after.tombstone is None:
                if update.before is not None:
                    removed.append(update.key_bytes)
            elif update.after != update.before or reason != update.reason:
                changed.append((self._table.no, update.key_bytes, update.after.pack(), reason))
        row_states.remove(self._tx, self._table.no, removed)
        row_states.save(self._tx, changed)

    # --- Comparison

    def _row_to_write(self, update: RowUpdate, shown: Shown | None) -> RowMerge | None:
        """Return the full row to write, or None if the table already matches.

        Values come from `update`, or else from the table. The log supplies those that are missing or suspect there.
        `shown` has (value, is the default) for each column, and is None if the table lacks the row.
        """
        after = update.after
        if not after.exists:  # delete it if the table has it, or it is marked as withheld
            return self._as_full_write(update, {}) if shown is not None or update.reason is not None else None
        if update.reason is None and shown is not None and self._matches_table(update, shown):
            return None
        values: dict[str, Cell] = dict(update.values)
        from_log: dict[str, Rank] = {}
        for name, rank in after.columns.items():
            if name in values or name not in self._table.columns:
                continue
            is_withheld = update.reason is not None  # its values exist only in the log, even below the horizon
            above_horizon = hlc_of_rank(rank) >= self._entry.horizon
            if is_withheld or (shown is None and above_horizon):
                from_log[name] = rank
            elif shown is not None:
                value = shown[name][0]
                unreadable = isinstance(value, UnreadableText)  # not valid UTF-8
                values[name] = bytes(value) if unreadable else value
                if above_horizon and (unreadable or not is_filled(shown, name)):
                    from_log[name] = rank
        values.update(lookup_values(self._tx, self._context.sites, from_log))
        return self._as_full_write(update, values)

    def _as_full_write(self, update: RowUpdate, values: dict[str, Cell]) -> RowMerge:
        """Present a target state to the table writer as if a delete had come first, so that other cells are cleared."""
        merge = RowMerge(update.after)
        merge.existed = update.before is not None and update.before.exists
        merge.tombstone_moved = True
        merge.values = values
        return merge

    def _null_lost_columns(self, update: RowUpdate, merge: RowMerge) -> tuple[str, ...]:
        """Fill in NULL for each written column that has no value in `merge`, because its winning event is gone.

        Return the names of those that the table has.
        """
        lost = tuple(name for name in update.after.columns if name in self._table.columns and name not in merge.values)
        merge.values = {**dict.fromkeys(update.after.columns), **merge.values}
        return lost

    def _matches_table(self, update: RowUpdate, shown: Shown) -> bool:
        """Return whether the table matches the target state. NULLs and defaults are checked against the log."""
        if self._anew:
            return False
        after = update.after
        ranks_before = update.before.columns if update.before is not None else {}
        suspects: dict[str, Rank] = {}
        for name, column in self._table.columns.items():
            value, is_default = shown[name]
            rank = after.columns.get(name)
            if rank is None:  # no event fills the cell, so it must not keep the value of one that did
                if column.shows_default and after.tombstone is None:
                    # A NOT NULL column that was never written or cleared by a delete holds its default.
                    fits = is_default or name not in ranks_before
                else:  # keep a value that the application put in a column with no events
                    # The cell should be NULL if it holds the SQL default, or the value of an event that no longer wins.
                    fits = value is None or not (is_default or name in ranks_before)
                if not fits:
                    return False
            elif rank != ranks_before.get(name):
                return False
            elif not is_filled(shown, name) and hlc_of_rank(rank) >= self._entry.horizon:
                suspects[name] = rank
        if not suspects:
            return True
        logged = lookup_values(self._tx, self._context.sites, suspects)
        return all(stores_as(self._table.columns[name], value, shown[name][0]) for name, value in logged.items())

    # --- Change feed

    def _feed_entry(self, update: RowUpdate, write: MergedRow, shown: Shown | None) -> changes.ChangeRow | None:
        """Return a row's change feed entry, or None if readers see no difference. Report withheld or partial rows."""
        was_visible = write.merge.existed and update.reason is None
        if write.reason is not None:
            sample = f"row {key_text(update.key)} is rejected: {withholding.describe(write.reason)}"
            self._context.record_notice(self._tx, "withheld", None, sample, table=self._entry.text)
        op = self._operation(update, write)
        is_visible = write.reason is None and update.after.exists
        if not is_visible and not was_visible:
            return None
        # The entry names an author and a time. If a purge left the row no event, use the purged write's.
        rank = update.after.upsert or update.after.tombstone or (update.before and update.before.upsert) or b""
        old = _previous_values(update, shown, self._table) if was_visible and shown is not None else {}
        change = RowEffect(
            op,
            update.key_bytes,
            {},
            [],
            rank[SITE_OF_RANK],
            *hlc_of_rank(rank),
            update.partial,
            not is_visible,
            old=old,
        )
        if is_visible:
            if write.lost:
                report_lost_row(self._context, self._tx, self._table, write)
            before = update.before if was_visible and update.before is not None else RowState()
            change = self._with_columns(change, update, write, before, shown if was_visible and shown else {})
            changed = change.values or change.cleared or change.unmaterialized
            if was_visible and shown is not None and not changed:
                return None  # only a default in an unwritten column changed, which readers are not shown
        return changes.row(self._context.counters.allocate_change(), self._table.no, change)

    def _operation(self, update: RowUpdate, write: MergedRow) -> str:
        """Return the kind of change that the change feed reports for a rewritten row."""
        if write.reason is not None and update.after.exists:
            return changes.WITHHOLD
        if self._taken_back and update.after != update.before:
            return changes.PURGED
        if not update.after.exists:
            return changes.DELETE
        return changes.SHOW if update.reason is not None and write.merge.existed else changes.UPSERT

    def _with_columns(
        self, change: RowEffect, update: RowUpdate, write: MergedRow, before: RowState, shown: Shown
    ) -> RowEffect:
        """Complete a change with the columns that differ from `shown` or no longer have a value."""
        known = self._table.columns
        values = {
            name: value
            for name, value in write.merge.values.items()
            if name in known and not (name in shown and stores_as(known[name], value, shown[name][0]))
        }
        were_cleared, were_unmaterialized = set(before.cleared(known)), set(before.unmaterialized(known))
        cleared = [name for name in update.after.cleared(known) if name not in were_cleared]
        unmaterialized = tuple(name for name in update.after.unmaterialized(known) if name not in were_unmaterialized)
        return msgspec.structs.replace(
            change,
            values=values,
            cleared=cleared,
            partial=change.partial or bool(write.lost),
            unmaterialized=unmaterialized,
            old={name: value for name, value in change.old.items() if name in {*values, *cleared, *unmaterialized}},
        )


def is_filled(shown: Shown, name: str) -> bool:
    """Return whether a cell has a value that dropping and adding its column would not have produced."""
    value, is_default = shown[name]
    return value is not None and not is_default


def _previous_values(update: RowUpdate, shown: Shown, table: ReplicatedTable) -> dict[str, Any]:
    """Return the values that events had given a row before it was rewritten, for the change feed."""
    written = NOTHING if update.before is None else written_columns(update.before, table)
    return old_values(((name, value) for name, (value, _) in shown.items()), written)


def _shown_sql(column: Column, *, compared: bool) -> str:
    """Return SQL that selects the column's value and whether it equals the default."""
    name = quote(column.name)
    if not compared or column.default is None:
        return f"{name}, 0"
    default = _default_sql(column.default)
    # In SQLite 1.0 IS 1, and a column without affinity can hold either.
    exact = f" AND typeof({name}) = typeof({default})" if column.affinity is Affinity.BLOB else ""
    return f"{name}, {name} IS ({default}) COLLATE BINARY{exact}"


def _default_sql(text: str) -> str:
    """Convert a default to an expression. An identifier is a string in DEFAULT, but a column in a query."""
    word = text.strip()
    if word[:1] in _CLOSING_QUOTES and word[-1:] == _CLOSING_QUOTES[word[:1]]:
        end = word[-1]
        word = word[1:-1].replace(end + end, end)
    elif not word.isidentifier() or word.upper() in _KEYWORDS:
        return text
    return "'" + word.replace("'", "''") + "'"


def stores_as(column: Column, value: Cell, shown: Any) -> bool:
    """Return whether storing `value` could yield `shown`. Affinity changes the type, but rarely the text."""
    if isinstance(value, LargeValue):  # the event has only a hash of the content
        return value.stands_for(shown)
    if isinstance(value, bool):
        value = int(value)
    if column.affinity is Affinity.BLOB:  # such a column converts nothing, so 1 and 1.0 differ
        return type(value) is type(shown) and bool(value == shown)
    value = convert(value, column.affinity)
    return bool(value == shown) or (value is not None and shown is not None and str(value) == str(shown))
