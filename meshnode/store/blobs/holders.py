"""The blobs that each peer is known to have, or not to want. `wait` and bundles deliver the others."""

from collections.abc import Iterable

from meshnode.store.sqlite.database import Tx


def add(tx: Tx, site_no: int, blob_numbers: Iterable[int]) -> None:
    sql = "INSERT OR IGNORE INTO meshnode_blob_holders SELECT no, ? FROM meshnode_blobs WHERE no = ?"
    tx.executemany(sql, [(site_no, number) for number in blob_numbers])


def remove(tx: Tx, site_no: int, blob_numbers: Iterable[int]) -> None:
    """Record that a peer needs these blobs after all."""
    sql = "DELETE FROM meshnode_blob_holders WHERE blob_no = ? AND site_no = ?"
    tx.blobs_touched |= tx.executemany(sql, [(number, site_no) for number in blob_numbers]).rowcount > 0


def lacks_any(tx: Tx, site_no: int, position: int) -> bool:
    """Return whether the event at a log position refers to a stored blob that a peer has not confirmed."""
    sql = (
        "SELECT 1 FROM meshnode_blob_refs JOIN meshnode_blobs ON no = blob_no WHERE position = ? AND NOT missing"
        " AND NOT EXISTS (SELECT 1 FROM meshnode_blob_holders AS holder WHERE holder.blob_no = no AND site_no = ?)"
    )
    return tx.execute(sql, (position, site_no)).fetchone() is not None


def clear(tx: Tx, blob_no: int) -> None:
    tx.execute("DELETE FROM meshnode_blob_holders WHERE blob_no = ?", (blob_no,))


def clear_peer(tx: Tx, site_no: int) -> None:
    """Forget which blobs a peer has, so that it is asked again."""
    tx.blobs_touched |= tx.execute("DELETE FROM meshnode_blob_holders WHERE site_no = ?", (site_no,)).rowcount > 0
