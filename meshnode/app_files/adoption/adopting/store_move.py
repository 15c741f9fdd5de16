"""Move the store out of an application's file, which then becomes an adopted file like any other.

A store lives in such a file after `Node.open(database=...)`, and after `adopt` up to format 7. It is copied, the config
is switched to the copy, and only then is the original removed. An interruption therefore leaves a complete node.
"""

import sqlite3
from collections.abc import Sequence
from contextlib import closing, suppress
from itertools import chain, count
from pathlib import Path
from typing import Any, Final

from meshnode.app_files.adoption.state.bindings import create_store_table, store_type
from meshnode.app_files.sqlite import app_file, ledgers, limits
from meshnode.app_files.sqlite.tables import AppTable, Values
from meshnode.errors import MeshError, RegistrationError, StoreError
from meshnode.home.app_home import DATABASE
from meshnode.home.database_file import DatabaseFile, create_private, is_encrypted
from meshnode.home.directory import Home
from meshnode.home.output_file import database_files
from meshnode.limits import KIB, MIB
from meshnode.merge.rows import RowState
from meshnode.model.hlc import Hlc, hlc_of_rank
from meshnode.model.profiles import Ids, Profile
from meshnode.runtime.storage import wall_ms
from meshnode.store.blobs import large_values
from meshnode.store.sqlite import meta, migrations
from meshnode.store.sqlite.database import Tx, no_fault
from meshnode.store.sqlite.id_maps import SiteNumbers
from meshnode.store.tables import adopted_files, queries, row_states, write_guards
from meshnode.store.tables.adopted_files import CAPTURED_BEFORE, OLD_JOURNAL, Existing, FileOptions, FileState, Position
from meshnode.store.tables.definition import ReplicatedTable, quote
from meshnode.store.tables.value_lookup import lookup_values

_OLD_CELL_BYTES: Final = MIB - 4 * KIB  # up to format 7, a larger value with its column name and key stayed local

_Key = tuple[Any, ...]


def check_movable(tx: Tx) -> None:
    """Raise RegistrationError if the store has a table that an adopted file cannot sync."""
    for entry, table in queries.registered_tables(tx):
        # An origin key names the only device that may write a row, and plain SQL would not respect that.
        if isinstance(table, ReplicatedTable) and table.has_origin:
            raise RegistrationError(
                f"the node's database cannot be adopted, because table {entry.text!r} has an origin key: keep the "
                "application's tables in a file of their own, and adopt that"
            )


def move_store_out(home: Home) -> None:
    """Give the store a file of its own. The home must be locked, and no node may be writing."""
    old = home.database_path
    setting = str(Path(home.config.database or DATABASE).expanduser())
    if is_encrypted(old):
        raise StoreError(
            f"{old} is encrypted and has adopted tables, which is no longer supported: run `meshnode release` with the "
            "previous version first"
        )
    names = chain([DATABASE, "store.db"], (f"store-{number}.db" for number in count(2)))
    name = next(name for name in names if _is_free(home.path / name, old, setting))
    _build_store(old, home.path / name, setting)
    home.change_setting("database", "" if name == DATABASE else name)


def _build_store(old: Path, new: Path, setting: str) -> None:
    for leftover in database_files(new):
        leftover.unlink(missing_ok=True)
    create_private(new)
    with closing(DatabaseFile(old).writer()) as source, source.transaction() as tx:
        migrations.migrate(tx)
        write_guards.remove_all(tx)  # from now on, the application's SQL writes are captured
    with (
        closing(DatabaseFile(old).reader()) as reader,
        reader.snapshot() as source_tx,
        closing(DatabaseFile(new).writer()) as target,
        target.transaction() as tx,
    ):
        _copy_store(source_tx, tx)
        tables, kept_local = [], list[tuple[int, _Key]]()
        for entry, table in queries.registered_tables(source_tx):
            if isinstance(table, ReplicatedTable):
                kept_local += [(table.no, key) for key in _copy_signed_rows(source_tx, tx, table, entry.horizon)]
                tables.append(table)
        _record_file(source_tx, tx, setting, tables)
    if kept_local:  # these rows have values that were too large to sync up to format 7
        _capture_again(old, kept_local)


def _capture_again(old: Path, rows: Sequence[tuple[int, _Key]]) -> None:
    """Mark rows as unsigned, by table number and key. Without a note, their values would lose to the signed ones."""
    with closing(DatabaseFile(old).writer()) as source, source.transaction() as tx:
        for table_no, key in rows:
            names = ", ".join(f"k{at}" for at in range(len(key)))
            sql = f"INSERT INTO meshnode_captured (table_no, gone, {names}) VALUES (?, 0{', ?' * len(key)})"  # noqa: S608
            tx.execute(sql, (table_no, *key))


def _is_free(path: Path, old: Path, setting: str) -> bool:
    """Return whether the new store can go to `path`: it is unused, or has only what an interrupted move left there."""
    if not path.exists():
        return True
    if path.samefile(old):
        return False
    if not path.stat().st_size:
        return True
    with suppress(MeshError), app_file.open_file(path) as db:
        if not app_file.has_table(db, "meshnode_files"):
            return not app_file.read_catalog(db)
        files = [(file.path, file.state.position) for file in adopted_files.read_all(Tx(db, no_fault))]
        return files == [(setting, Position())]  # a store that was ever used has a position
    return False


def remove_old_store(db: sqlite3.Connection, tables: Sequence[AppTable], state: FileState) -> None:
    """Drop a store that is still in a file. Needs the write lock.

    Its queue of unsigned writes, `meshnode_captured`, moves to `meshnode_notes`, where triggers now record writes.
    """
    if not app_file.has_table(db, "meshnode_log") or not app_file.has_table(db, "meshnode_meta"):
        return
    if state.existing is Existing.CURRENT:  # the store has just left this very file, so those writes are current
        for table in tables:
            key = ", ".join(f"k{at}" for at in range(len(table.key)))
            # The old capture table has only as many key columns as its widest table needed.
            if db.execute(
                "SELECT 1 FROM pragma_table_info('meshnode_captured') WHERE name = ?", (f"k{len(table.key) - 1}",)
            ).fetchall():
                db.execute(
                    f"INSERT INTO meshnode_notes (tbl, kind, at, {key})"  # noqa: S608
                    f" SELECT ?, CASE WHEN gone THEN ? ELSE ? END, julianday(? / 1000.0, 'unixepoch'), {key}"
                    " FROM meshnode_captured JOIN meshnode_tables ON no = table_no"
                    " WHERE ? IN (schema || '.' || name, CASE schema WHEN 'main' THEN name END) ORDER BY seq",
                    (table.number, app_file.DELETED, app_file.INSERTED, state.modified_ms, table.name),
                )
    for name in sorted(migrations.OWN):
        db.execute(f"DROP TABLE IF EXISTS main.{name}")


def _copy_store(source: Tx, tx: Tx) -> None:
    """Copy the node's own tables, and then their indexes and triggers. The old capture tables stay empty."""
    objects = source.execute(
        "SELECT type, name, tbl_name, sql FROM sqlite_master WHERE sql NOT NULL ORDER BY type <> 'table'"
    )
    for kind, name, table, sql in objects.fetchall():
        if table in migrations.OWN and not adopted_files.is_capture_trigger(name):
            tx.execute(sql)
            if kind == "table" and name not in ("meshnode_adopted", "meshnode_captured"):
                rows = source.execute(f"SELECT * FROM {name}")  # noqa: S608
                tx.executemany(f"INSERT INTO {name} VALUES ({', '.join('?' * len(rows.description))})", rows)  # noqa: S608


def _copy_signed_rows(source: Tx, tx: Tx, table: ReplicatedTable, horizon: Hlc) -> list[_Key]:
    """Copy a table as its events describe it, and return the keys of the rows with a large value that stayed local.

    Where an event has left the log, the file's value is copied instead. That must not happen to a value which was
    never signed, or it would look signed: one in a row with unsigned writes, or one that was too large to sync.
    """
    key_names, sites = [column.name for column in table.key], SiteNumbers()
    create_store_table(
        tx,
        table.text,
        {column.name: store_type(column) for column in table.key},
        {name: store_type(column) for name, column in table.columns.items()},
    )
    names = [*key_names, *table.columns]
    where = " AND ".join(f"{quote(name)} = ?" for name in key_names)
    select = f"SELECT {', '.join(map(quote, names))} FROM {table.quoted} WHERE {where}"  # noqa: S608
    insert = f"INSERT INTO {table.quoted} ({', '.join(map(quote, names))}) VALUES ({', '.join('?' * len(names))})"  # noqa: S608
    is_adopted = source.execute("SELECT 1 FROM meshnode_adopted WHERE table_no = ?", (table.no,)).fetchone() is not None
    captured = source.execute("SELECT * FROM meshnode_captured WHERE table_no = ?", (table.no,))
    unsigned = {tuple(key[: len(table.key)]) for _seq, _table_no, _gone, *key in captured}
    kept_local = []
    for key_bytes, state, withheld in row_states.scan(tx, table.no):
        key = queries.key_of(key_bytes)
        if not state.exists or withheld is not None or not table.resolves(key):
            continue  # deleted, refused by a constraint, or left from an earlier primary key
        values = large_values.load_available(tx, lookup_values(tx, sites, state.columns)) | key
        key_values = tuple(key[name] for name in key_names)
        if key_values in unsigned:
            # Forget the ranks of the cells without a value, so that fetching their events again fills them.
            # Events from before the horizon cannot be fetched.
            ranks = {n: rank for n, rank in state.columns.items() if n in values or hlc_of_rank(rank) < horizon}
            row_states.save(tx, [(table.no, key_bytes, RowState(state.tombstone, state.upsert, ranks).pack(), None)])
        else:
            in_file = dict(zip(names, source.execute(select, key_values).fetchone() or (), strict=False))
            too_large = _too_large(in_file, key_values) if is_adopted else []
            if too_large:
                kept_local.append(key_values)
            for name, value in in_file.items():
                if name in state.columns and name not in too_large:
                    values.setdefault(name, value)
        tx.execute(insert, [values.get(name) for name in names])
    return kept_local


def _too_large(row: Values, key: _Key) -> list[str]:
    room = _OLD_CELL_BYTES - limits.size_of(key)
    return [name for name, value in row.items() if limits.size_of((name, value)) > room]


def _record_file(source: Tx, tx: Tx, path: str, tables: Sequence[ReplicatedTable]) -> None:
    """Record the old file as adopted. Its keys get no birth tokens, because the mesh already uses them as they are."""
    # A migration tool's tables stay local, or other devices would take its migrations for their own.
    names = [table.text for table in tables if not ledgers.has_tool_name(table.text)]
    journal = meta.read(tx, OLD_JOURNAL) or "wal"
    flags = Profile().with_tables(names, ids=Ids.OWN)
    options = FileOptions(tables=names, flags=flags, journal_mode=journal, primary=True)
    # `looked` is set while the old format's first scan of a table is unfinished.
    scanning = source.execute("SELECT 1 FROM meshnode_adopted WHERE looked NOT NULL").fetchone() is not None
    # `CAPTURED_BEFORE` dates the unsigned writes of a store that came from a backup.
    modified_ms = meta.read(tx, CAPTURED_BEFORE) or wall_ms()
    adopted_files.save(
        tx, path, options, FileState(existing=Existing.CURRENT, awaits_peer=scanning, modified_ms=modified_ms)
    )
    for name in (OLD_JOURNAL, CAPTURED_BEFORE):
        meta.remove(tx, name)
