"""What a program is told about the tables and rows of a database."""

from pathlib import PurePath
from typing import Final

from msgspec import Struct

from meshnode.model.unsynced import Cause

_OF_ROWS: Final = frozenset(Cause)
_UNSYNCED: Final = {
    "no-key": "does not sync, because it has no primary key: add one, or list it in `local`",
    "name-taken": "does not sync, because another file has a table with that name: give each file its own name",
    "was-local": "does not sync, because it was local in an earlier release: list it in `local` or in `synced`",
    "renamed-local": "does not sync, because it may be the local {detail!r} under a new name: list it in `local` or in "
    "`synced`, or correct the profile",
    "cannot-sync": "does not sync, because {detail}: change that, or list it in `local`",
    "null-key": "has rows that do not sync, because their key ({detail}) has a null{example}: give them a whole key",
    "float-key": "has rows that do not sync, because their key has a floating-point number{example}: store it as text "
    "or as an integer",
    "invalid-text-key": "has rows that do not sync, because their key has text that is not UTF-8{example}: correct the "
    "text, or store it as a blob",
    "large-key": "has rows that do not sync, because their key is over 510 KiB{example}: shorten it",
    "forgotten-key": "has rows that do not sync, because their keys were forgotten here: delete them, give them other "
    "keys, or undo the `forget`",
    "reader-edit": "has edits that do not sync, because this device may not write{example}: undo them, or give it the "
    "role `member`",
    "infinity": "has values that do not sync, because they are infinite{example}: store a finite number or null",
    "invalid-text": "has values that do not sync, because their text is not UTF-8{example}: correct the text, or store "
    "it as a blob",
    "large-value": "has values that do not sync, because they are over 256 MiB{example}: store them in smaller parts",
    "long-column-name": "has large values that do not sync, because its name is over 114 bytes{example}: rename it",
}
_TEXTS: Final = _UNSYNCED | {
    "repeated-key": "has several rows with the key {detail}, and other devices get only one: delete the duplicates",
    "unkept-reference": "has a foreign key to {detail!r} that sync cannot keep, so a row may lose its parent or get "
    "another: use ordinary columns whose names total at most 112 bytes, and refer to a key or UNIQUE index",
    "virtual-table": "does not sync, because it is a virtual table that no trigger fills: fill it from an ordinary "
    "table, or list it in `local`",
    "possible-ledger": "syncs, but may record which migrations have run, which differs between devices: list "
    "it in `local`, or in `synced` if it holds data",
    "possible-reference": "may be taken for another row's id, which pauses the file when two used devices pair: give "
    'it a foreign key, or list it under `references` in the profile, with "" if it is no reference',
    "local-parent": "syncs, but refers to the local table {detail!r}: list it in `local`, or in `synced` if its rows "
    "need no parent",
    "skipped-trigger": "has a trigger that cannot run for other devices' changes ({detail}), so they wait: define what "
    "it needs in `setup`",
    "unfit-rule": "ignores the merge rule {detail!r}, which does not suit its type or a key: remove it from `merge`",
    "unknown-name": "is declared, but does not exist: did you mean {detail!r}?",
}


class TableWarning(Struct, frozen=True, kw_only=True):
    """A table or column of a database that may not sync as the program expects."""

    code: str  # such as "no-key"; the page on embedding lists them
    database: str  # the file's path
    table: str
    column: str = ""  # empty if the warning is about the whole table
    detail: str = ""  # depends on the code
    row: str = ""  # the key of one affected row, as text, if the warning is about rows

    @property
    def is_unsynced(self) -> bool:
        """Whether data of an ordinary table stays on this device, although the program has not declared it local."""
        return self.code in _UNSYNCED

    @property
    def is_about_rows(self) -> bool:
        """Whether rows or values stay on this device, although their table syncs."""
        return self.code in _OF_ROWS

    @property
    def text(self) -> str:
        """The problem and its fix in English, for the program's developer."""
        subject = f"Column {self.column!r} of table {self.table!r}" if self.column else f"Table {self.table!r}"
        template = _TEXTS.get(self.code, "may not sync")  # a newer node may have more codes
        problem = template.format(detail=self.detail, example=f", as in row {self.row}" if self.row else "")
        return f"{subject} in {PurePath(self.database).name} {problem}"


class SyncWarning(UserWarning):
    """The category under which Python's `warnings` module reports a `TableWarning`."""
