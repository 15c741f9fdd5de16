"""Decide again which rows an adopted file shows after a change, loading only the rows that it can affect.

The result is what `visibility.decide` gives for all rows, but it is given only a *region* of each group of tables. A
verdict depends on a row's parents and rivals, so the region is complete once it has, for each of its rows:

- every row that has or had one of the same unique values;
- every parent in the group that is hidden or disturbed, because its old verdict may rest on this very row;
- every child in the group, if the row is disturbed or its children would see a difference.

All other parents are shown whatever happens in the region, and are passed as settled. Only deciding a region shows
which children it needs, so it grows until it is complete. Each time it takes their descendants too, up to twice its
size, which keeps a long chain from being decided once for each of its rows.

A row is *disturbed* if a clash hid it, or its key was mapped, at some point while it was last decided.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import lru_cache
from typing import NamedTuple

from msgspec.structs import replace

from meshnode.app_files.adoption.row_identity.parents import parent_key
from meshnode.app_files.adoption.showing import leftovers, visibility
from meshnode.app_files.adoption.showing.visibility import World
from meshnode.app_files.adoption.state import base_rows, references
from meshnode.app_files.adoption.state.base_rows import BaseRow, Hidden, Role, Verdict
from meshnode.app_files.adoption.state.shown_parents import referable
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import Reference, differing
from meshnode.store.tables import row_states
from meshnode.store.tables.pending_rows import RowId, by_table
from meshnode.store.tables.queries import key_of


class Change(NamedTuple):
    """A row's stored base, and the one to decide."""

    old: BaseRow | None
    new: BaseRow | None


class AffectedRows:
    """Decides the rows of one checkout, in one or more steps, and stores their base.

    Only a row without a conflict keeps its deferred values, because repairs and conflicts need their content.
    The caller releases the large values that the rows no longer have.
    """

    def __init__(self, workspace: Workspace) -> None:
        self.before: dict[RowId, BaseRow | None] = {}  # each decided row's base before this checkout
        self.after: dict[RowId, BaseRow | None] = {}  # and after it; None if the row is gone
        self.verdicts: dict[RowId, Verdict] = {}  # of the rows that have a base now
        self._workspace = workspace

    def update(self, changes: Mapping[RowId, Change]) -> list[RowId]:
        """Decide these rows and all that depend on them, and return those whose verdicts are new."""
        workspace = self._workspace
        parent_tables = tuple(
            (table_no, frozenset(workspace.parent_table(each).no for each in table.app.references))
            for table_no, table in workspace.tables.items()
        )
        decided = []
        to_decide = by_table(changes)
        for group in _groups(parent_tables):  # parents first, so that a group can add rows to the later ones
            if rows := [RowId(table_no, key) for table_no in group for key in to_decide.get(table_no, ())]:
                region = _Region(workspace, group, changes)
                children = region.decide(rows)
                decided += self._save_region(region, changes)
                for table_no, keys in by_table(children).items():
                    to_decide.setdefault(table_no, []).extend(keys)
        return decided

    def only_adds_rows(self) -> bool:
        """Return whether every row so far is new or has waited for its parent, and is shown with all its parents."""
        is_plain = not any(each.unmet or each.base.hidden or each.base.mapped for each in self.verdicts.values())
        return is_plain and all(each is None or each.hidden is Hidden.ORPHAN for each in self.before.values())

    def _save_region(self, region: _Region, incoming: Collection[RowId]) -> list[RowId]:
        """Save the region's base rows, and return those that the checkout must look at.

        `incoming` has the rows whose change came from the store, rather than from a rival or a parent.
        """
        changed, decided = [], []
        for row, (old, _) in region.rows.items():
            verdict = region.verdicts.get(row)
            if verdict and (verdict.unmet or has_conflict(verdict.base)):
                verdict = verdict._replace(base=verdict.base.loaded())
            new = verdict and verdict.base  # a deleted row has no verdict
            # `!=` alone would take 1 and 1.0 for the same value.
            differs = old != new or bool(old and new and differing(old.values, new.values, new.values))
            if differs:
                changed.append((row, old, new))
            # A row that stays hidden or lacks a parent may need another repair, or another text in its conflict.
            has_problem = verdict and (verdict.unmet or verdict.base.hidden or leftovers.is_parked(verdict.base))
            was_decided_earlier = row in self.after
            if differs or row in incoming or was_decided_earlier or has_problem:
                decided.append(row)
                self.before.setdefault(row, old)
                self.after[row] = new
                if verdict is None:
                    self.verdicts.pop(row, None)
                else:
                    self.verdicts[row] = verdict
        base_rows.replace_all(self._workspace.tx, changed, releases_values=False)
        return decided


def has_conflict(base: BaseRow) -> bool:
    """Return whether a row is hidden, differs from the store's version, or has missed a migration."""
    return bool(base.hidden or base.problem or base.outdated or base.unconverted or leftovers.is_parked(base))


def missing_parents(workspace: Workspace, row: RowId, base: BaseRow) -> list[Reference]:
    """Return the references that keep a row, which need not be stored, from being shown."""
    region = _Region(workspace, frozenset([row.table_no]), {})
    region.load_parents([(row, base)])
    return visibility.decide(region.world({row: replace(base, hidden=Hidden.NO, unsigned=None)}))[row].missing


class _Region:
    """The rows of one group of tables that must be decided together."""

    def __init__(self, workspace: Workspace, group: frozenset[int], changes: Mapping[RowId, Change]) -> None:
        self.rows: dict[RowId, Change] = {}
        self.verdicts: dict[RowId, Verdict] = {}
        self._workspace, self._tx = workspace, workspace.tx
        self._group = group
        self._changes = changes
        self._referred = {
            workspace.parent_table(each).no for table in workspace.tables.values() for each in table.app.references
        }
        self._is_recursive = any(
            workspace.parent_table(each).no in group for no in group for each in workspace.tables[no].app.references
        )
        self._parents: dict[RowId, BaseRow] = {}
        self._rivals_known: set[tuple[int, bytes]] = set()  # the claims whose rivals have been looked up
        self._parents_known: set[tuple[int, bytes]] = set()  # and those whose parents have

    def decide(self, rows: list[RowId]) -> list[RowId]:
        """Decide these rows and those that they affect. Return the affected rows of later groups."""
        is_growing = False
        while True:
            self._add(rows)
            self.verdicts = visibility.decide(self.world({row: new for row, (_, new) in self.rows.items() if new}))
            parents = (row for row in self.rows if row.table_no in self._referred)
            children = self._children(claim for row in parents for claim in self._changed_claims(row))
            rivals = self._rivals((row, verdict.base) for row, verdict in self.verdicts.items())
            if not (rows := self._outside([*rivals, *children])):
                return [row for row in children if row.table_no not in self._group]
            if is_growing:
                rows = self._with_descendants(rows, len(self.rows))
            is_growing = True  # most regions need only one more step

    def world(self, rows: Mapping[RowId, BaseRow]) -> World:
        """Return the input of `visibility.decide` for these rows, whose parents must have been loaded."""
        tables = {table.app.name: table for table in self._workspace.tables.values()}
        settled = {row: base for row, base in self._parents.items() if row not in self.rows and row not in rows}
        return World(tables, self._group, rows, settled, set(self._never_had_parents(rows)), set(self._leftovers(rows)))

    def _add(self, rows: list[RowId]) -> None:
        """Add rows to the region, with their former rivals and those parents whose verdict may change too."""
        while rows := self._outside(rows):
            stored = dict(self._load(row for row in rows if row not in self._changes))
            added = {row: self._changes.get(row) or Change(stored.get(row), stored.get(row)) for row in rows}
            self.rows.update(added)
            parents = self.load_parents((row, new) for row, (_, new) in added.items() if new)
            rows = self._rivals((row, old) for row, (old, _) in added.items() if old)
            rows += self._rivals(self._unmapped(added))
            rows += [row for row, base in parents.items() if base.hidden or base.disturbed]

    def _unmapped(self, rows: Mapping[RowId, Change]) -> Iterator[tuple[RowId, BaseRow]]:
        """Yield the rows that the file has under other keys or references, with their unique values in the mesh.

        Matching may shift ids, so that row 5 becomes 6 while the file still has a row 6. Both must be decided together.
        """
        for row, (old, new) in rows.items():
            if old and new and old.mapped:
                yield row, replace(new, claims=self._workspace.tables[row.table_no].checks.claims(new.mesh_row))

    def _rivals(self, rows: Iterable[tuple[RowId, BaseRow]]) -> list[RowId]:
        """Return the rows that have, want or had one of these rows' unique values. Each value is looked up once."""
        claims = {
            (row.table_no, claim) for row, base in rows for claim in (*base.claims, *base.aliases)
        } - self._rivals_known
        self._rivals_known |= claims
        return self._linked(claims, Role.ALIAS, Role.RIVAL)

    def _children(self, claims: Iterable[tuple[int, bytes]]) -> list[RowId]:
        return self._linked((each for each in claims if each[0] in self._referred), Role.CHILD, Role.CHILD)

    def _with_descendants(self, rows: list[RowId], enough: int) -> list[RowId]:
        """Add whole generations of descendants to some rows, until there are `enough` rows or no more."""
        found = dict.fromkeys(rows)
        while rows and len(found) < enough:
            loaded = self._load(rows)
            claims = ((row.table_no, claim) for row, base in loaded for claim in (*base.claims, *base.aliases))
            rows = [row for row in self._outside(self._children(claims)) if row not in found]
            found.update(dict.fromkeys(rows))
        return list(found)

    def _changed_claims(self, row: RowId) -> Iterator[tuple[int, bytes]]:
        """Yield the claims of a row whose children may need another verdict."""
        old, new = self.rows[row].old, self._new_base(row)
        had, has = ({*base.claims, *base.aliases} if base else set() for base in (old, new))
        changed = had | has if self._concerns_all_children(row) else had ^ has
        # An orphan's conflict names the last delete or write of its parent, whose base may list no claims.
        if new is None or (row in self._changes and new.hidden not in (Hidden.NO, Hidden.DUPLICATE)):
            changed |= self._key_claims(row)
        return ((row.table_no, claim) for claim in changed)

    def _concerns_all_children(self, row: RowId) -> bool:
        """Return whether a row's new verdict matters even to the children that refer to a value which it keeps."""
        old, new = self.rows[row].old, self._new_base(row)
        if old is None or new is None or (old.hidden, old.rival, old.mapped) != (new.hidden, new.rival, new.mapped):
            return True
        # Within one group, the order in which clashes were decided may have shaped the children's verdicts.
        if self._is_recursive and (old.disturbed or new.disturbed):
            return True
        # The children of a duplicate have the values of its survivor.
        return new.hidden is Hidden.DUPLICATE and self._concerns_all_children(RowId(row.table_no, new.rival or b""))

    def _new_base(self, row: RowId) -> BaseRow | None:
        return self.verdicts[row].base if row in self.verdicts else None

    def _key_claims(self, row: RowId) -> set[bytes]:
        table = self._workspace.tables[row.table_no].app
        return set(filter(None, [table.uniques[0].claim(table.key_of(key_of(row.key)))]))

    def load_parents(self, rows: Iterable[tuple[RowId, BaseRow]]) -> dict[RowId, BaseRow]:
        """Load the stored rows that these refer to, and their survivors. Return those that are new."""
        workspace = self._workspace
        claims = {
            each
            for row, base in rows
            for each in workspace.parent_claims(workspace.tables[row.table_no], base.mesh_row)
        }
        parents = self._linked(claims - self._parents_known, Role.ALIAS, Role.RIVAL)
        self._parents_known |= claims
        loaded: dict[RowId, BaseRow] = {}
        while parents := [row for row in parents if row not in self._parents and row not in self.rows]:
            page = {row: self._as_parent(row, base) for row, base in self._load(parents)}
            loaded.update(page)
            self._parents.update(page)
            parents = [
                RowId(row.table_no, base.rival)
                for row, base in page.items()
                if base.hidden is Hidden.DUPLICATE and base.rival
            ]
        return loaded

    def _as_parent(self, row: RowId, base: BaseRow) -> BaseRow:
        return replace(base, values=referable(self._workspace.tables[row.table_no], base), kept={})

    def _never_had_parents(self, rows: Mapping[RowId, BaseRow]) -> Iterator[tuple[RowId, str]]:
        """Yield the row and cell of each undeclared foreign key whose parent never existed, and which so hides nothing.

        An author normally marks a dangling reference, but cannot if it did not know that the column is one.
        """
        workspace = self._workspace
        for row, base in rows.items():
            for reference in workspace.tables[row.table_no].app.references:
                is_undeclared = not reference.on_delete
                if is_undeclared and references.decode(reference, base.mesh_row) is None:  # its author left no mark
                    key = parent_key(workspace, reference, base.mesh_row)
                    if key is None or row_states.get(self._tx, workspace.parent_table(reference).no, key) is None:
                        yield row, reference.cell

    def _leftovers(self, rows: Mapping[RowId, BaseRow]) -> Iterator[tuple[RowId, str]]:
        """Yield the row and cell of each dangling reference to an id that a row has now."""
        for row, base in rows.items():
            for reference in self._workspace.tables[row.table_no].app.references:
                if leftovers.holder(self._workspace, reference, base):
                    yield row, reference.cell

    def _outside(self, rows: Iterable[RowId]) -> list[RowId]:
        return [row for row in dict.fromkeys(rows) if row.table_no in self._group and row not in self.rows]

    def _linked(self, claims: Iterable[tuple[int, bytes]], first: Role, last: Role) -> list[RowId]:
        """Return the file's rows that have a role from `first` to `last` for one of these unique values."""
        pages = by_table(sorted(claims)).items()
        found = (row for no, page in pages for row in base_rows.linked_to_any(self._tx, no, page, first, last))
        return [row for row in dict.fromkeys(found) if row.table_no in self._workspace.tables]

    def _load(self, rows: Iterable[RowId]) -> Iterator[tuple[RowId, BaseRow]]:
        for no, keys in by_table(rows).items():
            yield from ((RowId(no, key), base) for key, base in base_rows.stream(self._tx, no, keys))


@lru_cache(maxsize=16)
def _groups(parents: tuple[tuple[int, frozenset[int]], ...]) -> list[frozenset[int]]:
    """Return the groups of tables that refer to each other, parents first."""
    parents_of, ancestors = dict(parents), dict[int, set[int]]()
    for table in parents_of:
        found, todo = {table}, [table]
        while todo:
            unvisited = parents_of[todo.pop()] - found
            todo += unvisited
            found |= unvisited
        ancestors[table] = found
    # A parent has fewer ancestors than its child, unless each is an ancestor of the other. Those form a group.
    ordered = sorted(ancestors, key=lambda table: len(ancestors[table]))
    return list(dict.fromkeys(frozenset(x for x in ancestors[table] if table in ancestors[x]) for table in ordered))
