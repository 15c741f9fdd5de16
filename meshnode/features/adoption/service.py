"""`adopt` and `release`: moving the node's tables into and out of an application's database (profile §5).

The node must be stopped. Its tables are copied, the config is switched to the new file, and only then are the originals
removed. An interruption therefore leaves a complete node, and running the command again finishes the job. The
application may keep running: it waits for one transaction, which is short unless the node's log is long.
"""

from __future__ import annotations

import asyncio
import os
import sqlite3
import stat
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import TypeAlias

from meshnode.api.views.adoption import AdoptedView, ReleasedView
from meshnode.api.views.common import parse_class, parse_table, table_text
from meshnode.engine.schema.registry import TableSpec
from meshnode.errors import NotFoundError, RegistrationError, StoreError, UsageError
from meshnode.features.adoption import table_transfer
from meshnode.features.adoption.preflight import application_tables, find_all_problems
from meshnode.home.database_file import DatabaseFile, create_private, database_of, is_encrypted
from meshnode.home.default_path import DATABASE
from meshnode.home.directory import Home
from meshnode.home.move_marker import check_not_moved
from meshnode.runtime.engine import Engine
from meshnode.runtime.storage import environment
from meshnode.store.sqlite import meta, migrations
from meshnode.store.sqlite.database import Database, Timing, Tx

ProgressCallback: TypeAlias = Callable[[int, int], None]
"""Called with the number of rows signed and the total."""


class UnfitError(RegistrationError):
    """Some tables cannot be adopted; each of `problems` names the table, the column and the reason."""

    def __init__(self, path: Path, problems: Sequence[str]) -> None:
        super().__init__(f"nothing was adopted from {path}: " + "; ".join(problems))
        self.problems = list(problems)


async def adopt(
    home: Home,
    path: Path,
    tables: Sequence[str] = (),
    *,
    own_numbers: bool = False,
    table_class: str | None = None,
    tell: ProgressCallback = lambda _signed, _rows: None,
) -> AdoptedView:
    """Replicate these tables of a database, or all of them. `home` must be locked and its node stopped.

    `tell` receives progress on another thread. Raises UnfitError, changing nothing, if a table is unsuitable.
    """
    return await asyncio.to_thread(_adopt, home, path, tables, own_numbers, table_class, tell)


async def release(home: Home, path: Path | None = None) -> ReleasedView:
    """Remove the node's tables from an adopted database, leaving the application's unchanged."""
    return await asyncio.to_thread(_release, home, path)


def _adopt(
    home: Home, path: Path, tables: Sequence[str], own_numbers: bool, table_class: str | None, tell: ProgressCallback
) -> AdoptedView:
    path = path.absolute()
    wanted = None if table_class is None else parse_class(table_class)
    _check_adoptable(home, path)
    names = _select_tables(path, tables, own_numbers=own_numbers)
    if not _is_same(path, home.database_path):
        if home.config.database:
            raise UsageError(
                f"this node already uses {home.database_path}; adopt tables there, or run `meshnode release` first"
            )
        _move_in(home, path)
    _remove_leftover(home)
    with _engine(home) as engine:
        before = engine.context.next_position
        engine.adopt_tables([TableSpec(*name, own_numbers=own_numbers, table_class=wanted) for name in names])
        rows = _count_rows(engine, names)
        tell(0, rows)
        engine.context.db.commit_early()  # these events are unsent, so they can be signed again after a power failure
        while engine.follow_schema():
            tell(engine.context.next_position - before, rows)
        engine.context.db.commit_durably()
        signed = engine.context.next_position - before
        tell(signed, signed)
    return AdoptedView(
        database=str(path),
        tables=[table_text(*name) for name in names],
        signed=signed,
        readable_by_others=os.name == "posix" and bool(path.stat().st_mode & (stat.S_IRGRP | stat.S_IROTH)),
    )


def _check_adoptable(home: Home, path: Path) -> None:
    if not path.is_file():
        raise NotFoundError(f"there is no database {path}")
    if is_encrypted(path):
        raise UsageError(
            f"{path} is encrypted or is not a database, and cannot be adopted; to replicate encrypted data, copy it "
            "into tables in the node's own database (`meshnode table add`)"
        )
    if is_encrypted(home.database_path):
        raise UsageError(
            "a node whose own database is encrypted cannot adopt tables, because other programs lack the key; "
            "register them with `meshnode table add` and write through the node"
        )
    check_not_moved(home)


def _is_same(path: Path, other: Path) -> bool:
    return other.exists() and path.samefile(other)


# --- selecting tables


def _select_tables(path: Path, tables: Sequence[str], *, own_numbers: bool) -> list[tuple[str, str]]:
    """Return the tables to adopt. Raises UnfitError listing every problem."""
    with closing(DatabaseFile(path).reader()) as reader, reader.snapshot() as tx:
        named = [parse_table(table) for table in tables] or [parse_table(name) for name in application_tables(tx)]
        problems = find_all_problems(tx, named, own_numbers=own_numbers)
    if problems:
        raise UnfitError(path, problems)
    if not named:
        raise NotFoundError(f"{path} has no tables to adopt")
    return named


def _count_rows(engine: Engine, names: Sequence[tuple[str, str]]) -> int:
    with engine.context.transaction() as tx:
        return sum(
            int(tx.execute(f"SELECT count(*) FROM {destination.quoted} NOT INDEXED").fetchone()[0])  # noqa: S608
            for entry in engine.context.tables.registered(tx)
            if (entry.schema, entry.name) in names
            and (destination := engine.context.destination(tx, entry)) is not None
        )


# --- adopting


def _move_in(home: Home, path: Path) -> None:
    """Copy the node's tables into the application's file, then point the config at it."""
    old = home.database_path
    with _engine(home) as engine:  # migrates the format
        site = engine.context.site
        tables = [entry.text for entry, destination in engine.tables() if destination is not None]
    journal = _journal_of(path)
    with closing(DatabaseFile(path).writer()) as database, database.beside(old), database.transaction() as tx:
        _clear(tx, path, site)
        table_transfer.copy_tables(tx, tables)
        meta.write(tx, table_transfer.JOURNAL, journal)
    home.change_setting("database", str(path))  # the commit point: the old file is now unused


def _clear(tx: Tx, path: Path, site: bytes) -> None:
    """Remove what an interrupted attempt copied, but never an application's table of the same name."""
    if not migrations.is_present(tx):
        if names := migrations.names_in_use(tx):
            raise StoreError(
                f"{path} has {', '.join(map(repr, names))}: these names are reserved for the node; "
                "rename or drop them first"
            )
        return
    _check_not_attached(tx, path)
    found = table_transfer.read_site(tx)
    if found not in (None, site):
        raise StoreError(f"the database {path} belongs to another node: release it there first")
    table_transfer.clear(tx)


def _check_not_attached(tx: Tx, path: Path) -> None:
    """Reject an attached app's file, which has the same internal tables as a node's."""
    if migrations.is_present(tx) and meta.read(tx, meta.PROJECTION) is not None:
        raise StoreError(f"{path} is the database of an attached app and cannot be adopted or released")


def _journal_of(path: Path) -> str:
    with closing(sqlite3.connect(f"{path.as_uri()}?mode=ro", uri=True)) as connection:
        return str(connection.execute("PRAGMA journal_mode").fetchone()[0])


def _unlink(path: Path) -> None:
    for suffix in ("-wal", "-shm", ""):
        path.with_name(path.name + suffix).unlink(missing_ok=True)


def _remove_leftover(home: Home) -> None:
    """Delete the database in the home if the config names another one."""
    own = home.path / DATABASE
    if home.database_path != own:
        _unlink(own)


# --- releasing


def _release(home: Home, path: Path | None) -> ReleasedView:
    used = home.database_path
    adopted = home.config.database != ""
    path = path.absolute() if path is not None else used if adopted else None
    if path is None:
        raise UsageError("no database is adopted; give the path of the database to release")
    if not path.is_file():
        raise NotFoundError(f"there is no database {path}")
    tables: list[str] = []
    if adopted and _is_same(path, used):
        site, tables = _move_out(home, path)
    else:
        with closing(database_of(home).reader()) as reader, reader.snapshot() as tx:
            site = table_transfer.read_site(tx) or b""
    with closing(DatabaseFile(path).writer()) as database:
        _take_out(database, site)
    return ReleasedView(database=str(path), tables=tables)


def _move_out(home: Home, path: Path) -> tuple[bytes, list[str]]:
    """Sign pending writes, then copy the node's tables back into a file in the home."""
    with _engine(home) as engine:
        while engine.sign_captured():
            pass
        site = engine.context.site
        tables = [entry.text for entry, _ in engine.tables()]
    own = home.path / DATABASE
    _unlink(own)
    create_private(own)
    with closing(DatabaseFile(own).writer()) as database, database.beside(path), database.transaction() as tx:
        table_transfer.copy_tables(tx, ())
        table_transfer.unregister(tx, tables)
    home.change_setting("database", "")
    return site, tables


def _take_out(database: Database, site: bytes) -> None:
    database.overwrite_deleted()
    with database.transaction() as tx:
        _check_not_attached(tx, database.path)
        if table_transfer.read_site(tx) not in (None, site):
            raise StoreError(f"the database {database.path} belongs to another node: release it there")
        journal = meta.read(tx, table_transfer.JOURNAL) if table_transfer.read_site(tx) is not None else None
        table_transfer.drop_node_tables(tx)
    with suppress(StoreError):  # with an active reader, deleted data stays in the WAL until the next checkpoint
        database.empty_wal(0)
    if journal is not None:
        database.keep_journal(str(journal))


@contextmanager
def _engine(home: Home) -> Iterator[Engine]:
    key = home.site_key()
    file = database_of(home, key)
    timing = Timing(time.monotonic, sleep=time.sleep)  # lets the application write between our transactions
    engine = Engine.open(file.writer(timing), environment(file), key)
    try:
        yield engine
    finally:
        engine.close()
