"""Decide whether a new column or table continues one that is gone.

A false rename shows one column's values in another, while a missed one only delays an older device's edits until it has
migrated too. So a rename needs one of three kinds of evidence, and anything else is unrelated:

- The user has stated it.
- ALTER TABLE has left its trace in the node's triggers (`app_files/sqlite/setup.py`).
- A sample of rows has values that could hardly agree by chance. That covers migrations which copy the data.

Agreement is weighed in bits, as the negative logarithm of its chance. A value that fills most of a column weighs
nothing, because a migration could have put it there without looking at the old column.
"""

from __future__ import annotations

import math
import sqlite3
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, Final, TypeAlias

from msgspec.structs import replace

from meshnode.app_files.adoption.state import base_rows
from meshnode.app_files.adoption.state.bindings import Binding, BoundTable, register
from meshnode.app_files.adoption.state.session import Session
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import app_file
from meshnode.app_files.sqlite.row_checks import RowChecks
from meshnode.app_files.sqlite.tables import AppTable, Values, same_value
from meshnode.errors import UsageError
from meshnode.model.collations import fold_case
from meshnode.model.formatting import quoted
from meshnode.model.tokens import is_internal, plain_name, without_internal
from meshnode.store.tables.adopted_files import FileOptions
from meshnode.tables.definitions.mesh_schema import MeshSchema

_SAMPLE_ROWS: Final = 64
_COLUMN_BITS: Final = 12  # the evidence that a column's rename needs
_TABLE_BITS: Final = 24  # more, because unrelated tables often start with a row such as (1, 'General')
_AGREEING: Final = 0.9  # the share of rows that must agree for their pattern to count
_WORD_LENGTH: Final = 3
_PHRASE_LENGTH: Final = 24  # longer than a timestamp, which a migration may give to all its rows
_SMALL_NUMBER: Final = 1000
_STOCK_WORDS: Final = frozenset(("true", "false", "yes", "off", "none", "null", "default", "normal", "unknown"))

_Rows: TypeAlias = Sequence[tuple[Values, Values]]  # each row before and after the migration


def sample_rows(session: Session, table_no: int) -> list[Values]:
    """Return some of a table's rows from before the migration, which its base still has."""
    page = session.run(lambda workspace: base_rows.page(workspace.tx, table_no, b"", _SAMPLE_ROWS))
    return [base.file_row for _, base in page if not base.hidden]


def find_columns(
    db: sqlite3.Connection, table: BoundTable, binding: Binding, sample: Sequence[Values], stated: Collection[str]
) -> dict[str, str]:
    """Return the former name of each new column that has one."""
    rows = _pair(db, table.app, sample)
    taken = {*stated, *binding.renamed.values()}
    added = [name for name in binding.added if name not in binding.renamed]
    traced = ((name, binding.traced[name]) for name in added if name in binding.traced)
    renames = {name: former for name, former in traced if former not in taken and not _is_converted(rows, former, name)}
    old_names = {name for old, _ in rows for name in old}
    for name in (each for each in added if each not in renames):
        former = _source(rows, name, old_names)
        is_free = former in binding.dropped and former not in taken and former not in renames.values()
        if former and is_free and _evidence_bits(rows, former, name, table.checks.defaults.get(name)) >= _COLUMN_BITS:
            renames[name] = former
    return renames


def has_rows_of(db: sqlite3.Connection, table: AppTable, sample: Sequence[Values]) -> bool:
    """Return whether a table is a copy of the one that had these rows. Equal keys alone do not show that."""
    rows = _pair(db, table, sample)
    if 2 * len(rows) <= len(sample):  # it lacks half of the keys
        return False
    old_columns = {name for old, _ in rows for name in old}.difference(table.key_names)
    defaults = RowChecks(table).defaults
    # A column that repeats the key is no evidence.
    copied = (
        name for name in table.columns if not any(_count_equal(rows, key, name) == len(rows) for key in table.key_names)
    )
    bits = (
        max((_evidence_bits(rows, former, name, defaults.get(name)) for former in old_columns), default=0)
        for name in copied
    )
    return sum(bits) >= _TABLE_BITS


def _pair(db: sqlite3.Connection, table: AppTable, sample: Iterable[Values]) -> _Rows:
    """Return each sampled row that the table still has, with its present values."""
    return [(without_internal(old), new) for old in sample if (new := app_file.read_row(db, table, table.key_of(old)))]


def _count_equal(rows: _Rows, former: str, name: str) -> int:
    return sum(old.get(former) is not None and same_value(old[former], new[name]) for old, new in rows)


def _source(rows: _Rows, name: str, old_names: Iterable[str]) -> str | None:
    """Return the old column that agrees best with a new one, or None if the values could be from either of two."""
    best = Counter({former: _count_equal(rows, former, name) for former in old_names}).most_common(2)
    return best[0][0] if best and (len(best) == 1 or best[0][1] > best[1][1]) else None


def _is_converted(rows: _Rows, former: str, name: str) -> bool:
    """Return whether the migration also rewrote the column, so that an old value means nothing under the new name."""
    non_null = [(old, new) for old, new in rows if old.get(former) is not None]
    non_zero = [(old, new) for old, new in non_null if old[former]]  # a conversion may well leave zero as it is
    return any(2 * _count_equal(part, former, name) < len(part) for part in (non_null, non_zero))


def _evidence_bits(rows: _Rows, former: str, name: str, default: Any) -> float:
    counts: Mapping[Any, int] = Counter(new[name] for _, new in rows)
    commonest = max(counts, key=counts.__getitem__)
    # A migration may have filled the new column with one constant, so matches of that value prove nothing.
    possible_fillers = (default, commonest) if counts[commonest] > 1 else (default,)
    pairs = [(old[former], new[name]) for old, new in rows if old.get(former) is not None]
    informative = [(old, new) for old, new in pairs if not (same_value(old, new) and new in possible_fillers)]
    matches = [new for old, new in informative if same_value(old, new)]
    bits = 0.0
    # Rare values, such as names, count if most rows match. The others may have been edited since.
    if 2 * len(matches) > len(informative):
        bits += sum(map(_rarity, set(matches)))
    # Which row has which value counts only if nearly all match, because unrelated flags often match too.
    if len(matches) >= _AGREEING * len(informative):
        bits += sum(math.log2(len(rows) / counts[each]) for each in matches)
    return bits


def _rarity(value: Any) -> int:
    """Return the evidence, in bits, that one match of this value gives."""
    if not isinstance(value, str | bytes):
        return _COLUMN_BITS if abs(value) > _SMALL_NUMBER else 0
    if len(value) < _WORD_LENGTH or value.lower() in _STOCK_WORDS:
        return 0
    return _COLUMN_BITS if len(value) < _PHRASE_LENGTH else _TABLE_BITS


def add_former_columns(workspace: Workspace) -> bool:
    """Give the store's tables the columns that members have renamed and this file never had.

    Conflicts are found only in the columns that the store has, and every device must list the same ones. Returns
    whether a column was added.
    """
    context, tx, has_added = workspace.context, workspace.tx, False
    for table in workspace.tables.values():
        if (stored := context.destination(tx, context.tables.numbered(tx, table.no))) is None:
            continue
        taken = set(map(fold_case, (*stored.key_names, *stored.columns)))
        if missed := {old: new for new, old in workspace.reported_renames(table) if fold_case(old) not in taken}:
            register(context, tx, table, missed)
            has_added = True
    return has_added


# --- Stated renames, which may come before or after the migration


class _KnownTables:
    """The tables that the file has or had, or that a member has, under each of their names."""

    def __init__(self, schema: str, tables: Sequence[AppTable], bindings: Iterable[Binding], mesh: MeshSchema) -> None:
        self.in_file = {table.name: table for table in tables}
        self.keys: dict[str, list[str]] = {}
        self.columns: dict[str, set[str]] = {}
        for table in tables:
            self._add(table.name, table.key_names, table.columns)
        for binding in bindings:
            self._add(binding.name, binding.key, (*binding.columns, *binding.once_dropped))
        for (its_schema, replicated), defined in mesh.tables.items():
            for _, definition, file in defined.in_files() if its_schema == schema else ():
                key = [each.name for each in definition.key if not is_internal(each.name)]
                for name in (file.name, plain_name(replicated)):
                    self._add(name, key, (each.name for each in definition.columns))

    def _add(self, table: str, key: Sequence[str], columns: Iterable[str]) -> None:
        self.keys.setdefault(table, list(key))
        self.columns.setdefault(table, set()).update(columns)

    def table_problem(self, old: str, new: str) -> str:
        """Return why the table `old` cannot have been renamed to `new`, or an empty string."""
        if old in self.in_file:  # stated before the migration
            return "the file has both tables" if new in self.in_file else ""
        if new and new not in self.in_file:  # an empty name says that the table was dropped
            return f"the file has no table {quoted(new)} that can sync"
        return "the two tables have different keys" if new and self.keys[old] != self.keys[new] else ""

    def column_problem(self, names: Iterable[str], old: str, new: str) -> str:
        """Return why the column `old` cannot have been renamed to `new`, or an empty string."""
        names = [name for name in names if name in self.columns]
        if not any(old in self.columns[name] for name in names):
            return "it names neither a synced table nor, as TABLE.COLUMN, a column outside such a table's key"
        table = next((self.in_file[name] for name in names if name in self.in_file), None)
        if table is None or not new:
            return ""
        if old in table.columns:  # stated before the migration
            return "the table has both columns" if new in table.names else ""
        return "" if new in table.columns else f"the table has no column {quoted(new)} outside its key"


def add_stated(
    options: FileOptions,
    renames: Mapping[str, str],
    tables: Sequence[AppTable],
    bindings: Iterable[Binding],
    mesh: MeshSchema,
) -> FileOptions:
    """Return the options with more stated renames. `tables` are the file's. Raises UsageError.

    `renames` maps `TABLE` or `TABLE.COLUMN` to its new name, or to "" if it was dropped.
    """
    known = _KnownTables(options.schema, tables, bindings, mesh)
    stated = {**options.stated_renames, **renames}
    pairs = [*stated.items(), *options.renamed.items()]
    for old, new in renames.items():
        table, _, column = old.rpartition(".")
        names = [table, *(name for pair in pairs if table in pair for name in pair)]  # it may be renamed too
        problem = known.table_problem(old, new) if old in known.keys else known.column_problem(names, column, new)
        siblings = (other for other in stated if other != old and other.rpartition(".")[0] == table)
        if new and any(stated[other] == new for other in siblings):
            problem = f"another rename to {quoted(new)} was stated"
        if problem:
            raise UsageError(f"invalid rename {quoted(f'{old}={new}')}: {problem}")
    gone = {old for old, new in renames.items() if new in known.in_file and old not in known.in_file}
    return replace(options, stated_renames=stated, tables=[name for name in options.tables if name not in gone])
