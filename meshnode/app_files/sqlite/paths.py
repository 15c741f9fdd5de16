"""Convert paths between the form that a file has and the form that the mesh has (PROTOCOL.md §21.7).

With the root `music` at `/home/kim/Music`, the file's `/home/kim/Music/a.ogg` is `<music>/a.ogg` in the mesh. Whatever
the file holds converts to the mesh's form and back to exactly itself.
"""

import ntpath
import posixpath
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import product
from typing import Any, Final, NamedTuple

_ESCAPE: Final = "<>"  # before a value of the application's that looks like the mesh's form


class Root(NamedTuple):
    """A folder of this device, without a separator at its end."""

    name: str
    folder: str
    separator: str

    @classmethod
    def at(cls, name: str, folder: str) -> Root:
        """Return the root for an absolute path. Windows allows two separators, and the path shows which is in use."""
        separator = "\\" if _is_windows(folder) and "\\" in folder else "/"
        normal = ntpath.normpath(folder).replace("\\", separator) if _is_windows(folder) else posixpath.normpath(folder)
        return cls(name, normal.rstrip(separator), separator)

    def in_mesh(self, value: Any) -> Any:
        return _as_text(self._in_mesh, value)

    def in_file(self, value: Any) -> Any:
        return _as_text(self._in_file, value)

    def _in_mesh(self, path: str) -> str:
        """Make a path relative if that converts back exactly. Otherwise keep it, escaped if it looks relative."""
        relative = f"<{self.name}>" + path.removeprefix(self.folder).replace(self.separator, "/")
        if self._resolved(relative) == path:
            return relative
        return _ESCAPE + path if self._is_ambiguous(path) else path

    def _in_file(self, path: str) -> str:
        return self._resolved(path) or (path.removeprefix(_ESCAPE) if self._is_ambiguous(path) else path)

    def _is_ambiguous(self, path: str) -> bool:
        """Return whether a value, apart from any escapes, looks like a path relative to this root."""
        start = 0
        while path.startswith(_ESCAPE, start):
            start += len(_ESCAPE)
        return self._resolved(path[start:]) is not None

    def _resolved(self, path: str) -> str | None:
        """Expand `<root>/rest` to an absolute path. Return None for any other text, or if it could leave the folder."""
        rest = path.removeprefix(f"<{self.name}>")
        if rest == path or rest[:1] not in ("", "/") or "\0" in rest or "/../" in rest + "/":
            return None
        # Windows also takes a backslash for a separator, and ignores trailing spaces in a name.
        if _is_windows(self.folder) and ("\\" in rest or "/../" in rest.replace(" ", "") + "/"):
            return None
        # The root `/` is stored as an empty folder, so `<root>` alone would give an empty path.
        return self.folder + rest.replace("/", self.separator) or None


@dataclass(frozen=True)
class Paths:
    """The roots of one table, by column. Without any, the conversions return their argument."""

    roots: Mapping[str, Root] = field(default_factory=dict)

    def __bool__(self) -> bool:
        return bool(self.roots)

    def in_mesh(self, row: dict[str, Any]) -> dict[str, Any]:
        return self._converted(row, Root.in_mesh) if self.roots else row

    def in_file(self, row: dict[str, Any]) -> dict[str, Any]:
        return self._converted(row, Root.in_file) if self.roots else row

    def as_read(self, row: dict[str, Any]) -> dict[str, Any]:
        """Return a row of the mesh as it would be read from the file: an absolute path under a root is relative."""
        return self.in_mesh(self.in_file(row))

    def spellings(self, row: Mapping[str, Any], names: Sequence[str]) -> list[dict[str, Any]]:
        """Return each form in which the mesh may store a row's columns `names`, starting with the given one.

        A path under a root may be relative there, or absolute if it was written without that root.
        """

        def forms(name: str) -> list[Any]:
            value, root = row[name], self.roots.get(name)
            absolute = root.in_file(value) if root else value
            # The absolute form counts only if a checkout would write it unchanged.
            return [value, absolute] if root and value != absolute == root.in_file(absolute) else [value]

        return [dict(zip(names, each, strict=True)) for each in product(*map(forms, names))]

    def _converted(self, row: dict[str, Any], convert: Callable[[Root, Any], Any]) -> dict[str, Any]:
        return row | {name: convert(root, row[name]) for name, root in self.roots.items() if name in row}


def is_relative_to(value: Any, name: str) -> bool:
    return bool(Root.at(name, "/any").in_file(value) != value)


def _is_windows(folder: str) -> bool:
    return bool(ntpath.splitdrive(folder)[0])


def _as_text(convert: Callable[[str], str], value: Any) -> Any:
    """Convert text, or a blob as the bytes of a file name, which need not be UTF-8."""
    if type(value) is bytes:
        return convert(value.decode(errors="surrogateescape")).encode(errors="surrogateescape")
    return convert(value) if type(value) is str else value
