"""The oracle's record: every write to every cell, and what its user saw there.

It is built from what users can see, which is their files and the list of conflicts. It knows nothing of events or
clocks. A delete is a write to each cell of its row.

Several writes can give a cell the same value, so a file does not always tell which of them it shows. A user who
overwrites the value *may* then have replaced any of them, and has *certainly* replaced one that the device wrote itself
or had synced. Each checker uses the reading that cannot accuse the product wrongly. Most values are unique, so the two
readings usually agree.
"""

from __future__ import annotations

import sqlite3
import time
from collections import defaultdict
from collections.abc import Container, Iterable, Iterator, Mapping
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any, Final, NamedTuple

from meshnode.api.views.conflicts import ConflictView, SideView
from sim.apps.cells import EXISTS, Cell, Identities, Missing, Row, Rows, Snapshot, key_of, row_of
from sim.apps.profiles import LOCAL, LOCAL_ID
from sim.apps.schema import Schema

HIDING: Final = ("unique", "id", "orphan", "invalid")  # kinds of conflict that hide a whole row


class Kind(Enum):
    EDIT = auto()  # a value that a user chose, and that must not be lost
    IMPLIED = auto()  # a delete, a null in an insert, or a side effect of a command
    MIGRATION = auto()  # carries the cell's value to the next version, and replaces nothing


@dataclass(eq=False, slots=True)
class Write:
    number: int
    device: str
    step: int
    at_s: float
    cell: Cell
    kind: Kind
    seen: Any  # the value that it overwrote
    file: Snapshot  # in which the user saw that
    synced: int  # its device had received the writes with lower numbers
    rejected: bool = False  # a user chose the other side of its conflict, although the file may still have shown it
    may_only_hide: bool = False  # a command took a row or reference out of the file, perhaps for a constraint
    put_back: bool = False  # an old copy of a file had it, after it was replaced
    at_risk: bool = False  # a device was lost that may have had the only copy, or the only record of its replacement

    def __str__(self) -> str:
        row, column, value = self.cell
        return f"{f'{value}'[:24]}, which {self.device} wrote to {row}.{column} in step {self.step}"


class Replacements(NamedTuple):
    """For each write, the later writes whose users saw it and replaced it."""

    possible: defaultdict[Write, list[Write]]
    certain: defaultdict[Write, list[Write]]

    def has_seen(self, later: Write, earlier: Write) -> bool:
        """Return whether a chain of certain replacements leads from one write to another."""
        reached, new = set[Write](), {earlier}
        while new:
            reached |= new
            new = {each for write in new for each in self.certain[write]} - reached
        return later in reached


class History:
    def __init__(self, schema: Schema, *, enforces_references: bool) -> None:
        self.step = -1
        self.writes: list[Write] = []
        self.identities = Identities(schema)
        self.broken_rules: set[str] = set()  # the tables in which a user has put two rows side by side
        self.unwatched: dict[str, Rows] = {}  # each file's rows when it was released, or its node lost their base
        self.successors: dict[Row, Row] = {}  # the row that one transaction has put under each deleted row's key
        self._schema, self._enforces_references = schema, enforces_references
        self._issued: set[Any] = set()
        self._synced: dict[str, int] = {}  # by device; one that has joined since the last sync may lack any write
        self._by_row: dict[Row, defaultdict[str, list[Write]]] = {}
        self._left_behind = defaultdict[object, list[Any]](list)  # by device and cell, its values since the last sync

    def next_number(self) -> int:
        """Return the number to build the next unique value from."""
        return len(self._issued) + 1

    def issue(self, value: Any) -> Any:
        """Register a new unique value, and return it."""
        assert value not in self._issued
        self._issued.add(value)
        return value

    # --- Files

    def rows(self, db: sqlite3.Connection) -> Rows:
        """Return the synced rows of a file."""
        found = {}
        for table in self._schema.synced:
            cursor = db.execute(f"SELECT * FROM {table} ORDER BY 1, 2")
            names = [each[0] for each in cursor.description]
            found[table] = [
                {k: v for k, v in zip(names, row, strict=True) if k not in (LOCAL, LOCAL_ID)} for row in cursor
            ]
        return found

    def snapshot(self, rows: Rows) -> Snapshot:
        for table in rows:
            for values in rows[table]:
                self.identities.see(row_of(table, values))
        return Snapshot(self._schema, rows, enforces_references=self._enforces_references)

    # --- Recording

    def record(self, device: str, before: Rows, after: Rows, kind: Kind = Kind.EDIT) -> None:
        """Record what one statement, migration or command did to a file. A change of key deletes and inserts."""
        old_file, new_file = self.snapshot(before), self.snapshot(after)
        for table in after:
            old, new = ({key_of(each): each for each in rows[table]} for rows in (before, after))
            removed, added = [key for key in old if key not in new], [key for key in new if key not in old]
            moved = [Row(table, key, (old | new)[key]["tag"]) for key in (*removed, *added)]
            if len(removed) == len(added) == 1 and not any(each.tag for each in moved):  # no tag shows that it moved
                self.identities.join(*moved)
            for key in (*removed, *new):
                was, now = old.get(key), new.get(key)
                if repr(was) == repr(now):
                    continue
                if was and now and was["tag"] != now["tag"] and self._schema.is_numbered(table):
                    if kind is Kind.EDIT:
                        self._record_replace(device, table, was, now, old_file)
                    else:  # a command has given the id to another row
                        self._record_row(device, table, was, None, old_file, new_file, kind)
                        was = None
                self._record_row(device, table, was, now, old_file, new_file, kind)
            if kind is Kind.EDIT and self._schema.is_numbered(table):
                self._record_new_parents(device, [row_of(table, new[key]) for key in added], old_file)
            # Without triggers or a base, using an id again looks like a REPLACE of the row that had it.
            for earlier in self.unwatched.get(device, {}).get(table, ()):
                if now := new.get(key_of(earlier)):
                    self.identities.join(row_of(table, earlier), row_of(table, now))

    def _record_replace(
        self, device: str, table: str, was: Mapping[str, Any], now: Mapping[str, Any], old_file: Snapshot
    ) -> None:
        """Record that a REPLACE has given a numbered row another tag.

        Without triggers or a base, the node may take it for a new row, which has the unchanged cells too.
        """
        row = row_of(table, now)
        self.identities.replace(row_of(table, was), row)
        unchanged = {name: value for name, value in now.items() if value is not None and value == was.get(name)}
        for cell in old_file.cells(row, unchanged) if device in self.unwatched else ():
            self.add(device, cell, Kind.IMPLIED, Missing.UNKNOWN, old_file)

    def _record_new_parents(self, device: str, rows: list[Row], old_file: Snapshot) -> None:
        """Record that these rows take over the children which a delete earlier in the transaction left at their ids."""
        # Without foreign keys, a reference means whichever row has the id.
        by_id = {row._replace(tag=None): row if self._enforces_references else row._replace(tag=None) for row in rows}
        for cell in (each for each in old_file if isinstance(each.value, Row) and each.value in by_id) if rows else ():
            self.add(device, cell._replace(value=by_id[cell.value]), Kind.IMPLIED, cell.value, old_file)

    def _record_row(
        self,
        device: str,
        table: str,
        was: Mapping[str, Any] | None,
        now: Mapping[str, Any] | None,
        old_file: Snapshot,
        new_file: Snapshot,
        kind: Kind,
    ) -> None:
        old_cells = list(old_file.cells(row_of(table, was), was)) if was else []
        if now is None:
            for cell in old_cells:
                self._record_cell(device, cell._replace(value=Missing.ROW), Kind.IMPLIED, cell.value, old_file)
                self.writes[-1].may_only_hide = kind is Kind.IMPLIED
            return
        seen = {cell.column: cell.value for cell in old_cells}
        changed = {name: value for name, value in now.items() if not was or repr(value) != repr(was.get(name, ...))}
        for cell in list(new_file.cells(row_of(table, now), changed))[1 if was else 0 :]:
            is_implied = kind is Kind.EDIT and not was and cell.value is None
            old_value = seen.get(cell.column, Missing.ROW)
            self._record_cell(device, cell, Kind.IMPLIED if is_implied else kind, old_value, old_file)
            if kind is Kind.IMPLIED and was and cell.value is None and self._schema.sets_null(table, cell.column):
                self.writes[-1].may_only_hide = True  # the reference returns if its parent does

    def _record_cell(self, device: str, cell: Cell, kind: Kind, seen: Any, file: Snapshot) -> None:
        # The node reads only the result of several quick writes, so one that sets a cell back may be no write at all.
        earlier = self._left_behind[device, cell.row.table, cell.row.key, cell.column]
        if kind is Kind.EDIT and any(self._agree(each, cell.value) for each in earlier):
            kind = Kind.IMPLIED
        earlier.append(None if seen is Missing.ROW else seen)
        self.add(device, cell, kind, seen, file)

    def add(self, device: str, cell: Cell, kind: Kind, seen: Any, file: Snapshot) -> None:
        synced = self._synced.get(device, 0)
        write = Write(len(self.writes), device, self.step, time.monotonic(), cell, kind, seen, file, synced)
        self.identities.see(cell.row)
        self.writes.append(write)
        self._by_row.setdefault(cell.row, defaultdict(list))[cell.column].append(write)

    def record_reused_ids(self, before: Rows, after: Rows) -> None:
        """Record the rows whose id one transaction has given to another row."""
        for table in after:
            old = {key_of(each): row_of(table, each) for each in before[table]}
            new = (row_of(table, each) for each in after[table])
            self.successors |= {old[each.key]: each for each in new if old.get(each.key, each) != each}

    def record_broken_rules(self, before: Rows, after: Rows) -> None:
        rules = self._schema.profile.rules
        self.broken_rules |= {
            name for name in rules if rules[name].repeats(after[name]) - rules[name].repeats(before[name])
        }

    def record_sync(self, members: Iterable[str]) -> None:
        """Record that these devices have every write so far."""
        self._synced = dict.fromkeys(members, len(self.writes))
        self._left_behind.clear()
        self.unwatched.clear()

    def record_rows(self, conflicts: Iterable[ConflictView]) -> None:
        """Learn the keys of rows that no file shows, and which rows have become one, as duplicates or by a rule."""
        conflicts = list(conflicts)
        merged = [(x.table, key_of(y.value)) for x in conflicts if x.kind == "duplicate" for y in (x.ours, x.theirs)]
        for each in conflicts:  # a merged or moved row may lose its tag before any file shows it under its key
            if each.column == "tag" and (each.table == "j" or (each.table, key_of(each.key)) in merged):
                for side in (each.ours, each.theirs):
                    self.identities.see(row_of(each.table, {**each.key, "tag": side.value}))
        for each in conflicts:
            # A hidden row may get another key, and its children follow it. It may merge there before a file shows it.
            for side in (each.ours, each.theirs) if each.kind in (*HIDING, "duplicate") else ():
                if isinstance(side.value, dict):
                    self.identities.see(row_of(each.table, {**each.key, **side.value}))
            if each.kind == "duplicate":
                # The shown row may have taken the other's tag, so only their keys are certain.
                keys = (Row(each.table, key_of(side.value), None) for side in (each.ours, each.theirs))
                self.identities.join(*(row for key in keys for row in self.identities.under(key)))

    def reject(self, conflict: ConflictView, *sides: SideView, sparing: Container[Write] = ()) -> None:
        """Record that a user has decided against some sides of a conflict."""
        for side in sides:
            writes = self.on_side(conflict, side) if side.kept else self._by_author(conflict, side)
            for write in writes or self._with_unique_value(conflict, side):
                write.rejected |= write not in sparing

    def reject_copies(self, chosen: Iterable[Write], mover: str) -> None:
        """Record that chosen edits also replace the values that they had seen where a key change has copied those."""
        for edit in chosen:
            for each in self.behind(edit.cell._replace(value=edit.seen)):
                is_copy = each.device == mover and each.seen is Missing.ROW and each.cell.row.key != edit.cell.row.key
                each.rejected |= is_copy and each.cell.row.tag == edit.cell.row.tag

    def _with_unique_value(self, conflict: ConflictView, side: SideView) -> list[Write]:
        """Return the writes of a cell's value that only one user has typed.

        A row can be merged and renumbered before any file shows it, so the conflict's key may not lead to them.
        """
        if conflict.column is None or side.value not in self._issued:
            return []
        return [each for each in self.writes if each.cell.row.table == conflict.table and each.cell.value == side.value]

    # --- Finding the writes behind a value

    def to_cell(self, row: Row, column: str) -> list[Write]:
        """Return the writes that may have been to this cell."""
        return [
            write for each in self.identities.alike(row) if each in self._by_row for write in self._by_row[each][column]
        ]

    def lacks_insert(self, table: str, values: Mapping[str, Any]) -> bool:
        """Return whether a row has no tag, although its key and one of its values belong only to rows with one."""
        row = row_of(table, values)
        if row.tag is not None:
            return False
        writes = [each for known in self.identities.under(row) for each in self._by_row.get(known, {}).get(EXISTS, ())]
        if not writes or any(each.cell.row.tag is None or each.cell.value is Missing.ROW for each in writes):
            return False  # a delete clears the tag
        # The key alone proves nothing, because a row without a tag may have been renumbered.
        cells = (each for each in Snapshot(self._schema, {}).cells(row, values) if each.value is not None)
        # A value without a write proves nothing either: a `put` is recorded only once it returns.
        return any(behind and all(write.cell.row.tag for write in behind) for behind in map(self.behind, cells))

    def behind(self, cell: Cell, file: Snapshot | None = None) -> list[Write]:
        """Return the writes that may have given a cell its value, in a file or else in a conflict."""
        # ON DELETE SET NULL shows a reference as null for as long as its parent is missing.
        may_be_masked = file is not None and cell.value is None and self._schema.sets_null(cell.row.table, cell.column)
        return [
            each
            for each in self.to_cell(cell.row, cell.column)
            if self._agree(value := each.cell.value, cell.value)
            or (may_be_masked and isinstance(value, Row) and not file.certainly_has(value))
        ]

    def _agree(self, one: Any, other: Any) -> bool:
        if isinstance(one, Row) and isinstance(other, Row):
            return self.identities.may_be(one, other) or self.identities.share_a_moved_row(one, other)
        return one == other

    def shown(self, rows: Rows) -> set[Write]:
        file = self.snapshot(rows)
        return {write for cell in file for write in self.behind(cell, file)}

    def cells_on(self, conflict: ConflictView, side: SideView) -> list[Cell]:
        """Return the cells of one side of a conflict, whose value is a cell's or a row's."""
        no_file = Snapshot(self._schema, {})  # so a reference may mean any row that has had the id
        if conflict.column is not None:
            if not side.kept or conflict.column not in self._schema.columns:
                return []
            return [no_file.cell(row_of(conflict.table, conflict.key), conflict.column, side.value)]
        if side.value is None:
            return []
        values = {**conflict.key, **side.value}
        row = row_of(conflict.table, values)
        cells = list(no_file.cells(row, values))
        if conflict.kind in (*HIDING, "incomplete", "duplicate"):  # it lists the whole row, without its nulls
            cells += [Cell(row, name, None) for name in {*self._schema.columns.values()} - {x.column for x in cells}]
        return cells

    def on_side(self, conflict: ConflictView, side: SideView) -> set[Write]:
        return {write for cell in self.cells_on(conflict, side) for write in self.behind(cell)}

    def in_conflicts(self, conflicts: Iterable[ConflictView]) -> set[Write]:
        return {write for each in conflicts for side in (each.ours, each.theirs) for write in self.on_side(each, side)}

    def in_successors(self, writes: Iterable[Write]) -> list[Cell]:
        """Return the cells of these writes in the rows that have taken over their ids within a transaction."""
        cells = (each.cell for each in writes)
        return [each._replace(row=self.successors[each.row]) for each in cells if each.row in self.successors]

    def _by_author(self, conflict: ConflictView, side: SideView) -> Iterator[Write]:
        """Yield the writes that a side may stand for while its content has not arrived."""
        names = self._schema.columns
        for column in {names[each] for each in names if conflict.column in (None, each)}:
            writes = self.to_cell(row_of(conflict.table, conflict.key), column)
            yield from (each for each in writes if each.device == side.name)

    def deleted_with(self, row: Row, device: str, *, alone: bool = False) -> list[Cell]:
        """Return the cells that a device deleted in the same steps as a row. Restoring the row may restore them too.

        With `alone`, return only the row's own.
        """
        deletes = [each for each in self.writes if each.device == device and each.cell.value is Missing.ROW]
        deletes = [each for each in deletes if not alone or self.identities.may_be(each.cell.row, row)]
        steps = {each.step for each in deletes if self.identities.may_be(each.cell.row, row)}
        return [each.cell._replace(value=each.seen) for each in deletes if each.step in steps]

    def replacements(self) -> Replacements:
        """Work out who replaced what. That waits until now, because two rows may since have turned out to be one."""
        found = Replacements(defaultdict(list), defaultdict(list))
        for write in (each for each in self.writes if each.kind is not Kind.MIGRATION):
            seen = write.cell._replace(value=write.seen)
            earlier = [each for each in self.behind(seen, write.file) if each.number < write.number]
            # A null or a missing row needs no write, but any other value does.
            authors = [] if write.seen in (None, Missing.ROW) else [x for x in earlier if x.kind is not Kind.MIGRATION]
            for each in earlier:
                found.possible[each].append(write)
                had_it = each.device == write.device or each.number < write.synced
                if not write.may_only_hide and (authors == [each] or (had_it and self._is_exactly(each.cell, seen))):
                    found.certain[each].append(write)
        return found

    def _is_exactly(self, one: Cell, other: Cell) -> bool:
        if self._schema.has_text_key(one.row.table):
            return (one.row.key, one.value) == (other.row.key, other.value)
        return one == other and one.row.tag is not None
