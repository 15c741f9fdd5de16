"""Describe a file to `naming`, record which files it has joined, and move it to another name in the mesh."""

import sqlite3
from collections.abc import Collection, Iterable

from msgspec.structs import replace

from meshnode.app_files.adoption.migrations import announce
from meshnode.app_files.adoption.state import bindings
from meshnode.app_files.adoption.state.workspace import mesh_schema
from meshnode.app_files.sqlite import fingerprints
from meshnode.engine.core.context import Context
from meshnode.engine.delivery.policy import set_class
from meshnode.model.fingerprint import Fingerprint
from meshnode.model.policy import TableClass
from meshnode.model.schema_records import FileId
from meshnode.model.tokens import plain_name, token_name
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files, whole_files
from meshnode.store.tables.adopted_files import AdoptedFile, Existing, FileState
from meshnode.tables.definitions import databases
from meshnode.tables.definitions.databases import MeshFile


def read_fingerprints(db: sqlite3.Connection, synced: Collection[str]) -> list[Fingerprint]:
    """Describe a file with all its tables, and with those that sync. Another member may have chosen either."""
    everything, chosen = fingerprints.read(db), fingerprints.read(db, synced)
    return [everything, chosen] if chosen.tables and chosen != everything else [everything]


def known_files(context: Context, tx: Tx) -> list[MeshFile]:
    """Return the members' files, and those of this device that are not published yet."""
    files = [*databases.by_rows(mesh_schema(context, tx)), *databases.whole(tx)]
    published = {(each.name, each.id) for each in files}
    for file in adopted_files.read_all(tx):
        name, file_id = file.options.schema, FileId(context.site, file.no)
        tables = {each.name: [*each.key, *each.columns] for each in bindings.read_bindings(tx, file.no).values()}
        if tables and (name, file_id) not in published:
            files.append(MeshFile(name=name, fingerprints=(Fingerprint.of(tables),), id=file_id))
    return files


def names_in_use(tx: Tx, *, besides: int | None = None) -> set[str]:
    """Return the names of this device's files."""
    by_rows = {each.options.schema for each in adopted_files.read_all(tx) if each.no != besides}
    return by_rows | {each.schema for each in whole_files.read_all(tx) if each.no != besides}


def add_partners(state: FileState, files: Iterable[MeshFile]) -> None:
    state.partners = [*state.partners, *(each.id for each in files if each.id and each.id not in state.partners)]


def join_all(context: Context, tx: Tx, state: FileState, name: str) -> None:
    """Record the user's choice of a name, for those of its files that would otherwise doubt this one."""
    files = databases.by_rows(mesh_schema(context, tx))
    add_partners(state, (each for each in files if each.name == name and each.application is not None))


def move(context: Context, tx: Tx, file: AdoptedFile, name: str) -> None:
    """Give a file another name, under which its rows are matched afresh. This changes and saves `file.state`."""
    options, state, former = file.options, file.state, file.options.schema
    for no, binding in bindings.read_bindings(tx, file.no).items():
        entry = context.tables.numbered(tx, no)
        if entry.schema != former or binding.name in options.created:
            continue
        if entry.table_class is not TableClass.SHARED:  # a private table must stay so, in either key form
            for table in (plain_name(entry.name), token_name(plain_name(entry.name))):
                set_class(context, tx, context.tables.entry(tx, name, table), entry.table_class)
        announce.announce_removal(context, tx, no)
        bindings.unbind(context, tx, no, unregister=True, keep_values=True)

    if state.existing is Existing.COPY:  # of the rows under its former name
        state.existing, state.modified_ms = Existing.ASK, context.env.wall_ms()
    state.awaits_peer, state.was_ahead, state.is_ahead_of_all = True, False, False
    state.partners, state.waiting, state.recount, state.lacked_history, state.unsynced = [], [], [], [], []
    # The tables of `table add` keep their names, which a schema in `renamed` achieves.
    kept = {table: f"{former}.{table}" for table in options.created if table not in options.renamed}
    options = replace(options, schema=name, primary=False, renamed=options.renamed | kept)
    adopted_files.save(tx, file.path, options, state)
