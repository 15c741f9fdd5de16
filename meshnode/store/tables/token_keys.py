"""Find the rows of a token-keyed table by their plain key (protocol §5.10)."""

from collections.abc import Mapping
from typing import Any, Final

from meshnode.codec import cbor
from meshnode.merge.rows import RowState
from meshnode.model.event import KeyValue
from meshnode.model.tokens import token_column
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import file_rows
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.store.tables.row_states import read_state

_RANDOM_BITS: Final = 20
_INT_MAX: Final = 2**63 - 1


def birth_token(born_ms: int, random: bytes) -> int:
    """Return a token for a new row. Older rows have smaller tokens."""
    return max(born_ms, 1) << _RANDOM_BITS | int.from_bytes(random, "big") % (1 << _RANDOM_BITS)


def content_token(digest: bytes) -> int:
    """Return the token of a row that predates adoption. It is negative, which makes the row older than any other."""
    return -1 - (int.from_bytes(digest[:8], "big") >> 2)


def born_ms(token: int) -> int:
    """Return when a row was created, or 0 if it predates adoption."""
    return max(token, 0) >> _RANDOM_BITS


def rows_with_id(tx: Tx, table_no: int, column: str, row_id: int) -> list[tuple[int, RowState]]:
    """Return the token and state of each row that has this id: live rows first, and then the oldest."""
    return rows_with_key(tx, table_no, {column: row_id})


def largest_id_ever(tx: Tx, table_no: int, column: str) -> int:
    """Return the largest id that any row has had, even a deleted one, or 0 if none was positive."""
    before_id = len(cbor.encode({column: 0})) - 1
    prefix = cbor.encode({column: 0, token_column([column]): 0})[:before_id]
    sql = "SELECT max(key) FROM meshnode_rows WHERE table_no = ? AND key > ? AND key < ?"
    # In CBOR, unsigned integers start with a byte below 0x20, and their encodings sort by value.
    (found,) = tx.execute(sql, (table_no, prefix, prefix + b"\x20")).fetchone()
    key: Any = cbor.decode_untrusted(found) if found else {column: 0}
    return int(key[column])


def rows_with_key(tx: Tx, table_no: int, key: Mapping[str, KeyValue]) -> list[tuple[int, RowState]]:
    """Return the token and state of every row that has had a plain key.

    Live rows come first, and among them those that were never deleted. Ties go to the lower token, the older row.
    """
    prefix = cbor.encode({**key, token_column(key): 0})[:-1]  # the token is encoded last, and 0 takes one byte
    found = tx.execute(
        "SELECT key, state FROM meshnode_rows WHERE table_no = ? AND key > ? AND key < ?",
        (table_no, prefix, prefix + b"\x40"),  # the encodings of integers start below 0x40
    )
    rows: list[tuple[Any, RowState]] = [
        (cbor.decode_untrusted(each[len(prefix) :]), read_state(tx, state)) for each, state in found
    ]
    return sorted(rows, key=lambda row: (not row[1].exists, row[1].tombstone is not None, row[0]))


def complete_key(
    tx: Tx, table: ReplicatedTable, key: Mapping[str, KeyValue], new_token: int | None = None
) -> Mapping[str, KeyValue]:
    """Add the token to a plain key, and return any other key unchanged.

    The token is that of the row that an adopted file shows under this key. If no live row has it, it is `new_token`,
    or else that of a deleted row.
    """
    if not is_plain_key(table, key):
        return key  # the caller reports an invalid one
    rows, column = rows_with_key(tx, table.no, key), table.key[-1].name
    live = [{**key, column: token} for token, state in rows if state.exists]
    if len(live) > 1:
        shown = [each for each in live if file_rows.is_shown(tx, table.no, cbor.encode(each))]
        return min(shown or live, key=lambda each: file_rows.is_hidden(tx, table.no, cbor.encode(each)))
    return live[0] if live else {**key, column: rows[0][0] if rows and new_token is None else new_token or 0}


def shows_deleted_row(tx: Tx, table: ReplicatedTable, key: Mapping[str, KeyValue]) -> bool:
    """Return whether a file still has a deleted row under a plain key, which `complete_key` takes for another row's."""
    rows = rows_with_key(tx, table.no, key) if is_plain_key(table, key) else []
    deleted = ({**key, table.key[-1].name: token} for token, state in rows if not state.exists)
    return any(file_rows.is_shown(tx, table.no, cbor.encode(each)) for each in deleted)


def is_plain_key(table: ReplicatedTable, key: Mapping[str, KeyValue]) -> bool:
    """Return whether a key is valid except that it lacks the table's token."""
    if not table.has_token or key.keys() != {column.name for column in table.key[:-1]}:
        return False
    # A plain key is a 64-bit integer. The parts of a composite one may also be text or bytes.
    return all(_is_id(each) or (len(key) > 1 and type(each) in (str, bytes)) for each in key.values())


def _is_id(value: object) -> bool:
    return type(value) is int and -_INT_MAX - 1 <= value <= _INT_MAX
