"""The record of the values that users have written, and of which they have replaced.

Each value is unique, so it can be followed through migrations, merges and key changes without knowing which row is
which. Whether a value is in the right row is a question for `sim.identity`.
"""

import sqlite3
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from meshnode.api.views.conflicts import ConflictView, SideView
from sim.apps.profiles import LOCAL, LOCAL_ID
from sim.apps.schema import TEXTS, Schema

Rows = dict[str, list[dict[str, Any]]]

FOLLOWED: Final = ("tag", *TEXTS, "price", "lo", "hi")  # the other columns repeat their values


class Value(NamedTuple):
    table: str
    column: str  # its first name
    content: Any


class Cleared(NamedTuple):
    """The content of a null, which only its row's tag makes unique."""

    tag: str


@dataclass(eq=False, slots=True)
class Write:
    value: Value
    device: str
    step: int
    tag: str | None  # of its row
    replaced_by: list[tuple[str, int]] = field(default_factory=list)  # each device that did so, with its step
    may_be_gone: bool = False  # a command may have replaced it, or a lost disk had the only copy
    may_return: bool = False  # it was written again, or a lost disk had the only record of its replacement

    @property
    def must_be_kept(self) -> bool:
        return not (self.replaced_by or self.may_be_gone)

    def __str__(self) -> str:
        table, column, content = self.value
        return f"{f'{content}'[:24]}, which {self.device} wrote to {table}.{column} in step {self.step}"


class History:
    def __init__(self, schema: Schema) -> None:
        self.step = -1
        self.writes: dict[Value, Write] = {}
        self.keys: list[tuple[str, Any]] = []  # of the rows that users have changed, with their tables
        self.broken_rules: set[str] = set()  # the tables in which a user has put two rows side by side
        self._schema = schema
        self._issued: set[Any] = set()
        self._unsynced: set[tuple[str, Value]] = set()  # what each device has written since the last sync

    def next_number(self) -> int:
        """Return the number to build the next unique value from."""
        return len(self._issued) + 1

    def issue(self, value: Any) -> Any:
        """Register a new unique value, and return it."""
        assert value not in self._issued
        self._issued.add(value)
        return value

    # --- Reading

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

    def values(self, table: str, cells: Mapping[str, Any]) -> Iterator[Value]:
        for name in (each for each in FOLLOWED if each in cells and each in self._schema.columns):
            if (content := self._schema.comparable(name, cells[name])) is not None:
                yield Value(table, self._schema.columns[name], content)
            elif cells.get("tag"):
                yield Value(table, self._schema.columns[name], Cleared(cells["tag"]))

    def shown(self, rows: Rows) -> dict[Value, str | None]:
        """Return the values of a file, each with the tag of its row."""
        return {value: row.get("tag") for table in rows for row in rows[table] for value in self.values(table, row)}

    def on_side(self, conflict: ConflictView, side: SideView) -> set[Value]:
        cells = {conflict.column: side.value} if conflict.column else side.value or {}
        return set(self.values(conflict.table, cells)) if side.kept else set()

    def listed(self, conflicts: Iterable[ConflictView]) -> set[Value]:
        return {value for each in conflicts for side in (each.ours, each.theirs) for value in self.on_side(each, side)}

    def writes_of(self, values: Iterable[Value]) -> list[Write]:
        return [self.writes[each] for each in values if each in self.writes]

    def lacks_insert(self, table: str, row: Mapping[str, Any]) -> bool:
        """Return whether a row has no tag, although one of its values was written to a row that still has one."""
        tags = (Value(table, "tag", each.tag) for each in self.writes_of(self.values(table, row)))
        return row["tag"] is None and any(each.must_be_kept for each in self.writes_of(tags))

    # --- Recording

    def record(self, device: str, before: Rows, after: Rows) -> None:
        """Record what a user's transaction did to a file."""
        old, new = self.shown(before), self.shown(after)
        for write in self.writes_of(each for each in old if each not in new):
            write.replaced_by.append((device, self.step))
        self._record_new(device, old, new)
        self._record_cleared(device, old, new)
        changed = ((table, row) for table in self._schema.tables for row in after.get(table, ()))
        self.keys += [(table, row["id"]) for table, row in changed if row not in before[table]]

    def record_command(self, device: str, before: Rows, after: Rows) -> None:
        """Record what a command did to a file. A value that has left it may only be hidden."""
        old, new = self.shown(before), self.shown(after)
        self.record_decided(old.keys() - new.keys())
        self._record_new(device, old, new)

    def record_decided(self, values: Iterable[Value]) -> None:
        """Record that a command has kept or replaced these values."""
        for write in self.writes_of(values):
            write.may_be_gone = write.may_return = True

    def record_sync(self) -> None:
        self._unsynced.clear()

    def record_broken_rules(self, before: Rows, after: Rows) -> None:
        rules = self._schema.profile.rules
        self.broken_rules |= {
            name for name in rules if rules[name].repeats(after[name]) - rules[name].repeats(before[name])
        }

    def _record_new(self, device: str, old: Mapping[Value, str | None], new: Mapping[Value, str | None]) -> None:
        for value in (each for each in new if each not in old and not isinstance(each.content, Cleared)):
            self._unsynced.add((device, value))
            if value in self.writes:
                self.writes[value].may_return = True
            else:
                self.writes[value] = Write(value, device, self.step, new[value])

    def _record_cleared(self, device: str, old: Mapping[Value, str | None], new: Mapping[Value, str | None]) -> None:
        # A node may see no change in a cell that is set and cleared again between two syncs.
        for value in (each for each in old if each not in new and (device, each) not in self._unsynced):
            if (null := value._replace(content=Cleared(old[value]))) in new:
                self.writes[null] = Write(null, device, self.step, old[value], may_return=True)
