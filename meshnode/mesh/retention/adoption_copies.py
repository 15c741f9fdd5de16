"""The copies that the node keeps aside: where those of applications' files go, and how `forget` finds them all."""

import glob
import mmap
import shutil
from collections.abc import Collection, Iterable, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from meshnode.home import merge_files
from meshnode.home.directory import Home
from meshnode.store.tables.adopted_files import AdoptedFile
from meshnode.util.file_guard import SUFFIXES
from meshnode.util.paths import file_size

BACKUPS: Final = "before-adopt"  # the folder in the home

_DATE: Final = "[0-9]" * 8
_RESTORED: Final = f"before-restore-{_DATE}-*"
_DAMAGED: Final = f"damaged-{_DATE}-*"


def unused_path(path: Path, home: Path, now_ms: int) -> Path:
    """Return the path for a new copy of a file."""
    stamp = datetime.fromtimestamp(now_ms / 1000, UTC).strftime("%Y%m%d-%H%M%S-%f")[:-3]
    copy = home / BACKUPS / f"{path.stem}-{stamp}{path.suffix}"
    while copy.exists():  # another backup has the same name and time
        copy = copy.with_stem(copy.stem + "+")
    return copy


def all_in_home(home: Path) -> list[Path]:
    """Return the copies in `before-adopt`, without their journals."""
    return sorted(each for each in (home / BACKUPS).glob("*") if not each.name.endswith(SUFFIXES[1:]))


def copies_of(home: Path, paths: Iterable[Path]) -> set[Path]:
    """Return the copies that adoption and restores have made of these files, going by their names."""
    found = set[Path]()
    for path in paths:
        pattern = f"{glob.escape(path.stem)}-{_DATE}-*{glob.escape(path.suffix)}"
        found.update(each for each in all_in_home(home) if each.match(pattern))
        found.update(path.resolve().parent.glob(f"{_RESTORED}/{glob.escape(path.resolve().name)}"))
    return found


def replaced_homes(home: Path) -> list[Path]:
    """Return the folders to which restores have moved the home's files."""
    return sorted(home.glob(_RESTORED))


def merge_backups(home: Home) -> list[Path]:
    return [each for each in merge_files.set_aside(home) if each.suffix == ".backup"]


def is_replaced(path: Path) -> bool:
    """Return whether a restore has moved a file aside."""
    return path.parent.match(_RESTORED)


def remove_damaged(home: Path, traces: Collection[bytes], *, is_encrypted: bool) -> None:
    """Delete the damaged databases that repairs have kept, if they may hold one of `traces`. They cannot be edited."""
    for folder in home.glob(_DAMAGED):
        if is_encrypted or any(_contains(each, traces) for each in folder.iterdir()):
            shutil.rmtree(folder)


def _contains(path: Path, traces: Collection[bytes]) -> bool:
    if not file_size(path):
        return False
    with path.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data:
        return any(data.find(each) >= 0 for each in traces)


def names_in_files(files: Sequence[AdoptedFile], table: str) -> set[str]:
    """Return the names that a table has in the mesh and, if applications have renamed it, in their files."""
    return {table} | {
        name_in_file
        for file in files
        for name_in_file, name_in_mesh in file.options.renamed.items()
        if name_in_mesh == table
    }
