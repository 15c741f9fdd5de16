"""Adopt an application's own file, with what the application declares about it."""

import asyncio
import os
import sqlite3
from contextlib import closing
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from meshnode.app_files.adoption.embedding import arguments
from meshnode.app_files.adoption.profiles import catalog
from meshnode.app_files.sqlite import app_file
from meshnode.app_files.whole_files.modes import check_by_rows
from meshnode.errors import NotFoundError
from meshnode.home import file_keys
from meshnode.home.application_setup import Setup, keep_file_shared
from meshnode.home.database_file import create_private
from meshnode.home.encrypted_sqlite3 import with_key
from meshnode.model.declarations import Declarations
from meshnode.model.profiles import Profile
from meshnode.node.database.new_tables import table_names
from meshnode.node.database.own_file import OwnFile
from meshnode.node.services import Services
from meshnode.runtime.runtime import Runtime
from meshnode.store.sqlite.database import BUSY_MS
from meshnode.store.tables import adopted_files
from meshnode.util.sqlite_uri import sqlite_uri


async def adopt(
    runtime: Runtime,
    services: Services,
    path: Path,
    name: str | None,
    declared: Declarations,
    profile: str | os.PathLike[str] | None,
    setup: Setup | None,
) -> OwnFile:
    """Adopt a file, or update what has changed since the program last opened it."""
    storage, home, adoption = runtime.storage, runtime.home.path, services.adoption
    source = profile if profile is None or isinstance(profile, str) else Path(profile)
    passed = None if source is None else (await asyncio.to_thread(catalog.load, source))[0]
    file_keys.register(path, file_keys.at(home))
    known = await adoption.find_own(path, name)
    if name is None:
        name = known.options.schema if known else "main"
    arguments.check_name(name, known)
    declared = arguments.with_earlier(declared, known)
    await check_by_rows(runtime, path, name)
    await asyncio.to_thread(create_private, path)
    if setup:
        await asyncio.to_thread(_try_setup, path, setup)
    if key := file_keys.at(home):
        from meshnode.recovery.identity.home_encryption import encrypt_own_file  # slow to load

        profile_in_use = passed or (known.options.profile if known else Profile())
        encrypt = partial(encrypt_own_file, home, path, key, setup, profile_in_use.collations)
        await adoption.while_closed(known, encrypt)

    if known is None:
        adoption.use_setup(path, setup)
    elif setup or (name, declared) != (known.options.schema, known.options.declared):
        await adoption.declare(known, name, declared, setup)
    if known is None or passed not in (None, declared.profile):
        await adoption.adopt_file(path, schema=name, profile=source, declared=replace(declared, profile=passed))

    file = await storage.read(lambda tx: adopted_files.find(tx, home, path))
    if file is None:
        raise NotFoundError(f"{path} was released meanwhile")
    tables = await asyncio.to_thread(table_names, path)
    if follower := adoption.follower_of(file.no):
        # A file that was moved or deleted must be prepared before the program writes to it.
        if known and not (tables and follower.copy.session.tables):
            await follower.sign_writes()
        await follower.note_start()
        follower.warn()
    return OwnFile(runtime, adoption, file.no, path, tables)


def _try_setup(path: Path, setup: Setup) -> None:
    """Run the function once before the node relies on it, so that the program gets the function's own error."""
    connect = with_key(sqlite3.Connection, file_keys.of_file(path))
    with app_file.store_errors(path):
        db = connect(sqlite_uri(path, "rw"), uri=True, timeout=BUSY_MS / 1000, isolation_level=None)
    with closing(db):
        db.set_authorizer(keep_file_shared)
        setup(db)
