"""Name the rows and cells of a file, so that one row can be recognized in another file or in a conflict.

An integer id does not identify a row: two devices can choose the same one, and sync may renumber it. Such a row is
identified by its *tag*, a unique value from its insert. Some rows have no tag, so that they can be duplicates.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping
from enum import Enum
from typing import Any, Final, NamedTuple

from sim.apps.schema import Schema

Rows = dict[str, list[dict[str, Any]]]

EXISTS: Final = "*"  # a column that is True in every row, so that a row without values can be lost too


class Missing(Enum):
    ROW = "deleted"  # the value of every cell of a row that is not there
    UNKNOWN = "unknown"  # what a write replaced, if its user saw a conflict instead of the cell


class Row(NamedTuple):
    table: str
    key: tuple[Any, ...]
    tag: str | None  # None if the row has none, or if it is not known

    def __str__(self) -> str:
        return f"{self.table}{list(self.key)}" + (f" ({self.tag})" if self.tag else "")


class Cell(NamedTuple):
    row: Row
    column: str
    value: Any  # a `Row` for a reference, and None for a null or a default


class Snapshot:
    """The cells of one file at one moment."""

    def __init__(self, schema: Schema, rows: Rows, *, enforces_references: bool = True) -> None:
        self.rows, self._schema = rows, schema
        self._tags = {
            (table, schema.folded(table, row["id"])): row["tag"]
            for table in schema.tables
            if enforces_references  # otherwise a reference means whichever row has that id
            for row in rows.get(table, ())
        }

    def __iter__(self) -> Iterator[Cell]:
        for table, rows in self.rows.items():
            for values in rows:
                yield from self.cells(row_of(table, values), values)

    def cells(self, row: Row, values: Mapping[str, Any]) -> Iterator[Cell]:
        """Yield the cells of a row, with the references leading to the rows of this file."""
        yield Cell(row, EXISTS, True)
        yield from (self.cell(row, name, value) for name, value in values.items() if name in self._schema.columns)

    def cell(self, row: Row, name: str, value: Any) -> Cell:
        parent = self._schema.parents[row.table].get(name)
        if parent is None or value is None:
            return Cell(row, self._schema.columns[name], self._schema.comparable(row.table, name, value))
        return Cell(row, name, Row(parent, (value,), self._tags.get((parent, self._schema.folded(parent, value)))))

    def certainly_has(self, row: Row) -> bool:
        return row.tag is not None and self._tags.get((row.table, self._schema.folded(row.table, *row.key))) == row.tag


class Identities:
    """Says which rows may be the same one. Two rows may be if they share a label."""

    def __init__(self, schema: Schema) -> None:
        self._schema = schema
        self._keys = defaultdict[object, set[object]](set)  # that each tag has been seen under
        self._tags = defaultdict[object, set[str]](set)  # that each key has been seen with
        self._joined: dict[object, set[object]] = {}  # the labels that have become one row's
        self._late_tags: set[object] = set()  # of rows that had none at first, and may have been renumbered then
        self._rows: dict[Row, None] = {}  # all that have been seen, in order
        self._alike: dict[Row, list[Row]] = {}
        self._labels: dict[Row, frozenset[object]] = {}

    def see(self, row: Row) -> None:
        if row in self._rows:
            return
        self._rows[row] = None
        if row.tag is not None:
            self._keys[row.tag].add(self._key(row))
            self._tags[self._key(row)].add(row.tag)
        self._alike, self._labels = {}, {}

    def join(self, *rows: Row) -> None:
        """Record that some rows have become one, for example through REPLACE."""
        labels = {each.tag or self._key(each) for each in rows}
        if not labels <= self._joined.get(next(iter(labels)), set()):
            labels = labels.union(*(self._joined.get(each, ()) for each in labels))
            self._joined |= dict.fromkeys(labels, labels)
            self._alike, self._labels = {}, {}

    def replace(self, old: Row, new: Row) -> None:
        """Record that a REPLACE has given a numbered row another tag."""
        self.join(old, new)
        if old.tag is None or old.tag in self._late_tags:
            self._late_tags.add(new.tag)
            self._alike, self._labels = {}, {}

    def under(self, row: Row) -> list[Row]:
        """Return a row, and the row with each other tag that its key has had."""
        return [row, *(row._replace(tag=tag) for tag in self._tags[self._key(row)])]

    def alike(self, row: Row) -> list[Row]:
        """Return the rows that may be this one."""
        if row not in self._alike:
            self._alike[row] = [each for each in self._rows if each.table == row.table and self.may_be(row, each)]
        return self._alike[row]

    def may_be(self, one: Row, other: Row) -> bool:
        return not self._labels_of(one).isdisjoint(self._labels_of(other))

    def share_a_moved_row(self, one: Row, other: Row) -> bool:
        """Return whether one row has had both text keys. Its children follow it, whichever insert they had seen."""
        has_text_key = one.table == other.table and self._schema.has_text_key(one.table)
        return has_text_key and not self._tags_under(one).isdisjoint(self._tags_under(other))

    def join_moved(self, row: Row) -> None:
        """Record that the edits under a text key have followed its row to the keys that it has moved to."""
        keys = {each._replace(tag=None) for each in self._rows if self.share_a_moved_row(row, each)}
        self.join(row._replace(tag=None), *keys)

    def _tags_under(self, row: Row) -> set[str]:
        """Return the tags seen under a row's key, and under the keys that a row without a tag has moved between."""
        key = self._key(row)
        return {tag for each in self._joined.get(key, {key}) for tag in self._tags[each]}

    def _labels_of(self, row: Row) -> frozenset[object]:
        if row not in self._labels:
            key = self._key(row)
            if row.tag is None:  # it may be a duplicate, or an edit that has arrived before its row's insert
                found = {row.table, key, *self._tags[key]}
            elif self._schema.is_numbered(row.table):
                found = {row.tag, row.table} if row.tag in self._late_tags else {row.tag}
            else:  # rows with one key are one row, whichever tag wins
                found = {row.tag, key, *self._keys[row.tag]}
            self._labels[row] = frozenset(found.union(*(self._joined.get(each, ()) for each in found)))
        return self._labels[row]

    def _key(self, row: Row) -> tuple[object, ...]:
        tables = self._schema.parents["j"].values() if row.table == "j" else [row.table]
        return row.table, *map(self._schema.folded, tables, row.key)


def row_of(table: str, values: Mapping[str, Any]) -> Row:
    return Row(table, key_of(values), values.get("tag"))


def key_of(values: Mapping[str, Any]) -> tuple[Any, ...]:
    return (values["id"],) if "id" in values else (values["x"], values["y"])
