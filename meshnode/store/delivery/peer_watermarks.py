"""Store the watermarks that peers report, so that status can show them while a peer is offline (SSP/1 §14.2).

No local cursor or watermark depends on them. A group that a peer has not reported counts as not applied there.

A peer's hello and its offers name events before its watermarks do. The newest clock of each author among them is stored
too, under the table name `ALL_TABLES`, until the first report on a connection replaces everything.
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from meshnode.model.hlc import Hlc
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.u64 import from_sql, to_sql
from meshnode.wire.frames import ALL_TABLES
from meshnode.wire.stream_state import GroupName, PeerWatermark


class PeerWatermarkRow(NamedTuple):
    site_no: int
    schema: str
    table: str
    watermark: PeerWatermark


def of_peer(tx: Tx, peer: bytes) -> dict[GroupName, PeerWatermark]:
    return {group: mark for group, mark in _read(tx, peer).items() if group[1:] != ALL_TABLES}


def announced_by(tx: Tx, peer: bytes) -> dict[bytes, PeerWatermark]:
    """Return the newest event of each author that a peer's hello or offers have named."""
    return {group[0]: mark for group, mark in _read(tx, peer).items() if group[1:] == ALL_TABLES}


def save_announced(tx: Tx, peer_no: int, newest: Mapping[int, Hlc], now_ms: int) -> None:
    """Store the clocks in a hello or an offer, by the author's number."""
    save(tx, peer_no, (PeerWatermarkRow(no, *ALL_TABLES, PeerWatermark(hlc, now_ms)) for no, hlc in newest.items()))


def _read(tx: Tx, peer: bytes) -> dict[GroupName, PeerWatermark]:
    found = tx.execute(
        "SELECT s.site, t.schema, t.name, t.physical, t.logical, t.told_ms FROM meshnode_told AS t"
        " JOIN meshnode_sites AS p ON p.no = t.peer_no JOIN meshnode_sites AS s ON s.no = t.site_no WHERE p.site = ?",
        (peer,),
    )
    return {
        (site, schema, table): PeerWatermark(Hlc(from_sql(physical), from_sql(logical)), reported_ms)
        for site, schema, table, physical, logical, reported_ms in found
    }


def save(tx: Tx, peer_no: int, rows: Iterable[PeerWatermarkRow]) -> None:
    tx.executemany(
        "INSERT OR REPLACE INTO meshnode_told (peer_no, site_no, schema, name, physical, logical, told_ms)"
        " VALUES (?, ?, ?, ?, ?, ?, ?)",
        [
            (peer_no, site_no, schema, table, *map(to_sql, watermark.hlc), watermark.told_ms)
            for site_no, schema, table, watermark in rows
        ],
    )


def clear(tx: Tx, peer_no: int) -> None:
    tx.execute("DELETE FROM meshnode_told WHERE peer_no = ?", (peer_no,))


def has(tx: Tx, peer_no: int, site_no: int, group: tuple[str, str]) -> bool:
    row = tx.execute(
        "SELECT 1 FROM meshnode_told WHERE peer_no = ? AND site_no = ? AND schema = ? AND name = ?",
        (peer_no, site_no, *group),
    ).fetchone()
    return row is not None


def unknown_groups(tx: Tx, peer_no: int, site_no: int) -> int:
    """Count the peer's reported groups of one author whose tables are not registered here."""
    row = tx.execute(
        "SELECT count(*) FROM meshnode_told AS t LEFT JOIN meshnode_tables AS k"
        " ON k.schema = t.schema AND k.name = t.name AND k.registered = 1"
        " WHERE t.peer_no = ? AND t.site_no = ? AND k.no IS NULL AND (t.schema, t.name) <> (?, ?)",
        (peer_no, site_no, *ALL_TABLES),
    ).fetchone()
    return int(row[0])
