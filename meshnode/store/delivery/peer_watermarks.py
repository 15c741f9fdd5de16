"""Store the watermarks that peers report, so that status can show them while a peer is offline (SSP/1 §14.2).

No local cursor or watermark depends on them. A group that a peer has not reported counts as not applied there.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from meshnode.model.hlc import Hlc
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.u64 import from_sql, to_sql
from meshnode.wire.stream_state import GroupName, PeerWatermark


class PeerWatermarkRow(NamedTuple):
    site_no: int
    schema: str
    table: str
    watermark: PeerWatermark


def of_peer(tx: Tx, peer: bytes) -> dict[GroupName, PeerWatermark]:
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
        " WHERE t.peer_no = ? AND t.site_no = ? AND k.no IS NULL",
        (peer_no, site_no),
    ).fetchone()
    return int(row[0])
