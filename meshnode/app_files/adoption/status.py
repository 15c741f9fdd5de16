"""Describe adopted files for `status`, `wait`, `check` and `doctor`. Importing this does not load the engine."""

import sqlite3
from contextlib import suppress
from pathlib import Path
from typing import Final

from meshnode.api import states
from meshnode.api.views.common import AdoptedFileView, SuspectView
from meshnode.app_files.adoption.state.left_behind import file_warnings
from meshnode.app_files.adoption.state.left_behind import left_behind as left_behind
from meshnode.app_files.adoption.state.member_versions import awaited_devices
from meshnode.app_files.adoption.state.member_versions import version_differences as version_differences
from meshnode.app_files.sqlite import access, app_file, ledgers, schema, setup
from meshnode.app_files.sqlite.undeclared import missing_parents
from meshnode.errors import BusyError, MeshError
from meshnode.limits import BULK_ROWS
from meshnode.model.problems import LACKS_ROWS
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files
from meshnode.store.tables.adopted_files import AdoptedFile, FileState, Queue, Wait
from meshnode.store.tables.pending_rows import OF_FILE
from meshnode.tables.definitions.versions import Order

MAX_COUNTED: Final = 10_000
UNSIGNED: Final = "some SQL writes are not signed yet: run the node"


def file_views(tx: Tx, home: Path) -> list[AdoptedFileView]:
    return [_view(tx, home, file) for file in adopted_files.read_all(tx)]


def suspect_views(state: FileState) -> list[SuspectView]:
    return [SuspectView(column=column, likely=likely, evidence=evidence) for column, likely, evidence in state.suspects]


def schema_gaps(tx: Tx, home: Path) -> list[tuple[str, str]]:
    """Return what is wrong with the set of tables that each file syncs, and what to do. This opens the files."""
    from meshnode.app_files.adoption.profiles import catalog  # loads the engine

    gaps = []
    for file in adopted_files.read_all(tx):
        path, options = home / file.path, file.options
        # A file that cannot be opened is reported elsewhere.
        with suppress(MeshError), access.open_adopted(path, file) as db, app_file.transaction(db):
            synced = set(options.tables).difference(file.state.local)
            unasked = [name for name in file.state.local if not options.profile.is_local(name)]
            local = [name for name in unasked if not ledgers.is_tool_table(name, options)]
            usable = [each.name for each in schema.describe(db, local, options.profile)[0] if each.has_nullable_key]
            # Earlier releases could not sync a table whose key allows nulls.
            if usable and options.whole and not options.nullable_keys:
                problem = f"{path} has tables that can sync now, and do not: {', '.join(sorted(usable))}"
                gaps.append((problem, "run `meshnode adopt` again with this file, on every device"))
            for each in missing_parents(db, synced, set(local).difference(usable), options.profile):
                problem = f"in {path}, {each.text}, which stays local, so other devices get rows without their parents"
                gaps.append((problem, "run `meshnode release`, and then `meshnode adopt`, which lists the choices"))
            # The list of tested tables describes this release's version of the profile.
            name, chosen = options.profile.name, options.chosen
            if not chosen.by_user and catalog.shipped().get(name, chosen.profile) != chosen.profile:
                todo = f"once all devices are upgraded, run `meshnode adopt` again with `--profile {name}`"
                gaps.append((f"{path} uses another release's version of the profile {name}", todo))
            if untested := catalog.untested_tables(db, options):
                gaps.append((f"in {path}, {untested}", catalog.UNTESTED_ADVICE))
    return gaps


def unfinished_work(tx: Tx, home: Path) -> dict[str, str]:
    """Return why each file differs from the store, by path. This opens the files."""
    reasons = {}
    for file in adopted_files.read_all(tx):
        view = _view(tx, home, file)
        unsigned = UNSIGNED if view.unsigned else ""
        is_behind = (view.pending and not view.awaits_upgrade) or file.state.planned
        pending = "some changes are not in the file yet: run the node" if is_behind else ""
        # A recorded wait for the application to close the file may be out of date, so `_uncaptured` checks again.
        problem = "" if file.state.wait is Wait.CLOSE else view.problem
        reasons[view.database] = problem or pending or _uncaptured(tx, Path(view.database), file) or unsigned
    return {path: reason for path, reason in reasons.items() if reason}


def lasting_problems(tx: Tx, home: Path) -> dict[str, str]:
    """Return the problems that a running node cannot resolve by itself, by path."""
    reasons = {}
    for file in adopted_files.read_all(tx):
        path, view = home / file.path, _view(tx, home, file)
        problem = view.problem if view.own_state in (states.PAUSED, states.INCOMPLETE) else ""
        try:
            with access.open_adopted(path, file) as db:
                # The result is unused: reading it shows whether the file is a usable database.
                app_file.schema_version(db)
        except BusyError:
            pass  # a lock ends by itself
        except MeshError as error:
            problem = str(error)
        if problem:
            reasons[str(path)] = problem
    return reasons


def has_unsigned_import(tx: Tx, file: AdoptedFile) -> bool:
    """Return whether so many captured writes are unsigned that other devices will see none of them for seconds."""
    sql = "SELECT 1 FROM meshnode_unsigned WHERE file_no = ? AND queue = ? LIMIT 1 OFFSET ?"
    return tx.execute(sql, (file.no, Queue.WRITTEN.value, BULK_ROWS)).fetchone() is not None


def is_captured(path: Path, file: AdoptedFile) -> bool:
    """Return whether a file is readable and the store has captured exactly the writes that it has."""
    try:
        with app_file.open_file(path) as db, app_file.transaction(db):
            return not position_problem(db, file)
    except MeshError:
        return False


def position_problem(db: sqlite3.Connection, file: AdoptedFile) -> str:
    """Return why the file's position or notes are not where the store left them, or an empty string."""
    if file.state.is_empty and app_file.is_empty(db):
        return ""
    stamp = app_file.read_stamp(db)
    if stamp is None or stamp.position != file.state.position or file.state.planned:
        return "the file is new, restored or replaced, and is not compared with the mesh yet: run the node"
    return "" if app_file.last_note(db) == file.state.note else UNSIGNED


def schema_problem(tx: Tx, db: sqlite3.Connection, file: AdoptedFile) -> str:
    """Return why the store's record of the file's tables or version is out of date, or an empty string."""
    from meshnode.app_files.adoption.state.bindings import read_bindings  # loads the engine

    bindings = {binding.name: binding for binding in read_bindings(tx, file.no).values()}
    catalog = app_file.read_catalog(db)
    for table in schema.describe(db, file.options.tables, file.options.profile)[0]:
        binding = bindings.get(table.name)
        if not setup.is_watched(catalog, table):
            return f"table {table.name!r} has lost the triggers that record its changes: run the node"
        if binding is None or binding.scan or (binding.key, binding.columns) != ([*table.key_names], [*table.columns]):
            return f"table {table.name!r} is new or has changed, and is not scanned yet: run the node"
    known = {*file.options.tables, *file.state.local}
    if file.options.whole and not known.issuperset(schema.application_tables(db)):
        return "the file has a new table: run the node"
    version = ledgers.find_version(db, file.options)
    is_migrated = file.state.version not in (None, version) and not file.state.is_empty
    return "the file was migrated: run the node" if is_migrated else ""


def _view(tx: Tx, home: Path, file: AdoptedFile) -> AdoptedFileView:
    """Describe a file from the store alone, without opening it. Counts stop at `MAX_COUNTED`."""

    def count(rows: str) -> int:
        return int(tx.execute(f"SELECT count(*) FROM ({rows} LIMIT {MAX_COUNTED})", (file.no,)).fetchone()[0])  # noqa: S608

    queued = count(f"SELECT DISTINCT table_no, key FROM meshnode_pending WHERE {OF_FILE}")  # noqa: S608
    being_written = count(f"SELECT 1 FROM meshnode_undo WHERE {OF_FILE}")  # noqa: S608
    versions = version_differences(tx, file)
    return AdoptedFileView(
        database=str(home / file.path),
        schema=file.options.schema,
        tables=[name for name in file.options.tables if name not in file.state.local],
        local=file.state.local,
        # WAITING rows cannot be signed until the file is migrated.
        unsigned=count(f"SELECT 1 FROM meshnode_unsigned WHERE file_no = ? AND queue <> {Queue.WAITING}"),  # noqa: S608
        pending=min(queued + being_written, MAX_COUNTED),
        problem=file.state.problem,
        cause=file.state.cause,
        versions=list(versions),
        versions_elsewhere=[line for line, order in versions.items() if order is Order.OLDER],
        awaits_upgrade=awaited_devices(tx, file),
        needs_upgrade=Order.NEWER in versions.values(),
        question=file.state.question.value,
        suspects=suspect_views(file.state),
        waits_for=file.state.wait.value,
        profile=file.options.profile.name,
        warnings=file_warnings(home / file.path, file.state),
        own_state=_own_state(file.state),
        left_behind=left_behind(file.state).value,
        unsyncable=file.state.unsyncable,
    )


def _own_state(state: FileState) -> str:
    """Return how the last round left a file. Only `PAUSED` and `INCOMPLETE` need the user."""
    if not state.problem:
        return states.UP_TO_DATE
    if state.wait in states.WAITS_FOR_APPLICATION:
        return states.IN_USE
    if state.cause and state.cause.code == LACKS_ROWS:
        return states.INCOMPLETE
    return states.SYNCING if state.wait in states.WAITS_FOR_DATA else states.PAUSED


def _uncaptured(tx: Tx, path: Path, file: AdoptedFile) -> str:
    try:
        with access.open_adopted(path, file) as db, app_file.transaction(db):
            return position_problem(db, file) or schema_problem(tx, db, file)
    except MeshError as error:
        return str(error)
