"""The content of the large values in base rows, whose records have only its digest.

So editing a row does not copy its large values, and neither does the undo record of a checkout. A value is kept for as
long as some row *uses* it. That does not depend on the log or the blob store, which may drop what a file still shows.
"""

from collections.abc import Iterable
from contextlib import closing
from typing import Final

from meshnode.errors import REPAIR_ADVICE, CorruptStateError
from meshnode.limits import KIB
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.stored_bases import Content
from meshnode.store.tables.pending_rows import OF_FILE, RowId

LARGE: Final = 4 * KIB  # bytes or characters; a shorter value stays in its record

_MISSING: Final = f"a large value in the base of an adopted row is missing; {REPAIR_ADVICE}"
_RELEASE: Final = """
    DELETE FROM meshnode_base_value_uses AS used WHERE NOT EXISTS (
        SELECT 1 FROM meshnode_base WHERE table_no = used.table_no AND key = used.key AND instr(row, used.digest)
    )"""


def is_large(value: object) -> bool:
    return (type(value) is bytes or type(value) is str) and len(value) > LARGE


def add(tx: Tx, row: RowId, digest: bytes, content: Content) -> None:
    """Keep a value for a row, until `release` finds that the row's base does not have it."""
    if tx.execute("INSERT OR IGNORE INTO meshnode_base_value_uses VALUES (?, ?, ?)", (*row, digest)).rowcount:
        tx.execute("INSERT OR IGNORE INTO meshnode_base_values (digest, content) VALUES (?, ?)", (digest, content))


def read(tx: Tx, digest: bytes) -> Content:
    """Return a value. Raises CorruptStateError if it is missing."""
    found = tx.execute("SELECT content FROM meshnode_base_values WHERE digest = ?", (digest,)).fetchone()
    if found is None:
        raise CorruptStateError(_MISSING)
    content: Content = found[0]
    return content


def read_ahead(tx: Tx, digest: bytes, size: int) -> dict[bytes, Content]:
    """Return a value and those that were added after it, until they exceed `size`. Raises CorruptStateError."""
    first = "SELECT no FROM meshnode_base_values WHERE digest = ?"
    sql = f"SELECT digest, content FROM meshnode_base_values WHERE no >= ({first}) ORDER BY no"  # noqa: S608
    values = {}
    with closing(tx.execute(sql, (digest,))) as found:
        for each, content in found:
            values[each] = content
            size -= len(content)
            if size < 0:
                break
    if digest not in values:
        raise CorruptStateError(_MISSING)
    return values


def release(tx: Tx, rows: Iterable[RowId]) -> None:
    """Let go of the values that these rows' bases no longer have. A row with an undo record keeps them all."""
    if not tx.execute("SELECT 1 FROM meshnode_base_value_uses LIMIT 1").fetchall():  # saves a lookup for each row
        return
    has_undo = "EXISTS (SELECT 1 FROM meshnode_undo WHERE table_no = used.table_no AND key = used.key)"
    tx.executemany(f"{_RELEASE} AND table_no = ? AND key = ? AND NOT {has_undo}", rows)


def release_undo(tx: Tx, file_no: int) -> None:
    """Let go of the values that only a file's undo records need. Call it just before deleting those."""
    rows = f"SELECT table_no, key FROM meshnode_undo WHERE {OF_FILE}"  # noqa: S608
    tx.execute(f"{_RELEASE} AND (table_no, key) IN ({rows})", (file_no,))
