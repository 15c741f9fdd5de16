"""Store a bounded set of notices for the operator, aggregated by kind, site and table (protocol §6)."""

from collections.abc import Sequence
from typing import Any, Final

import msgspec

from meshnode.limits import NOTICE_ROWS, NOTICE_TABLES_PER_SITE
from meshnode.model.verdict import SKEW
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx

OTHER_TABLES: Final = "*"
"""The table name under which a site's notices are aggregated once they exceed its limit on tables."""

SAMPLE_CHARACTERS: Final = 500  # for notices that another site can cause
OWN_SAMPLE_CHARACTERS: Final = 16_000  # for local notices, which may contain SQL to run

_NEXT_SEQ: Final = "next_notice"  # a counter in `meshnode_meta`
_COLUMNS: Final = "kind, site, table_name, count, first_ms, last_ms, sample, no, acknowledged, seq"
_UPSERT: Final = """
INSERT INTO meshnode_notices (kind, site, table_name, count, first_ms, last_ms, sample, seq)
VALUES (?, ?, ?, ?, ?, ?, ?, ?)
ON CONFLICT (kind, site, table_name) DO UPDATE SET count = count + excluded.count, last_ms = excluded.last_ms,
sample = excluded.sample, seq = excluded.seq,
acknowledged = CASE WHEN kind = ? AND excluded.last_ms - last_ms < ? THEN acknowledged ELSE 0 END
"""
# Future-dated events are resent every cycle until their time comes. These repeats must not undo an acknowledgement.
_REPEATING_KIND: Final = SKEW
LASTS_MS: Final = 10 * 60_000  # after a pause this long, a repeat counts as a new occurrence


class StoredNotice(msgspec.Struct, frozen=True):
    kind: str
    site: bytes  # empty if not about a site
    table: str  # empty if not about a table
    count: int
    first_ms: int
    last_ms: int
    sample: str
    no: int = 0  # row number; 0 if not read from the database
    acknowledged: bool = False  # reset when the notice recurs
    seq: int = 0  # sequence number of the latest occurrence


class NoticeBuffer:
    """Collects notices during a transaction and writes each aggregate once at the end."""

    __slots__ = ("_pending",)

    def __init__(self) -> None:
        self._pending: dict[tuple[str, bytes, str], tuple[int, str]] = {}

    def add(self, kind: str, site: bytes, table: str, sample: str, count: int = 1) -> None:
        """Add an occurrence. An aggregate keeps its latest sample."""
        key = (kind, site, table)
        before = self._pending.get(key)
        self._pending[key] = (count if before is None else before[0] + count, sample)

    def discard(self, kind: str, table: str) -> None:
        """Drop a notice about a table, whose condition has ended within the transaction."""
        self._pending.pop((kind, b"", table), None)

    def flush(self, tx: Tx, now_ms: int) -> list[StoredNotice]:
        """Write the collected notices and return them for logging and callbacks."""
        if not self._pending:
            return []
        total = int(tx.execute("SELECT count(*) FROM meshnode_notices").fetchone()[0])
        seq = meta.read_counter(tx, _NEXT_SEQ)
        recorded = []
        for (kind, site, table), (count, sample) in self._pending.items():
            sample_limit = SAMPLE_CHARACTERS if site else OWN_SAMPLE_CHARACTERS
            site, table, is_new = _aggregation_key(tx, kind, site, table, total)
            total += is_new
            sample = sample.encode("utf-8", "replace").decode()[:sample_limit]  # SQLite refuses lone surrogates
            tx.execute(_UPSERT, (kind, site, table, count, now_ms, now_ms, sample, seq, _REPEATING_KIND, LASTS_MS))
            recorded.append(StoredNotice(kind, site, table, count, now_ms, now_ms, sample))
            seq += 1
        meta.write(tx, _NEXT_SEQ, seq)
        self._pending.clear()
        return recorded


def is_active(tx: Tx, kind: str, site: bytes = b"") -> bool:
    """Return whether a notice was recorded and has not been cleared by `end`."""
    return _exists(tx, kind, site, "")


def end(tx: Tx, kind: str, site: bytes = b"", table: str = "") -> None:
    tx.execute("DELETE FROM meshnode_notices WHERE kind = ? AND site = ? AND table_name = ?", (kind, site, table))


def reword(tx: Tx, kind: str, sample: str) -> None:
    """Change the text of a notice, without counting an occurrence."""
    tx.execute("UPDATE meshnode_notices SET sample = ? WHERE kind = ?", (sample[:OWN_SAMPLE_CHARACTERS], kind))


def latest(tx: Tx, limit: int, *, kind: str | None = None, everything: bool = False) -> list[StoredNotice]:
    """Return notices, newest first. `everything` includes acknowledged ones."""
    found = tx.execute(
        f"SELECT {_COLUMNS} FROM meshnode_notices WHERE (kind = ? OR ? IS NULL) AND acknowledged <= ?"  # noqa: S608
        " ORDER BY last_ms DESC, no LIMIT ?",
        (kind, kind, int(everything), limit),
    )
    return list(map(_notice, found))


def recorded_after(
    tx: Tx, seq: int, limit: int, *, kind: str | None = None, everything: bool = False
) -> list[StoredNotice]:
    """Return the notices that occurred or recurred after `seq`, in sequence order."""
    found = tx.execute(
        f"SELECT {_COLUMNS} FROM meshnode_notices WHERE seq > ? AND (kind = ? OR ? IS NULL)"  # noqa: S608
        " AND acknowledged <= ? ORDER BY seq, no LIMIT ?",
        (seq, kind, kind, int(everything), limit),
    )
    return list(map(_notice, found))


def acknowledge(tx: Tx, no: int) -> bool:
    return bool(tx.execute("UPDATE meshnode_notices SET acknowledged = 1 WHERE no = ?", (no,)).rowcount)


def acknowledge_all(tx: Tx) -> int:
    """Acknowledge all notices and return how many were unacknowledged."""
    return int(tx.execute("UPDATE meshnode_notices SET acknowledged = 1 WHERE acknowledged = 0").rowcount)


def latest_of(tx: Tx, site: bytes, kinds: Sequence[str]) -> str:
    """Return the sample of the site's newest notice of these kinds, or "" if there is none."""
    marks = ", ".join("?" * len(kinds))
    row = tx.execute(
        f"SELECT sample FROM meshnode_notices WHERE site = ? AND kind IN ({marks})"  # noqa: S608  # placeholders
        " ORDER BY last_ms DESC, no DESC LIMIT 1",
        (site, *kinds),
    ).fetchone()
    return str(row[0]) if row else ""


def _aggregation_key(tx: Tx, kind: str, site: bytes, table: str, total: int) -> tuple[bytes, str, bool]:
    """Return the site and table to aggregate under, and whether that row is new. Past the limits, rows are shared."""
    if _exists(tx, kind, site, table):
        return site, table, False
    if table and site:
        tables_of_site = tx.execute(
            "SELECT count(DISTINCT table_name) FROM meshnode_notices WHERE site = ? AND table_name NOT IN ('', ?)",
            (site, OTHER_TABLES),
        ).fetchone()[0]
        table_row = tx.execute(
            "SELECT 1 FROM meshnode_notices WHERE site = ? AND table_name = ? LIMIT 1", (site, table)
        ).fetchone()
        if table_row is None and tables_of_site >= NOTICE_TABLES_PER_SITE:
            table = OTHER_TABLES
    if total >= NOTICE_ROWS:
        site, table = b"", ""
    return site, table, not _exists(tx, kind, site, table)


def _notice(row: Sequence[Any]) -> StoredNotice:
    kind, site, table, count, first_ms, last_ms, sample, no, acknowledged, seq = row
    return StoredNotice(kind, site, table, count, first_ms, last_ms, sample, no, bool(acknowledged), seq)


def _exists(tx: Tx, kind: str, site: bytes, table: str) -> bool:
    row = tx.execute(
        "SELECT 1 FROM meshnode_notices WHERE kind = ? AND site = ? AND table_name = ?", (kind, site, table)
    ).fetchone()
    return row is not None
