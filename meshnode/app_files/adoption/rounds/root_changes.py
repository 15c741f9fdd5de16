"""Put a file's paths under the roots that the user and the profile now give them."""

import sqlite3
from collections.abc import Sequence

from meshnode.app_files.adoption.state import questions
from meshnode.app_files.adoption.state.bindings import Scan
from meshnode.app_files.adoption.state.session import FileChangedError, Session
from meshnode.app_files.sqlite import app_file, index_order, roots, schema
from meshnode.app_files.sqlite.paths import is_relative_to
from meshnode.app_files.sqlite.writer import Edit


class RootChanges:
    """Follows the roots of one file. While they cannot change, the file syncs with the former ones."""

    def __init__(self, session: Session) -> None:
        self.problem = ""
        self._session = session
        self._followed: object = None  # the options and schema version with which nothing was left to do

    def follow(self, db: sqlite3.Connection) -> None:
        """Rewrite the file's paths if their roots have changed, and raise FileChangedError to restart the round."""
        session, options = self._session, self._session.options
        is_scan_due = bool(session.scans)
        if is_scan_due:
            self._check_new_tables()
        if self._followed == (options, session.schema_version) and not is_scan_due:  # checked already
            return
        with session.verified(db):
            wanted = roots.wanted(db, schema.application_tables(db), options.profile, options.roots)
            if wanted == roots.recorded(db):
                self._followed, self.problem = (options, session.schema_version), ""
                return
        session.update(lambda _workspace, _state: None)  # finishes a postponed capture
        try:
            with session.verified(db, write=True):
                if app_file.last_note(db) != session.state.note and not is_scan_due:
                    return  # capture the new writes under the old roots first; a scan would read them anyway
                # Writing with a wrong collation would corrupt an index.
                index_order.check(db, options.profile.collations)
                roots.move(db, wanted, [table.app for table in session.tables])
        except roots.PathsClashError as error:
            self.problem = str(error)
        else:
            raise FileChangedError

    def check_edits(self, edits: Sequence[Edit]) -> None:
        """Raise QuestionError instead of writing a path under a root that has no folder here.

        The application would not find that file, and might delete its row on every device.
        """
        for edit in edits:
            for column, root in self._missing(edit.table.name).items():
                if edit.after and is_relative_to(edit.after.get(column), root):
                    raise questions.about_folder(root)

    def _check_new_tables(self) -> None:
        """Raise QuestionError before a table's paths first sync without their root, and so lead nowhere elsewhere."""
        session = self._session
        if session.options.own:  # its program can handle its own paths
            return
        for table in session.tables:
            missing = self._missing(table.app.name)
            if missing and session.bindings[table.no].scan is Scan.MATCH:
                raise questions.about_folder(min(missing.values()))

    def _missing(self, table: str) -> dict[str, str]:
        """Return the roots that have no folder on this device, by column."""
        options = self._session.options
        return {
            column: root for column, root in options.profile.table(table).paths.items() if root not in options.roots
        }
