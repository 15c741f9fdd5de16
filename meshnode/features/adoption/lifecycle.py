"""Adopting a file and releasing it. This code blocks, like that of `WorkingCopy`."""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

from msgspec.structs import replace

from meshnode.api.views.common import parse_table
from meshnode.engine.core.context import Context
from meshnode.errors import NotFoundError, RegistrationError, StoreError, UsageError
from meshnode.features.adoption.file import app_file, ledgers, schema, setup
from meshnode.features.adoption.file.setup import Catalog
from meshnode.features.adoption.file.tables import AppTable
from meshnode.features.adoption.migrations import announce
from meshnode.features.adoption.session import Host
from meshnode.features.adoption.sync import bindings
from meshnode.features.adoption.sync.workspace import mesh_schema
from meshnode.home.config import Config
from meshnode.home.database_file import create_private, is_encrypted
from meshnode.home.directory import Home
from meshnode.limits import ID_BLOCK
from meshnode.model.formatting import pluralize
from meshnode.model.policy import TableClass
from meshnode.model.tokens import plain_name
from meshnode.store.sqlite import meta, migrations
from meshnode.store.sqlite.connection import copy_pages
from meshnode.store.sqlite.database import BUSY_MS, Tx, no_fault
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import adopted_files
from meshnode.store.tables.adopted_files import AdoptedFile, Existing, FileOptions, FileState, Missing
from meshnode.store.tables.definition import quote

_BUSY_S = BUSY_MS / 1000


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """The arguments of `adopt_file`, validated. None keeps what an earlier adoption of the file chose."""

    tables: Sequence[str] = ()
    local: Sequence[str] = ()
    schema: str | None = None
    own_numbers: bool = False
    existing: Existing | None = None
    references: Mapping[str, str] | None = None
    id_block: int | None = None
    table_class: TableClass | None = None
    missing: Missing | None = None
    check_versions: bool | None = None


@dataclass(frozen=True, slots=True)
class Proposal:
    """What adopting a file would do."""

    options: FileOptions
    state: FileState
    tables: list[str]  # by their names in the mesh
    destinations: list[tuple[str, str]]  # the schema and replicated name of each table that was asked for
    changes: list[str]
    is_new: bool


def check_adoptable(path: Path) -> None:
    """Raise unless the path is a plain SQLite database that is intact and writable."""
    if not path.is_file():
        raise NotFoundError(f"there is no database {path}")
    if is_encrypted(path):
        raise UsageError(
            f"{path} is encrypted or is not a database, and cannot be adopted; to replicate encrypted data, copy it "
            "into tables in the node's own database (`meshnode table add`)"
        )
    if not (os.access(path, os.W_OK) and os.access(path.resolve().parent, os.W_OK)):
        raise StoreError(f"{path} cannot be adopted: it or its folder is read-only")
    with app_file.open_file(path, _BUSY_S) as db:
        if app_file.is_damaged(db):
            raise StoreError(f"{path} cannot be adopted: it is damaged (see `PRAGMA integrity_check`)")


def has_table(path: Path, name: str) -> bool:
    """Return whether a file has a table."""
    with app_file.open_file(path, _BUSY_S) as db:
        return app_file.has_table(db, name)


def propose(host: Host, path: Path, known: AdoptedFile | None, request: Request, *, is_store: bool) -> Proposal:
    """Work out what to sync, changing nothing. Raises RegistrationError if a table that was named cannot.

    `is_store` says that the file is the node's own database.
    """
    active = known if known is not None and not known.state.released else None
    before = _options(FileOptions() if active is None else active.options, request, is_new=active is None)
    with app_file.open_file(path, _BUSY_S) as db, app_file.transaction(db):
        catalog, stamp, journal = app_file.read_catalog(db), app_file.read_stamp(db), setup.journal_mode(db)
        setup.check_names_free(catalog)
        store_mesh = None if is_store else _old_store_mesh(db, path)
        tables, local = _select(db, before, request)
        _check_references(tables, request.references or {})
    names = [table.name for table in tables]
    added = [name for name in names if name not in before.tables]

    def job(context: Context, tx: Tx) -> Proposal:
        options = replace(
            _with_tables(before, request, names, local), journal_mode=before.journal_mode if active else journal
        )
        renamed = mesh_schema(context, tx).renamed(options.schema)
        for name in added:
            options = bindings.with_new_table(options, name, renamed, own_numbers=request.own_numbers)
        is_foreign = store_mesh != context.mesh_id or Home(path.parent, Config()).founded
        if store_mesh is not None and is_foreign and known is None:
            raise StoreError(f"the database {path} belongs to another node: release it there first")
        primary = options.primary or (options.schema == "main" and adopted_files.primary(tx) is None)
        if not is_store:
            _check_clashes(context, tx, active and active.no, options, tables, local if primary and not active else {})
        entries = {table.name: bindings.choose_entry(context, tx, options, table) for table in tables}
        state = active.state if active else FileState(pristine=not setup.has_traces(catalog))
        if added or not tables:
            state.existing, state.modified_ms = Existing.ASK, app_file.modified_ms(path)
            state.awaits_peer |= _may_be_behind(context, tx, [entries[name] for name in added])
        if active is None:
            _note_origin(state, known, was_adopted=context.mesh_id in (store_mesh, stamp and stamp.mesh_id))
        state.existing, state.local = request.existing or state.existing, local
        state.missing = request.missing or state.missing
        numbered = [table for table in tables if entries[table.name].name != plain_name(entries[table.name].name)]
        texts = sorted(entry.text for entry in entries.values())
        asked = [(entries[name].schema, entries[name].name) for name in request.tables or names]
        changes = _changes(catalog, journal, tables, numbered)
        return Proposal(replace(options, primary=primary), state, texts, asked, changes, is_new=active is None)

    return host.transact(job)


def back_up(host: Host, path: Path, folder: Path, now_ms: int) -> Path:
    """Copy the file into a folder that only this user can read, and return the copy's path."""
    stamp = datetime.fromtimestamp(now_ms / 1000, UTC).strftime("%Y%m%d-%H%M%S-%f")[:-3]
    copy = folder / f"{path.stem}-{stamp}{path.suffix}"
    try:
        folder.mkdir(mode=0o700, exist_ok=True)
        create_private(copy)
        with app_file.open_file(path, _BUSY_S) as db:
            copy_pages(sqlite3, db, copy, None, lambda done, total: host.progress("copying", done, total))
    except BaseException as error:
        copy.unlink(missing_ok=True)
        if isinstance(error, OSError):
            raise StoreError(f"cannot back up {path} in {folder}: {error.strerror}") from error
        raise
    return copy


def release(host: Host, path: Path, file: AdoptedFile | None) -> list[str]:
    """Stop syncing a file and remove what adoption added. Return the tables that no longer replicate.

    The store lets go first. If the file is then left as it is, releasing it again finishes the job.
    """

    def job(context: Context, tx: Tx) -> list[str]:
        assert file is not None
        names = []
        for no, binding in bindings.read_bindings(tx, file.no).items():
            if binding.name not in file.options.created:
                names.append(context.tables.numbered(tx, no).text)
                announce.announce_removal(context, tx, no)
            bindings.unbind(context, tx, no, unregister=binding.name not in file.options.created)
        adopted_files.save(tx, file.path, file.options, FileState(released=True, released_ms=context.env.wall_ms()))
        return sorted(names)

    options = FileOptions() if file is None else file.options
    if file is not None and not path.exists():
        return host.transact(job)
    with app_file.open_file(path, _BUSY_S) as db:
        with app_file.transaction(db, write=True):
            if _old_store_mesh(db, path) and file is None:
                raise StoreError(f"the database {path} belongs to another node: release it there")
            tables = [] if file is None else host.transact(job)
            for name in options.created if app_file.read_stamp(db) else ():
                db.execute(f"DROP TABLE IF EXISTS main.{quote(name)}")
            setup.uninstall(db)
        setup.restore_journal_mode(db, options.journal_mode)
    return tables


def _options(before: FileOptions, request: Request, *, is_new: bool) -> FileOptions:
    if request.schema is not None:
        parse_table(f"{request.schema}.table")
        if not is_new and request.schema != before.schema:
            raise UsageError(f"the file is adopted under the schema {before.schema!r}: release it to change that")
    if request.id_block is not None and not 16 <= request.id_block <= ID_BLOCK:
        raise UsageError(f"the id block must be between 16 and {ID_BLOCK}, got {request.id_block}")
    if synced := set(request.local).intersection(before.tables):
        raise UsageError(f"table {min(synced)!r} already syncs: release the file to make it local")
    return replace(
        before,
        schema=request.schema or before.schema,
        references={**before.references, **(request.references or {})},
        id_block=request.id_block or before.id_block,
        check_versions=before.check_versions if request.check_versions is None else request.check_versions,
    )


def _with_tables(options: FileOptions, request: Request, names: Sequence[str], local: Mapping[str, str]) -> FileOptions:
    """Add the chosen tables. If none was named, the choices also hold for the tables that the application adds."""
    excluded = {*options.excluded, *(name for name, reason in local.items() if reason == schema.NOT_CHOSEN)}
    options = replace(options, tables=sorted({*options.tables, *names}), excluded=sorted(excluded - set(names)))
    if request.tables:
        return options
    return replace(
        options,
        whole=True,
        was_empty=options.was_empty or not (names or local),
        own_numbers_in_all=options.own_numbers_in_all or request.own_numbers,
        table_class=request.table_class or options.table_class,
    )


def _select(db: sqlite3.Connection, options: FileOptions, request: Request) -> tuple[list[AppTable], dict[str, str]]:
    """Return the tables to sync, and why each of the others stays local."""
    found = schema.application_tables(db)
    names = {name for name in found if isinstance(name, str)}
    local = {repr(bytes(name)): schema.BAD_NAME for name in found if not isinstance(name, str)}
    if unknown := set(request.local) - names:
        raise NotFoundError(f"the file has no table {min(unknown)!r}")
    for name in names - {*request.tables, *options.tables}:
        if ledgers.is_tool_table(name):
            local[name] = schema.LEDGER
        elif (request.tables and not options.whole) or name in request.local or name in options.excluded:
            local[name] = schema.NOT_CHOSEN
    tables, reasons = schema.describe(db, {*names, *request.tables} - local.keys(), options.references)
    local.update(reasons)
    if refused := [f"table {name!r}: {why}" for name, why in local.items() if name in request.tables or not tables]:
        raise RegistrationError("nothing was adopted; " + "; ".join(refused))
    return tables, dict(sorted(local.items()))


def _check_references(tables: Sequence[AppTable], references: Mapping[str, str]) -> None:
    columns = {f"{table.name}.{name}" for table in tables for name in table.names}
    parents = {table.name for table in tables if len(table.key) == 1}
    for column, parent in references.items():
        if column not in columns or (parent and parent not in parents):
            raise UsageError(
                f"invalid reference {column}={parent}: both tables must sync, and the parent needs a one-column key"
            )


def _check_clashes(
    context: Context,
    tx: Tx,
    file_no: int | None,
    options: FileOptions,
    tables: Sequence[AppTable],
    local: Mapping[str, str],
) -> None:
    clashes = {table.name: bindings.clash(context, tx, file_no, options, table) for table in tables}
    for name in local:  # the primary file would show the node's table under that name
        entry = context.tables.entry(tx, "main", name)
        if entry.registered and entry.no not in context.adopted and not bindings.is_copy(tx, entry):
            raise RegistrationError(
                f"nothing was adopted: the node has a table {name!r} too; adopt the file's as well, or rename one"
            )
    if found := [f"table {name!r}: {why}" for name, why in clashes.items() if why]:
        raise RegistrationError(
            f"nothing was adopted; {'; '.join(found)}. Use `--schema NAME` for this file, on every device"
        )


def _old_store_mesh(db: sqlite3.Connection, path: Path) -> bytes | None:
    """Return the mesh of the store that a file contains, as one adopted up to format 7 does, or None."""
    tx = Tx(db, no_fault)
    if not migrations.is_present(tx):
        return None
    if meta.read(tx, meta.PROJECTION) is not None:
        raise StoreError(f"{path} is the database of an attached app and cannot be adopted or released")
    return meta.read(tx, meta.MESH_ID)  # type: ignore[no-any-return]


def _may_be_behind(context: Context, tx: Tx, entries: Sequence[TableEntry]) -> bool:
    """Return whether other devices may have newer rows: this one joined the mesh, or has seen their events."""
    members = sorted(context.membership.members(), key=lambda member: (member.admitted_at, member.site))
    held = {no for (no,) in tx.execute("SELECT table_no FROM meshnode_held")}
    is_shared = any(
        each.no in held or (each.no not in context.adopted and bindings.is_copy(tx, each)) for each in entries
    )
    return is_shared or any(member.site != context.site for member in members[:1])


def _note_origin(state: FileState, released: AdoptedFile | None, *, was_adopted: bool) -> None:
    """A file that has been in this mesh before is a copy of its data, so the user need not be asked."""
    if was_adopted:
        state.existing, state.awaits_peer = Existing.COPY, True
    elif released is not None:
        state.existing, state.released_ms = Existing.RELEASED, released.state.released_ms


def _changes(catalog: Catalog, journal: str, tables: Sequence[AppTable], numbered: Sequence[AppTable]) -> list[str]:
    unwatched = [table for table in tables if not setup.is_watched(catalog, table)]
    lacking = [table.name for table in numbered if setup.lacks_autoincrement(table)]
    renumbered = [table for table in numbered if table in unwatched]
    changes = {
        "switch to WAL mode": journal != "wal",
        f"add the tables {app_file.NOTES} and {app_file.POSITION}": ("table", app_file.NOTES) not in catalog,
        f"add capture triggers to {pluralize(len(unwatched), 'table')}": unwatched,
        f"add AUTOINCREMENT to {', '.join(lacking)}": lacking,
        f"take new ids from this device's blocks in {pluralize(len(renumbered), 'table')}": renumbered,
    }
    return [text for text, applies in changes.items() if applies]
