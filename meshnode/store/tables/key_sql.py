"""SQL that converts between a row's key columns and its encoded key, to join a table with the store's own tables.

Each conversion calls a Python function, except for the usual key, one short text, which SQLite converts by itself.
"""

from collections.abc import Callable
from typing import Any

from meshnode.codec import cbor
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.definition import ReplicatedTable, quote

_TEXT, _MAP = 0x60, 0xA0  # CBOR major types


class KeySql:
    """Builds the conversions for one table, and defines their functions on the connection."""

    def __init__(self, tx: Tx, table: ReplicatedTable) -> None:
        tx.define({}, {"meshnode_key": _encode_key, "meshnode_key_value": _key_value})
        self._table = table
        self.names = sorted(table.key_names, key=cbor.encode)  # in the order of the encoding
        # `||` joins bytes only in a UTF-8 database.
        is_simple = len(self.names) == 1 and tx.execute("PRAGMA encoding").fetchall() == [("UTF-8",)]
        self._prefix = cbor.head(_MAP, 1) + cbor.encode(self.names[0]) if is_simple else b""

    def encoded(self, column: Callable[[str], str] | None = None) -> str:
        """Return an expression for a row's encoded key. `column` gives the SQL of a key column, by name."""
        values = list(map(column or self._column, self.names))
        pairs = (f"x'{cbor.encode(name).hex()}', {value}" for name, value in zip(self.names, values, strict=True))
        general = f"meshnode_key({', '.join(pairs)})"
        if not self._prefix:
            return general
        (value,) = values
        size = f"length(CAST({value} AS BLOB))"
        head = f"iif({size} < 24, char({_TEXT} + {size}), char({_TEXT + 24}, {size}))"
        short_text = f"CAST(x'{self._prefix.hex()}' || {head} || {value} AS BLOB)"
        return f"iif(typeof({value}) = 'text' AND {size} < 128, {short_text}, {general})"

    def matches(self, encoded: str) -> str:
        """Return a condition that finds the row with an encoded key, through the table's primary key."""
        terms = [f"{self._column(name)} = {self._value(encoded, index)}" for index, name in enumerate(self.names)]
        # The last term rejects a key that is left over from an earlier primary key, or that the column converts.
        return " AND ".join((*terms, f"+{encoded} = {self.encoded()}"))

    def _value(self, encoded: str, index: int) -> str:
        general = f"meshnode_key_value({encoded}, {index})"
        if not self._prefix:
            return general
        head = f"substr({encoded}, {len(self._prefix) + 1}, 1)"
        short_text = f"CAST(substr({encoded}, {len(self._prefix) + 2} + ({head} = x'78')) AS TEXT)"
        return f"iif({head} BETWEEN x'60' AND x'78', {short_text}, {general})"

    def _column(self, name: str) -> str:
        return f"{self._table.quoted}.{quote(name)}"


def _encode_key(*names_and_values: Any) -> bytes:
    """Implement `meshnode_key(encoded name, value, ...)`."""
    parts = [cbor.head(_MAP, len(names_and_values) // 2), *names_and_values]
    parts[2::2] = map(_encode_value, parts[2::2])
    return b"".join(parts)


def _encode_value(value: Any) -> bytes:
    """Encode a key column faster than the general encoder does. Plain SQL can store a value that no key has."""
    if type(value) is int:
        return cbor.head(0x00, value) if value >= 0 else cbor.head(0x20, -1 - value)
    if type(value) is str:
        return cbor.head(_TEXT, len(data := value.encode())) + data
    return cbor.head(0x40, len(value)) + value if type(value) is bytes else b""


def _key_value(encoded: bytes, index: int) -> Any:
    """Implement `meshnode_key_value(encoded key, index of a column)`."""
    values = list(cbor.load_untrusted(encoded).values())
    return values[index] if index < len(values) else None
