"""Adopt an application's own file, with what the application declares about it."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from meshnode.errors import NotFoundError
from meshnode.features.adoption.profiles import catalog
from meshnode.features.adoption.service import AdoptionService
from meshnode.home.database_file import create_private
from meshnode.node.database.own_file import OwnFile
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files

if TYPE_CHECKING:
    from meshnode.node.node import Node


async def adopt(node: Node, adoption: AdoptionService, path: Path, profile: str | os.PathLike[str] | None) -> OwnFile:
    """Adopt a file, unless it is adopted and this device has passed the same profile before."""
    storage, home = node.storage, node.home.path
    name = profile if profile is None or isinstance(profile, str) else Path(profile)
    passed = None if name is None else msgspec.msgpack.encode((await asyncio.to_thread(catalog.load, name))[0])
    await asyncio.to_thread(create_private, path)
    known = await storage.read(lambda tx: adopted_files.find(tx, home, path))
    if known is None:
        await node.adopt_file(path, whole=False, dry_run=True)  # refuses a file or a name that syncs whole
    if known is None or passed not in (None, await storage.read(lambda tx: meta.read(tx, _profile_key(known.no)))):
        await adoption.adopt_file(path, profile=name, creates_tables=True)
    file = await storage.read(lambda tx: adopted_files.find(tx, home, path))
    if file is None:
        raise NotFoundError(f"{path} was released meanwhile")
    if not file.options.own:  # it was adopted by a command, or by an earlier release
        await storage.transact(lambda _context, tx: _mark_as_own(tx, home, path))
    if passed is not None:
        await storage.transact(lambda _context, tx: meta.write(tx, _profile_key(file.no), passed))
    return OwnFile(node, adoption, file.no, path)


def _profile_key(file_no: int) -> str:
    return f"passed_profile_{file_no}"


def _mark_as_own(tx: Tx, home: Path, path: Path) -> None:
    if file := adopted_files.find(tx, home, path):
        adopted_files.save(tx, file.path, msgspec.structs.replace(file.options, own=True), file.state)
