"""Erase a forgotten row where the log does not reach: in the copies that the node keeps aside, and in some indexes.

A copy may have rows that exist nowhere else, so it is edited rather than deleted. One that cannot be edited is named.
"""

import asyncio
from collections.abc import Collection, Mapping, Sequence
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

from meshnode.api.views.common import table_text
from meshnode.app_files.sqlite import forgotten_rows, remnants
from meshnode.codec import cbor
from meshnode.engine.core.context import Context
from meshnode.errors import MeshError, NotFoundError
from meshnode.home import application_setup
from meshnode.home.database_file import database_of
from meshnode.home.directory import Home
from meshnode.mesh.retention import adoption_copies, erasure
from meshnode.mesh.retention.forgotten_row import ForgottenRow, Leftovers
from meshnode.model.event import KeyValue
from meshnode.runtime.engine import Engine
from meshnode.runtime.runtime import Runtime
from meshnode.runtime.storage import environment
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files, file_rows
from meshnode.store.tables.adopted_files import AdoptedFile
from meshnode.store.tables.definition import ReplicatedTable


async def erase_elsewhere(runtime: Runtime, row: ForgottenRow) -> Leftovers:
    """Call this before the row is forgotten, so that an interrupted attempt can be repeated with its values."""
    storage, home = runtime.storage, runtime.home
    files = await storage.read(lambda tx: adopted_files.read_all(tx, released=True))
    files = [each for each in files if each.options.schema == row.schema]
    tables = adoption_copies.names_in_files(files, row.table)
    await storage.transact(partial(_remove_from_store_indexes, row))
    for file in await storage.read(adopted_files.read_all):
        if file.options.schema == row.schema:
            with suppress(MeshError):  # erasing the row from that file then names the index, or fails too
                await asyncio.to_thread(forgotten_rows.remove_from_indexes_in, home.path / file.path, tables, row)
    left = await asyncio.to_thread(_erase_from_file_copies, home.path, files, tables, row)
    for folder in adoption_copies.replaced_homes(home.path):
        try:
            await asyncio.to_thread(_erase_from_replaced_home, home, folder, row)
        except MeshError:
            left.copies.append(str(folder))
    keys = [cbor.encode(dict(each)) for each in row.stored_keys]
    is_encrypted = storage.file.key is not None
    await asyncio.to_thread(adoption_copies.remove_damaged, home.path, keys, is_encrypted=is_encrypted)
    left.copies.extend(map(str, adoption_copies.merge_backups(home)))
    return left


def _remove_from_store_indexes(row: ForgottenRow, context: Context, tx: Tx) -> None:
    forgotten_rows.remove_from_indexes(tx, context.env.sqlite, [table_text(row.schema, row.table)], row)


def _erase_from_file_copies(
    home: Path, files: Sequence[AdoptedFile], tables: Collection[str], row: ForgottenRow
) -> Leftovers:
    """Erase the row from the copies of its database. Any other copy may be of another application, and is only read."""
    left = Leftovers([], {})
    paths = [home / each.path for each in files]
    originals = {copy: path for path in paths for copy in adoption_copies.copies_of(home, [path])}
    for copy in sorted({*originals, *adoption_copies.all_in_home(home)}):
        try:
            if copy in originals:
                setup = application_setup.of_file(originals[copy])
                may_hold, suspects = forgotten_rows.erase_from_copy(copy, tables, row, setup)
            else:
                may_hold, suspects = forgotten_rows.has_key(copy, tables, row), ()
        except MeshError:
            may_hold, suspects = True, ()
        if may_hold:
            left.copies.append(str(copy))
        if suspects:
            left.remnants[str(copy)] = list(suspects)
    return left


def _erase_from_replaced_home(home: Home, folder: Path, row: ForgottenRow) -> None:
    """Forget the row in the store that a restore has replaced. Its adopted files are not opened."""
    old = Home(folder, passphrase=home.passphrase)
    if not (old.database_path.exists() and adoption_copies.is_replaced(old.database_path)):
        return
    key = old.site_key()
    file = database_of(old, key)
    with closing(file.writer()) as database, suppress(NotFoundError):  # it may not have the table
        context = Engine.open(database, environment(file), key).context
        context.transact(partial(_remove_from_store_indexes, row, context))
        for each in row.stored_keys:
            _forget_with_base(context, row, each)


def _forget_with_base(context: Context, row: ForgottenRow, key: Mapping[str, KeyValue]) -> None:
    def erase_derived(tx: Tx, table: ReplicatedTable) -> None:
        file_rows.remove_base(tx, table.no, cbor.encode(dict(key)))  # no checkout will do it
        remnants.erase(tx, context.env.sqlite)

    erasure.forget(context, row.schema, row.table, key, erase_derived)
