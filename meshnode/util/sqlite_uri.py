"""SQLite URIs for database files."""

from __future__ import annotations

from pathlib import Path
from typing import Literal
from urllib.parse import quote


def sqlite_uri(path: Path, mode: Literal["ro", "rw"], *, immutable: bool = False) -> str:
    """Return the URI that opens an existing database."""
    # `Path.as_uri` makes the start of a UNC or `\\?\` path the URI's authority, which SQLite rejects. With its
    # separators escaped, any path reaches the operating system unchanged.
    name = quote(bytes(path.absolute()), safe="")
    return f"file:{name}?mode={mode}{'&immutable=1' if immutable else ''}"
