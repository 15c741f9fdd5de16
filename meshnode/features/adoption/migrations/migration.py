"""What a capture must know and record if the application has migrated the file since the last one."""

from __future__ import annotations

import sqlite3
from collections import Counter
from typing import Final

from msgspec.structs import replace

from meshnode.features.adoption.file import app_file
from meshnode.features.adoption.migrations import announce, columns
from meshnode.features.adoption.migrations.versions import Version
from meshnode.features.adoption.session import Session
from meshnode.features.adoption.sync import base_rows, bindings
from meshnode.features.adoption.sync.base_rows import Action
from meshnode.features.adoption.sync.bindings import BoundTable, Scan
from meshnode.features.adoption.sync.workspace import Workspace
from meshnode.model.schema_records import VersionChange
from meshnode.store.tables.adopted_files import FileState

RECENT_MS: Final = 2000  # a migration may commit its writes this long before it records the version
_PROMPT_MS: Final = 10_000
_REWRITES_KEPT: Final = 16


class Migration:
    """The changes to the file's version and columns in one snapshot, of which there may be none."""

    def __init__(self, session: Session, db: sqlite3.Connection) -> None:
        self._session = session
        self._db = db
        known, version = session.state.version, session.file_version
        self.changes_version = known is not None and version is not None and Version.of(known) != Version.of(version)
        self._extended = [table for table in session.tables if session.bindings[table.no].added]
        self._exact = self._is_exact()

    def study_new_columns(self) -> None:
        """Store the former name or the filler of each new column."""
        for table in self._extended:
            self._study(table)

    def _is_exact(self) -> bool:
        """Return whether the snapshot has only the migration's writes, and nothing that a user typed."""
        session, db = self._session, self._db
        after = (session.state.note or (0,))[0]
        first_ms = app_file.first_note_ms(db, after)
        if not (self.changes_version and session.saw_migration) or first_ms is None:
            return False
        return session.now_ms - first_ms < _PROMPT_MS and not any(
            session.bindings[table.no].scan is Scan.REBUILT or app_file.has_repeated_notes(db, table.app, after)
            for table in session.tables
        )

    def finish(self, workspace: Workspace, state: FileState) -> None:
        """Make the snapshot's version the file's, and publish it before any event is signed at it."""
        session, version = self._session, self._session.file_version
        after = clock = workspace.context.clock
        if version is not None and self.changes_version:
            for table in session.tables:
                _record_rewrites(workspace, table, Version.of(version))
            after = min([clock, *(before for before, at_ms in session.signed if workspace.now_ms - at_ms < RECENT_MS)])
            session.signed.clear()
        migrated = self.changes_version or bool(self._extended)
        until_ms, exact = max(workspace.now_ms, clock.physical + 1) if migrated else 0, self._exact and after == clock
        announce.announce_version(workspace, VersionChange(session.file_no, version, after, migrated, until_ms, exact))
        announce.announce_tables(workspace, session.options.created)
        state.version = version

    def _study(self, table: BoundTable) -> None:
        session, binding = self._session, self._session.bindings[table.no]
        page = session.run(lambda workspace: base_rows.page(workspace.tx, table.no, b"", columns.SAMPLE_ROWS))
        sample = [base.view for _, base in page if not base.hidden]
        renamed = columns.find_renames(self._db, table.app, binding.added, binding.dropped, sample)
        known = session.run(lambda each: {name: each.provenance(table).fillers(name) for name in binding.added})
        fillers = {
            name: filler
            for name in binding.added
            if name not in renamed and name not in binding.renamed
            if (filler := columns.find_filler(self._db, table.app, name, known[name])) is not None
        }
        after = replace(binding, renamed={**binding.renamed, **renamed}, fillers={**binding.fillers, **fillers})
        session.update(lambda workspace, _state: bindings.save(workspace.tx, table.no, session.file_no, after))


def _record_rewrites(workspace: Workspace, table: BoundTable, version: Version) -> None:
    """Remember the old columns that changed in several rows, or in the only one."""
    binding, changed = workspace.bindings[table.no], Counter[str]()
    for base in base_rows.unsigned_rows(workspace.tx, table.no):
        if base.unsigned is not None and base.unsigned.action is Action.UPDATE:
            changed.update(name for name in base.unsigned.unproven if name not in binding.added)
    if changed:
        least = min(2, base_rows.count_shown(workspace.tx, table.no))
        rewritten = {
            name: [*binding.rewritten_by.get(name, []), version.id][-_REWRITES_KEPT:]
            for name, rows in changed.items()
            if rows >= least
        }
        after = replace(binding, rewritten_by={**binding.rewritten_by, **rewritten})
        bindings.save(workspace.tx, table.no, workspace.file_no, after)
