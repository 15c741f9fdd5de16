"""What a program is told about the tables of its own database."""

from __future__ import annotations

from pathlib import PurePath
from typing import Final

from msgspec import Struct

_UNSYNCED: Final = {
    "no-key": "does not sync, because it has no primary key: add one, or list it in `local`",
    "name-taken": "does not sync, because another file has a table with that name: give each file its own `name`",
    "was-local": "does not sync, because it was local in an earlier release: list it in `local` or in `synced`",
    "cannot-sync": "does not sync, because {detail}: change that, or list it in `local`",
    "null-key": "has rows that do not sync, because their key ({detail}) has a null: add a primary key",
}
_TEXTS: Final = _UNSYNCED | {
    "repeated-key": "has several rows with the key {detail}, and other devices get only one: delete the duplicates",
    "possible-ledger": "syncs, but may record which migrations have run, so that other devices would skip theirs: list "
    "it in `local`, or in `synced` if it holds data",
    "local-parent": "syncs, but refers to the local table {detail!r}: list it in `local`, or in `synced` if its rows "
    "need no parent",
    "unfit-rule": "ignores the merge rule {detail!r}, which does not suit its type or a key: remove it from `merge`",
    "unknown-name": "is declared, but does not exist: did you mean {detail!r}?",
}


class TableWarning(Struct, frozen=True, kw_only=True):
    """A table or column of a file from `node.database` that may not sync as the program expects."""

    code: str  # such as "no-key"; the page on embedding lists them
    database: str  # the file's path
    table: str
    column: str = ""  # empty if the warning is about the whole table
    detail: str = ""  # depends on the code

    @property
    def is_unsynced(self) -> bool:
        """Whether data stays on this device, although the program has not declared it local."""
        return self.code in _UNSYNCED

    @property
    def text(self) -> str:
        """The problem and its fix in English, for the program's developer."""
        subject = f"Column {self.column!r} of table {self.table!r}" if self.column else f"Table {self.table!r}"
        problem = _TEXTS.get(self.code, "may not sync").format(detail=self.detail)  # a newer node may have more codes
        return f"{subject} in {PurePath(self.database).name} {problem}"


class SyncWarning(UserWarning):
    """The category under which Python's `warnings` module reports a `TableWarning`."""
