"""The oracle's record: every written value, and whether a user saw it and replaced it.

It is built from what users can see, which is their files and the list of conflicts. It knows nothing of events,
clocks or merge rules. Values are unique, so a value identifies its write wherever it turns up.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from meshnode.api.views.conflicts import ConflictView, SideView
from sim.apps.profiles import LOCAL, LOCAL_ID
from sim.apps.schema import CONVERSION, TRACKED, Schema

Rows = dict[str, list[dict[str, Any]]]


class Cell(NamedTuple):
    table: str
    key: tuple[Any, ...]
    column: str


class Link(NamedTuple):
    """A reference between two rows, named by their tags. A row with a text key is named by that."""

    table: str
    child: str | None
    column: str
    parent: str | None


@dataclass(eq=False, slots=True)
class Write:
    """One written value."""

    number: int
    device: str
    cell: Cell  # where it was written
    step: int
    replaced: list[tuple[str, int]] = field(default_factory=list)  # the device and step of each who saw and removed it
    replaced_under: set[tuple[Any, ...]] = field(default_factory=set)  # the keys that its row had at those times
    rejected: bool = False  # a user chose the other side of its conflict, although the file may still have shown it
    repeated: bool = False  # a user wrote it again: by moving its row, reverting or resolving
    put_back: bool = False  # an old copy of a file had it, after it was replaced
    at_risk: bool = False  # a disk was lost that may have had the only copy, or the only record of its replacement

    def __str__(self) -> str:
        table, key, column = self.cell
        return f"value {self.number}, which {self.device} wrote to {table}{list(key)}.{column} in step {self.step}"


View = dict[Write, Cell]
"""The values that a file shows, and where."""


class History:
    def __init__(self, schema: Schema) -> None:
        self.step = -1
        self.writes: dict[Any, Write] = {}  # by value
        self.rejected_unread: set[tuple[str, str]] = set()  # conflict and site of each side whose content was missing
        self.written_links: set[Link] = set()
        self.ambiguous_tags: set[str | None] = {None}  # REPLACE gives a row another tag, and some rows have none
        self.broken_rules: set[str] = set()  # the tables in which a user has put two rows side by side
        self.at_release: dict[str, Rows] = {}  # the rows with which each file was released, until it is adopted again
        self._schema = schema
        self._issued: dict[Any, int] = {}
        self._edited_tags: dict[tuple[Cell, Any], str] = {}  # the tag of the row in which a user set a cell to a value

    def next_number(self) -> int:
        """Return the number to build the next value from."""
        return len(self._issued) + 1

    def issue(self, value: Any) -> Any:
        """Register a new value, and return it. It becomes a write once a transaction has committed it."""
        assert identity(value) not in self._issued
        self._issued[identity(value)] = self.next_number()
        return value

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

    def view(self, rows: Rows) -> View:
        return {self.writes[value]: cell for value, cell in _cells(rows) if value in self.writes}

    def links(self, rows: Rows) -> Iterator[Link]:
        """Yield the references to rows with integer keys, which devices choose independently."""
        for table, parents in self._schema.parents.items():
            for column, parent_table in parents.items():
                tags = {row["id"]: row["tag"] for row in rows[parent_table] if isinstance(row["id"], int)}
                for row in rows[table]:
                    if row.get(column) in tags:
                        name = row["id"] if self._schema.has_text_key(table) else row["tag"]
                        yield Link(table, name, column, tags[row[column]])

    def record(self, device: str, before: Rows, after: Rows) -> None:
        """Record what a user did to a file."""
        seen, left = self.view(before), self.view(after)
        self.replace(device, seen.keys() - left.keys())
        new_keys = {(cell.table, cell.key): left[write].key for write, cell in seen.items() if write in left}
        for write in seen.keys() - left.keys():
            table, key, _ = seen[write]
            write.replaced_under.add(new_keys.get((table, key), key))  # the same transaction may have moved the row
        for write, cell in left.items():
            write.repeated |= write not in seen or seen[write].key != cell.key
        for value, cell in _cells(after):
            if value in self._issued and value not in self.writes:
                self.writes[value] = Write(self._issued[value], device, cell, self.step)
        self.written_links |= set(self.links(after)) - set(self.links(before))
        for named in (self._with_coming_tags, _with_placeholder_tags):
            self.written_links |= set(self.links(named(after))) - set(self.links(named(before)))
        rules = self._schema.profile.rules
        self.broken_rules |= {
            name for name in rules if rules[name].repeats(after[name]) - rules[name].repeats(before[name])
        }
        for table in self._schema.tables:
            # Without triggers, using an id again leaves the same file as a REPLACE of the row that had it.
            released = self.at_release.get(device, {}).get(table, [])
            earlier = {row["id"]: row for row in (*released, *before[table])}
            for row in after[table]:
                was = earlier.get(row["id"], row)
                if was["tag"] != row["tag"]:
                    self.ambiguous_tags |= {row["tag"], was["tag"]}
                elif row["tag"] is not None:
                    self._edited_tags |= dict.fromkeys(_filled(table, row) - _filled(table, was), row["tag"])

    def _with_coming_tags(self, rows: Rows) -> Rows:
        """Add the tags of rows that show only an edit, because it has arrived before their insert."""

        def tag(table: str, row: Mapping[str, Any]) -> str | None:
            return row["tag"] or min(filter(None, map(self._edited_tags.get, _filled(table, row))), default=None)

        return {table: [{**row, "tag": tag(table, row)} for row in rows[table]] for table in rows}

    def replace(self, device: str, writes: Iterable[Write]) -> None:
        for write in writes:
            write.replaced.append((device, self.step))

    def on_side(self, conflict: ConflictView, side: SideView) -> set[Write]:
        """Return the writes on one side of a conflict, whose value is a cell's or a row's."""
        cells = side.value if isinstance(side.value, Mapping) else {conflict.column: side.value}
        return self.among(cells)

    def among(self, cells: Mapping[Any, Any]) -> set[Write]:
        """Return the writes among a row's values."""
        values = (identity(value) for column, value in cells.items() if column in TRACKED)
        return {self.writes[value] for value in values if value in self.writes}

    def in_conflict(self, conflict: ConflictView) -> set[Write]:
        return self.on_side(conflict, conflict.ours) | self.on_side(conflict, conflict.theirs)


def placeholder_tag(table: str, row: Mapping[str, Any]) -> str:
    """Return the name of a row for as long as it has no tag."""
    return f"{table}{list(key_of(row))}"


def _with_placeholder_tags(rows: Rows) -> Rows:
    return {table: [{**row, "tag": row["tag"] or placeholder_tag(table, row)} for row in rows[table]] for table in rows}


def _cells(rows: Rows) -> Iterator[tuple[Any, Cell]]:
    for table in rows:
        for row in rows[table]:
            for column in TRACKED:
                if row.get(column) is not None:
                    yield identity(row[column]), Cell(table, key_of(row), column)


def _filled(table: str, row: Mapping[str, Any]) -> set[tuple[Cell, Any]]:
    return {(Cell(table, key_of(row), column), value) for column, value in row.items() if value is not None}


def key_of(row: Mapping[str, Any]) -> tuple[Any, ...]:
    return (row["id"],) if "id" in row else (row["x"], row["y"])


def identity(value: Any) -> Any:
    """Return the same for a price before and after its conversion."""
    return value - value % CONVERSION if isinstance(value, int) else value
