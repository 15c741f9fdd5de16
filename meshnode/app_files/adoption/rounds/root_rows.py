"""Notice that a file and the mesh's database were created separately, before the file's rows are signed.

An application gives each new database some rows of its own, such as a root folder or the record of the book itself.
Their keys are often random, so they would not clash with the mesh's, and every device would get both sets.

A table's *top rows* are all of its rows, or in a tree those without a parent. Two rows are *twins* if they differ only
in generated values, which are ids and times.
"""

import sqlite3
from collections.abc import Iterable, Sequence
from typing import Any, Final

from meshnode.app_files.adoption.state import questions
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.session import Session
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import limits
from meshnode.app_files.sqlite.naming import ColumnName, Match, TableName
from meshnode.app_files.sqlite.tables import AppTable, Values, is_time_or_random
from meshnode.app_files.sqlite.undeclared import Suspects
from meshnode.store.tables import row_states, token_keys
from meshnode.store.tables.adopted_files import Existing
from meshnode.store.tables.definition import quote

_MOST_ROWS: Final = 64  # a table with more top rows has not just been created
_COMPARED_LENGTH: Final = 1024  # a longer value is compared by its length


class RootRows:
    """Compares the top rows of one snapshot with the store's."""

    def __init__(self, session: Session, db: sqlite3.Connection, suspects: Suspects) -> None:
        self._session = session
        self._db = db
        self._suspects = suspects

    def check(self, tables: Iterable[BoundTable]) -> dict[int, Any]:
        """Raise QuestionError if signing these tables may give the mesh a second root.

        Returns the id of the root row that both sides have, by table. A merge must not renumber it.
        """
        if self._session.state.existing not in (Existing.ASK, Existing.UNIDENTIFIED, Existing.MERGE):
            return {}  # the file is known to be a copy, or gives up its rows
        return {table.no: root_id for table in tables if (root_id := self._check_table(table)) is not None}

    def _check_table(self, table: BoundTable) -> Any:
        """Compare one table's top rows, and return the id of a root that both sides have, or None."""
        app, is_merge = table.app, self._session.state.existing is Existing.MERGE
        if is_merge and app.rules:  # the profile says which rows are one
            return None
        ours, theirs = self._top_rows(table)
        if not (ours and theirs) or _share_unique_value(app, ours, theirs):
            return None  # there will be only one set
        keys = [row[app.key_names[0]] for row in ours]
        is_single = len(ours) == len(theirs) == 1
        are_twins = {_content(app, row) for row in ours} <= {_content(app, row) for row in theirs}
        if self._knows_any(table, keys):
            # With equal keys the roots become one row, except that a merge would give ours a new integer id.
            would_be_doubled = is_merge and table.is_numbered and is_single and are_twins
            return self._shared_id(app, ours[0], theirs[0]) if would_be_doubled else None
        are_seeds = are_twins and all(map(is_time_or_random, keys))  # as an application creates them in a new database
        if not is_merge:
            self._ask_if_separate(app, keys, is_single=is_single, are_seeds=are_seeds)
        elif is_single and are_seeds and len(self._parents(app)) <= 1:  # a row with more parents only links them
            raise questions.about_second_root(app.name)
        return None

    def _shared_id(self, table: AppTable, ours: Values, theirs: Values) -> Any:
        """Return the id of two twins that a merge should take for one row, or None. Raises QuestionError."""
        if ours == theirs or table.key_of(ours) != table.key_of(theirs) or self._parents(table):
            return None  # equal rows match anyway, and a row with a parent is no root
        # Outside a tree, twins with children may be two real things, such as two sessions, so the user must say.
        if self._has_children(table) and not _tree_columns(table):
            raise questions.about_second_root(table.name)
        return ours[table.key_names[0]]

    def _ask_if_separate(self, table: AppTable, keys: Sequence[Any], *, is_single: bool, are_seeds: bool) -> None:
        """Raise QuestionError if top rows whose keys the mesh lacks look like the initial rows of another database."""
        if is_single and (is_time_or_random(keys[0]) or self._has_children(table)):
            found = f"each have one root row in table {table.name!r}"
        elif are_seeds and not self._parents(table):  # a row with a parent is no root
            found = f"have the same rows in table {table.name!r}"
        else:
            return
        evidence = f"the file and the mesh {found}, under different keys, as if they were created separately"
        raise questions.about_existing_rows(evidence, self._session.state.existing)

    def _top_rows(self, table: BoundTable) -> tuple[list[Values], list[Values]]:
        """Return the top rows of the file and of the store. A side with too many, or a composite key, has none."""
        app = table.app
        if len(app.key) > 1:
            return [], []
        key, values = quote(app.key_names[0]), ", ".join(map(_shortened, app.names))
        # Applications mark a root with null, a placeholder, or its own id.
        has_no_parent = (f"({name} IS NULL OR {name} IN (0, -1, '', {key}))" for name in map(quote, _tree_columns(app)))
        where = " AND ".join(has_no_parent) or "1"

        def read(db: Any, name: str) -> list[Values]:
            sql = f"SELECT {values} FROM main.{quote(name)} WHERE {where} LIMIT ?"  # noqa: S608
            rows = db.execute(sql, (_MOST_ROWS + 1,)).fetchall()
            return [dict(zip(app.names, row, strict=True)) for row in rows] if len(rows) <= _MOST_ROWS else []

        ours = [app.paths.in_mesh(row) for row in read(self._db, app.name) if limits.is_valid_key(app.key_of(row))]
        return ours, self._session.run(lambda workspace: read(workspace.tx, table.text)) if ours else []

    def _knows_any(self, table: BoundTable, keys: Sequence[Any]) -> bool:
        column = table.key_names[0]

        def is_known(workspace: Workspace, key: Any) -> bool:
            if table.token is not None:  # the stored key has an extra column, so search by the id alone
                return bool(token_keys.rows_with_id(workspace.tx, table.no, column, key))
            return row_states.get(workspace.tx, table.no, table.encode_key({column: key})) is not None

        return self._session.run(lambda workspace: any(is_known(workspace, key) for key in keys))

    def _parents(self, table: AppTable) -> set[str]:
        """Return the other tables that a table refers to, or is likely to."""
        likely = (each.likely for each in self._suspects.plausible if each.table == table.name)
        return {*(each.parent for each in table.references), *likely} - {table.name, ""}

    def _has_children(self, table: AppTable) -> bool:
        declared = (each.parent for child in self._session.tables for each in child.app.references)
        return table.name in {*declared, *(each.likely for each in self._suspects.plausible)}


def _tree_columns(table: AppTable) -> list[str]:
    declared = [each.columns[0] for each in table.references if each.parent == table.name and each.target.is_key]
    naming = TableName(table.name)
    # Without a foreign key, go by name. Within its own table, only a name such as `parent_id` is a whole match.
    return declared or [name for name in table.columns if ColumnName(name).match(naming, is_own=True) is Match.WHOLE]


def _shortened(column: str) -> str:
    name = quote(column)
    return f"CASE WHEN length({name}) > {_COMPARED_LENGTH} THEN length({name}) ELSE {name} END"


def _content(table: AppTable, row: Values) -> tuple[Any, ...]:
    """Return a row's values with ids and times blanked out, so that twins compare equal."""
    return tuple(... if is_time_or_random(row[name]) else row[name] for name in table.columns)


def _share_unique_value(table: AppTable, ours: Sequence[Values], theirs: Sequence[Values]) -> bool:
    uniques = [each for each in table.indexes if each.columns]  # a partial or expression index has none
    claims = [
        {each.claim([row[name] for name in each.columns or ()]) for row in rows for each in uniques}
        for rows in (ours, theirs)
    ]
    return bool((claims[0] & claims[1]) - {None})
