"""The home's note of the last backup that a user asked for, from which the dashboard says where it is."""

from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from meshnode.api.views.backup import BackupView
from meshnode.errors import ConfigError
from meshnode.util.private_files import open_file, write_private

_FILE: Final = "last-backup"


def remember(home: Path, backup: BackupView) -> None:
    # The backup counts even if the home is read-only or full, or its path is not valid Unicode.
    with suppress(ConfigError, UnicodeError):
        write_private(home / _FILE, msgspec.json.encode(backup))


def read(home: Path) -> BackupView | None:
    """Return the last backup, or None if there is no readable note of one."""
    with suppress(OSError, msgspec.DecodeError, UnicodeError), open_file(home / _FILE) as file:
        return msgspec.json.decode(file.read(), type=BackupView)
    return None
