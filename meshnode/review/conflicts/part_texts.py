"""Describe the versions of a row's parts for a person. This module does not load the engine."""

from collections.abc import Iterator, Sequence

from meshnode.api.views.common import Values
from meshnode.engine.conflicts.records import Conflict
from meshnode.model.conflict import same_value
from meshnode.model.hlc import Rank
from meshnode.model.tokens import without_internal
from meshnode.review.conflicts.causes import Causes
from meshnode.store.tables import part_lists
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.queries import key_of


def describe(causes: Causes, entry: Conflict, ranks: Sequence[Rank]) -> list[str]:
    """Describe the version at each rank, with a line for each part. Columns that are equal in all are left out."""
    versions = [dict(_parts(causes, entry, rank)) for rank in ranks]
    every = [cells for version in versions for cells in version.values()]
    names = dict.fromkeys(name for cells in every for name in without_internal(cells))
    varying = [name for name in names if not all(same_value(x.get(name), every[0].get(name)) for x in every)]
    lines = ([_line(causes, row, cells, varying) for row, cells in version.items()] for version in versions)
    parents = [without_internal(part_lists.cells_in_version(causes.tx, entry.row, rank) or {}) for rank in ranks]
    totals = (_totals(causes, entry.row, each, parents) for each in parents)
    return ["\n".join([*(each or ["none"]), *more]) for each, more in zip(lines, totals, strict=True)]


def _totals(causes: Causes, parent: RowId, cells: Values, versions: Sequence[Values]) -> Iterator[str]:
    """Yield a line for each of the parent's numbers in which the versions differ."""
    for name, value in cells.items():
        if isinstance(value, int | float) and any(each.get(name, value) != value for each in versions):
            yield f"{causes.column(parent, name)} {value}"


def _parts(causes: Causes, entry: Conflict, rank: Rank) -> Iterator[tuple[RowId, Values]]:
    for row in part_lists.rows_in(causes.tx, entry.column or "", rank):
        yield row, causes.values(row) | (part_lists.cells_in_version(causes.tx, row, rank) or {})


def _line(causes: Causes, row: RowId, cells: Values, varying: Sequence[str]) -> str:
    parents, table = causes.parent_names(row, cells), causes.table(row)
    readable = (name for name in varying if name in parents or causes.labels.shows(table, name))
    # A key of one column is only an id, whereas a longer one may be all that a part has.
    ids = key.keys() if len(key := without_internal(key_of(row.key))) == 1 else ()
    named = (name for name in readable if cells.get(name) is not None and (name in parents or name not in ids))
    facts = [f"{causes.column(row, name)} {causes.value_text(row, name, cells[name]) or '…'}" for name in named]
    return ", ".join(facts) or causes.name_with(row, cells)
