"""Find the columns of a table in which two equal changes are a conflict (`merge/counts.py`).

Those are all but references, columns with a merge rule, and *flags*. A flag is declared BOOLEAN, or no trigger keeps it
and it holds only 0, 1 and null. Finding that out scans the table, so the answer is stored. It changes at most once,
when an event gives a flag another value.
"""

from collections.abc import Iterable, Mapping
from functools import cached_property
from typing import Final

import msgspec

from meshnode.merge.counts import CountedColumn, is_flag_value, may_count
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.event import Cell, Event
from meshnode.model.hlc import Rank, hlc_of_rank
from meshnode.model.schema_records import Published, TableDefinition, VersionChange
from meshnode.model.tokens import is_reference_of
from meshnode.store.log import schema_records
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableNumbers
from meshnode.store.tables.definition import ReplicatedTable, quote, unwritten_values

_FLAGS: Final = "flag_columns_{}"  # meta key, per table number: whether each scanned column is a flag
_BOOLEAN: Final = frozenset(("BOOL", "BOOLEAN"))
_decode = msgspec.msgpack.Decoder(dict[str, bool]).decode


class CountedColumns:
    """Answers for one table within one transaction. It reads nothing until it is asked."""

    def __init__(self, tx: Tx, table: ReplicatedTable) -> None:
        self._tx = tx
        self._table = table
        self._columns: dict[str, CountedColumn | None] = {}
        self._arriving: list[Event] | None = None  # set only while events are applied; scans are then stored

    def get(self, name: str) -> CountedColumn | None:
        """Return a column unless its declaration rules out a count. It may still hold only a flag's values."""
        if name not in self._columns:
            self._columns[name] = self._describe(name)
        return self._columns[name]

    def among(self, cells: Mapping[str, Cell]) -> list[str]:
        """Return the columns in which these cells may be counts."""
        return [name for name, value in cells.items() if may_count(value) and self.get(name)]

    def holds_only_flags(self, name: str) -> bool:
        if name not in self._flags:
            query = f"SELECT 1 FROM {self._table.quoted} WHERE {quote(name)} NOT IN (0, 1) LIMIT 1"  # noqa: S608
            self._flags[name] = not (self._is_count_arriving(name) or self._tx.execute(query).fetchall())
            self._store_flags()
        return self._flags[name]

    def note_arriving(self, events: Iterable[Event]) -> bool:
        """Take account of events that the table has yet to show. Return whether one gives a flag another value."""
        self._arriving = list(events)
        ended = [name for name, is_flag in self._flags.items() if is_flag and self._is_count_arriving(name)]
        if ended:
            self._flags.update(dict.fromkeys(ended, False))
            self._store_flags()
        return bool(ended)

    def is_migrated(self, rank: Rank) -> bool:
        """Return whether an event was captured together with a migration of its author's file."""
        hlc = hlc_of_rank(rank)
        changes = reversed(self._version_changes.get(rank[SITE_OF_RANK], ()))
        change = next((each for each in changes if each.after < hlc), None)
        return change is not None and change.migrated and hlc.physical <= change.until_ms

    def _describe(self, name: str) -> CountedColumn | None:
        column = self._table.columns.get(name)
        if column is None or name in self._table.merge_rules or self._is_reference(name):
            return None
        published = [each for _, table in self._definitions for each in table.columns if each.name == name]
        types = {column.declared.upper(), *(each.type.upper() for each in published)}
        if types & _BOOLEAN:
            return None
        defaults = [each.default for each in published if each.default is not None]
        default = defaults[0] if defaults else unwritten_values(self._tx, [column]).get(name)
        return CountedColumn(name, any(each.by_trigger for each in published), default)

    def _is_reference(self, name: str) -> bool:
        keys = (key for _, table in self._definitions if table.file for key in table.file.references)
        return any(name in key.columns for key in keys) or any(is_reference_of(x, [name]) for x in self._table.columns)

    def _is_count_arriving(self, name: str) -> bool:
        return not all(is_flag_value(each.columns.get(name)) for each in self._arriving or () if each.columns)

    def _store_flags(self) -> None:
        if self._arriving is not None:
            meta.write(self._tx, _FLAGS.format(self._table.no), msgspec.msgpack.encode(self._flags))

    @cached_property
    def _flags(self) -> dict[str, bool]:
        stored = meta.read(self._tx, _FLAGS.format(self._table.no))
        try:
            return {} if stored is None else _decode(stored)
        except msgspec.DecodeError, TypeError, UnicodeDecodeError:
            return {}  # the columns are scanned again

    @cached_property
    def _definitions(self) -> list[Published[TableDefinition]]:
        entry = TableNumbers().numbered(self._tx, self._table.no)
        return schema_records.signed_definitions_of(self._tx, entry.schema, entry.name)

    @cached_property
    def _version_changes(self) -> dict[bytes, list[VersionChange]]:
        """The version changes of the file in which each member has the table, oldest first."""
        files = {(site, table.file.file) for site, table in self._definitions if table.file}
        by_site: dict[bytes, list[VersionChange]] = {}
        for site, change in schema_records.version_changes(self._tx) if files else ():
            if (site, change.file) in files:
                by_site.setdefault(site, []).append(change)
        return by_site
