"""Look up the rows that others refer to. A page of rows takes two statements for each table instead of one each."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

from meshnode.app_files.adoption.state import base_rows, references
from meshnode.app_files.adoption.state.base_rows import BaseRow, Role
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import Reference, Values
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.pending_rows import by_table

type FindParent = Callable[[Reference, Mapping[str, Any]], BaseRow | None]
"""A function like `Workspace.shown_parent`."""


def holders(tx: Tx, table_no: int, claims: Sequence[bytes]) -> Iterator[tuple[bytes, BaseRow]]:
    """Yield each of these claims that a shown row has, with that row."""
    keys = sorted({key for _, key in base_rows.linked_to_any(tx, table_no, claims, Role.HOLDER, Role.HOLDER)})
    wanted = set(claims)
    for _, base in base_rows.stream(tx, table_no, keys):
        yield from ((claim, base) for claim in base.claims if claim in wanted)


def referable(table: BoundTable, base: BaseRow) -> Values:
    """Return only the cells of a row that a reference can name, because the others may be large."""
    own = base.mesh_row
    return {name: own.get(name) for name in (*table.key_names, *table.app.claimed)}


class ShownParents:
    """The holders of some claims, each given with its table's number. `otherwise` finds all other parents."""

    def __init__(self, workspace: Workspace, claims: Iterable[tuple[int, bytes]], otherwise: FindParent) -> None:
        self._workspace, self._otherwise = workspace, otherwise
        self._loaded: dict[tuple[int, bytes], BaseRow | None] = {}  # None also means that it is not known
        for table_no, wanted in by_table({each for each in claims if each[0] in workspace.tables}).items():
            for claim, base in holders(workspace.tx, table_no, wanted):
                is_shared = (table_no, claim) in self._loaded
                self._loaded[table_no, claim] = None if is_shared else self._as_parent(table_no, base)
        self._table_nos = {table_no for table_no, _ in self._loaded}

    def find(self, reference: Reference, view: Mapping[str, Any]) -> BaseRow | None:
        """Like `Workspace.shown_parent`, but the result may have only what a reference to it needs."""
        if (claim := reference.claim(view)) is None:
            return None
        return self._loaded.get((self._workspace.parent_table(reference).no, claim)) or self._otherwise(reference, view)

    def follow(self, table_no: int, before: BaseRow | None, after: BaseRow | None) -> None:
        """Forget what a change to a base row has outdated."""
        if table_no not in self._table_nos:
            return
        claims = ((table_no, claim) for base in (before, after) if base for claim in base.claims)
        known = [each for each in claims if each in self._loaded]
        if known and not (before and after and self._as_parent(table_no, before) == self._as_parent(table_no, after)):
            self._loaded.update(dict.fromkeys(known))

    def _as_parent(self, table_no: int, base: BaseRow) -> BaseRow:
        values = referable(self._workspace.tables[table_no], base)
        return BaseRow(values, base.claims, hidden=base.hidden, mapped=base.mapped, disturbed=base.disturbed)


def reference_cells(workspace: Workspace, table: BoundTable, file_row: Values) -> Values:
    """Return the cells that name the parents of a row of the file, whose ids may pass to other rows later."""
    own, cells = workspace.in_mesh(table, file_row), dict[str, bytes | None]()
    for reference in table.app.references:
        parent = workspace.shown_parent(reference, file_row)
        token = references.DANGLING if parent is None else workspace.token_of(reference, parent)
        cells[reference.cell] = references.encode(reference, own, token)
    return cells
