"""Explain a clash of two rows over one UNIQUE value, and share the user's choice between them.

The row that loses stays in the store, so every file still finds the clash. The choice is therefore published in the
table's definition, which outlives compaction, and in which earlier releases ignore it. The choices between two rows are
numbered, so that a change of mind can be told from opposite choices by devices that had not synced.
"""

import re
from collections.abc import Iterator
from typing import Any, Final

from msgspec.structs import replace

from meshnode.app_files.adoption.state import base_rows, file_conflicts, store_rows
from meshnode.app_files.adoption.state.base_rows import BaseRow, Hidden, Role
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.store_rows import StoreRow
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import Unique, Values, differing
from meshnode.codec.digest import blake3_256
from meshnode.engine.apply.local_writes import may_write
from meshnode.engine.schema.publishing import publish
from meshnode.model.hlc import Rank
from meshnode.store.tables import whole_rows
from meshnode.store.tables.pending_rows import RowId
from meshnode.tables.definitions.mesh_schema import CHOICE, Choice

_HASH_BYTES: Final = 6
_LAST_NUMBER: Final = 2**16 - 1
_VARIANTS: Final = 1000  # tried per column
_LARGEST: Final = 2**63 - 1
_CHOICES_KEPT: Final = 4096  # a definition's size is limited; a device remembers the choices that it has applied


def leave_hidden(workspace: Workspace, row: RowId, rival: bytes) -> None:
    """Publish that the user wants a row's rival to be shown instead. A reader's choice stays on its device."""
    table, version = workspace.tables[row.table_no], version_of(workspace, row)
    own = workspace.mesh.table(table.schema, table.name).by_site.get(workspace.context.site)
    if own is not None and own.file is not None and version is not None and may_write(workspace.context):
        last = max(_last_number(workspace, row, rival), _last_number(workspace, RowId(row.table_no, rival), row.key))
        choice = CHOICE.pack(_hash(row.key, rival), min(last + 1, _LAST_NUMBER), version)
        file = replace(own.file, choices=(*own.file.choices, choice)[-_CHOICES_KEPT:])
        publish(workspace.context, workspace.tx, replace(own, file=file))


def is_left_hidden(workspace: Workspace, row: RowId, rival: bytes) -> bool:
    """Return whether a user has chosen the rival, having seen every value of the hidden row."""
    return any(each.version == version_of(workspace, row) for each in _choices(workspace, row, rival))


def preferred_rivals(workspace: Workspace, row: RowId, base: BaseRow) -> list[bytes]:
    """Return the rivals that users have chosen over a hidden row. Each could keep it hidden without a conflict."""
    rivals = base_rows.linked_to_any(workspace.tx, row.table_no, base.claims, Role.HOLDER, Role.RIVAL)
    keys = [each.key for each in rivals if is_left_hidden(workspace, row, each.key)]
    chosen = base_rows.load(workspace.tx, row.table_no, keys)
    return sorted(key for key, each in chosen.items() if each.hidden in (Hidden.NO, Hidden.UNIQUE))


def is_disputed(workspace: Workspace, row: RowId, base: BaseRow | None) -> bool:
    """Return whether a user has chosen a hidden row over its rival, and no later choice has overruled that."""
    if base is None or base.hidden is not Hidden.UNIQUE or base.rival is None:
        return False
    # Opposite choices with equal numbers were made without knowing of each other, so neither overrules the other.
    in_favor = _last_number(workspace, RowId(row.table_no, base.rival), row.key)
    return in_favor > 0 and in_favor >= _last_number(workspace, row, base.rival)


def rows_with_new_choice(workspace: Workspace) -> Iterator[RowId]:
    """Yield the hidden rows whose conflict the members' choices may close, or open again."""
    for table in workspace.tables.values():
        if not workspace.mesh.table(table.schema, table.name).choices:
            continue
        is_resolved = file_conflicts.hidden_keys(workspace.tx, table.no)
        for key, base in base_rows.load(workspace.tx, table.no, sorted(is_resolved)).items():
            row = RowId(table.no, key)
            # A choice of the rival may close an open conflict, and a choice of the hidden row may reopen a closed one.
            if is_disputed(workspace, row, base) if is_resolved[key] else _choices(workspace, row, base.rival or b""):
                yield row


def _choices(workspace: Workspace, row: RowId, rival: bytes) -> list[Choice]:
    """Return the choices of a rival over a row, by devices that were allowed to write when they published them."""
    table, refusal = workspace.tables[row.table_no], workspace.context.membership.judge
    defined = workspace.mesh.table(table.schema, table.name)
    published = defined.choices.get(_hash(row.key, rival), ())
    return [each for each in published if refusal(each.site, defined.by_site[each.site].issued) is None]


def _last_number(workspace: Workspace, row: RowId, rival: bytes) -> int:
    return max((each.number for each in _choices(workspace, row, rival)), default=0)


def version_of(workspace: Workspace, row: RowId) -> bytes | None:
    """Identify a hidden row's version, so that a further write reopens the conflict, even one of equal values."""
    table = workspace.tables[row.table_no]
    if (stored := store_rows.load(workspace.tx, table, row.key)) is None:
        return None
    # An edit that the user has not seen can be earlier than the row's latest write.
    ranks = {stored.latest, *(rank for name, rank in stored.state.columns.items() if name in table.app.columns)}
    return _hash(*sorted(ranks))


def _hash(*parts: bytes) -> bytes:
    return blake3_256(b"".join(parts))[:_HASH_BYTES]


def claim_rank(workspace: Workspace, row: RowId, stored: StoreRow) -> Rank:
    """Return the rank of the last event that changed a row's unique values.

    Resolving a clash writes the same values again, which does not count.
    """
    claimed = workspace.tables[row.table_no].app.claimed
    rank = None
    values: Values = {}
    for event in whole_rows.history(workspace.tx, *row):
        cells = {name: value for name, value in (event.columns or {}).items() if name in claimed}
        if event.columns is not None and (rank is None or differing(cells, values, cells)):
            rank = event.rank
        values.update(cells)
    return rank or stored.newest(claimed)  # the events may have left the log


def clashing_columns(workspace: Workspace, table: BoundTable, base: BaseRow) -> tuple[str, ...]:
    """Return the columns of the indexes in which a hidden row equals its rival."""
    rival = None if base.rival is None else base_rows.get(workspace.tx, RowId(table.no, base.rival))
    shared = (each for each in table.app.uniques if rival and each.claim_in(base.claims) in rival.claims)
    return tuple(dict.fromkeys(name for each in shared for name in _columns(table, each)))


def free_values(workspace: Workspace, row: RowId) -> Values:
    """Return the cells with which a hidden row could be shown beside its rivals, or none if no variant fits."""
    table = workspace.tables[row.table_no]
    base = base_rows.get(workspace.tx, row)
    cells: Values = {}
    if base is None:
        return {}
    # Another key or reference would make it another row.
    fixed = {*table.app.key_names, *(name for each in table.app.references for name in each.columns)}

    def fits(unique: Unique, change: Values) -> bool:
        """Return whether the changed row is valid, and no other row has or wants its value in this index."""
        values = {**base.file_row, **cells, **change}
        claim = unique.claim_in(table.checks.claims(values))
        rows = base_rows.linked_to_any(workspace.tx, table.no, [claim], Role.HOLDER, Role.RIVAL) if claim else ()
        return {*rows} <= {row} and not table.checks.problem(values)

    for unique in table.app.uniques:
        if not fits(unique, {}):
            names = [name for name in reversed(_columns(table, unique)) if name not in fixed]
            names.sort(key=lambda name: not isinstance(base.file_row.get(name), str))  # try text first
            variants = ({name: each} for name in names for each in _variants(base.file_row.get(name)))
            if (found := next((each for each in variants if fits(unique, each)), None)) is None:
                return {}
            cells.update(found)
    return cells


def _columns(table: BoundTable, unique: Unique) -> tuple[str, ...]:
    words = set(re.findall(r"\w+", " ".join(unique.terms).lower()))
    return unique.columns or tuple(name for name in table.app.names if name.lower() in words)


def _variants(value: Any) -> Iterator[Any]:
    """Yield replacements for a value that is taken: "Work (2)", "Work (3)" and so on, or the following integers."""
    if type(value) is str:
        yield from (f"{value} ({number})" for number in range(2, _VARIANTS))
    elif type(value) is int:
        yield from range(value + 1, min(value + _VARIANTS, _LARGEST))
