"""Keep a copy of a file that was matched after an accident, until the accident's conflicts are decided.

Those conflicts share one card (`review/conflicts/batch_card.py`). They are the ones that this device has a side in, and
that were recorded between the start of matching and the end of the checkouts that followed.
"""

import sqlite3
from pathlib import Path

from msgspec.structs import replace

from meshnode.app_files.adoption.adopting import backups
from meshnode.app_files.adoption.state.bindings import Scan
from meshnode.app_files.adoption.state.session import Session
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import app_file
from meshnode.engine.conflicts import conflict_store
from meshnode.mesh.retention.adoption_copies import BACKUPS
from meshnode.store.tables.adopted_files import Accident, Existing, FileState


def copy_aside(session: Session, db: sqlite3.Connection, since_ms: int) -> Accident | None:
    """Copy a file that has just been matched, if it is not where it should have been. No checkout has changed it."""
    state, scans = session.state, session.scans
    has_started_over = state.table_names is None or state.was_ahead
    if not has_started_over or state.existing not in (Existing.COPY, Existing.UNIDENTIFIED, Existing.EDITED):
        return None
    matched = [table for table in session.tables if scans.get(table.no) is Scan.MATCH]
    if not any(app_file.has_rows(db, table.app) for table in matched):
        return None
    return Accident(backups.back_up(session.host, session.path, session.host.home, session.now_ms).name, since_ms)


def follow(session: Session) -> None:
    """End the accidents of a file that is up to date, and remove the copies of those that are decided."""

    def job(workspace: Workspace, state: FileState) -> list[Accident]:
        ended = [replace(each, until_ms=each.until_ms or workspace.now_ms) for each in state.accidents]
        tx, site = workspace.tx, workspace.context.site
        state.accidents = [each for each in ended if conflict_store.of_accident(tx, session.file_no, site, each, 1)]
        return [each for each in ended if each not in state.accidents]

    for decided in session.update(job):
        Path(session.host.home, BACKUPS, decided.copy).unlink(missing_ok=True)
