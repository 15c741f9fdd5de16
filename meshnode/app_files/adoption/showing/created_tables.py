"""Keep rows out of a file that lacks a table which they depend on.

Some applications create tables as they run, with no change of version: a user-defined field is a row in a list of
fields, and a table of its own. A file that got only the row would look damaged, and the application might delete the
row on every device.

The author's version changes say which tables were created together with which events, and those changesets wait. That
does not cover tables from before adoption or from an earlier release, so a row that names a missing table waits too.
"""

import re
from collections.abc import Collection, Iterable
from itertools import filterfalse

from meshnode.app_files.adoption.state import base_rows, store_rows
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.questions import about_table_named_by_id, flags
from meshnode.app_files.adoption.state.store_rows import StoreRow
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.naming import TableName
from meshnode.app_files.sqlite.tables import differing
from meshnode.model.collations import fold_case
from meshnode.model.problems import Problem, Remedy
from meshnode.store.tables.adopted_files import Existing, FileOptions, FileState
from meshnode.store.tables.pending_rows import RowId
from meshnode.tables.definitions.versions import Order


def waiting_problem(tables: Collection[str]) -> Problem:
    """Say why rows wait, and how to end that."""
    names, is_one = ", ".join(map(repr, sorted(tables))), len(tables) == 1
    text = (
        f"some rows wait until this file has the {'table' if is_one else 'tables'} {names}, which the application "
        f"created on another device: replace this file with a copy of that one, or create {'it' if is_one else 'them'} "
        "in the same way"
    )
    remedy = Remedy("adopt", "to get the rows anyway, run", f"again with {flags('--local', sorted(tables))}")
    return Problem("awaits-table", text, remedy)


class TableWaits:
    """Finds the queued rows that wait for a table during one checkout. `present` has the file's folded names."""

    def __init__(self, workspace: Workspace, options: FileOptions, present: Collection[str]) -> None:
        self.awaited: set[str] = set()  # the tables for which some row was found to wait
        self._workspace = workspace
        self._created: set[str] = set()  # missing tables that a member created together with some events
        self._defined: set[str] = set()  # missing tables that another device's copy of this file has
        self._identifiers: dict[int, dict[str, str]] = {}
        if options.check_versions:  # `--no-version-check` also turns these waits off
            lacking = (name for name in workspace.mesh.versions.created if fold_case(name) not in present)
            self._created = set(filterfalse(options.profile.is_local, lacking))
            self._defined = set(filterfalse(options.profile.is_local, self._tables_elsewhere(options.schema, present)))

    @property
    def missing_elsewhere(self) -> Collection[str]:
        """The tables that this file lacks, and another device's copy of it has."""
        return self._defined

    @property
    def any_missing(self) -> bool:
        """Whether the file lacks a table that a member created during use, or has in its copy of this file."""
        return bool(self._created or self._defined)

    def delays_changeset(self, rows: Iterable[RowId]) -> bool:
        """Return whether one of these rows was written together with a table that the file lacks."""
        if not self._created:
            return False
        for table, stored in filter(None, map(self._load_if_changed, rows)):
            defined = self._workspace.mesh.table(table.schema, table.name)
            state = stored.state
            ranks = filter(None, (state.tombstone, state.upsert, *state.columns.values()))
            if self._record_wait(
                name for rank in ranks for name in defined.created_with(rank) if name in self._created
            ):
                return True
        return False

    def delays(self, row: RowId) -> bool:
        """Return whether a row was written together with a table that the file lacks, or names one."""
        return self.any_missing and (self.delays_changeset([row]) or self._names_table(row))

    def _names_table(self, row: RowId) -> bool:
        """Return whether a changed row's key or text names a missing table, as the id 7 in `fields` names `field_7`."""
        changed = self._load_if_changed(row)
        if changed is None or not changed[1].whole:
            return False  # unchanged, deleted, or only the remains of a deleted row
        table, stored = changed
        identifiers, values = self._identifiers_in(table), stored.values
        texts = (value for value in map(values.get, table.app.columns) if isinstance(value, str))
        words = (fold_case(str(each)) for each in (*table.app.key_of(values), *texts))
        return self._record_wait(identifiers[word] for word in words if word in identifiers)

    def _record_wait(self, tables: Iterable[str]) -> bool:
        found = set(tables)
        self.awaited |= found
        return bool(found)

    def _load_if_changed(self, row: RowId) -> tuple[BoundTable, StoreRow] | None:
        """Return a row's table and the store's version, or None if the file has that version or the row is unknown."""
        tx, table = self._workspace.tx, self._workspace.tables.get(row.table_no)
        stored = None if table is None else store_rows.load(tx, table, row.key)
        if table is None or stored is None:
            return None
        base = base_rows.get(tx, row)
        if base is None:  # the file lacks the row, so a delete changes nothing
            return (table, stored) if stored.state.exists else None
        is_same = stored.state.exists and not differing(base.values, stored.values, table.app.columns)
        return None if is_same else (table, stored)

    def _identifiers_in(self, table: BoundTable) -> dict[str, str]:
        if table.no not in self._identifiers:
            self._identifiers[table.no] = identifiers_in(table.app.name, self._created | self._defined)
        return self._identifiers[table.no]

    def _tables_elsewhere(self, schema: str, present: Collection[str]) -> Iterable[str]:
        """Yield the tables that this file has never had, and that the same file has on a device with its version."""
        workspace, context = self._workspace, self._workspace.context
        for (its_schema, name), defined in workspace.mesh.tables.items():
            if its_schema != schema or context.tables.entry(workspace.tx, schema, name).no in context.adopted:
                continue
            for site, _, file in defined.in_files():
                if site == context.site or fold_case(file.name) in present:
                    continue
                order = workspace.mesh.versions.compare(defined.version_at(site), workspace.version)
                if order in (Order.SAME, Order.UNKNOWN) and is_same_file(workspace, site, file.file):
                    yield file.name


def identifiers_in(table: str, others: Iterable[str]) -> dict[str, str]:
    """Map the values by which a row of `table` may name one of the other tables to that table.

    A row of `fields` names `field_7_link` by its full name, by the suffix `7_link`, or by either end of it, such as 7.
    """
    stems = "|".join(map(re.escape, sorted(TableName(table).model_stems, key=len, reverse=True)))
    found = {}
    for name in sorted(others, key=len, reverse=True):  # the shortest name wins a shared value
        found[fold_case(name)] = name
        if rest := re.search(rf"(?:^|_)(?:{stems})(?:_|(?=[0-9]))(.+)", fold_case(name)):
            found.update(dict.fromkeys((rest[1], rest[1].partition("_")[0], rest[1].rpartition("_")[2]), name))
    return found


def check_moved_ids(state: FileState, table: str, moved: Iterable[object]) -> None:
    """Raise QuestionError if `--existing merge` would renumber a row after which a table is named.

    `moved` has the ids of `table` that would change. If row 7 of `fields` did, `field_7` would belong to the wrong row.
    """
    is_first_capture = state.table_names is None
    if state.existing is not Existing.MERGE or not is_first_capture:
        return
    # `objects` is empty if the file lacks the table. `origins` has an id for each creation of it, so a table with only
    # one has not been joined with a member's.
    created_here = (name for name, each in state.runtime_tables.items() if each.objects and len(each.origins) == 1)
    named = identifiers_in(table, created_here)
    if found := sorted(named[str(each)] for each in moved if str(each) in named):
        raise about_table_named_by_id(found[0], table)


def is_same_file(workspace: Workspace, site: bytes, file_no: int) -> bool:
    """Return whether a member's file shares a table with this one."""
    mesh = workspace.mesh
    shared = (mesh.table(table.schema, table.name) for table in workspace.tables.values())
    return any((other, file.file) == (site, file_no) for each in shared for other, _, file in each.in_files())
