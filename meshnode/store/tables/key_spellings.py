"""Find the stored keys that a foreign key names, if the parent's key has a collation.

The store compares keys byte for byte, but an application's file may not: with NOCASE, a child that refers to 'WORK'
belongs to the row 'Work'. The store has several spellings of a key if a row was deleted and inserted again in another
case, or if two devices inserted it concurrently.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from functools import cached_property
from typing import Any, Final, TypeAlias

from meshnode.codec import cbor
from meshnode.merge.rows import RowState
from meshnode.model.collations import comparable_text
from meshnode.model.hlc import Rank
from meshnode.model.tokens import without_internal
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import row_states
from meshnode.store.tables.queries import key_of

Key: TypeAlias = dict[str, Any]

_KEYS_AT_ONCE: Final = 1000


class KeySpellings:
    """The spellings of one table's keys, for one transaction.

    `collations` has the name and collation of each key column that is not compared byte for byte. Without any, a key
    has only one spelling, and nothing is read. Otherwise the first search reads all the table's keys.
    """

    def __init__(self, tx: Tx, table_no: int, collations: Iterable[tuple[str, str]]) -> None:
        self._tx = tx
        self._table_no = table_no
        self._collations = dict(collations)

    def fold(self, column: str, value: Any) -> Any:
        """Return the form that all spellings of a key column's value share."""
        if type(value) is str and column in self._collations:
            return comparable_text(value, self._collations[column])
        return value

    def find(self, key: Key) -> list[Key]:
        """Return a key's stored spellings, or else the key itself. They have a token only if `key` has one.

        Live rows come first, starting with `key` itself. Then comes the last to be deleted, which replaced the others.
        """
        if not self._collations:
            return [key]
        wanted = self._folded(key)
        found = []
        for encoded in self._groups.get(self._folded(without_internal(key)), ()):
            stored = key_of(encoded)
            spelling = {name: stored.get(name) for name in key}
            state = row_states.get(self._tx, self._table_no, encoded)
            if state is not None and self._folded(spelling) == wanted:  # the group includes rows with other tokens
                found.append((_precedence(state, is_exact=spelling == key), spelling))
        found.sort(key=lambda each: each[0], reverse=True)
        return [*{cbor.encode(spelling): spelling for _, spelling in found}.values()] or [key]

    def current(self, key: Key, likely: Mapping[str, Any] | None) -> Key:
        """Return the first of a full key's spellings. This needs no search if it is `key`, or the key of `likely`."""
        for row in filter(None, (key, likely)):
            spelling = {name: row[name] for name in key}
            state = row_states.get(self._tx, self._table_no, cbor.encode(spelling))
            if state is not None and state.exists and self._folded(spelling) == self._folded(key):
                return spelling
        return self.find(key)[0]

    def _folded(self, key: Key) -> tuple[Any, ...]:
        return tuple(self.fold(name, key[name]) for name in sorted(key))

    @cached_property
    def _groups(self) -> dict[tuple[Any, ...], list[bytes]]:
        """The table's encoded keys, live or deleted, by their folded values without the token."""
        groups = defaultdict(list)
        after = b""
        while page := row_states.keys_after(self._tx, self._table_no, after, _KEYS_AT_ONCE):
            for encoded in page:
                groups[self._folded(without_internal(key_of(encoded)))].append(encoded)
            after = page[-1]
        return groups


def _precedence(state: RowState, *, is_exact: bool) -> tuple[bool, bool, Rank]:
    """Return a sort key that is highest for the row which a reference most likely means."""
    return state.exists, state.exists and is_exact, state.tombstone or b""
