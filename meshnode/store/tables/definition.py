"""Describe the SQLite tables to which events are applied (protocol §5)."""

from collections.abc import Iterable, Mapping
from typing import Any

import msgspec

from meshnode.model.event import Cell, Event, KeyValue
from meshnode.model.origin_keys import ORIGIN, is_forged
from meshnode.model.schema_records import MergeRule
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.affinity import Affinity, key_survives, strict_accepts
from meshnode.store.tables.renames import with_current_names


def quote(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


class Column(msgspec.Struct, frozen=True):
    name: str
    declared: str
    affinity: Affinity
    strict: str | None  # the STRICT type; None in an ordinary table
    not_null: bool
    shows_default: bool  # NOT NULL with a default, which SQL shows while the column is unmaterialized
    default: str | None = None  # the DEFAULT expression
    former_names: tuple[str, ...] = ()


def unwritten_values(tx: Tx, columns: Iterable[Column]) -> dict[str, Any]:
    """Return the value that each column shows until it is written. NOT NULL columns without a default are left out."""
    return {
        each.name: tx.execute(f"SELECT {each.default}").fetchone()[0] if each.shows_default else None
        for each in columns
        if each.shows_default or not each.not_null
    }


class ReplicatedTable(msgspec.Struct, frozen=True):
    """A registered table that events can be written to. Names match byte for byte."""

    no: int
    text: str  # the table's name
    quoted: str  # the name as SQL needs it
    key: tuple[Column, ...]  # in primary key order
    columns: dict[str, Column]  # non-key columns, in table order
    rowid_key: bool  # the key is an alias of the rowid
    strict: bool
    has_triggers: bool
    key_names: frozenset[str] = frozenset()
    shows_defaults: tuple[str, ...] = ()  # the columns with `shows_default`
    has_token: bool = False  # the key is an id and a birth token (protocol §5.10)
    aliases: dict[str, str] = {}  # the columns that other names in events stand for
    merge_rules: dict[str, MergeRule] = {}  # of the columns that have one

    @property
    def has_origin(self) -> bool:
        """Whether each row can be written only by the site that its key names (protocol §5.11)."""
        return ORIGIN in self.key_names

    @property
    def key_condition(self) -> str:
        """The SQL condition that finds a row. Its parameters are the key's values."""
        return " AND ".join(f"{quote(column.name)} = ?" for column in self.key)

    @property
    def select_by_key(self) -> str:
        """The query for a row's `columns`, by `key_condition`."""
        return self.select_columns(self.columns)

    def select_columns(self, columns: Iterable[str]) -> str:
        names = ", ".join(map(quote, columns)) or "1"  # a table may have only key columns
        return f"SELECT {names} FROM {self.quoted} WHERE {self.key_condition}"  # noqa: S608

    def current_name(self, name: str) -> str:
        """Return the name that a column has now, given any of its names."""
        return self.aliases.get(name, name)

    @property
    def merged_columns(self) -> set[str]:
        """The columns whose concurrent edits are combined."""
        return {name for name, rule in self.merge_rules.items() if rule is not MergeRule.LATEST}

    @property
    def listed_columns(self) -> set[str]:
        """The columns that can have conflicts. Under the rule `latest`, the newer write wins without one."""
        return {name for name in self.columns if self.merge_rules.get(name) is not MergeRule.LATEST}

    def takes(self, event: Event) -> bool:
        """Return whether a logged event applies to a row: its key fits, and its author may write that key.

        An older release may have logged a write to a row that belongs to another origin (protocol §5.11).
        """
        return event.key is not None and self.resolves(event.key) and not is_forged(event)

    def resolves(self, key: Mapping[str, KeyValue]) -> bool:
        """Return whether `key` has exactly the key columns, with values that they store unchanged (SSP/1 §13.6)."""
        if key.keys() != self.key_names:
            return False
        for column in self.key:
            value = key[column.name]
            if type(value) is str and column.affinity is Affinity.TEXT:
                continue  # the common case
            if not key_survives(value, column.affinity, strict=column.strict, rowid=self.rowid_key):
                return False
        return True

    def accepts(self, name: str, value: Cell) -> bool:
        """Return whether the column exists and can store the value."""
        column = self.columns.get(name)
        return column is not None and (column.strict is None or strict_accepts(value, column.strict))

    def accepted(self, columns: Mapping[str, Cell]) -> Mapping[str, Cell]:
        """Return the payload columns that the table accepts, under their current names (SSP/1 §13.6)."""
        if not self.strict and columns.keys() <= self.columns.keys():
            return columns  # the common case: no type can be refused, and no name is unknown or former
        current = with_current_names(columns, self.aliases)
        return {name: value for name, value in current.items() if self.accepts(name, value)}
