"""Probes of the database file, its disk and its WAL."""

from __future__ import annotations

import asyncio
import os
import shutil
import time
from contextlib import closing
from pathlib import Path

from meshnode.errors import LockedError, MeshError, NoRoomError, NotAllowedError
from meshnode.features.doctor.context import CheckSkippedError, DiagnosticContext
from meshnode.features.doctor.database import DatabaseFacts, DiskFacts, PlaceFacts, WalFacts
from meshnode.features.doctor.probe_home import is_unreadable
from meshnode.home.database_file import is_encrypted
from meshnode.store.log import event_counts
from meshnode.store.sqlite import migrations

QUICK_CHECK_S = 5.0  # time limit of the integrity scan
PROBLEMS = 5  # most integrity errors to report


async def probe_database(context: DiagnosticContext) -> DatabaseFacts:
    """Scan the database on a separate connection."""
    return await asyncio.to_thread(scan_database, context, QUICK_CHECK_S)


def scan_database(context: DiagnosticContext, seconds: float) -> DatabaseFacts:
    """Scan the database for at most `seconds`."""
    path = context.home.database_path
    if not path.exists() and not context.settings_readable:
        raise CheckSkippedError("the database's location is unknown while the settings are unreadable (see `config`)")
    if not path.exists():
        return DatabaseFacts(str(path), there=False)
    size, encrypted = path.stat().st_size, False
    started = time.monotonic()
    try:
        encrypted = is_encrypted(path)
        file = context.database()
        with closing(file.reader(immutable=not context.running and file.stands_alone)) as reader:
            with reader.snapshot() as tx:
                found = migrations.format_of(tx)
                lost = event_counts.lost(tx) if found == migrations.FORMAT else 0
            problems, finished = reader.quick_check(PROBLEMS, lambda: time.monotonic() - started > seconds)
    except LockedError:
        return DatabaseFacts(str(path), encrypted=True, locked=True, bytes=size)
    except MeshError as error:
        begins = "the file is encrypted or is not a SQLite database: " if encrypted else ""
        return DatabaseFacts(
            str(path),
            encrypted=encrypted,
            error=f"{begins}{error}",
            closed=is_unreadable(path),
            full=isinstance(error, NoRoomError),
            denied=isinstance(error, NotAllowedError),
            bytes=size,
        )
    return DatabaseFacts(
        str(path),
        encrypted=encrypted,
        format=found,
        known_format=migrations.FORMAT,
        problems=tuple(problems),
        finished=finished,
        seconds=time.monotonic() - started,
        bytes=size,
        lost=lost,
    )


async def probe_disk(context: DiagnosticContext) -> DiskFacts:
    """Measure free space and test write access."""
    return await asyncio.to_thread(_disk, context)


def _disk(context: DiagnosticContext) -> DiskFacts:
    home, database = context.home.path, context.home.database_path
    folders = [home] if database.parent == home else [home, database.parent]
    return DiskFacts(tuple(_place(folder) for folder in folders), _bytes(database))


def _place(folder: Path) -> PlaceFacts:
    try:
        return PlaceFacts(str(folder), shutil.disk_usage(folder).free, os.access(folder, os.W_OK))
    except OSError as error:
        return PlaceFacts(str(folder), error=str(error.strerror or error))


async def probe_wal(context: DiagnosticContext) -> WalFacts:
    """Measure the WAL file."""
    path = context.home.database_path
    wal = path.with_name(path.name + "-wal")
    return WalFacts(str(wal), _bytes(wal), context.running)


def _bytes(path: Path) -> int:
    try:
        return path.stat().st_size
    except OSError:
        return 0
