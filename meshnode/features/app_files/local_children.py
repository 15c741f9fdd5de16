"""Keep the references of local tables and columns right when a checkout deletes their parents or changes their keys.

SQLite's own actions are off during a checkout, because their effects on synced tables arrive as events. Rows that will
follow a parent are first parked under a value that no parent has. Then two parents can swap their keys, and a trigger
that cleans up after the old key finds nothing.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import count
from typing import Any, Final

from meshnode.features.app_files import foreign_keys
from meshnode.features.app_files.app_file import needs_application_code
from meshnode.features.app_files.foreign_keys import ForeignKey
from meshnode.features.app_files.tables import AppTable, Values, differing
from meshnode.features.app_files.writer import Edit
from meshnode.model.collations import fold_case
from meshnode.model.profiles import Profile
from meshnode.store.tables.definition import quote

_PARKED: Final = -(2**52)  # the first parking value; a REAL column still tells them apart
_CLEARS: Final = ("SET NULL", "SET DEFAULT")


class _Link:
    def __init__(self, db: sqlite3.Connection, key: ForeignKey, parent: AppTable) -> None:
        self.key, self.parent, self._db = key, parent, db
        names = {fold_case(name): name for name in parent.names}
        self.parent_columns = [names[name] for name in key.parent_columns]
        self._table, self._columns = f"main.{quote(key.table)}", [*map(quote, key.columns)]
        # SQLite compares a foreign key with the collations of the parent's index.
        index = next((each for each in parent.uniques if {*(each.columns or ())} == {*self.parent_columns}), None)
        collations = dict(zip(index.columns or (), index.collations, strict=True)) if index else {}
        self._where = " AND ".join(
            f"{name} = ? COLLATE {quote(collations.get(parent_column, 'BINARY'))}"
            for name, parent_column in zip(self._columns, self.parent_columns, strict=True)
        )

    def has_children(self, parent: Values) -> bool:
        return bool(self._execute(f"SELECT 1 FROM {self._table} WHERE {self._where} LIMIT 1", self._values(parent)))  # noqa: S608

    def apply(self, action: str, parent: Values) -> None:
        """Carry out ON DELETE CASCADE, SET NULL or SET DEFAULT for this parent's children. Ignore other actions."""
        if action == "CASCADE":
            self._execute(f"DELETE FROM {self._table} WHERE {self._where}", self._values(parent))  # noqa: S608
        elif action in _CLEARS:
            sql = "SELECT lower(name), dflt_value FROM pragma_table_info(?, 'main') WHERE dflt_value NOT NULL"
            defaults = dict(self._execute(sql, [self.key.table])) if action == "SET DEFAULT" else {}
            values = ", ".join(f"{quote(name)} = ({defaults.get(name, 'NULL')})" for name in self.key.columns)
            self._execute(f"UPDATE OR IGNORE {self._table} SET {values} WHERE {self._where}", self._values(parent))  # noqa: S608

    def park(self, parent: Values, number: int) -> Any:
        """Detach a parent's children, and return the value under which they wait."""
        values = self._values(parent)
        placeholder = str(number).encode() if isinstance(values[0], bytes) else number  # a STRICT table checks the type
        self._execute(f"UPDATE {self._table} SET {self._columns[0]} = ? WHERE {self._where}", [placeholder, *values])  # noqa: S608
        return placeholder

    def attach(self, placeholder: Any, parent: Values) -> None:
        """Give the waiting children a parent, except those that a UNIQUE index then refuses."""
        values = ", ".join(f"{name} = ?" for name in self._columns)
        sql = f"UPDATE OR IGNORE {self._table} SET {values} WHERE {self._columns[0]} = ?"  # noqa: S608
        self._execute(sql, [*self._values(parent), placeholder])

    def _values(self, parent: Values) -> list[Any]:
        return [*map(parent.get, self.parent_columns)]

    def _execute(self, sql: str, values: Sequence[Any]) -> list[Any]:
        """Run a statement. A table that only the application's own functions or collations can use is left alone."""
        try:
            return self._db.execute(sql, values).fetchall()
        except sqlite3.OperationalError as error:
            if not needs_application_code(error):
                raise
            return []


@contextmanager
def following_parents(
    db: sqlite3.Connection, edits: Sequence[Edit], synced: Sequence[AppTable], profile: Profile
) -> Iterator[set[str]]:
    """Update the local rows that refer to the synced rows which the block edits.

    Yield the names of the local tables with rows whose parent is gone, and may have been either deleted or rekeyed.
    """
    edits = [edit for edit in edits if _loses_value(edit)]
    changes = [
        (link, edit, old, edit.after or edit.successor)
        for link in (_links(db, synced, profile) if edits else ())
        for edit in edits
        if edit.table is link.parent and (old := edit.before or edit.predecessor)
    ]
    parked, numbers = [], count(_PARKED, -1)
    for link, edit, old, new in changes:
        if new and differing(old, new, link.parent_columns):
            if link.key.on_update in _CLEARS and not edit.is_remapped:  # ON UPDATE does not apply to renumbering
                link.apply(link.key.on_update, old)
            elif link.has_children(old):
                parked.append((link, link.park(old, next(numbers)), old, new))
    yield {link.key.table for link, edit, old, _ in changes if edit.may_have_moved and link.has_children(old)}
    if not db.in_transaction:  # a constraint has rolled everything back
        return
    for link, edit, old, _ in changes:
        if edit.deleted:
            link.apply(link.key.on_delete, old)
    for link, placeholder, _, new in parked:
        link.attach(placeholder, new)
    for link, placeholder, old, _ in parked:  # those that a UNIQUE index refused get their old reference back
        link.attach(placeholder, old)


def _loses_value(edit: Edit) -> bool:
    """Return whether an edit takes away a key or unique value that a local row could refer to."""
    table = edit.table
    old = edit.before or edit.predecessor
    new = edit.after or edit.successor
    if old and new:
        return bool(differing(old, new, [*table.key_names, *table.claimed]))
    return edit.deleted or edit.may_have_moved


def _links(db: sqlite3.Connection, synced: Sequence[AppTable], profile: Profile) -> list[_Link]:
    """Return the references of local tables to synced ones, including those through another local table's key."""
    parents = {fold_case(table.name): table for table in synced}
    local_keys = []
    for key in _foreign_keys(db, profile):
        if (table := parents.get(fold_case(key.table))) is None:
            local_keys.append(key)
        elif {*key.columns} <= {*map(fold_case, table.local)}:  # a local column must not delete a synced row
            local_keys.append(key._replace(on_delete="SET NULL") if key.on_delete == "CASCADE" else key)
    links = []
    for key in (each for each in local_keys if each.parent in parents):
        parent = parents[key.parent]
        targets = key.parent_columns or tuple(map(fold_case, parent.key_names))
        if len(targets) == len(key.columns) and {*targets} <= {*map(fold_case, parent.names)}:
            links.append(key._replace(parent_columns=targets))
    for link in links:  # the loop also visits the links that it appends, and so follows whole chains
        links += [each for key in local_keys if (each := _through(db, key, link)) and each not in links]
    return [_Link(db, key, parents[key.parent]) for key in links]


def _through(db: sqlite3.Connection, key: ForeignKey, link: ForeignKey) -> ForeignKey | None:
    """Return `key` as a reference to the parent of `link`, if it repeats the columns of `link`.

    If a local `covers.book_id` refers to `books`, and `thumbnails` refers to `covers.book_id`, both follow the book.
    """
    if key.parent != fold_case(link.table) or link.on_update in _CLEARS:
        return None  # unrelated, or `link` is cleared instead of following its parent
    primary = db.execute("SELECT lower(name) FROM pragma_table_info(?, 'main') WHERE pk ORDER BY pk", (link.table,))
    by_target = dict(zip(key.parent_columns or [name for (name,) in primary], key.columns, strict=False))
    if not by_target.keys() >= {*link.columns}:
        return None
    # A delete reaches these rows only if it cascades through both references.
    on_delete = key.on_delete if link.on_delete == key.on_delete == "CASCADE" else ""
    columns = tuple(by_target[name] for name in link.columns)
    return ForeignKey(key.table, columns, link.parent, link.parent_columns, on_delete, key.on_update)


def _foreign_keys(db: sqlite3.Connection, profile: Profile) -> Iterator[ForeignKey]:
    """Yield every foreign key of the file, with all names but that of its own table folded."""
    sql = "SELECT name FROM main.sqlite_master WHERE type = 'table' AND sql NOT LIKE 'CREATE VIRTUAL%' ORDER BY name"
    tables = (name for (name,) in db.execute(sql).fetchall() if isinstance(name, str))
    for key in (key for name in tables for key in foreign_keys.of_table(db, name, profile)):
        columns, targets = tuple(map(fold_case, key.columns)), tuple(map(fold_case, key.parent_columns))
        yield key._replace(columns=columns, parent=fold_case(key.parent), parent_columns=targets)
