"""Keep the node's rows out of a connection's `total_changes`.

SQLite counts the rows that triggers write, so each note adds one. Only a query tells them from the rows of the
application's triggers and foreign keys. It must run before the transaction ends, because a rollback removes the notes
from the file but not from SQLite's count, and after a commit the node may clear them.
"""

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from meshnode.app_files.sqlite import app_file, commits
from meshnode.app_files.sqlite.app_file import NoteId
from meshnode.home.encrypted_sqlite3 import base_class


def total_reader(db: sqlite3.Connection) -> Callable[[sqlite3.Connection], int]:
    """Return a function that reads SQLite's own `total_changes` of such a connection."""
    read: Callable[[sqlite3.Connection], int] = vars(base_class(db))["total_changes"].__get__
    return read


class ChangeCount:
    """The rows that the application has changed on one connection. `cursor` makes one for the node's statements."""

    def __init__(self, db: sqlite3.Connection, cursor: Callable[[sqlite3.Connection], sqlite3.Cursor]) -> None:
        self.sqlite_total = total_reader(db)
        self.is_watched = False  # the application reads the count, so it is settled after each statement
        self.has_notes = False  # the transaction may have left some
        self.has_foreign_notes = False  # another program has committed just before the transaction got its lock
        self.last_note: NoteId | None = None  # the newest that is left out, or is from before the transaction
        self._cursor = cursor
        self._is_settled = True  # the count includes no notes
        self._hidden = 0
        self._certain = 0  # the count without the rows that triggers have written since it was settled

    def total(self, db: sqlite3.Connection) -> int:
        return self.sqlite_total(db) - self._hidden

    def begin(self, db: sqlite3.Connection) -> None:
        """Start on a new transaction."""
        if not self._is_settled:  # the last one has ended unnoticed, as by setting `isolation_level`
            self._leave_out_notes(db, can_count=False)
        self.has_notes = self.has_foreign_notes = False
        self._certain = self.total(db)

    def add_write(self, db: sqlite3.Connection, before: int, rowcount: int = 0) -> None:
        """Count a statement that has written to the main file, and before which the total was `before`."""
        own_rows = max(rowcount, 0)
        self._certain += own_rows
        if self.total(db) - before > own_rows:
            self.has_notes, self._is_settled = True, False
            if self.is_watched or not db.in_transaction:
                self._leave_out_notes(db, can_count=True)

    def add_failure(self, db: sqlite3.Connection, before: int, before_last_run: int) -> None:
        """Count only the rows that a failed statement has kept. `executemany` runs one several times."""
        if self.total(db) != before:
            if self._cursor(db).execute("SELECT changes()").fetchall() == [(0,)]:  # undone, and so are its notes
                self.reset_to(db, before_last_run if db.in_transaction else before)
            self.add_write(db, before)
        self.settle(db)  # the error may have ended the transaction
        self.rewind(db)

    def settle(self, db: sqlite3.Connection) -> None:
        """Leave out the transaction's notes so far."""
        if not self._is_settled:
            self._leave_out_notes(db, can_count=db.in_transaction)

    def _leave_out_notes(self, db: sqlite3.Connection, *, can_count: bool) -> None:
        """Leave out the new notes, or if they cannot be counted, all the rows that triggers have written."""
        total = self.total(db)
        notes = most = max(total - self._certain, 0)
        if can_count:
            try:
                notes, newest = commits.count_notes(self._cursor(db), self.last_note)
                self.last_note = newest or self.last_note
            except sqlite3.Error as error:  # as on the wrong thread, from which aiosqlite reads `total_changes`
                notes = 0 if str(error).startswith("no such table") else most
        self.has_foreign_notes |= notes > most
        self._certain = total - min(notes, most)
        self.reset_to(db, self._certain)
        self._is_settled = True

    def reset_to(self, db: sqlite3.Connection, total: int) -> None:
        """Leave out all that has changed since the count was `total`."""
        self._hidden = self.sqlite_total(db) - total
        self._certain = min(self._certain, total)

    @contextmanager
    def paused(self, db: sqlite3.Connection) -> Iterator[None]:
        """Leave out the enclosed writes."""
        self.settle(db)
        before = self.total(db)
        try:
            yield
        finally:
            self.reset_to(db, before)

    def rewind(self, db: sqlite3.Connection) -> None:
        """Go back to the newest note that is left, after part of the transaction has been undone."""
        if self.has_notes and db.in_transaction:
            self.skip_notes(db)

    def skip_notes(self, db: sqlite3.Connection) -> None:
        """Go on from the file's newest note."""
        with suppress(sqlite3.Error):  # the file may not have the node's tables
            self.last_note = app_file.last_note(self._cursor(db))
