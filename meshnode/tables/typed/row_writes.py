"""Turn an application's row writes into events, on the writer thread (protocol §4).

An application thinks in rows, but every column in an event competes with other devices' edits. Writing an unchanged
column would overwrite such an edit for no reason, so `_Plan` reduces each write to the columns that it means:

| Write             | Columns in the event                                       |
|-------------------|------------------------------------------------------------|
| Put or patch      | Those given                                                |
| Upsert            | Those that differ from the current row                     |
| Any with a `base` | Those that differ from the base, which the caller had read |

An upsert of a row that the program has read gets its base from `save_bases.py`.

If another write has changed one of those columns since the base was read, the column is *stale*. Its merge rule
combines the two edits, or else the event says that it has not seen the other value, which makes that a conflict.
"""

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from enum import Enum
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from meshnode.api.json_values import validate_values
from meshnode.api.views.common import Receipt, Values, parse_table
from meshnode.codec import cbor
from meshnode.engine.apply.local_changes import EVERYTHING, UNSEEN, WINNER, LocalChange, View, starting_from
from meshnode.engine.apply.local_writes import require_table, write_changes
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.core.context import Context
from meshnode.errors import NotFoundError, RowError, UsageError
from meshnode.merge.rows import RowState
from meshnode.model.conflict import SITE_OF_RANK, same_value
from meshnode.model.event import Event, Scalar
from meshnode.model.schema_records import MergeRule
from meshnode.model.tokens import without_internal
from meshnode.runtime.files import Files
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import queries
from meshnode.store.tables.counted_columns import CountedColumns
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.renames import with_current_names
from meshnode.store.tables.token_keys import complete_key
from meshnode.store.tables.value_lookup import lookup_values
from meshnode.tables.typed.base_edits import CellEdit, EarlierSaves, RuleEdits, UnseenWrites
from meshnode.tables.typed.reinserts import api_insert_over
from meshnode.tables.typed.row_pages import matching_keys
from meshnode.tables.typed.row_types import RowType
from meshnode.tables.typed.unknown_members import with_unknown_members
from meshnode.tables.typed.where import Condition, named_key

type Key = Scalar | Mapping[str, Scalar]
"""The value of the key column, or a mapping of all key columns."""

_EARLIER_SAVES: Final = EarlierSaves()


class Intent(Enum):
    PUT = "put"  # write all given columns
    UPSERT = "upsert"  # write only the columns that differ
    PATCH = "patch"  # like PUT, but the row must exist
    DELETE = "delete"
    DELETE_WHERE = "delete-where"


class SavedObjects(NamedTuple):
    """The caller's own objects behind a write, whose identity tells what it has read."""

    row: object  # None in a patch or a delete
    fields: Mapping[str, object]  # the values before their conversion, by column
    base: object = None
    shared: Container[str] = ()  # the columns in which the base has the same collection or nested object


class RequestedWrite(msgspec.Struct, frozen=True):
    """One requested write. If `key` is None, `columns` includes the key columns."""

    schema: str
    table: str
    intent: Intent
    columns: Mapping[str, Scalar]
    key: Key = None
    condition: Condition | None = None  # for DELETE_WHERE
    row_type: RowType[Any] | None = None  # unless the write is untyped
    base: Mapping[str, Scalar] | None = None  # the row that the caller started from
    saved: Mapping[str, Scalar] | None = None  # what the caller has already saved from that base
    seen: Mapping[str, Scalar] = {}  # what it has probably seen in other columns; too uncertain to merge from
    is_base_implied: bool = False  # the caller has named none, so it means the whole row
    objects: SavedObjects | None = None  # until `with_bases` has looked them up

    def with_base(self, base: object, values: Mapping[str, Scalar]) -> RequestedWrite:
        """Return the write as an edit of the caller's object `base`, whose columns have these values."""
        return replace(self, base=values, saved=_EARLIER_SAVES.add(base, values, self.columns))

    def for_table(self, table: ReplicatedTable) -> RequestedWrite:
        """Return an upsert or patch under the current names of the table's columns."""
        if not table.aliases or self.intent is Intent.PUT:
            return self
        columns = {table.current_name(name): value for name, value in self.columns.items()}
        if len(columns) < len(self.columns):
            raise UsageError(f"this write sets a renamed column of table {table.text!r} under two of its names")
        base = self.base and with_current_names(self.base, table.aliases)
        saved = self.saved and with_current_names(self.saved, table.aliases)
        row_type = self.row_type and self.row_type.for_table(table)
        seen = with_current_names(self.seen, table.aliases)
        return replace(self, columns=columns, base=base, saved=saved, seen=seen, row_type=row_type)

    def keeping_unknown(self, row: queries.Row | None) -> RequestedWrite:
        """Return the write with the row's nested fields that its type does not know. Raises RowError if it cannot."""
        row_type = self.row_type
        if row is None or row_type is None or not (nested := row_type.with_objects(self.columns)):
            return self
        may_write_all = self.base is None or (self.is_base_implied and self.base == self.columns)
        edited = [name for name in nested if may_write_all or (self.base or {}).get(name) != self.columns[name]]

        def complete(values: Mapping[str, Scalar], source: queries.Row) -> dict[str, Scalar]:
            given = {name: values[name] for name in edited if name in values}
            return {**values, **with_unknown_members(row_type, source, given)}

        # The caller's earlier values get them too, so that they do not pass for its edit. If the row has changed too
        # much for that, the save at worst becomes a conflict.
        write = self
        with suppress(RowError):
            if self.saved:
                write = replace(write, saved=complete(self.saved, row))
            if self.seen:
                write = replace(write, seen=complete(self.seen, row))
            if self.base:
                write = replace(write, base=(base := complete(self.base, row)))
                # The caller has edited the items of its base, not those that have been added since.
                return replace(write, columns=complete(self.columns, row._replace(columns=base)))
        return replace(write, columns=complete(self.columns, row))


def untyped_write(
    table: str, intent: Intent, key: Values, columns: Values, base: Values | None = None
) -> RequestedWrite:
    """Return a write by table name. Raises UsageError for a value that cannot be stored."""
    if base is columns:
        raise UsageError("`base` is the same object as `columns`, so no edit would show; edit a copy of it")
    schema, name = parse_table(table)
    write = RequestedWrite(schema, name, intent, validate_values(columns), validate_values(key))
    return write if base is None else write.with_base(base, validate_values(base))


def check_one_base(rows: Sequence[object], base: object) -> None:
    if base is not None and len(rows) != 1:
        raise UsageError("`base` goes with exactly one row; to save several, upsert each in a transaction")


def write_rows(context: Context, tx: Tx, files: Files, writes: Sequence[RequestedWrite]) -> list[Event]:
    """Apply the writes in order, atomically. An upsert that changes nothing produces no event.

    The rows are compared and written in the same transaction, so no other write can intervene.
    """
    plan = _Plan(context, tx)
    changes = [change for each in writes for change in plan.changes(each)]
    # Two edits of a cell with a merge rule are combined into the later one, which can leave the earlier one empty.
    # A change without a `view` is not such an edit, and stays even without columns.
    changes = [each for each in changes if each.columns != {} or each.view is None]
    events = write_changes(context, tx, changes, changeset=True, extra_changes=files.sibling_writes) if changes else []
    # Record conflicts with the values that were overwritten unseen. That needs the new events, so it comes last.
    plan.unseen.record()
    return events


def receipt_of(context: Context, files: Files, tables: Iterable[str], events: Sequence[Event]) -> Receipt:
    """Build the receipt for these events. With no events, it carries the current clock."""
    clock = events[-1].hlc if events else context.clock
    return Receipt(
        table=", ".join(sorted(set(tables))),
        events=len(events),
        hlc=(clock.physical, clock.logical),
        event_ids=[event.event_id.hex() for event in events],
        seq=context.counters.next_change - 1,
        warnings=list(_dropped_column_warnings(context, files, events)) if context.adopted else [],
    )


def _dropped_column_warnings(context: Context, files: Files, events: Sequence[Event]) -> Iterator[str]:
    """Warn of each written column that its adopted file has lost. It is no error, because other files may have it."""
    written: dict[tuple[str, str], set[str]] = {}
    for event in events:
        written.setdefault((event.schema, event.table), set()).update(event.columns or ())
    for (schema, table), columns in written.items():
        entry = context.tables.cached(schema, table)
        if entry is None or entry.no is None:
            continue
        for name in sorted(files.dropped_columns(entry.no, columns)):
            yield (
                f"the adopted file no longer has column {name!r} of table {entry.text!r}, so the value may appear only "
                "on devices that have not migrated; if the column was renamed, use its new name"
            )


def check_patches(tx: Tx, schema: str, writes: Sequence[RequestedWrite]) -> None:
    """Raise NotFoundError for a patch of a partly deleted row, which its row type reads as absent.

    An attached application checks this itself, because it sends its writes to the node without their row types.
    """
    # Skip tables in which this transaction may insert the row again before patching it.
    inserted = {write.table for write in writes if write.intent in (Intent.UPSERT, Intent.PUT)}
    for write in writes:
        # After a read, a patch of a deleted row may become a conflict instead. Dict rows (no fields) are never hidden.
        is_plain_patch = write.intent is Intent.PATCH and write.base is None and not write.seen
        if is_plain_patch and write.row_type and write.row_type.fields and write.table not in inserted:
            table = queries.Table(tx, schema, write.table)
            key = named_key(table.destination, write.key)
            if (row := table.get(key)) is not None and write.row_type.for_table(table.destination).hides(row):
                raise _no_row_to_patch(write.table, key)


def keeping_unknown_in_copy(tx: Tx, schema: str, write: RequestedWrite) -> RequestedWrite:
    """Apply `keeping_unknown` in an attached application's copy, because the node does not get the row type."""
    if write.row_type is None or not write.row_type.with_objects(write.columns):
        return write
    table = queries.Table(tx, schema, write.table)
    write = write.for_table(table.destination)
    return write.keeping_unknown(table.get(_split_key(table.destination, write)[0]))


def _no_row_to_patch(table: str, key: Mapping[str, Any]) -> NotFoundError:
    return NotFoundError(f"table {table!r} has no row {str(key)[:100]} to patch; use upsert() to create it")


def no_row_to_edit(table: str, key: object) -> NotFoundError:
    return NotFoundError(
        f"table {table!r} has no row {str(key)[:100]} to edit; use upsert() without a base to create it"
    )


class _Planned(NamedTuple):
    """A row as the next write finds it."""

    row: queries.Row | None  # None if it does not exist, or the row type hides it
    deleted_state: RowState | None = None  # the state of a deleted or incomplete row, which an insert replaces

    def with_columns(self, columns: Mapping[str, Any]) -> _Planned:
        """Return the row after a write of these columns, which then no longer count as cleared by a delete."""
        assert self.row is not None
        cleared = [name for name in self.row.cleared if name not in columns]
        return self._replace(row=self.row._replace(columns={**self.row.columns, **columns}, cleared=cleared))


class _Plan:
    def __init__(self, context: Context, tx: Tx) -> None:
        self.unseen = UnseenWrites(context, tx)
        self._context = context
        self._tx = tx
        self._tables: dict[tuple[str, str], tuple[ReplicatedTable, queries.Table]] = {}
        self._rule_edits = RuleEdits()
        self._rows: dict[tuple[int, bytes], _Planned] = {}

    def changes(self, write: RequestedWrite) -> list[LocalChange]:
        """Return the changes for one write, given the row as the earlier writes of this transaction leave it."""
        destination, table = self._table(write.schema, write.table)
        if write.condition is not None:
            return self._delete_all(write, destination, matching_keys(self._tx, table, write.condition))
        write = write.for_table(destination)
        key, columns = _split_key(destination, write)
        change = LocalChange(write.schema, write.table, key, None if write.intent is Intent.DELETE else columns)
        if not destination.resolves(complete_key(self._tx, destination, key)):
            return [change]  # the engine reports the invalid key
        row_id = RowId(destination.no, cbor.encode(key))
        before = self._rows[row_id] if row_id in self._rows else _load_row(table, key, write.row_type)
        if not write.base:  # later edits of these cells must not be merged with earlier ones
            self._rule_edits.overwrite(row_id, change.columns)
        if write.intent is Intent.DELETE:
            self._rows[row_id] = _Planned(None)
            view = before.row and self._view_since_read(write, table, key, before.row)
            return [replace(change, view=view)]
        if (completed := write.keeping_unknown(before.row)) is not write:
            write, columns = completed, _split_key(destination, completed)[1]
        if write.base is not None and self._is_insert(write, table, change, row_id, before):
            unedited = {} if write.is_base_implied else write.base
            row = {**unedited, **columns, **key}
            return self.changes(replace(write, intent=Intent.UPSERT, columns=row, key=None, base=None, seen={}))
        if write.base is not None:
            return self._plan_edit(write, table, change, row_id, before)
        if before.row is None and write.intent is Intent.PATCH:
            return self._patch_of_missing_row(write, table, change, row_id, before)
        # An insert, or an upsert over what an offline edit has left of a deleted row.
        if before.row is None or (before.deleted_state is not None and write.intent is Intent.UPSERT):
            columns = {**_written_cells(before.row), **columns}
            self._rows[row_id] = _Planned(queries.Row(key, columns, row_id.key, [], []))
            change = replace(change, columns=columns)
            if before.deleted_state is None:
                return [change]
            return api_insert_over(self._context, destination, before.deleted_state, change)
        if write.intent is Intent.UPSERT:
            columns = {name: value for name, value in columns.items() if _differs(before.row, name, value, write)}
            if not columns:
                return []
        self._rows[row_id] = before.with_columns(columns)
        change = replace(change, columns=columns, view=self._view_since_read(write, table, key, before.row))
        return _with_defaults(change, destination, before.row, write)

    def _patch_of_missing_row(
        self, write: RequestedWrite, table: queries.Table, change: LocalChange, row_id: RowId, before: _Planned
    ) -> list[LocalChange]:
        """Plan a conflict if another device has deleted the row since the caller read it. Otherwise raise."""
        edit = replace(write, base=write.seen, seen={})
        stored = table.find(change.key)
        was_deleted = stored is not None and stored.state.tombstone is not None
        is_conflict = write.seen and was_deleted and not self._is_insert(edit, table, change, row_id, before)
        changes = self._plan_edit(edit, table, change, row_id, before) if is_conflict else []
        if not changes:
            raise _no_row_to_patch(table.destination.text, change.key)
        return changes

    def _view_since_read(
        self, write: RequestedWrite, table: queries.Table, key: Mapping[str, Any], planned: queries.Row
    ) -> View | None:
        """Return a view that lacks the values which have arrived since the caller's last read, or None if none has."""
        changed = [name for name, value in write.seen.items() if _differs(planned, name, value, write)]
        if not changed or (stored := table.find(key)) is None or stored.row is None:
            return None
        rule_columns = table.destination.merged_columns
        overwritten = [name for name in changed if not self._is_assigned(write, stored, name, rule_columns)]
        stale = self._collect_unseen(write, table, stored, planned, overwritten, write.seen)
        self._context.pending.stale_edits += not rule_columns.isdisjoint(stale)
        return View(EVERYTHING, dict.fromkeys(stale, UNSEEN), edits=None) if stale else None

    def _delete_all(
        self, write: RequestedWrite, table: ReplicatedTable, keys: list[dict[str, Any]]
    ) -> list[LocalChange]:
        """Plan the deletion of those of the rows that no earlier write has deleted."""
        rows = [(RowId(table.no, cbor.encode(without_internal(key))), key) for key in keys]
        deleted = _Planned(None)
        changes = [
            LocalChange(write.schema, write.table, key, None)
            for row_id, key in rows
            if self._rows.get(row_id) != deleted
        ]
        self._rows.update((row_id, deleted) for row_id, _ in rows)
        return changes

    def _is_insert(
        self, write: RequestedWrite, table: queries.Table, change: LocalChange, row_id: RowId, before: _Planned
    ) -> bool:
        """Return whether a write with a base is to write its whole row, as if it had none.

        That brings back a row that this device has deleted. If another has, the write conflicts with the delete.
        """
        base = write.base or {}
        if any(name in base and not _same(base[name], value) for name, value in change.key.items()):
            if write.is_base_implied:  # the caller has given its object another key
                return True
            raise UsageError(
                f"the base of this write to table {write.table!r} has another key; leave it out to copy a row"
            )
        if before.row is not None and before.deleted_state is None:
            return False
        stored = table.find(change.key)
        tombstone = None if stored is None else stored.state.tombstone
        is_deleted_here = row_id in self._rows or (tombstone or b"")[SITE_OF_RANK] == self._context.site
        if write.is_base_implied:
            return is_deleted_here or tombstone is None or not (base and change.columns)
        return is_deleted_here and bool(_edited_columns(write, change.key, None, ()))

    def _plan_edit(
        self, write: RequestedWrite, table: queries.Table, change: LocalChange, row_id: RowId, before: _Planned
    ) -> list[LocalChange]:
        """Plan a write of the columns that differ from its base, as if it had been made offline.

        `before` is the row as this transaction's earlier writes leave it, and `stored` the row in the database.
        """
        base, stored = write.base or {}, table.find(change.key)
        rule_columns = table.destination.merged_columns
        is_deleted = before.row is None or before.deleted_state is not None  # by another device, since it was read
        counts = self._counts_of_others(write, table.destination, stored)
        columns = _edited_columns(write, change.key, before.row, {*rule_columns, *counts})
        if write.is_base_implied and is_deleted:
            columns = dict(_split_key(table.destination, write)[1])  # the row comes back, in conflict with the delete
            self._rows[row_id] = _Planned(queries.Row(dict(change.key), columns, row_id.key, [], []))
        elif write.is_base_implied and not columns:
            columns = self._taken_back(write, stored, before, rule_columns)
        if not columns:
            return []
        stale: dict[str, Any] = {}  # the value that the caller saw, for each column that has changed since
        with_rule: list[str] = []
        if before.row is None or is_deleted:
            if stored is None or stored.state.tombstone is None:
                raise no_row_to_edit(table.destination.text, change.key)
            self.unseen.add_delete(table, stored)
            stale = {name: base.get(name) for name in stored.state.cleared(columns)}
            change = replace(change, key=queries.key_of(stored.key_bytes))  # with the deleted row's token
        else:
            with_rule = [name for name in columns if name in rule_columns and name in base]
            rules = {name: table.destination.merge_rules[name] for name in with_rule}
            stale = self._apply_rules(write, rules, row_id, stored, before.row, columns)
            self._rows[row_id] = before.with_columns(columns)
        if stored is not None and stored.row is not None:
            overwritten = [name for name in columns if name in stale or name not in with_rule]  # not merged by a rule
            overwritten = [name for name in overwritten if not self._is_assigned(write, stored, name, rule_columns)]
            seen = {**write.seen, **base, **stale}
            stale |= self._collect_unseen(write, table, stored, before.row or stored.row, overwritten, seen)
            stale |= dict.fromkeys(stale.keys() & write.seen.keys(), UNSEEN)  # no rule may merge from a guess
        if is_deleted:  # further typing in a cell must not end its conflict with the delete
            stale = dict.fromkeys(columns, WINNER) | stale
        # This makes the write wait for the merge, so that the caller reads back both its edit and the missed one.
        self._context.pending.stale_edits += not rule_columns.isdisjoint(stale)
        # The `view` says what the caller had seen. A base shows only the winners, so the edit ends no conflict.
        # `edits=None` marks every column as a user's edit.
        change = replace(change, columns=columns, view=View(EVERYTHING, stale, edits=None))
        return _with_defaults(change, table.destination, before.row, write)

    def _counts_of_others(
        self, write: RequestedWrite, table: ReplicatedTable, stored: queries.StoredRow | None
    ) -> list[str]:
        """Return the columns that may be counts, and to which another caller has given the write's value already."""
        if stored is None or stored.row is None:
            return []
        base, current = write.base or {}, stored.row.columns
        edits = {name: each for name, each in write.columns.items() if name in base and not _same(base[name], each)}
        equal = {name: each for name, each in edits.items() if _same(current.get(name), each)}
        counts = CountedColumns(self._tx, table).among(equal)
        repeated = self._written_by_caller(write, stored, stored.row, stored.state.columns.keys() & counts)
        return [name for name in counts if name not in repeated]

    def _taken_back(
        self, write: RequestedWrite, stored: queries.StoredRow | None, before: _Planned, rule_columns: Container[str]
    ) -> dict[str, Scalar]:
        """Return the cells that this device has changed since it read a row, which is now saved without any edit.

        The caller may mean to put the old row back. In case it does not, the replaced values become conflicts.
        """
        if stored is None or before.row is None:
            return {}
        own = (name for name in write.columns if self._is_own(stored, name) and name not in rule_columns)
        return {name: write.columns[name] for name in own if _differs(before.row, name, write.columns[name], write)}

    def _is_assigned(
        self, write: RequestedWrite, stored: queries.StoredRow, name: str, rule_columns: Container[str]
    ) -> bool:
        """Return whether a cell for which the base is only guessed may be overwritten, as it would be by a patch."""
        if name not in write.seen:
            return write.is_base_implied and not write.base
        # Under a merge rule, this device's write may hold another's edit.
        return self._is_own(stored, name) and name not in rule_columns

    def _is_own(self, stored: queries.StoredRow, name: str) -> bool:
        return stored.state.columns.get(name, b"")[SITE_OF_RANK] == self._context.site

    def _apply_rules(
        self,
        write: RequestedWrite,
        rules: Mapping[str, MergeRule],
        row_id: RowId,
        stored: queries.StoredRow | None,
        planned: queries.Row,
        columns: dict[str, Scalar],
    ) -> dict[str, Scalar]:
        """Merge the edits in `columns` with the `planned` row, in place. Return the cells that remain stale."""
        base = write.base or {}
        conflicts = conflict_store.derived(self._tx, row_id.table_no, stored.key_bytes) if rules and stored else []
        in_conflict = {each.column for each in conflicts}
        stale: dict[str, Scalar] = {}
        for name, rule in rules.items():
            # An unwritten cell that reads as the base's value, through the field's default, is unchanged.
            current = planned.columns.get(name) if _differs(planned, name, base[name], write) else base[name]
            edit = CellEdit(base[name], columns[name], current, columns)
            stale |= self._rule_edits.apply(row_id, name, rule, edit, is_forked=name in in_conflict)
        return stale

    def _collect_unseen(
        self,
        write: RequestedWrite,
        table: queries.Table,
        stored: queries.StoredRow,
        planned: queries.Row,
        overwritten: Iterable[str],
        seen: Mapping[str, Scalar],
    ) -> dict[str, Scalar]:
        """Add to `unseen` the overwritten cells whose stored values differ from those that the caller has `seen`.

        Return the seen values of those that the caller did not write. `planned` has this transaction's earlier writes.
        """
        assert stored.row is not None
        ranks = stored.state.columns
        changed = [name for name in overwritten if name in ranks and _differs(stored.row, name, seen.get(name), write)]
        known = self._written_by_caller(write, stored, planned, changed)
        listed = [name for name in changed if name in table.destination.listed_columns]  # not under `latest`
        self.unseen.add_cells(table, stored, (name for name in listed if name not in known))
        return {name: seen.get(name) for name in changed if name not in known}

    def _written_by_caller(
        self, write: RequestedWrite, stored: queries.StoredRow, planned: queries.Row, names: Iterable[str]
    ) -> set[str]:
        """Return the cells whose last write is the caller's own: in an earlier save, or in this transaction.

        A write by this device may be another caller's. It counts only if this transaction has changed the cell
        (`planned` differs from the stored row), or if its value is in the caller's base or earlier saves.
        """
        assert stored.row is not None
        ranks, current = stored.state.columns, stored.row.columns
        own = {name: ranks[name] for name in names if ranks[name][SITE_OF_RANK] == self._context.site}
        # The log has a value as it was given, before SQLite converted it.
        given = {**current, **lookup_values(self._tx, self._context.sites, own)}
        return {
            name
            for name in own
            if not _same(planned.columns.get(name), current.get(name))
            or any(row and name in row and same_value(row[name], given.get(name)) for row in (write.base, write.saved))
        }

    def _table(self, schema: str, name: str) -> tuple[ReplicatedTable, queries.Table]:
        if (schema, name) not in self._tables:
            _, destination = require_table(self._context, self._tx, schema, name)
            self._tables[schema, name] = (destination, queries.Table(self._tx, schema, name))
        return self._tables[schema, name]


def _edited_columns(
    write: RequestedWrite, key: Container[str], current: queries.Row | None, counted: Container[str]
) -> dict[str, Scalar]:
    """Return the columns that the caller changed from the write's base, except those that have that value already."""
    base = write.base or {}
    columns = {}
    for name, value in write.columns.items():
        is_edited = name not in key and not (name in base and _same(base[name], value))
        # In a count or under a merge rule, even an edit to the cell's value counts: two devices may each have added 1.
        is_counted = name in counted and name in base
        if is_edited and (current is None or _differs(current, name, value, write) or is_counted):
            columns[name] = value
    return columns


def _with_defaults(
    change: LocalChange, table: ReplicatedTable, row: queries.Row | None, write: RequestedWrite
) -> list[LocalChange]:
    """Return the change, preceded by a write of the default of each unwritten merge-rule column that it edits.

    If a summed field defaults to 10 and the caller saves 11, the rule must see an edit of +1, not of +11.
    """
    if not table.merge_rules or row is None or write.row_type is None or not write.row_type.fields:
        return [change]
    defaults = {}
    for name in table.merged_columns.intersection(change.columns or ()).difference(_written_cells(row)):
        with suppress(RowError):  # the field has no default
            defaults[name] = write.row_type.rewritten(name, row)
    return starting_from(change, defaults)


def _split_key(destination: ReplicatedTable, write: RequestedWrite) -> tuple[dict[str, Any], Mapping[str, Scalar]]:
    if write.key is not None:
        return named_key(destination, write.key), write.columns
    names = destination.key_names
    return (
        {name: value for name, value in write.columns.items() if name in names},
        {name: value for name, value in write.columns.items() if name not in names},
    )


def _load_row(table: queries.Table, key: Mapping[str, Any], row_type: RowType[Any] | None) -> _Planned:
    """Return a row as its type reads it, with its merge state if an insert would have to overcome a delete."""
    found = table.find(key)
    if found is None:
        return _Planned(None)
    if found.row is None:
        # There is no delete to overcome if the row is only withheld, or if an insert gets a new key (a new token).
        return _Planned(None, None if found.state.exists or table.destination.has_token else found.state)
    if row_type is not None and row_type.hides(found.row):
        return _Planned(None, found.state)
    return _Planned(found.row, found.state if found.row.incomplete else None)


def _written_cells(row: queries.Row | None) -> dict[str, Any]:
    """Return a row's values, without the columns that a delete has cleared."""
    return {} if row is None else {name: value for name, value in row.columns.items() if name not in row.cleared}


def _differs(row: queries.Row, name: str, wanted: Scalar, write: RequestedWrite) -> bool:
    """Return whether an upsert changes a column. A field that was read and left unchanged does not."""
    if name in row.columns and name not in row.cleared and _same(row.columns[name], wanted):
        return False
    if write.row_type is None or not write.row_type.fields:  # dict rows read as they are stored
        return True
    try:
        # Reading may have changed the value, for example by filling in the field's default.
        return not _same(write.row_type.rewritten(name, row), wanted)
    except RowError:
        return True


def _same(stored: Any, wanted: Scalar) -> bool:
    """Compare as SQLite stores values: bools are integers, and -0.0 differs from 0.0."""
    if isinstance(wanted, bool):
        wanted = int(wanted)
    if isinstance(stored, bool):
        stored = int(stored)
    return type(stored) is type(wanted) and repr(stored) == repr(wanted)
