"""Rebuild a damaged adopted file from its readable pages. Lost rows of synced tables come from their base rows."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from functools import partial
from pathlib import Path

from meshnode.errors import StoreError
from meshnode.features.adoption.file import app_file
from meshnode.features.integrity import database_rebuild
from meshnode.features.integrity.check_adopted import file_damage, shown_rows, synced_tables
from meshnode.features.integrity.page_reader import Pages
from meshnode.features.integrity.salvage import SalvageReport
from meshnode.features.integrity.salvage_reader import SCHEMA, Salvage, TableCopier, insert
from meshnode.home.database_file import DatabaseFile, database_of, read_adopted_files
from meshnode.home.directory import Home
from meshnode.model.collations import define_collations
from meshnode.model.formatting import pluralize
from meshnode.model.site import SiteKey
from meshnode.store.sqlite.database import Tx, no_fault
from meshnode.store.tables.adopted_files import AdoptedFile


def damaged_files(home: Home, key: SiteKey) -> list[AdoptedFile]:
    """Return the adopted files that need a rebuild, or whose rebuild was interrupted."""
    files = read_adopted_files(database_of(home, key))
    paths = {file.no: (home.path / file.path).resolve() for file in files}
    return [
        file
        for file in files
        if database_rebuild.is_half_replaced(paths[file.no])
        or file_damage(paths[file.no], file.options.profile.collations)
    ]


def rebuild_file(home: Home, key: SiteKey, file: AdoptedFile) -> SalvageReport:
    """Rebuild a file that no program has open. Raises BusyError or StoreError, and then changes nothing."""
    path = (home.path / file.path).resolve()
    with closing(database_of(home, key).reader()) as reader, reader.snapshot() as store:
        return database_rebuild.replace_damaged(home, key, path, partial(_build_file, store, file, path))


def _build_file(store: Tx, file: AdoptedFile, path: Path, pages: Pages, draft: Path) -> SalvageReport:
    source = Salvage(pages, ())
    is_unreadable = SCHEMA in source.damaged or pages.key  # an adopted file is never encrypted
    if is_unreadable or ("table", app_file.POSITION) not in source.schema:
        why = "unreadable" if is_unreadable else "not those of an adopted file"
        raise StoreError(
            f"the table definitions of {path} are {why}, so it was left unchanged: replace it with a backup or "
            "with another device's copy, and the node brings it up to date"
        )
    pragmas = pages.pragmas()
    pages.encoding = str(pragmas.get("encoding", pages.encoding))
    database_rebuild.create_empty(DatabaseFile(draft), pragmas)
    copier = TableCopier(source, (), sqlite3)
    report = SalvageReport(f"copied the readable rows of {path}")
    with app_file.open_file(draft) as db, app_file.transaction(db, write=True):
        tx = Tx(db, no_fault)
        define_collations(db, file.stand_ins)
        copied = copier.copy_tables(tx)
        report.losses += copier.create_all(tx, "index") + copier.create_all(tx, "view")
        lost_synced_rows = _restore_lost_rows(store, db, file, source.damaged)
        # Readable values may be damaged too. An unexpected position makes the node match every row with the store.
        if app_file.read_stamp(db) is not None:
            db.execute("UPDATE meshnode_position SET random = randomblob(8)")
        # `create_all` skips the node's capture triggers, which the node installs again.
        report.losses += copier.create_all(tx, "trigger")
    if app_file.NOTES in source.damaged or lost_synced_rows:
        report.losses.append(f"SQL writes to {path} that were not signed yet, if they were on the damaged pages")
    report.losses += [
        f"table {name!r} is damaged and no peer has a copy: {pluralize(copied[name], 'row')} could be read, and others "
        "may be missing"
        for name in sorted((copied.keys() & source.damaged) - {*file.options.tables, app_file.NOTES, app_file.POSITION})
    ]
    return report


def _restore_lost_rows(store: Tx, db: sqlite3.Connection, file: AdoptedFile, damaged: set[str]) -> bool:
    """Put back the lost rows of synced tables. Return whether any such table is among the `damaged` ones.

    Call this before the application's triggers exist. The file's stamp says how far it was synced with the store.
    """
    stamp = app_file.read_stamp(db)
    tables = [(table_no, table) for table_no, table in synced_tables(store, db, file) if table.name in damaged]
    if stamp is None or stamp.position != file.state.position:
        return bool(tables)  # the base describes another file, and reconciliation supplies the rows
    for table_no, table in tables:
        # Rows that the application has deleted since the last capture are not lost, and must stay deleted.
        noted = app_file.noted_rows(db, table, file.state.captured_to)
        deleted = {row.key for row in noted if row.note is not None and row.note.deleted_ms is not None}
        for base in shown_rows(store, table_no):
            key = table.key_of(base.file_row)
            if key not in deleted and app_file.read_row(db, table, key) is None:
                row = table.paths.in_file({name: base.file_row.get(name) for name in table.names})
                # `blanks` fill the NOT NULL columns that do not sync, and so are not in the base.
                insert(Tx(db, no_fault), sqlite3, table.name, row | table.blanks)
    return bool(tables)
