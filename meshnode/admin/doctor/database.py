"""Checks of the database file, free disk space and the WAL."""

import os
import shutil
import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from meshnode.admin.doctor.context import CheckSkippedError, DiagnosticContext, failed, or_passed, passed, warned
from meshnode.admin.doctor.home import SEE_HOME, UNLOCK_ADVICE, is_unreadable
from meshnode.api.views.doctor import FindingView
from meshnode.errors import LockedError, MeshError, NoRoomError, NotAllowedError, reason_of
from meshnode.home.database_file import is_encrypted
from meshnode.limits import MIB
from meshnode.model.formatting import pluralize, size_text
from meshnode.store.log import event_counts
from meshnode.store.sqlite import migrations
from meshnode.store.sqlite.connection import WAL_KEPT_BYTES
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import queries, row_states
from meshnode.util.paths import file_size

DISK_FULL_BYTES = 64 * MIB  # free bytes below which the next writes may fail
DISK_LOW_BYTES = 512 * MIB  # free bytes below which doctor warns
WAL_LONG_BYTES = 4 * WAL_KEPT_BYTES  # a larger WAL suggests that checkpoints are blocked
QUICK_CHECK_S = 5.0  # time limit of the integrity scan
HISTORY_EVENTS = 20_000  # a shorter log takes too little space to mention
HISTORY_PER_ROW = 10  # events per row from which history dominates the file
PROBLEMS = 5  # most integrity errors to report
REPAIR = "`meshnode check --repair` rebuilds it and keeps the damaged file; `meshnode restore FILE` uses a backup"


@dataclass(frozen=True, slots=True)
class DatabaseFacts:
    path: str
    encrypted: bool = False
    format: int = 0
    known_format: int = 0  # the newest that this release supports
    problems: tuple[str, ...] = ()  # from `PRAGMA quick_check`
    finished: bool = True  # False if the scan timed out
    seconds: float = 0.0
    bytes: int = 0
    lost: int = 0  # log positions whose events are missing but were not deliberately removed
    events: int = 0
    rows: int = 0  # including deleted ones
    history_days: int = 0


def check_database(context: DiagnosticContext) -> list[FindingView]:
    path = context.home.database_path
    if not path.exists() and not context.settings_readable:
        raise CheckSkippedError("the database's location is unknown while the settings are unreadable (see `config`)")
    if not path.exists():
        return [failed("database", f"the database {path} is missing", REPAIR)]
    prefix = ""
    try:
        if is_encrypted(path):  # any file without SQLite's header looks encrypted
            prefix = "the file is encrypted or is not a SQLite database: "
        return evaluate_database(scan_database(context))
    except LockedError:
        found = f"{path} was not checked: it is encrypted and its key needs a passphrase"
        return [warned("database", found, UNLOCK_ADVICE)]
    except MeshError as error:
        return [failed("database", f"{prefix}{error}", _advice_for_error(error, path))]


def scan_database(context: DiagnosticContext, seconds: float = QUICK_CHECK_S) -> DatabaseFacts:
    """Scan the database on a separate connection, for at most `seconds`. Raises MeshError if it cannot be read."""
    path, file, started = context.home.database_path, context.database(), time.monotonic()
    # A stopped node's database may be on a read-only medium, where SQLite can open it only as immutable.
    with closing(file.reader(immutable=not context.running and file.is_immutable)) as reader:
        with reader.snapshot() as tx:
            db_format = migrations.format_of(tx)
            lost, events, rows = _counts(tx) if db_format == migrations.FORMAT else (0, 0, 0)
        problems, finished = reader.quick_check(PROBLEMS, lambda: time.monotonic() - started > seconds)
    return DatabaseFacts(
        str(path),
        encrypted=is_encrypted(path),
        format=db_format,
        known_format=migrations.FORMAT,
        problems=tuple(problems),
        finished=finished,
        seconds=time.monotonic() - started,
        bytes=file_size(path),
        lost=lost,
        events=events,
        rows=rows,
        history_days=context.config.history_days,
    )


def _counts(tx: Tx) -> tuple[int, int, int]:
    """Count the lost events, the applied events and, if the log is long enough to warn about, the rows."""
    events, held = queries.event_counts(tx)
    return event_counts.lost(tx), events - held, row_states.count(tx) if events >= HISTORY_EVENTS else 0


def evaluate_database(facts: DatabaseFacts) -> list[FindingView]:
    return or_passed("database", _content_problems(facts), f"{_summary(facts)}: `PRAGMA quick_check` passed")


def _advice_for_error(error: MeshError, path: Path) -> str:
    """Advise on a database that cannot be opened. Suggest a repair only if space and permissions are not the cause."""
    if isinstance(error, NoRoomError):
        return "free some disk space (see the `disk` check); the database needs no repair"
    if isinstance(error, NotAllowedError) and not is_unreadable(path):
        return "fix the permissions (see the `home` and `disk` checks); the database needs no repair"
    return SEE_HOME if is_unreadable(path) else REPAIR


def _content_problems(facts: DatabaseFacts) -> Iterator[FindingView]:
    """Yield the findings about a database that could be opened."""
    check = "database"
    if facts.problems:
        yield failed(check, f"{facts.path} is damaged: {'; '.join(facts.problems)}", REPAIR)
    if facts.format > facts.known_format:
        found = f"the database format is {facts.format}, but this meshnode supports up to {facts.known_format}"
        yield failed(check, found, "upgrade meshnode on this device")
    elif facts.format == 0:
        yield failed(check, f"{facts.path} contains no meshnode tables", REPAIR)
    elif facts.format < facts.known_format:
        found = f"the database format is {facts.format}, older than {facts.known_format}"
        yield warned(check, found, "run `meshnode up`, or any command that writes, to upgrade it")
    if facts.lost and not facts.problems:
        lost = pluralize(facts.lost, "change")
        found = f"{lost} missing from the log after a manual edit or corruption; delivery is stalled there"
        yield failed(check, found, "run `meshnode check --repair` to skip them and request them from other devices")
    if not facts.history_days and facts.events >= max(HISTORY_EVENTS, HISTORY_PER_ROW * facts.rows):
        found = f"{_summary(facts)}: mostly history, with {facts.events:,} changes for {pluralize(facts.rows, 'row')}"
        todo = "to keep only recent history, run `meshnode config set history_days 90`; keep it all on one device"
        yield warned(check, found, todo)
    if not facts.finished and not facts.problems:
        todo = f"stop the node and run `sqlite3 {facts.path} 'PRAGMA quick_check'` for a full scan"
        if facts.encrypted:
            todo = "if you suspect damage, run `meshnode check` for a full scan"
        found = f"{_summary(facts)}: no damage found, but the scan timed out after {facts.seconds:.0f} s"
        yield warned(check, found, todo)


def _summary(facts: DatabaseFacts) -> str:
    encryption = "encrypted" if facts.encrypted else "not encrypted"
    return f"{facts.path}, {size_text(facts.bytes)}, format {facts.format}, {encryption}"


def check_disk(context: DiagnosticContext) -> list[FindingView]:
    """Check the file systems of the home and, if it is elsewhere, the database."""
    database, findings, room = context.home.database_path, [], []
    for folder in dict.fromkeys((context.home.path, database.parent)):
        try:
            free = shutil.disk_usage(folder).free
        except OSError as error:
            found = f"cannot access the file system of {folder}: {reason_of(error)}"
            findings.append(failed("disk", found, "is it mounted?"))
            continue
        room.append(f"{size_text(free)} free at {folder}")
        if not os.access(folder, os.W_OK):
            todo = "check its owner and that it is not mounted read-only"
            findings.append(failed("disk", f"{folder} is not writable", todo))
        if free <= DISK_FULL_BYTES:
            todo = "free some disk space; a full disk loses no data, but stops writes and sync"
            findings.append(failed("disk", f"only {room[-1]}", todo))
        elif free <= max(DISK_LOW_BYTES, file_size(database)):
            todo = "free some disk space; forgetting a row or moving the device needs room for a copy of the database"
            findings.append(warned("disk", f"only {room[-1]}", todo))
    return or_passed("disk", findings, "; ".join(room))


def check_wal(context: DiagnosticContext) -> list[FindingView]:
    wal = Path(f"{context.home.database_path}-wal")
    if (size := file_size(wal)) <= WAL_LONG_BYTES:
        return passed("wal", size_text(size))
    todo = "close programs that keep the database open for reading, or have a transaction open in it"
    if not context.running:
        todo = "start the node to checkpoint the WAL, and close other programs that are reading the database"
    return [warned("wal", f"{wal} has grown to {size_text(size)}", todo)]
