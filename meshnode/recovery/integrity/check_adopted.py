"""Check the applications' files: each is intact and current, and agrees with its base rows or its versions."""

import sqlite3
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from meshnode.app_files.adoption import status
from meshnode.app_files.adoption.rows import BaseRow, base_page, read_base, read_bindings
from meshnode.app_files.sqlite import app_file, float_indexes, limits, page_check, schema
from meshnode.app_files.sqlite.newer_sqlite import NewerSqliteError
from meshnode.app_files.sqlite.tables import AppTable, differing
from meshnode.app_files.whole_files import inspection, pages, snapshots, state, version_table
from meshnode.app_files.whole_files import status as whole_status
from meshnode.app_files.whole_files.state import Defect
from meshnode.engine.conflicts import conflict_store
from meshnode.errors import BusyError, CodecError, DamagedError, MeshError
from meshnode.home.temp_folders import scratch_folder
from meshnode.model.membership import Membership
from meshnode.recovery.integrity.check_file import check_file
from meshnode.recovery.integrity.check_state import UNREADABLE
from meshnode.recovery.integrity.findings import Findings
from meshnode.store.sqlite.database import Tx, no_fault
from meshnode.store.tables import adopted_files, whole_files
from meshnode.store.tables.adopted_files import AdoptedFile
from meshnode.store.tables.whole_files import WholeFile

_PAGE_ROWS: Final = 1024


def check_adopted(tx: Tx, home: Path, findings: Findings, *, running: bool) -> None:
    """Check every adopted file. A running node is always a little behind, which is not reported."""
    if fault := stored_fault(tx):
        findings.require_rebuild("internal state", fault)
        return
    problems = status.lasting_problems(tx, home) if running else status.unfinished_work(tx, home)
    for file in adopted_files.read_all(tx):
        path = home / file.path
        problem = problems.get(str(path), "")
        try:
            if damage := file_damage(path):
                findings.damaged_files = True
                problem = f"the file is damaged: {damage}"
            if not problem:
                _compare_file(tx, path, file, findings)
        except MeshError as error:
            problem = problem or f"the file could not be checked: {error}"
        if problem:
            findings.add_difference("", str(path), problem)


def stored_fault(tx: Tx) -> str:
    """Return what is unreadable among the store's records of adopted files, or an empty string."""
    # The records are read only to see whether decoding them raises.
    try:
        for file in adopted_files.read_all(tx):
            read_bindings(tx, file.no)
        for (row,) in tx.execute(
            "SELECT row FROM meshnode_base UNION ALL SELECT row FROM meshnode_undo WHERE row NOT NULL"
        ):
            read_base(tx, row)
        conflict_store.select(tx, "detail NOT NULL")
    except UNREADABLE as error:
        return f"unreadable state of an adopted file: {error}"
    return ""


def file_damage(path: Path) -> str:
    """Return the first structural fault of an adopted file, or "". Raises MeshError if it cannot be checked."""
    findings = Findings()
    try:
        with app_file.open_file(path) as db:
            with app_file.transaction(db):
                db.execute("PRAGMA ignore_check_constraints = ON")  # an application's invalid row is not damage
                is_whole = check_file(Tx(db, no_fault), sqlite3, findings, float_indexes.unverifiable(db))
            if not is_whole and (faults := page_check.faults(db, path, limit=1)):
                return faults[0]
    except MeshError as error:
        if isinstance(error, NewerSqliteError) or not inspection.is_damage(error.__cause__):
            raise
        return str(error.__cause__)
    return findings.rebuild_reason


def synced_tables(tx: Tx, db: sqlite3.Connection, file: AdoptedFile) -> Iterator[tuple[int, AppTable]]:
    numbers = {binding.name: no for no, binding in read_bindings(tx, file.no).items()}
    tables, _ = schema.describe(db, file.options.tables, file.options.profile)
    return ((numbers[table.name], table) for table in tables if table.name in numbers)


def shown_rows(tx: Tx, table_no: int) -> Iterator[BaseRow]:
    """Yield the base rows that the file should have."""
    after = b""
    while page := base_page(tx, table_no, after, _PAGE_ROWS):
        yield from (base for _, base in page if not base.hidden)
        after = page[-1][0]


def _compare_file(tx: Tx, path: Path, file: AdoptedFile, findings: Findings) -> None:
    """Report the rows of an adopted file that differ from their base rows, unless it is in the middle of a sync."""
    with app_file.open_file(path) as db, app_file.transaction(db):
        # The file's snapshot is the later one. If it is at the store's position, no capture or checkout was under way.
        if status.position_problem(db, file) or status.schema_problem(tx, db, file):
            return
        for table_no, table in synced_tables(tx, db, file):
            for where, what in _differences(tx, db, table_no, table):
                findings.add_difference(table.name, f"{where} of {path}", what)
                findings.repairable.files.add(file.no)


def _differences(tx: Tx, db: sqlite3.Connection, table_no: int, table: AppTable) -> Iterator[tuple[str, str]]:
    """Yield the place and a description of each difference between a file's table and what the node last saw."""
    present = 0
    for base in shown_rows(tx, table_no):
        key = table.key_of(base.file_row)
        values = app_file.read_row(db, table, key)
        where = f"row {', '.join(map(repr, key))}"
        present += values is not None
        if values is None:
            yield where, "it is missing, and no delete was captured"
        elif names := differing(values, table.paths.as_read(base.file_row), table.columns):
            yield where, f"column {names[0]!r} changed, and no write was captured"
    if app_file.count_rows(db, table) > present:
        # Rows with an unusable key never sync, so the node is not expected to know them.
        extra = sum(limits.is_valid_key(row.key) for row in app_file.all_rows(db, table)) - present
        if extra > 0:
            yield "rows", f"{extra} of them appeared, and no insert was captured"


def check_whole_files(tx: Tx, home: Path, membership: Membership, findings: Findings) -> None:
    """Check every whole file. Changes that are not in a version yet, and conflicts, are not differences."""
    problems = whole_status.lasting_problems(tx, home, membership)
    for file in whole_files.read_all(tx):
        path = str(home / file.path)
        for fault in filter(None, (problems.get(path) or _file_fault(tx, home, file), _version_fault(tx, file))):
            findings.add_difference("", path, fault)


def _file_fault(tx: Tx, home: Path, file: WholeFile) -> str:
    """Read a file, to find the damage that leaves its stamp as it was."""
    paths, known = file.paths(home), state.load(tx, file)
    like = state.model_for(known, version_table.read(tx, file.schema).graph, len(paths))
    with scratch_folder(home) as folder, suppress(BusyError):
        copy = snapshots.take_unit(paths, folder, like, known.digests, pages.no_progress)
        if isinstance(reading := copy.reading, Defect):
            return "" if known.base is None else str(whole_status.defect_problem(reading))
        if copy.repaired:
            return "it has a fault from release 0.4.0, which a running node repairs once the application is closed"
        is_unwritten = snapshots.stamps_of(paths) == known.stamps
        if is_unwritten and not isinstance(known.reading, Defect) and reading.digest != known.reading.digest:
            return str(whole_status.defect_problem(Defect.DAMAGED))
    return ""


def _version_fault(tx: Tx, file: WholeFile) -> str:
    graph = version_table.read(tx, file.schema).graph
    for stored in filter(None, map(graph.stored, graph.heads)):
        try:
            for file_no in range(len(stored.content.files)):
                version_table.write_file(tx, stored, file_no, lambda _chunk: None)
        except CodecError as error:
            return f"version {stored.version.id} cannot be used, because {error}"
        except DamagedError:
            pass  # the check of the blobs reports it
    return ""
