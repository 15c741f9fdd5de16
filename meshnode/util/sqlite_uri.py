"""SQLite URIs for database files."""

from pathlib import Path
from typing import Literal
from urllib.parse import quote


def sqlite_uri(path: Path, mode: Literal["ro", "rw", "rwc"], *, immutable: bool = False) -> str:
    """Return a URI that opens a database, with a cache of its own even after `sqlite3.enable_shared_cache`."""
    # `Path.as_uri` makes the start of a UNC or `\\?\` path the URI's authority, which SQLite rejects. With its
    # separators escaped, any path reaches the operating system unchanged.
    name = quote(bytes(path.absolute()), safe="")
    return f"file:{name}?mode={mode}&cache=private{'&immutable=1' if immutable else ''}"
