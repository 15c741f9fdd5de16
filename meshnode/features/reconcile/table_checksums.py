"""Summarize what this device's tables and adopted files show, and compare that with a peer's summary (profile §26).

A *shape* is a hash of a definition, and only checksums of the same shape are compared.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import NamedTuple

from meshnode.codec.digest import blake3_256
from meshnode.features.adoption.migrations.report import version_differences
from meshnode.features.reconcile.table_negotiation import ReplicatedTables, key_shape
from meshnode.limits import COMPARED_COLUMNS, COMPARED_TABLES
from meshnode.model.hlc import ZERO
from meshnode.model.scope import Scope
from meshnode.store.log import history_gaps, schema_records
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import adopted_files, queries, row_checksums
from meshnode.store.tables.adopted_files import AdoptedFile
from meshnode.store.tables.definition import Column, ReplicatedTable
from meshnode.wire.comparison import Checksum, TableChecksums, shape_digest


class Comparable(NamedTuple):
    """The checksums of a table that two devices can compare."""

    rows: int
    columns: tuple[int, ...]
    hidden: int


class ChecksumDifference(NamedTuple):
    """How a table differs between two devices. It stays the same while both apply the same writes."""

    rows: int
    columns: tuple[int, ...]
    hidden: int

    @property
    def in_store(self) -> bool:
        """Whether the stores differ, and not only the rows that the files hide."""
        return bool(self.rows or self.columns)


def compared_tables(tx: Tx, offered: Scope) -> list[tuple[TableEntry, ReplicatedTable]]:
    """Return the usable tables that replicate in full with a peer whose scope is `offered`, up to a frame's limits."""
    replicated, columns = ReplicatedTables(tx, offered), 0
    tables: list[tuple[TableEntry, ReplicatedTable]] = []
    for entry, table in queries.registered_tables(tx):
        # A string in place of a table is the reason why it cannot be used.
        if not isinstance(table, str) and replicated.is_fully_replicated(entry):
            columns += len(table.columns)
            if columns > COMPARED_COLUMNS or len(tables) == COMPARED_TABLES:
                break
            tables.append((entry, table))
    return tables


def summarize(tx: Tx, offered: Scope, stale_files: Collection[int]) -> tuple[TableChecksums, ...]:
    """Return the checksums of the compared tables. `stale_files` has the numbers of the files that are not current."""
    tables = compared_tables(tx, offered)
    file_of = dict(tx.execute("SELECT table_no, file_no FROM meshnode_file_tables").fetchall())
    # A table is erased if `forget` or `evict --all` has removed current values, so it may differ on purpose.
    not_erased = {table.no: entry for entry, table in tables if not _is_erased(tx, entry)}
    file_shapes = {
        file.no: _file_shape(tx, file, [not_erased.get(no) for no in file_of if file_of[no] == file.no])
        for file in adopted_files.read_all(tx)
    }
    summaries = []
    for entry, table in tables:
        stored = row_checksums.read(tx, table.no)
        file_shape = file_shapes.get(file_of.get(table.no, 0))  # also None if the table is in no adopted file
        columns = (Checksum(_column_shape(each), stored.columns.get(name, 0)) for name, each in table.columns.items())
        summaries.append(
            TableChecksums(
                entry.schema,
                entry.name,
                rows=Checksum(key_shape(table), stored.rows),
                columns=tuple(columns),
                hidden=None if file_shape is None else Checksum(file_shape, _hidden_checksum(tx, table.no)),
                current=file_of.get(table.no) not in stale_files,
                erased=table.no not in not_erased,
                has_horizon=entry.horizon != ZERO,
            )
        )
    return tuple(summaries)


def comparable(own: TableChecksums, other: TableChecksums) -> Comparable:
    """Return one device's checksums of the parts that the other device defines alike."""
    shapes = {shape for shape, _ in other.columns}
    columns = tuple(value for shape, value in sorted(dict(own.columns).items()) if shape in shapes)
    # `hidden` is the checksum of the rows that a device's adopted file hides, so it counts only if both have one.
    if own.hidden is not None and other.hidden is not None and own.hidden.shape == other.hidden.shape:
        return Comparable(own.rows.value, columns, own.hidden.value)
    return Comparable(own.rows.value, columns, 0)


def difference(ours: TableChecksums, theirs: TableChecksums) -> ChecksumDifference | None:
    """Compare the parts of a table that both devices define alike. Return None if they are equal."""
    if ours.rows.shape != theirs.rows.shape:  # with different primary keys, nothing can be compared
        return None
    here, there = comparable(ours, theirs), comparable(theirs, ours)
    # A write that both sides apply cancels out in the XOR, so the same difference can be recognized again.
    columns = tuple(one ^ other for one, other in zip(here.columns, there.columns, strict=False) if one != other)
    found = ChecksumDifference(here.rows ^ there.rows, columns, here.hidden ^ there.hidden)
    return found if any(found) else None


def _is_erased(tx: Tx, entry: TableEntry) -> bool:
    """Return whether a user has removed current values on purpose, here or on a member that had yet to send them."""
    return entry.forgotten or any(gap.reason == history_gaps.EVICTED_ALL for gap in history_gaps.of_table(tx, entry))


def _column_shape(column: Column) -> bytes:
    """Hash a column's definition. Two devices compare a column's values only if this is equal."""
    return shape_digest([column.name, column.affinity.value, column.strict, sorted(column.former_names)])


def _file_shape(tx: Tx, file: AdoptedFile, tables: Sequence[TableEntry | None]) -> bytes | None:
    """Hash an adopted file's NOT NULL, UNIQUE and foreign key constraints, which decide the rows that it hides.

    Return None if two devices may hide different rows despite equal constraints: a table is not compared or has erased
    rows (None in `tables`), its definition is unknown, or the application's versions differ.
    """
    site = meta.read_bytes(tx, meta.SITE)
    described: dict[str, object] = {}
    for entry in tables:
        defined = entry and schema_records.definition_by(tx, site, entry.schema, entry.name)
        if not defined or defined.file is None:
            return None
        columns = sorted([each.name, each.not_null] for each in defined.columns)
        references = [
            [[*each.columns], each.parent, [*each.parent_columns], each.on_delete] for each in defined.file.references
        ]
        described[defined.table] = [columns, sorted(map(list, defined.file.uniques)), sorted(references)]
    if file.state.waiting or version_differences(tx, file):  # `waiting` tables need the file to be migrated
        return None
    return shape_digest([described])


def _hidden_checksum(tx: Tx, table_no: int) -> int:
    """XOR the hashed keys of a table's hidden rows."""
    checksum = 0
    # A file's conflict is `active` while its row is hidden or invalid.
    sql = (
        "SELECT DISTINCT key FROM meshnode_conflicts INDEXED BY meshnode_conflicts_active WHERE active AND table_no = ?"
    )
    for (key,) in tx.execute(sql, (table_no,)):
        checksum ^= int.from_bytes(blake3_256(key)[:8])
    return checksum
