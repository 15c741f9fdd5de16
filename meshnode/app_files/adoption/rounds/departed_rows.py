"""Remember the rows that checkouts have taken off their keys, because an open editor still knows them by those."""

from collections.abc import Hashable, Sequence
from typing import NamedTuple

from meshnode.app_files.sqlite.app_file import Key
from meshnode.app_files.sqlite.tables import AppTable, Values
from meshnode.app_files.sqlite.writer import Edit
from meshnode.errors import UsageError


class _Departure(NamedTuple):
    hashes: dict[str, int]  # of the row's last values under the key
    new_key: Key | None  # None if it has left the file


class DepartedRows:
    """Keys and values are in the file's form. Use it only under the file's write lock."""

    def __init__(self) -> None:
        self._by_key: dict[tuple[str, Key], _Departure] = {}

    def add(self, edits: Sequence[Edit]) -> None:
        """Record the rows that get another key, or whose key goes to another row."""
        if not any(each.before for each in edits):
            return
        taken = {(each.table.name, each.table.key_of(each.after)) for each in edits if each.after}
        for _, table, before, after, *_ in edits:
            key, new_key = table.key_of(before or {}), table.key_of(after) if after else None
            if before and new_key != key and (new_key or (table.name, key) in taken):
                hashes = {name: hash(before.get(name)) for name in table.columns}
                self._by_key[table.name, key] = _Departure(hashes, new_key)

    def present_key(self, table: AppTable, read: Values, holder: Values | None) -> Key | None:
        """Return the key of a row that was `read` earlier, or None if it is gone. `holder` has its former key now."""
        key = table.key_of(read)
        if (departed := self._by_key.get((table.name, key))) is None:
            return key
        cells = {name: read[name] for name in table.columns if name in read and isinstance(read[name], Hashable)}
        like_departed = sum(hash(value) == departed.hashes.get(name) for name, value in cells.items())
        like_holder = sum(value == holder[name] for name, value in cells.items()) if holder else -1
        if like_holder == like_departed and not read.keys() >= table.columns.keys():
            raise UsageError(f"two rows of {table.name!r} have had the key {table.named(key)}: pass the whole row")
        return key if like_holder >= like_departed else departed.new_key
