"""Store membership records and the keyring derived from them (protocol §9)."""

from collections.abc import Iterable
from typing import Final, NamedTuple

from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx

_POSITION: Final = "next_record_position"


class StoredRecord(NamedTuple):
    record_id: bytes
    data: bytes


class KeyringRow(NamedTuple):
    site: bytes
    cose_key: bytes
    name: str


def is_stored(tx: Tx, record_id: bytes) -> bool:
    return tx.execute("SELECT 1 FROM meshnode_records WHERE record_id = ?", (record_id,)).fetchone() is not None


def positions(tx: Tx, record_ids: Iterable[bytes]) -> list[int]:
    query = "SELECT position FROM meshnode_records WHERE record_id = ?"
    return [position for each in record_ids for (position,) in tx.execute(query, (each,)).fetchall()]


def allocate_position(tx: Tx) -> int:
    """Return the next position in the sequence that membership and schema records share."""
    position = meta.read_counter(tx, _POSITION)
    meta.write(tx, _POSITION, position + 1)
    return position


def insert(tx: Tx, record_id: bytes, signer: bytes, data: bytes, *, verified: bool) -> None:
    """Store a record at the next position. Positions are never reused."""
    tx.manifest_touched = True
    position = allocate_position(tx)
    tx.execute(
        "INSERT INTO meshnode_records (position, record_id, signer, verified, counts, record)"
        " VALUES (?, ?, ?, ?, 0, ?)",
        (position, record_id, signer, int(verified), data),
    )


def verified(tx: Tx) -> list[StoredRecord]:
    """Return the records with verified signatures, the input to membership evaluation."""
    rows = tx.execute("SELECT record_id, record FROM meshnode_records WHERE verified = 1 ORDER BY position")
    return [StoredRecord(*row) for row in rows]


def unverified_by(tx: Tx, signer: bytes) -> list[StoredRecord]:
    """Return the signer's records that arrived before its key was known."""
    rows = tx.execute(
        "SELECT record_id, record FROM meshnode_records WHERE signer = ? AND verified = 0 ORDER BY position", (signer,)
    )
    return [StoredRecord(*row) for row in rows]


def unverified_count(tx: Tx) -> int:
    return int(tx.execute("SELECT count(*) FROM meshnode_records WHERE verified = 0").fetchone()[0])


def unverified_signers(tx: Tx) -> set[bytes]:
    return {row[0] for row in tx.execute("SELECT DISTINCT signer FROM meshnode_records WHERE verified = 0")}


def kept_count(tx: Tx, signer: bytes, *, counting: bool) -> int:
    """Count a signer's verified records for its quota. Effective ones are included only if `counting` is set.

    An authority's effective records are exempt from the quota.
    """
    row = tx.execute(
        "SELECT count(*) FROM meshnode_records WHERE signer = ? AND verified = 1 AND (counts = 0 OR ?)",
        (signer, counting),
    ).fetchone()
    return int(row[0])


def mark_verified(tx: Tx, record_id: bytes) -> None:
    tx.execute("UPDATE meshnode_records SET verified = 1 WHERE record_id = ?", (record_id,))


def remove(tx: Tx, record_id: bytes) -> None:
    """Delete a forged record. Its position is not reused."""
    tx.execute("DELETE FROM meshnode_records WHERE record_id = ?", (record_id,))


def mark_counting(tx: Tx, before: frozenset[bytes], now: frozenset[bytes]) -> None:
    """Mark the records that membership evaluation accepts `now`, and unmark those that it accepted only `before`."""
    tx.executemany("UPDATE meshnode_records SET counts = 0 WHERE record_id = ?", [(each,) for each in before - now])
    tx.executemany("UPDATE meshnode_records SET counts = 1 WHERE record_id = ?", [(each,) for each in now - before])


def counting_first(tx: Tx) -> list[bytes]:
    """Return the bytes of all records: effective ones first, then by position."""
    return [row[0] for row in tx.execute("SELECT record FROM meshnode_records ORDER BY counts DESC, position")]


def keyring_names(tx: Tx) -> dict[bytes, str]:
    return dict(tx.execute("SELECT site, name FROM meshnode_keyring").fetchall())


def write_keyring(tx: Tx, rows: Iterable[KeyringRow], gone: Iterable[bytes]) -> None:
    tx.executemany("DELETE FROM meshnode_keyring WHERE site = ?", [(site,) for site in gone])
    tx.executemany("INSERT OR REPLACE INTO meshnode_keyring (site, cose_key, name) VALUES (?, ?, ?)", rows)


def rename(tx: Tx, site: bytes, name: str) -> None:
    tx.execute("UPDATE meshnode_keyring SET name = ? WHERE site = ?", (name, site))
