"""Write a checkout's edits to the file a page at a time, through a connection that has loaded `checkout_schema`.

The file may reject a row, for example in a trigger. The caller then rolls back, and plans again without it.
"""

import sqlite3
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from functools import cached_property, partial
from typing import Final, NamedTuple

from meshnode.app_files.sqlite import checkout_schema, foreign_keys, write_order, writer
from meshnode.app_files.sqlite.app_file import placeholder
from meshnode.app_files.sqlite.local_children import LocalChildren
from meshnode.app_files.sqlite.newer_sqlite import NewerSqliteError
from meshnode.app_files.sqlite.tables import AppTable, Values
from meshnode.app_files.sqlite.write_order import Referrer, Relations, Step
from meshnode.app_files.sqlite.writer import Edit
from meshnode.model.collations import fold_case
from meshnode.model.profiles import Profile
from meshnode.store.tables.adopted_files import is_capture_trigger
from meshnode.store.tables.definition import quote
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.table_writer import is_row_level

_PARENTS_PER_QUERY: Final = 500


class Outcome(NamedTuple):
    rejected: dict[RowId, str]  # with the reasons
    unlinked: set[str]  # the local tables with rows whose parent may have been either deleted or rekeyed


class PageWriter:
    """Loads the schema for checkouts, which needs the write lock. It can be used until the file's schema changes."""

    def __init__(self, db: sqlite3.Connection, synced: Sequence[AppTable], profile: Profile) -> None:
        checkout_schema.load(db, synced)
        triggers = db.execute("SELECT name FROM main.sqlite_master WHERE type = 'trigger'").fetchall()
        self._has_triggers = not all(is_capture_trigger(name) for (name,) in triggers)
        self._db, self._synced = db, synced
        self._local = LocalChildren(db, synced, profile)
        self._edits: list[Edit] = []
        self._rowids = writer.Rowids(db, [])
        self._cascades = checkout_schema.Cascades(db)

    def write(self, edits: Sequence[Edit]) -> Outcome:
        """Apply the edits, whose tables come parents first. Commit only if the file rejected none."""
        try:
            outcome = self._write_for_triggers(edits) if self._has_triggers else None
            return outcome or self._write(*write_order.plan(edits, None))
        finally:
            self._edits = []

    def _write_for_triggers(self, edits: Sequence[Edit]) -> Outcome | None:
        """Write the edits in an application's order. If anything fails, undo them, and leave it to the plain order.

        The cause may be only the order, or a temporary value.
        """
        db = self._db
        db.execute("SAVEPOINT meshnode_page")
        try:
            outcome = self._write(*write_order.plan(edits, self._relations))
        except (sqlite3.Error, NewerSqliteError) as error:
            if not db.in_transaction or (isinstance(error, sqlite3.Error) and not is_row_level(error)):
                raise
            outcome = None
        if db.in_transaction:  # or else a trigger has rolled everything back
            if outcome is None or outcome.rejected:
                db.execute("ROLLBACK TO meshnode_page")
                outcome = None
            db.execute("RELEASE meshnode_page")
        return outcome

    @cached_property
    def _relations(self) -> Relations:
        referrers, referred = defaultdict[str, list[Referrer]](list), defaultdict[str, set[str]](set)
        for table in (each for each in self._synced if each.references):
            keys = (key for key in foreign_keys.declared(self._db, table.name) if key.on_update == "CASCADE")
            cascading = [(fold_case(key.parent), {*key.columns}) for key in keys]
            for each in reversed(table.references):
                cascades = (fold_case(each.parent), {*each.columns}) in cascading
                referrers[each.parent].append(Referrer(table, each, cascades))
                referred[each.parent].update(each.parent_columns)
        for of_parent in referrers.values():
            of_parent.sort(key=lambda each: (not each.cascades, self._local.age(each.table.name)))
        for parent, columns in self._local.referred():
            referred[parent].update(columns)
        return Relations(referrers, referred, partial(_read_children, self._db))

    def _write(self, edits: list[Edit], steps: list[Step]) -> Outcome:
        db, rejected = self._db, {}
        self._edits = edits = writer.with_local(db, edits)
        unlinked = self._local.detach(edits)
        copies = [copy for edit in edits for copy in writer.remove_duplicates(db, edit)]
        self._rowids = writer.Rowids(db, edits)
        for edit, write in self._statements(steps, copies):
            try:
                write()
            except sqlite3.Error as error:
                # Only a row that is written can be rejected. Other errors, such as a full disk, end the checkout.
                if edit is None or not is_row_level(error):
                    raise
                rejected[edit.row] = str(error)
                if not db.in_transaction:
                    break
        if not rejected:
            self._local.attach()
        return Outcome(rejected, unlinked)

    def _statements(self, steps: list[Step], copies: list[Edit]) -> Iterator[tuple[Edit | None, Callable[[], None]]]:
        """Yield each write, with the edit that is rejected if it fails."""
        for step in steps:
            yield self._edits[step.at] if step.after else None, partial(self._write_step, step)
        for edit in (self._edits[step.at] for step in steps if not step.before):
            if edit.local and edit.table.local:
                yield edit, partial(writer.restore_local, self._db, edit)
        for copy in copies:
            yield copy, partial(writer.write_row, self._db, copy)

    def _write_step(self, step: Step) -> None:
        db, edit = self._db, self._edits[step.at]
        if step.before is not edit.before or step.after is not edit.after:
            edit = edit._replace(before=step.before, after=step.after)
        if not edit.before:
            self._insert(self._rowids.assign(edit))
        elif not edit.after:
            writer.write_row(db, edit)
            self._local.after_delete(self._edits[step.at], edit.before)
        elif not (step.cascade or step.followers or self._local.links_of(edit)):
            writer.write_row(db, edit)
        else:
            with self._cascades.before_triggers(partial(self._cascade, edit, step.cascade)):
                writer.write_row(db, edit)
            with self._local.following(edit):
                for follower in step.followers:
                    self._write_step(follower)

    def _cascade(self, parent: Edit, steps: Sequence[Step]) -> None:
        """Carry out ON UPDATE CASCADE. Like SQLite, begin with the newest table, whether it is synced or local."""
        links = [link for link in self._local.links_of(parent) if link.cascades]
        for step in steps:
            while links and self._local.age(links[0].key.table) < self._local.age(self._edits[step.at].table.name):
                links.pop(0).follow(parent)
            self._write_step(step)
        for link in links:
            link.follow(parent)

    def _insert(self, edit: Edit) -> None:
        while True:
            try:
                return writer.write_row(self._db, edit)
            except sqlite3.IntegrityError as error:
                if not (self._db.in_transaction and self._local.make_room(edit, error)):
                    raise


def _read_children(db: sqlite3.Connection, referrer: Referrer, parents: list[Values]) -> Iterator[Values]:
    """Yield the rows that match one of these parents in the first column of a foreign key."""
    table, reference, _ = referrer
    column = f"{quote(reference.columns[0])} COLLATE {reference.target.built_in_collations[0]}"
    wanted = list(dict.fromkeys(parent[reference.parent_columns[0]] for parent in parents))
    for at in range(0, len(wanted), _PARENTS_PER_QUERY):
        values = wanted[at : at + _PARENTS_PER_QUERY]
        rows = db.execute(f"{table.select} WHERE {column} IN ({', '.join(map(placeholder, values))})", values)
        yield from (dict(zip(table.names, row, strict=True)) for row in rows.fetchall())
