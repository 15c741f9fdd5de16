"""What lies around a database: files that its rows name, and the marks of a tool that syncs its folder."""

import os
import re
import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Final
from urllib.parse import unquote

from meshnode.app_files.sqlite.tables import AppTable
from meshnode.store.tables.definition import quote

_SAMPLE_ROWS: Final = 256
_SAMPLE_CHARS: Final = 4096
_LISTED: Final = 20_000  # names read from the folder and those below it
_FILE_NAME: Final = re.compile(r"[^\s\"'<>=:;,()\[\]/\\]+\.[A-Za-z][A-Za-z0-9]{1,4}\b")
_QUOTED: Final = re.compile(r"\"([^\"]+)\"|'([^']+)'")
_SYNC_MARKS: Final = {
    "Syncthing": (".stfolder",),
    "Dropbox": (".dropbox.cache", ".dropbox"),
    "Nextcloud or ownCloud": (".sync_*.db", "._sync_*.db", ".nextcloudsync.log", ".owncloudsync.log"),
    "Resilio Sync": (".sync/ID",),
    "Google Drive": (".tmp.driveupload", ".shortcut-targets-by-id"),
    "Synology Drive": (".SynologyWorkingDirectory",),
    "MEGA": (".megaignore",),
}
# The tools whose ignore rules are known to cover a file that they already sync. Those of Dropbox do not.
_CAN_IGNORE: Final = ("Syncthing", "Nextcloud or ownCloud")
_SYNC_FOLDERS: Final = {
    "Dropbox": r"Dropbox( \(.*\)|-.*)?",
    "OneDrive": r"OneDrive( - .*|-.*)?",
    "Google Drive": r"Google Drive|GoogleDrive-.*|My Drive",
    "iCloud Drive": r"Mobile Documents|iCloud ?Drive",
    "Nextcloud or ownCloud": r"Nextcloud|ownCloud",
}


def sync_tool_warnings(path: Path, also_ignored: Iterable[str] = ()) -> list[str]:
    """Return a warning if another tool seems to sync the database's folder."""
    tool, folder = _file_sync_tool(path) or ("", None)
    advice = f", or have {tool} ignore {', '.join([*ignore_lines(path), *also_ignored])}" if tool in _CAN_IGNORE else ""
    risk = f"{tool} seems to sync {folder}, and two tools that sync one database can corrupt it"
    return [f"{risk}: move the database out of that folder{advice}"] if tool else []


def _file_sync_tool(path: Path) -> tuple[str, Path] | None:
    for folder in path.resolve().parents:
        for tool, pattern in _SYNC_FOLDERS.items():
            if re.fullmatch(pattern, folder.name):
                return tool, folder
        for tool, marks in _SYNC_MARKS.items():
            with suppress(OSError):
                found = (each for mark in marks for each in folder.glob(mark))
                # Dropbox keeps its settings in a folder of this name in the user's home, which it does not sync.
                if any(each.name != ".dropbox" or each.is_file() for each in found):
                    return tool, folder
    return None


def ignore_lines(path: Path) -> list[str]:
    """Return the patterns that keep Syncthing off a database."""
    name = re.sub(r"^[#!(]|[][{}*?\\]", "*", path.name)  # their escaping differs by platform
    return [name + suffix for suffix in ("", "-wal", "-shm", "-journal")]


def named_files(db: sqlite3.Connection, path: Path, tables: Iterable[AppTable]) -> dict[str, str]:
    """Return an example for each `table.column` that names files in or below the database's folder."""
    folder, found = path.parent, {}
    below = dict(islice(_list_files(folder, path.name), _LISTED))
    for table in tables:
        texts = (f"CAST(substr({name}, 1, ?) AS TEXT)" for name in map(quote, table.names))  # a path may be a BLOB
        sql = f"SELECT {', '.join(texts)} FROM {table.quoted} LIMIT {_SAMPLE_ROWS}"  # noqa: S608
        rows = db.execute(sql, [_SAMPLE_CHARS] * len(table.names)).fetchall()
        for at, column in enumerate(table.names):
            examples = (_named_file(row[at], folder, below) for row in rows if isinstance(row[at], str))
            if example := next(filter(None, examples), None):
                found[f"{table.name}.{column}"] = example
    return found


def _named_file(text: str, folder: Path, below: dict[str, str]) -> str | None:
    """Return the file that a value is the path of, or mentions by name as a page does its images."""
    text = unquote(text.removeprefix("file://")) if text.startswith("file://") else text
    slashed = text.replace("\\", "/").removeprefix(folder.as_posix() + "/").removeprefix("./")
    # Only what lies below the folder is looked at: any other path could lead to a network share.
    is_below = "/" in slashed.strip("/") and not re.search(r"^/|:|\.\.|[\0\n]", slashed)
    if is_below and os.path.exists(folder / slashed):
        return slashed
    quoted = (one or other for one, other in _QUOTED.findall(text))
    return next(filter(None, map(below.get, (slashed, *quoted, *_FILE_NAME.findall(text)))), None)


def _list_files(folder: Path, database: str) -> Iterator[tuple[str, str]]:
    """Yield the name and relative path of each file with an extension or a hash for a name, nearest first.

    Other entries, and the database's own files, yield empty strings so that the caller's limit bounds the whole search.
    """
    todo = [folder]
    for current in todo:  # it grows
        with suppress(OSError), os.scandir(current) as entries:
            for entry in entries:
                is_file = not entry.is_dir(follow_symlinks=False)
                if not (is_file or entry.name.startswith(".")):
                    todo.append(Path(entry.path))
                is_distinct = "." in entry.name[1:] or re.fullmatch("[0-9a-f-]{16,}", entry.name)
                if is_file and is_distinct and not entry.name.startswith(database):
                    yield entry.name, Path(entry.path).relative_to(folder).as_posix()
                else:
                    yield "", ""
