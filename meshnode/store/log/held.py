"""Track held events (those for missing tables), ignored columns and forgotten rows (protocol §6)."""

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from meshnode.codec.digest import blake3_256
from meshnode.limits import IGNORED_COLUMNS_PER_TABLE
from meshnode.store.sqlite import stored_events
from meshnode.store.sqlite.database import Tx, fetch_cached

COUNT_SQL: Final = (
    f"SELECT site_no, table_no, count(*), sum({stored_events.SIZE_SQL})"  # noqa: S608  # constant SQL
    " FROM meshnode_log WHERE state = 1 GROUP BY 1, 2"
)
"""Computes the rows of `meshnode_held` from the log."""

OTHER_COLUMNS: Final = ""
"""The name under which ignored columns past the limit are counted. It is not a valid column name."""


class IgnoredColumn(NamedTuple):
    table_no: int
    name: str
    values: int
    last_ms: int
    site: bytes | None  # the author of the latest value, if known


def held_groups(tx: Tx) -> list[tuple[bytes, int, int]]:
    """Return the site, table number and event count of each group with held events."""
    sql = "SELECT site, table_no, events FROM meshnode_held JOIN meshnode_sites ON no = site_no WHERE events > 0"
    return list(tx.execute(sql))


def held_bytes(tx: Tx, site_no: int) -> int:
    row = tx.execute("SELECT sum(bytes) FROM meshnode_held WHERE site_no = ?", (site_no,)).fetchone()
    return int(row[0] or 0)


def has_held(tx: Tx, site_no: int, table_no: int) -> bool:
    sql = "SELECT 1 FROM meshnode_held WHERE site_no = ? AND table_no = ? AND events > 0"
    return bool(fetch_cached(tx, sql, (site_no, table_no)))


def add_held(tx: Tx, amounts: Mapping[tuple[int, int], tuple[int, int]]) -> None:
    """Add `(events, bytes)` per (site, table)."""
    tx.executemany(
        "INSERT INTO meshnode_held VALUES (?, ?, ?, ?) "
        "ON CONFLICT (site_no, table_no) DO UPDATE "
        "SET events = events + excluded.events, bytes = bytes + excluded.bytes",
        [(site_no, table_no, events, size) for (site_no, table_no), (events, size) in amounts.items()],
    )


def remove_held(tx: Tx, site_no: int, table_no: int, events: int, size: int) -> None:
    tx.execute(
        "UPDATE meshnode_held SET events = max(events - ?, 0), bytes = max(bytes - ?, 0) "
        "WHERE site_no = ? AND table_no = ?",
        (events, size, site_no, table_no),
    )


def recount(tx: Tx) -> None:
    """Rebuild the held totals from the log."""
    tx.execute("DELETE FROM meshnode_held")
    tx.execute(f"INSERT INTO meshnode_held (site_no, table_no, events, bytes) {COUNT_SQL}")


def release_table(tx: Tx, table_no: int) -> None:
    tx.execute("DELETE FROM meshnode_held WHERE table_no = ?", (table_no,))


def count_ignored(tx: Tx, counts: Mapping[tuple[int, str, bytes], int], now_ms: int) -> None:
    """Count ignored values, given by table, column and author (SSP/1 §13.6). Names past the limit share one row."""
    known: dict[int, set[str]] = {}
    rows = []
    for (table_no, name, site), count in counts.items():
        names = known.get(table_no)
        if names is None:
            found = tx.execute("SELECT column_name FROM meshnode_ignored WHERE table_no = ?", (table_no,))
            names = known[table_no] = {row[0] for row in found}
        if name not in names and len(names) >= IGNORED_COLUMNS_PER_TABLE:
            name = OTHER_COLUMNS
        names.add(name)
        rows.append((table_no, name, count, now_ms, now_ms, site))
    tx.executemany(
        "INSERT INTO meshnode_ignored VALUES (?, ?, ?, ?, ?, ?) ON CONFLICT (table_no, column_name) "
        "DO UPDATE SET count = count + excluded.count, last_ms = excluded.last_ms, site = excluded.site",
        rows,
    )


def ignored_columns(tx: Tx) -> list[IgnoredColumn]:
    found = tx.execute("SELECT table_no, column_name, count, last_ms, site FROM meshnode_ignored ORDER BY 1, 2")
    return [IgnoredColumn(*row) for row in found]


def ignored_since(tx: Tx, table_no: int, first_ms: int, last_ms: int) -> list[str]:
    """Return the columns that were first ignored by `first_ms` and were still being ignored at `last_ms`."""
    found = tx.execute(
        "SELECT column_name FROM meshnode_ignored WHERE table_no = ? AND first_ms <= ? AND last_ms >= ? ORDER BY 1",
        (table_no, first_ms, last_ms),
    )
    return [name or "(others)" for (name,) in found]


def is_forgotten(tx: Tx, table_no: int, key_bytes: bytes) -> bool:
    """Return whether the row was forgotten on this node (protocol §5.7)."""
    row = tx.execute(
        "SELECT 1 FROM meshnode_forgotten WHERE table_no = ? AND key = ?", (table_no, blake3_256(key_bytes))
    ).fetchone()
    return row is not None


def forget(tx: Tx, table_no: int, key_bytes: bytes) -> None:
    """Mark a row as forgotten, so that its events are dropped. Only a hash of the key is stored."""
    tx.manifest_touched = True
    tx.execute("INSERT OR IGNORE INTO meshnode_forgotten VALUES (?, ?)", (table_no, blake3_256(key_bytes)))


def unforget(tx: Tx, table_no: int, key_bytes: bytes) -> bool:
    """Accept a row's events again, and return whether it had been forgotten.

    A leftover receipt would make this node decline offers of the row's events (protocol §14). Receipts do not identify
    their row, so all are deleted. Rows that stay forgotten get new receipts when their events arrive again.
    """
    tx.manifest_touched = True
    sql = "DELETE FROM meshnode_forgotten WHERE table_no = ? AND key = ?"
    if not tx.execute(sql, (table_no, blake3_256(key_bytes))).rowcount:
        return False
    tx.execute("DELETE FROM meshnode_receipts")
    return True


def remember_token(tx: Tx, table_no: int, plain_key: bytes, token: int) -> None:
    """Record a forgotten row's token, so that a user can undo that by the id alone."""
    entry = blake3_256(plain_key) + token.to_bytes(8, "big", signed=True)
    tx.execute("INSERT OR IGNORE INTO meshnode_forgotten VALUES (?, ?)", (table_no, entry))


def take_tokens(tx: Tx, table_no: int, plain_key: bytes) -> list[int]:
    """Remove and return the tokens of the forgotten rows with this plain id.

    `remember_token` stores each as a 32-byte hash of the id, followed by the 8-byte token.
    """
    found = tx.execute(
        "DELETE FROM meshnode_forgotten WHERE table_no = ? AND length(key) = 40 AND substr(key, 1, 32) = ?"
        " RETURNING key",
        (table_no, blake3_256(plain_key)),
    ).fetchall()
    return [int.from_bytes(entry[32:], "big", signed=True) for (entry,) in found]


def any_forgotten(tx: Tx, table_no: int) -> bool:
    sql = "SELECT 1 FROM meshnode_forgotten WHERE table_no = ? LIMIT 1"
    return tx.execute(sql, (table_no,)).fetchone() is not None


def save_receipts(tx: Tx, event_ids: Iterable[bytes]) -> None:
    """Store the ids of events that were dropped because their row is forgotten."""
    tx.executemany("INSERT OR IGNORE INTO meshnode_receipts VALUES (?)", [(each,) for each in event_ids])


def has_receipt(tx: Tx, short_id: bytes) -> bool:
    """Return whether a forgotten event's id starts with `short_id`."""
    row = tx.execute(
        "SELECT event_id FROM meshnode_receipts WHERE event_id >= ? ORDER BY event_id LIMIT 1", (short_id,)
    ).fetchone()
    return row is not None and bytes(row[0]).startswith(short_id)
