"""Ask before a row loses its key while a column without a foreign key may refer to it.

Matching may give a row another key, and a checkout may hide it. Only declared references follow, so any other would be
left pointing to nothing, or to another row. `app_files/sqlite/undeclared.py` finds the suspects.
"""

import sqlite3
from collections import defaultdict
from collections.abc import Iterable
from itertools import chain
from typing import Any

from msgspec.structs import replace

from meshnode.app_files.adoption.profiles import catalog
from meshnode.app_files.adoption.row_identity import starter_lists
from meshnode.app_files.adoption.showing.checkout import Plan
from meshnode.app_files.adoption.state import base_rows, file_conflicts, questions
from meshnode.app_files.adoption.state.base_rows import Hidden
from meshnode.app_files.adoption.state.session import Session
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import AppTable, Values, differing
from meshnode.app_files.sqlite.undeclared import KeyFinder, Suspects, ValueSets
from meshnode.app_files.sqlite.writer import Edit
from meshnode.store.sqlite.stored_bases import StoredValue, loaded
from meshnode.store.tables import adopted_files
from meshnode.store.tables.adopted_files import AdoptedFile
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.queries import key_of


def check_references(session: Session, suspects: Suspects, keys: ValueSets) -> None:
    """Raise QuestionError if a suspect holds one of these keys, which are given by table."""
    # A profile with merge or renumber rules for a table lists the references to it, so ask only about likely ones.
    ruled = {table.app.name for table in session.tables if table.app.rules}
    if session.options.own and any(keys.values()):  # almost any column of numbers has a starter row's small id
        ruled |= session.run(lambda workspace: _with_only_starter_rows(workspace, keys, session.new_tables))
    synced = {table.app.name for table in session.tables if len(table.app.key) == 1}
    affected = suspects.referring_to(keys, only_if_likely=ruled) if any(keys.values()) else []
    # A shipped profile's merges are tested with the application, and the manual says what they leave behind.
    if session.options.profile.name not in catalog.shipped():
        inside = suspects.containing({table: keys[table] for table in keys if table in synced})
        affected += [each for each in inside if each.name not in {one.name for one in affected}]
    if not affected:
        return
    # Ask about the other suspects too, so that the file pauses only once.
    others = (each for each in suspects.plausible if each.parents[0] in synced)
    table = next(parent for parent in affected[0].parents if parent in keys)
    asked = {each.name: each for each in (*others, *affected)}.values()
    answerable = (each if each.likely in synced else each._replace(likely="") for each in asked)
    raise questions.about_references(table, sorted(answerable))


def check_checkout(session: Session, db: sqlite3.Connection, incoming: ValueSets, hidden: ValueSets) -> None:
    """Raise QuestionError if a suspect would hold the key of a hidden row, once it has its `incoming_values`."""
    check_references(session, Suspects(db, session.options.profile, incoming, hidden), hidden)


def hidden_keys(workspace: Workspace, plan: Plan) -> dict[str, set[Any]]:
    """Return the keys of the rows that a plan hides or moves, and of hidden rows that its new values may refer to."""
    rows = set(plan.hidden)
    if plan.edits and (conflict_rows := file_conflicts.active_rows(workspace.tx)):
        # Skip the rows of other files, and provisional ones, whose parents may arrive in the next batch.
        own = (each for each in conflict_rows if each.table_no in workspace.tables and each not in plan.provisional)
        hidden = {row: _referable_key(workspace.tables[row.table_no].app, key_of(row.key)) for row in own}
        finder = KeyFinder(chain(*hidden.values()))
        written = set().union(*incoming_values(plan.edits, finder).values())
        written |= {*finder.inside(written)}
        rows.update(row for row, key in hidden.items() if not written.isdisjoint(key))
    keys: dict[str, set[Any]] = defaultdict(set)
    for row in rows - _unshown_starter_rows(workspace, rows, plan):
        table, base = workspace.tables[row.table_no].app, base_rows.get(workspace.tx, row)
        # An incomplete row was deleted by an application, which has dealt with its references.
        if len(table.key) == 1 and base is not None and base.hidden not in (Hidden.NO, Hidden.INCOMPLETE):
            keys[table.name].update(_referable_key(table, base.file_row))
    for table_no, encoded in plan.moved:
        table, old_key = workspace.tables[table_no].app, key_of(encoded)
        if len(table.key) == 1:
            keys[table.name].update(_referable_key(table, old_key))
    return dict(keys)


def take_answers_of_members(workspace: Workspace, file: AdoptedFile) -> None:
    """Copy other devices' `--reference` answers for the columns that have none here, so the user is asked only once."""
    mesh = workspace.mesh
    answers = {
        f"{table.app.name}.{column}": parent
        for table in workspace.tables.values()
        for column, parent in mesh.table(table.schema, table.name).answers.items()
        if column in table.app.names and column not in file.options.profile.table(table.app.name).references
    }
    if answers:
        options = replace(file.options, flags=file.options.flags.with_references(answers))
        adopted_files.save(workspace.tx, file.path, options, file.state)


def _with_only_starter_rows(workspace: Workspace, keys: ValueSets, new_tables: set[int]) -> set[str]:
    """Return the tables in which all of these keys are those of starter rows."""
    names = set()
    for table in (each for each in workspace.tables.values() if each.app.name in keys):
        own = starter_lists.published(workspace, table).get(workspace.context.site, starter_lists.StarterList())
        listed = {key_of(each.key).get(table.key_names[0]) for each in own.originals}
        if table.no in new_tables or listed.issuperset(keys[table.app.name]):
            names.add(table.app.name)
    return names


def _unshown_starter_rows(workspace: Workspace, rows: set[RowId], plan: Plan) -> set[RowId]:
    """Return the starter rows that were not in the file before. Their authors will fold or renumber them."""
    listed = {
        RowId(no, key)
        for no in {no for no, _ in rows}
        for key in starter_lists.listed_keys(workspace, workspace.tables[no])
    }
    return listed.difference(edit.row for edit in plan.edits)


def _referable_key(table: AppTable, row: Values) -> tuple[Any, ...]:
    """Return a row's key as the file has it, or () if it has several columns, so that no single one can hold it."""
    return table.key_in_file([row.get(table.key_names[0])]) if len(table.key) == 1 else ()


def incoming_values(edits: Iterable[Edit], finder: KeyFinder) -> dict[str, set[Any]]:
    """Return the values that edits write to the file outside foreign keys, by `table.column`.

    A deferred value is left out, unless `finder` has a key that occurs in it.
    """
    values = defaultdict(set)
    for edit in map(Edit.in_file, edits):
        table, after = edit.table, edit.after or {}  # a delete has no `after`, and an insert no `before`
        for name in differing(after, edit.before or {}, table.names) if after else ():
            value = after.get(name)
            if type(value) is StoredValue and not (finder.keys and [*finder.inside([value.load()])]):
                continue
            if not any(name in each.columns for each in table.references):
                values[f"{table.name}.{name}"].add(loaded(value))
    return values
