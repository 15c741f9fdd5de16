"""Reads completion candidates from the node's database, without waiting and without side effects.

A database that is not in use is opened `immutable`, so nothing is locked or created. An encrypted database is skipped,
because its key may need a passphrase.
"""

import sqlite3
from contextlib import closing
from pathlib import Path

from meshnode.home.app_home import DATABASE, app_home, default_home
from meshnode.home.config_encoding import decode_config
from meshnode.store.tables.completion_names import list_names
from meshnode.util.sqlite_uri import sqlite_uri

_HEADER = b"SQLite format 3\x00"


def completion_words(kind: str, home: str | None, app: str | None = None) -> list[str]:
    """Return the candidates of one kind, or an empty list on any error."""
    try:
        path = _database(_home(home, app))
        with path.open("rb") as file:
            if file.read(len(_HEADER)) != _HEADER:  # an encrypted database has no SQLite header
                return []
        # `immutable` would ignore a WAL, and with it the latest writes.
        uri = sqlite_uri(path, "ro", immutable=not path.with_name(f"{path.name}-wal").exists())
        with closing(sqlite3.connect(uri, uri=True, timeout=0)) as connection:
            return list_names(connection, kind)
    except Exception:  # damaged file, bad setting or unknown kind: completion must fail silently
        return []


def _home(home: str | None, app: str | None) -> Path:
    if app:
        return app_home(app)
    return Path(home).expanduser().absolute() if home else default_home()


def _database(home: Path) -> Path:
    """Return the database path, parsing config.toml only if it mentions `database`."""
    text = decode_config((home / "config.toml").read_bytes()) if (home / "config.toml").exists() else ""
    named = ""
    if "database" in text:
        import tomllib

        named = str(tomllib.loads(text).get("database", ""))
    return (home / Path(named).expanduser()).absolute() if named else home / DATABASE
