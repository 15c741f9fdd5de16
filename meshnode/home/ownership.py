"""Whose file is at a database's path. A setting or a backup can name any file, so a path alone proves nothing."""

from contextlib import closing, suppress
from enum import Enum
from pathlib import Path

from meshnode.errors import MeshError
from meshnode.home.database_file import DatabaseFile, encrypted_file, is_encrypted
from meshnode.home.directory import Home
from meshnode.store.sqlite import meta, migrations


class Content(Enum):
    """What a file holds. The values are for messages."""

    NOTHING = "empty"
    OWN = "this node's database"
    OTHER_NODE = "another node's database"
    ADOPTED = "an adopted database"
    APPLICATION = "an application's database"
    UNREADABLE = "not a readable database"


def content_of(path: Path, home: Home) -> Content:
    """Tell what the file at `path` holds for the node in `home`, without changing it."""
    if not path.exists() or (path.is_file() and not path.stat().st_size):
        return Content.NOTHING
    if path.is_file():
        with suppress(MeshError):
            return _read(encrypted_file(path, home.site_key()) if is_encrypted(path) else DatabaseFile(path), home)
    return Content.UNREADABLE


def _read(file: DatabaseFile, home: Home) -> Content:
    with closing(file.reader(immutable=file.is_immutable)) as reader, reader.snapshot() as tx:
        if migrations.is_present(tx) and (site := meta.read(tx, meta.SITE)):
            # The incarnation is tried first, because the key may need a passphrase.
            is_own = meta.read(tx, meta.INCARNATION) == (home.incarnation() or b"") or site == home.site_key().site
            return Content.OWN if is_own else Content.OTHER_NODE
        names = {name for (name,) in tx.execute("SELECT name FROM sqlite_master")}
    if "meshnode_position" in names:
        return Content.ADOPTED
    return Content.APPLICATION if names else Content.NOTHING
