"""Put a file's paths under the roots that the user and the profile now give them."""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from typing import Final

from meshnode.features.adoption.state.session import FileChangedError, Session
from meshnode.features.app_files import app_file, index_order, roots, schema
from meshnode.features.app_files.paths import is_relative_to
from meshnode.features.app_files.writer import Edit

NO_ROOT: Final = "no-root"
"""The notice kind for paths that are relative to a root which this device has not set."""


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

    def report_missing(self, edits: Sequence[Edit]) -> None:
        """Record a notice if a checkout writes paths that the application cannot open for lack of a root."""
        session, options = self._session, self._session.options
        missing = (
            root
            for edit in edits
            for column, root in options.profile.table(edit.table.name).paths.items()
            if root not in options.roots and edit.after and is_relative_to(edit.after.get(column), root)
        )
        if root := next(missing, None):
            sample = f"some paths in {session.path} lead nowhere: run `meshnode adopt` with `--root {root}=DIR`"
            session.run(lambda workspace: workspace.context.record_notice(workspace.tx, NO_ROOT, None, sample))
