"""Read files and conflicts as cells, in which tags take the place of the ids that sync may change."""

import sqlite3
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from meshnode.api.views.conflicts import ConflictView, SideView
from sim.apps.schema import columns_of
from sim.identity.schema import FORMER_NAMES, KEYS, PARENTS

COLUMNS: Final = ("tag", "title", "note", "extra", "code", "due")  # of every table; `due` is null until it is added
DELETED: Final = "(deleted)"  # the value that a delete writes to each cell of its row

Values = Mapping[str, Any]
Rows = dict[str, list[dict[str, Any]]]


class Place(NamedTuple):
    """Where a row is at one moment. It says nothing about which row that is."""

    table: str
    key: tuple[Any, ...]


class Parent(NamedTuple):
    """The value of a reference."""

    tag: int


class Cell(NamedTuple):
    """One value of one row. The row exists while its cell `tag` is shown."""

    tag: int
    column: str
    value: Any

    def __str__(self) -> str:
        return f"{self.column} = {self.value!r} of row {self.tag}"


class File:
    """What one file shows at one moment."""

    def __init__(self, db: sqlite3.Connection) -> None:
        self.rows: Rows = {table: _select(db, table) for table in KEYS}
        self.renamed = [
            (table, old) for table in KEYS for new, old in FORMER_NAMES.items() if new in columns_of(db, table)
        ]
        self.by_place = {place_of(table, row): row for table, rows in self.rows.items() for row in rows}
        self.copies = Counter(row["tag"] for row in self.by_place.values())
        self.cells = Counter(cell for place in self.by_place for cell in self.cells_at(place))

    def tag_at(self, place: Place) -> int | None:
        return self.by_place[place]["tag"] if place in self.by_place else None

    def cells_at(self, place: Place) -> list[Cell]:
        """Return the cells of a row. A dangling reference reads as null."""
        row, cells = self.by_place[place], []
        for column in columns_in(place.table):
            value = row.get(column)
            if parents := PARENTS[place.table].get(column):
                parent = self.tag_at(Place(parents, (value,)))
                value = parent and Parent(parent)
            cells.append(Cell(row["tag"], column, value))
        return cells

    def dangling(self) -> Iterator[tuple[Cell, Place]]:
        """Yield each reference that has no parent, and the place that it leads to."""
        for place, row in self.by_place.items():
            for column, parents in PARENTS[place.table].items():
                if row[column] is not None and (target := Place(parents, (row[column],))) not in self.by_place:
                    yield Cell(row["tag"], column, None), target

    def renamed_nulls(self) -> set[Cell]:
        cells = ((row["tag"], column, row[column]) for table, column in self.renamed for row in self.rows[table])
        return {Cell(*each) for each in cells if each[2] is None}

    def reading(self, cell: Cell) -> Cell:
        """Return a cell as this file would show it: a reference is null for as long as its parent is missing."""
        is_missing = isinstance(cell.value, Parent) and cell.value.tag not in self.copies
        return cell._replace(value=None) if is_missing else cell

    def shows(self, cell: Cell) -> bool:
        return self.reading(cell) in self.cells


class Places:
    """The rows that have been seen at each place. A conflict may name its row, or a parent, by nothing else."""

    def __init__(self) -> None:
        self._tags = defaultdict[Place, set[int]](set)

    def see_file(self, file: File) -> None:
        for place, row in file.by_place.items():
            self._tags[place].add(row["tag"])

    def see_conflicts(self, conflicts: Iterable[ConflictView]) -> None:
        """Record the places of hidden rows."""
        for conflict in conflicts:
            for side in (conflict.ours, conflict.theirs):
                if _has_tag(side):
                    self._tags[place_of(conflict.table, conflict.key | side.value)].add(side.value["tag"])

    def tags_at(self, places: Iterable[Place]) -> set[int]:
        return {tag for place in places for tag in self._tags[place]}

    def offered(self, conflicts: Iterable[ConflictView]) -> set[Cell]:
        return {cell for each in conflicts for side in (each.ours, each.theirs) for cell in self.on_side(each, side)}

    def on_side(self, conflict: ConflictView, side: SideView) -> set[Cell]:
        """Return the cells that one side of a conflict may stand for. `choice_is_shown` tests which it does."""
        key = side.value if conflict.kind == "cycle" else conflict.key  # there each side has moved another row
        tags = {side.value["tag"]} if _has_tag(side) else self._tags[place_of(conflict.table, key)]
        return {
            Cell(tag, column, meaning)
            for column, value in _values_on(conflict, side).items()
            for meaning in self._meanings(conflict.table, column, value)
            for tag in tags
        }

    def _meanings(self, table: str, column: str, value: Any) -> list[Any]:
        if column not in PARENTS[table] or value in (None, DELETED):
            return [value]
        return [None, *map(Parent, self._tags[Place(PARENTS[table][column], (value,))])]  # it may dangle


def place_of(table: str, row: Values) -> Place:
    return Place(table, tuple(row[column] for column in KEYS[table]))


def columns_in(table: str) -> list[str]:
    """Return the columns that hold users' values, which are all but a numbered row's id."""
    return [column for column in dict.fromkeys((*COLUMNS, *PARENTS[table], *KEYS[table])) if column != "id"]


def _select(db: sqlite3.Connection, table: str) -> list[dict[str, Any]]:
    cursor = db.execute(f"SELECT * FROM {table} ORDER BY {', '.join(KEYS[table])}")
    columns = [FORMER_NAMES.get(name, name) for name, *_ in cursor.description]
    return [dict(zip(columns, row, strict=True)) for row in cursor]


def _has_tag(side: SideView) -> bool:
    return isinstance(side.value, dict) and side.value.get("tag") is not None


def _values_on(conflict: ConflictView, side: SideView) -> Values:
    columns = columns_in(conflict.table)
    if conflict.column is not None:
        values = {conflict.column: side.value}
    elif side.value is None:
        values = dict.fromkeys(columns, DELETED)
    elif conflict.kind not in ("write", "duplicate") and _has_tag(side):  # those offer only the values that they list
        values = dict.fromkeys(columns) | conflict.key | side.value  # a whole row, which is listed without its nulls
    elif _has_tag(side):
        values = conflict.key | side.value
    else:
        values = side.value
    return {FORMER_NAMES.get(name, name): value for name, value in values.items() if name != "id"}
