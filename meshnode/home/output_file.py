"""A file that a user asked for: mode 0600, and either complete and on disk or absent."""

import os
from collections.abc import Callable
from pathlib import Path

from meshnode.errors import UsageError, reason_of
from meshnode.home.database_file import adopted_paths
from meshnode.home.directory import Home, state_files
from meshnode.util.disk_sync import replace_file, sync_to_disk
from meshnode.util.file_guard import SUFFIXES, is_open_database
from meshnode.util.private_files import sync_folder
from meshnode.util.temp_files import TempFile


class OutputFile:
    """Written under a temporary name until `commit`; `close` discards it otherwise. Methods raise UsageError."""

    def __init__(self, path: Path, *, force: bool) -> None:
        self.path = path
        self.size = 0
        self.force = force
        if not force and os.path.lexists(path):
            raise _exists_error(path)
        if os.path.isdir(path):
            raise UsageError(f"{path} is a folder: name a file in it")
        if os.path.exists(path) and not os.path.isfile(path):  # the file would take its place
            raise UsageError(f"{path} is a pipe or a device: name a file")
        try:
            self._temporary = TempFile(path.parent)
        except OSError as error:
            raise self._write_error(error) from error

    def write(self, data: bytes) -> None:
        try:
            self._temporary.file.write(data)
        except OSError as error:
            raise self._write_error(error) from error
        self.size += len(data)

    def commit(self, verify: Callable[[Path], None] = lambda _temporary: None) -> None:
        """Sync the file, let `verify` read it, and give it its final name."""
        file = self._temporary.file
        try:
            file.flush()
            sync_to_disk(file.fileno())
            if os.name != "posix":
                file.close()  # on POSIX its lock keeps it from being removed as abandoned
            verify(self._temporary.path)
            self._rename()
            sync_folder(self.path.parent)
        except OSError as error:
            raise self._write_error(error) from error

    def close(self) -> None:
        self._temporary.discard()

    def _rename(self) -> None:
        """Give the file its final name. Without `force`, one that has appeared there meanwhile is not replaced."""
        temporary = self._temporary.path
        if self.force:
            replace_file(temporary, self.path)
            return
        try:
            os.link(temporary, self.path)  # unlike a rename, this never overwrites
        except OSError:  # the name is taken, or the file system has no hard links, as with FAT
            if os.path.lexists(self.path):
                raise _exists_error(self.path) from None
            replace_file(temporary, self.path)

    def _write_error(self, error: OSError) -> UsageError:
        return UsageError(f"cannot write {self.path}: {reason_of(error)}")


def database_files(database: Path) -> list[Path]:
    return [Path(f"{database}{suffix}") for suffix in SUFFIXES]


def check_output_path(home: Home, path: Path) -> None:
    """Raise UsageError if writing `path` would overwrite a file that the node needs."""
    needed = [*state_files(home), *database_files(home.database_path.resolve()), home.lock_path, home.token_path]
    if os.path.realpath(path) in map(os.path.realpath, needed) or is_open_database(path):
        raise UsageError(f"{path} is one of the node's own files: choose another name")
    if any(Path(os.path.realpath(path)) in database_files(adopted) for adopted in adopted_paths(home)):
        raise UsageError(f"{path} is part of an adopted database: choose another name")


def _exists_error(path: Path) -> UsageError:
    return UsageError(f"{path} already exists: choose another name, or pass --force to replace it")
