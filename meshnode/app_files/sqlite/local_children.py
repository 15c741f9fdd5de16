"""Keep the references of local tables and columns right when a checkout deletes their parents or changes their keys.

SQLite's own actions are off during a checkout, because their effects on synced tables arrive as events. Local children
follow each update or delete of their parent at once, so that later triggers find them. If a parent is replaced by a
delete and an insert, they are parked under a value that no parent has, where a trigger that cleans up cannot find them.
"""

import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import cached_property
from itertools import count
from typing import Any, Final, NamedTuple

from meshnode.app_files.sqlite import foreign_keys, missing_code, sql_text
from meshnode.app_files.sqlite.app_file import missing_code_error
from meshnode.app_files.sqlite.foreign_keys import ForeignKey
from meshnode.app_files.sqlite.tables import AppTable, Values, differing
from meshnode.app_files.sqlite.writer import Edit, unused_value
from meshnode.model import sql_tokens
from meshnode.model.collations import fold_case
from meshnode.model.profiles import Profile
from meshnode.store.tables.definition import quote

_PARKED: Final = 2**40  # the number of the first parking value, beyond those of detours
_CLEARS: Final = ("SET NULL", "SET DEFAULT")


class Link:
    """A reference from local rows or columns to a synced table."""

    def __init__(self, db: sqlite3.Connection, key: ForeignKey, parent: AppTable) -> None:
        self.key, self.parent, self._db = key, parent, db
        self.cascades = key.on_update == "CASCADE"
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

    def follow(self, update: Edit) -> None:
        """Give a parent's children its new values, except those that a UNIQUE index then refuses."""
        values = ", ".join(f"{name} = ?" for name in self._columns)
        sql = f"UPDATE OR IGNORE {self._table} SET {values} WHERE {self._where}"  # noqa: S608
        self._execute(sql, [*self._values(update.after or {}), *self._values(update.before or {})])

    def park(self, parent: Values, number: int) -> Any:
        """Detach a parent's children, and return the value under which they wait."""
        values = self._values(parent)
        placeholder = unused_value(values[0], number)
        self._execute(f"UPDATE {self._table} SET {self._columns[0]} = ? WHERE {self._where}", [placeholder, *values])  # noqa: S608
        return placeholder

    def attach(self, placeholder: Any, parent: Values) -> None:
        """Give the waiting children a parent, except those that a UNIQUE index then refuses."""
        values = ", ".join(f"{name} = ?" for name in self._columns)
        sql = f"UPDATE OR IGNORE {self._table} SET {values} WHERE {self._columns[0]} = ?"  # noqa: S608
        self._execute(sql, [*self._values(parent), placeholder])

    def discard(self, placeholder: Any) -> None:
        self._execute(f"DELETE FROM {self._table} WHERE {self._columns[0]} = ?", [placeholder])  # noqa: S608

    @cached_property
    def is_filled_by_trigger(self) -> bool:
        """Whether a trigger inserts children."""
        steps = (step for each in sql_text.triggers(self._db) for step in each.steps)
        return any(table == fold_case(self.key.table) and sql_tokens.has_keyword(sql, "INTO") for table, sql in steps)

    def _values(self, parent: Values) -> list[Any]:
        return [*map(parent.get, self.parent_columns)]

    def _execute(self, sql: str, values: Sequence[Any]) -> list[Any]:
        """Run a statement. Raises StoreError if the table needs the application's own code."""
        try:
            return self._db.execute(sql, values).fetchall()
        except sqlite3.OperationalError as error:
            if missing_code.is_cause_of(error):
                raise missing_code_error(error) from error
            raise


class _Parked(NamedTuple):
    link: Link
    placeholder: Any
    old: Values  # their parent
    new: Values


class LocalChildren:
    """The local rows that refer to the synced rows of one page of edits."""

    def __init__(self, db: sqlite3.Connection, synced: Sequence[AppTable], profile: Profile) -> None:
        self._db, self._synced, self._profile = db, synced, profile
        self._parked: list[_Parked] = []
        self._inserts: dict[tuple[str, tuple[Any, ...]], Values] = {}  # by table and key, where rows are reinserted
        self._numbers = count(_PARKED)

    @cached_property
    def _by_parent(self) -> dict[str, list[Link]]:
        found: dict[str, list[Link]] = {}
        for link in sorted(_links(self._db, self._synced, self._profile), key=lambda link: self.age(link.key.table)):
            found.setdefault(link.parent.name, []).append(link)
        return found

    @cached_property
    def _ages(self) -> dict[str, int]:
        names = self._db.execute("SELECT name FROM main.sqlite_master WHERE type = 'table' ORDER BY rowid DESC")
        return {name: age for age, (name,) in enumerate(names.fetchall())}

    def age(self, table: str) -> int:
        """Return how many tables were created after this one."""
        return self._ages[table]

    def referred(self) -> Iterator[tuple[str, list[str]]]:
        """Yield the parent table and columns of each reference."""
        return ((parent, link.parent_columns) for parent, links in self._by_parent.items() for link in links)

    def links_of(self, edit: Edit) -> list[Link]:
        """Return the references whose value an edit takes away, newest table first."""
        if not _loses_value(edit):
            return []
        old, new = edit.before or edit.predecessor or {}, edit.after or edit.successor
        links = self._by_parent.get(edit.table.name, ())
        return [link for link in links if not new or differing(old, new, link.parent_columns)]

    def detach(self, edits: Sequence[Edit]) -> set[str]:
        """Before the edits, clear or park the children that will not follow an update.

        Return the names of the tables with rows whose parent is gone, and may have been either deleted or rekeyed.
        """
        self._parked, unlinked = [], set()
        tables = {edit.table.name for edit in edits if edit.is_reinserted}
        inserts = (edit for edit in edits if edit.table.name in tables and not edit.before)
        self._inserts = {(each.table.name, each.table.key_of(each.after)): each.after for each in inserts if each.after}
        changes = [(edit, link) for edit in edits for link in self.links_of(edit)]
        for edit, link in changes:
            old, new = edit.before or edit.predecessor or {}, edit.after or edit.successor
            is_update = edit.before and edit.after and not edit.moves
            if (
                new and link.key.on_update in _CLEARS and not edit.is_remapped
            ):  # ON UPDATE does not apply to renumbering
                link.apply(link.key.on_update, old)
            elif new and not is_update and link.has_children(old):
                self._parked.append(self._park(link, old, new))
            elif edit.may_have_moved and link.has_children(old):
                unlinked.add(link.key.table)
        return unlinked

    def attach(self) -> None:
        """After the edits, give the parked children their parents."""
        _attach(self._parked)

    @contextmanager
    def following(self, update: Edit) -> Iterator[None]:
        """Give an updated parent the children that neither a cascade nor a trigger has moved.

        They are parked while the block moves its synced children, whose triggers would otherwise count them twice.
        """
        old, new = update.before or {}, update.after or {}
        links = (link for link in self.links_of(update) if not link.cascades and link.has_children(old))
        parked = [self._park(link, old, new) for link in links]
        yield
        _attach(parked)

    def _park(self, link: Link, old: Values, new: Values) -> _Parked:
        return _Parked(link, link.park(old, next(self._numbers)), old, new)

    def after_delete(self, edit: Edit, last: Values) -> None:
        """Carry out ON DELETE for a row that had these `last` values. Children that stay return from its detour."""
        table, old = edit.table, edit.before or {}
        if edit.deleted:
            for link in self.links_of(edit._replace(before=last)):
                link.apply(link.key.on_delete, last)
            return
        back = edit._replace(before=last, after=old)
        for link in self.links_of(back):
            link.follow(back)
        # The children of a reinserted row stay with it, even if they refer to a value that is different now.
        if edit.is_reinserted and (new := self._inserts.get((table.name, table.key_of(old)))):
            links = self.links_of(edit._replace(after=new))
            self._parked += [self._park(link, old, new) for link in links if link.has_children(old)]

    def make_room(self, insert: Edit, error: sqlite3.IntegrityError) -> bool:
        """Delete the children that a hidden or reinserted row has kept, if they clash with a trigger's new ones.

        An application's delete of the row would have cascaded to them. Return whether there were any.
        """
        parent = insert.after or {}
        for link in self._by_parent.get(insert.table.name, ()):
            clashes = str(error).startswith(f"UNIQUE constraint failed: {link.key.table}.")
            if clashes and link.key.on_delete == "CASCADE" and link.has_children(parent):
                link.apply("CASCADE", parent)
                return not link.has_children(parent)
        return False


def _attach(parked: Sequence[_Parked]) -> None:
    for link, placeholder, _, new in parked:
        link.attach(placeholder, new)
    for link, placeholder, old, new in parked:  # those that a UNIQUE index has refused
        if link.is_filled_by_trigger and link.has_children(new):  # the new parent has its own, such as a total
            link.discard(placeholder)
        else:
            link.attach(placeholder, old)


def _loses_value(edit: Edit) -> bool:
    """Return whether an edit takes away a key or unique value that a local row could refer to."""
    table = edit.table
    old = edit.before or edit.predecessor
    new = edit.after or edit.successor
    if old and new:
        return bool(differing(old, new, [*table.key_names, *table.claimed]))
    return edit.deleted or edit.may_have_moved


def _links(db: sqlite3.Connection, synced: Sequence[AppTable], profile: Profile) -> list[Link]:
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
    return [Link(db, key, parents[key.parent]) for key in links]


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
