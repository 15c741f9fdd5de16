"""Recognize an adopted file at another path, by the id in its stamp. This code blocks."""

import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from meshnode.app_files.sqlite import app_file
from meshnode.errors import MeshError
from meshnode.home import file_keys
from meshnode.store.tables.adopted_files import AdoptedFile


def moved_with_home(files: Iterable[AdoptedFile], home: Path) -> Iterator[tuple[AdoptedFile, Path]]:
    """Yield the files that were moved or copied together with the home, each with its new path."""
    for file in files:
        if file.state.home not in ("", str(home)) and os.path.isabs(file.path):
            with suppress(ValueError):  # on Windows, they were on different drives
                path = Path(os.path.normpath(home / os.path.relpath(file.path, file.state.home)))
                file_keys.register(path, file_keys.at(home))
                ids = (file.state.position.file_id, None) if file.state.is_empty else (file.state.position.file_id,)
                if path != Path(file.path) and path.exists() and _file_id(path) in ids:
                    yield file, path


def moved_to(path: Path, files: Sequence[AdoptedFile], home: Path) -> AdoptedFile | None:
    """Return the file that an application now keeps at `path`.

    That is the one that is there, or else a lost one of that name, or a lost one that was empty, and so had no stamp.
    """
    file_id = _file_id(path)
    recognized = [file for file in files if file.state.position.file_id == file_id]
    lost = [file for file in files if not (home / file.path).exists()]
    named = [file for file in lost if Path(file.path).name == path.name]
    empty = [file for file in lost if file.state.is_empty]
    return next(iter(recognized or named or empty), None)


def _file_id(path: Path) -> bytes | None:
    with suppress(MeshError), app_file.open_file(path) as db:
        if stamp := app_file.read_stamp(db):
            return stamp.position.file_id
    return None
