"""The databases that applications have attached to a home. The node searches their rows for attachments.

Each has a file with its path, so that applications need no lock to add theirs.
"""

import os
from pathlib import Path
from typing import Final

from meshnode.codec.digest import blake3_256
from meshnode.util.private_files import write_private

_FOLDER: Final = "attached"
_SUFFIX: Final = ".path"


def add(home: Path, database: Path) -> None:
    """List a database. Raises OSError or ConfigError if the home cannot be written."""
    path = os.fsencode(database)
    entry = home / _FOLDER / f"{blake3_256(path).hex()}{_SUFFIX}"
    if not entry.exists():
        entry.parent.mkdir(mode=0o700, exist_ok=True)
        write_private(entry, path)


def read_all(home: Path) -> list[Path]:
    return [Path(os.fsdecode(entry.read_bytes())) for entry in sorted((home / _FOLDER).glob(f"*{_SUFFIX}"))]
