"""Store each row's merge state by table and key (protocol §5)."""

from collections.abc import Iterable, Iterator, Sequence
from operator import itemgetter
from typing import Final

import msgspec

from meshnode.errors import REPAIR_ADVICE, CorruptStateError
from meshnode.merge.rows import AFTER_ONE_RANK, ONE_WRITE, RowState, clock_groups
from meshnode.store.sqlite import layouts, stored_states
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import pending_rows, row_checksums
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.withholding import Cause

type StoredRow = tuple[int, bytes, bytes, str | None]
type PackedRow = tuple[bytes, bytes, str | None]
type Loaded = dict[bytes, tuple[RowState, str | None]]

_SIZES: Final = (1, 8, 64, 512)  # keys per query; few sizes, so that prepared statements are reused
_DELETED_BYTES: Final = len(RowState(bytes(64)).pack())
# A packed state is the MessagePack array [tombstone or nil, groups], and a deleted row has no groups.
_RESURRECTED: Final = f"state >= x'92c4' AND length(state) > {_DELETED_BYTES} AND reason IS NULL"
_RESURRECTED_INDEX: Final = "meshnode_rows_resurrected"
_NAMES: Final = itemgetter(1)  # of a group


def load(tx: Tx, table_no: int, keys: Sequence[bytes]) -> Loaded:
    """Return the state and withholding reason of each key that has a state."""
    return {key: (unpack_state(state), reason) for key, state, reason in load_packed(tx, table_no, keys)}


def load_packed(tx: Tx, table_no: int, keys: Sequence[bytes]) -> list[PackedRow]:
    """Return the key, packed state and withholding reason of each key that has a state."""
    found: list[PackedRow] = []
    for chunk in chunks(keys):
        found += tx.execute(
            "SELECT key, state, reason FROM meshnode_rows "  # noqa: S608
            f"WHERE table_no = ? AND key IN ({','.join('?' * len(chunk))})",
            (table_no, *chunk),
        )
    return [(key, stored_states.expand(tx, state), reason) for key, state, reason in found]


def get(tx: Tx, table_no: int, key: bytes) -> RowState | None:
    found = tx.execute("SELECT state FROM meshnode_rows WHERE table_no = ? AND key = ?", (table_no, key)).fetchone()
    return None if found is None else read_state(tx, found[0])


def read_state(tx: Tx, stored: bytes) -> RowState:
    """Deserialize a value of `meshnode_rows.state`. Raises CorruptStateError if it is malformed."""
    return unpack_state(stored_states.expand(tx, stored))


def unpack_state(packed: bytes) -> RowState:
    """Deserialize a packed row state. Raises CorruptStateError if it is malformed."""
    try:
        return RowState.unpack(packed)
    except msgspec.DecodeError as error:
        raise _corrupt(error) from error


def is_live(alias: str) -> str:
    """Return an SQL condition that a row of `meshnode_rows` is neither deleted nor withheld."""
    return f"length({alias}.state) <> {_DELETED_BYTES} AND {alias}.reason IS NULL"


def count_live(tx: Tx, table_no: int) -> int:
    sql = f"SELECT count(*) FROM meshnode_rows AS s WHERE table_no = ? AND {is_live('s')}"  # noqa: S608
    return int(tx.execute(sql, (table_no,)).fetchone()[0])


def irregular(tx: Tx, states: Sequence[bytes], columns: frozenset[str]) -> list[int]:
    """Return the indexes of the stored states that have a tombstone, or lack one of these columns."""
    # Rows that were written once differ only in that rank, so one of them stands for all with the same columns.
    shapes = [each[AFTER_ONE_RANK:] if each.startswith(ONE_WRITE) else stored_states.shape(each) for each in states]
    examples = {shape: stored_states.expand(tx, each) for shape, each in dict(zip(shapes, states, strict=True)).items()}
    try:
        decoded = zip(examples, clock_groups(list(examples.values())), strict=True)
    except msgspec.DecodeError as error:
        raise _corrupt(error) from error
    found = {shape for shape, (tombstone, groups) in decoded if tombstone or columns.difference(*map(_NAMES, groups))}
    return [index for index, shape in enumerate(shapes) if shape in found] if found else []


def _corrupt(error: Exception) -> CorruptStateError:
    return CorruptStateError(f"the clocks of a row in the database cannot be read: {error}; {REPAIR_ADVICE}")


def save(tx: Tx, rows: Sequence[StoredRow]) -> None:
    """Write rows given as `(table number, key, packed state, reason)`. If a key repeats, its last entry counts."""
    for table_no in dict.fromkeys(row[0] for row in rows):
        latest = {row[1]: row for row in rows if row[0] == table_no}
        replace(tx, table_no, _packed(tx, table_no, latest), list(latest.values()))


def replace(tx: Tx, table_no: int, before: Iterable[bytes], rows: Sequence[StoredRow]) -> None:
    """Write distinct rows of one table, given the packed states that are stored for them now.

    This also updates the table's checksums, and queues the rows for its adopted file if it has one.
    """
    if rows:
        pending_rows.add(tx, (RowId(table_no, row[1]) for row in rows))
        # Checksums are XORs, so one pass removes the old states and adds the new ones.
        row_checksums.update(tx, table_no, [*before, *[row[2] for row in rows]])
        if table_no in tx.adopted:  # a typed table's states are read with every row, which must stay fast
            references = layouts.References(tx)
            rows = [(no, key, stored_states.shorten(references, state), reason) for no, key, state, reason in rows]
        tx.executemany("INSERT OR REPLACE INTO meshnode_rows VALUES (?, ?, ?, ?)", rows)


def page(tx: Tx, table_no: int, after: bytes, limit: int) -> list[tuple[bytes, RowState, str | None]]:
    """Return `(key, state, reason)` for the rows after the encoded key `after`, in key order."""
    found = tx.execute(
        "SELECT key, state, reason FROM meshnode_rows WHERE table_no = ? AND key > ? ORDER BY key LIMIT ?",
        (table_no, after, limit),
    ).fetchall()
    return [(key, read_state(tx, state), reason) for key, state, reason in found]


def scan(
    tx: Tx, table_no: int, after: bytes = b"", at_once: int = 1024
) -> Iterator[tuple[bytes, RowState, str | None]]:
    """Yield the rows of each `page` in turn. No cursor stays open, so the caller may write in between."""
    while found := page(tx, table_no, after, at_once):
        yield from found
        after = found[-1][0]


def page_of_all(tx: Tx, after: tuple[int, bytes], limit: int) -> list[tuple[int, bytes, bytes]]:
    """Return `(table, key, packed state)` for the rows of all tables that follow a table number and key."""
    found = tx.execute(
        "SELECT table_no, key, state FROM meshnode_rows WHERE (table_no, key) > (?, ?) ORDER BY table_no, key LIMIT ?",
        (*after, limit),
    )
    return [(table_no, key, stored_states.expand(tx, state)) for table_no, key, state in found]


def count(tx: Tx) -> int:
    """Count the rows of all tables, including deleted and withheld ones."""
    return int(tx.execute("SELECT count(*) FROM meshnode_rows").fetchone()[0])


def keys_after(tx: Tx, table_no: int, after: bytes, limit: int) -> list[bytes]:
    found = tx.execute(
        "SELECT key FROM meshnode_rows WHERE table_no = ? AND key > ? ORDER BY key LIMIT ?", (table_no, after, limit)
    )
    return [key for (key,) in found]


def key_pages(tx: Tx, table_no: int, size: int) -> Iterator[list[bytes]]:
    """Yield the keys of a table's live and deleted rows, in order."""
    after = b""
    while keys := keys_after(tx, table_no, after, size):
        yield keys
        after = keys[-1]


def remove(tx: Tx, table_no: int, keys: Sequence[bytes]) -> None:
    """Delete the state of these rows, update the table's checksums, and queue the rows for any adopted file."""
    pending_rows.add(tx, (RowId(table_no, key) for key in keys))
    if states := _packed(tx, table_no, keys):
        row_checksums.update(tx, table_no, states)
    tx.executemany("DELETE FROM meshnode_rows WHERE table_no = ? AND key = ?", [RowId(table_no, key) for key in keys])


def rename_column(tx: Tx, table_no: int, old: str, new: str) -> None:
    # The updates below bypass the checksums, which must be computed again.
    row_checksums.discard(tx, table_no)
    after = b""
    while found := page(tx, table_no, after, _SIZES[-1]):
        moved = []
        for key, state, _ in found:
            if old in state.columns or new in state.columns:  # `new` may be left over from a dropped column
                state.columns = {new if name == old else name: at for name, at in state.columns.items() if name != new}
                moved.append((state.pack(), table_no, key))
        tx.executemany("UPDATE meshnode_rows SET state = ? WHERE table_no = ? AND key = ?", moved)
        after = found[-1][0]


def index_resurrected(tx: Tx) -> None:
    """Let `resurrected` work without a scan. Only typed tables need this index, so it is not part of the format."""
    tx.execute(f"CREATE INDEX IF NOT EXISTS main.{_RESURRECTED_INDEX} ON meshnode_rows (table_no) WHERE {_RESURRECTED}")


def resurrected(tx: Tx, table_no: int) -> list[tuple[bytes, RowState]]:
    """Return the key and state of each row that was written again after a delete, and is not withheld."""
    is_indexed = tx.execute(f"PRAGMA main.index_info({_RESURRECTED_INDEX})").fetchall()
    source = f"meshnode_rows INDEXED BY {_RESURRECTED_INDEX}" if is_indexed else "meshnode_rows"
    found = tx.execute(f"SELECT key, state FROM {source} WHERE table_no = ? AND {_RESURRECTED}", (table_no,))  # noqa: S608
    return [(key, read_state(tx, state)) for key, state in found]


def withheld(tx: Tx, table_no: int) -> list[bytes]:
    found = tx.execute(
        "SELECT key FROM meshnode_rows INDEXED BY meshnode_rows_withheld"
        " WHERE table_no = ? AND reason IS NOT NULL ORDER BY key",
        (table_no,),
    )
    return [key for (key,) in found]


def any_withheld(tx: Tx, table_no: int) -> bool:
    sql = "SELECT 1 FROM meshnode_rows INDEXED BY meshnode_rows_withheld WHERE table_no = ? AND reason IS NOT NULL"
    found = tx.execute(f"{sql} LIMIT 1", (table_no,))
    return found.fetchone() is not None


def withheld_because(tx: Tx, table_no: int, cause: Cause, limit: int) -> list[bytes]:
    """Return up to `limit` keys of rows that are withheld for this cause."""
    found = tx.execute(
        "SELECT key FROM meshnode_rows INDEXED BY meshnode_rows_withheld WHERE table_no = ? AND reason IS NOT NULL"
        " AND instr(reason, ?) = 1 LIMIT ?",
        (table_no, cause.value, limit),
    )
    return [key for (key,) in found]


def _packed(tx: Tx, table_no: int, keys: Iterable[bytes]) -> list[bytes]:
    return [state for _, state, _ in load_packed(tx, table_no, list(dict.fromkeys(keys)))]


def chunks(keys: Sequence[bytes]) -> Iterator[Sequence[bytes]]:
    """Split `keys` into chunks of fixed sizes, so that prepared statements are reused. Pad with the last key."""
    start = 0
    while start < len(keys):
        left = len(keys) - start
        size = next((size for size in _SIZES if size >= left), _SIZES[-1])
        chunk = keys[start : start + size]
        yield [*chunk, *([chunk[-1]] * (size - len(chunk)))]
        start += size
