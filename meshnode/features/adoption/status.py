"""Describe adopted files for `status`, `wait`, `check` and `doctor`. This module does not load the engine."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from meshnode.api.views.common import AdoptedFileView
from meshnode.errors import MeshError
from meshnode.features.adoption.file import app_file
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files
from meshnode.store.tables.adopted_files import AdoptedFile

MAX_COUNTED: Final = 10_000
_OF_FILE: Final = "table_no IN (SELECT table_no FROM meshnode_file_tables WHERE file_no = ?1)"


def file_views(tx: Tx, home: Path) -> list[AdoptedFileView]:
    """Describe each adopted file as the store knows it."""
    return [_view(tx, home, file) for file in adopted_files.read_all(tx)]


def unfinished_work(tx: Tx, home: Path) -> dict[str, str]:
    """Return why each file differs from the store, by path. This opens the files."""
    reasons = {}
    for file in adopted_files.read_all(tx):
        view = _view(tx, home, file)
        unsigned = "some SQL writes are not signed yet: run the node" if view.unsigned else ""
        pending = "some changes are not in the file yet: run the node" if view.pending or file.state.planned else ""
        reasons[view.database] = view.problem or pending or _uncaptured(Path(view.database), file) or unsigned
    return {path: reason for path, reason in reasons.items() if reason}


def _view(tx: Tx, home: Path, file: AdoptedFile) -> AdoptedFileView:
    def count(rows: str) -> int:
        return int(tx.execute(f"SELECT count(*) FROM ({rows} LIMIT {MAX_COUNTED})", (file.no,)).fetchone()[0])  # noqa: S608

    return AdoptedFileView(
        database=str(home / file.path),
        schema=file.options.schema,
        tables=[name for name in file.options.tables if name not in file.state.local],
        local=file.state.local,
        unsigned=count("SELECT 1 FROM meshnode_unsigned WHERE file_no = ?1"),
        pending=count(f"SELECT DISTINCT table_no, key FROM meshnode_pending WHERE {_OF_FILE}"),  # noqa: S608
        problem=file.state.problem,
    )


def _uncaptured(path: Path, file: AdoptedFile) -> str:
    try:
        with app_file.open_file(path) as db, app_file.transaction(db):
            stamp = app_file.read_stamp(db)
            if stamp is None or stamp.position != file.state.position:
                return "the file was restored or replaced, and is not compared with the mesh yet: run the node"
            return (
                "" if app_file.last_note(db) == file.state.note else "some SQL writes are not signed yet: run the node"
            )
    except MeshError as error:
        return str(error)
