"""The blobs that each peer is known to have, or not to want. `wait` and bundles deliver the others."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx

_SUPPORT: Final = "blob_peer_{}"  # meta key, per site number: whether the peer can receive blobs


def add(tx: Tx, site_no: int, blob_numbers: Iterable[int]) -> None:
    """Record that a peer needs none of these blobs."""
    sql = "INSERT OR IGNORE INTO meshnode_blob_holders SELECT no, ? FROM meshnode_blobs WHERE no = ?"
    tx.executemany(sql, [(site_no, number) for number in blob_numbers])


def remove(tx: Tx, site_no: int, blob_numbers: Iterable[int]) -> None:
    """Record that a peer needs these blobs after all."""
    sql = "DELETE FROM meshnode_blob_holders WHERE blob_no = ? AND site_no = ?"
    tx.executemany(sql, [(number, site_no) for number in blob_numbers])


def clear(tx: Tx, blob_no: int) -> None:
    """Forget who has a blob."""
    tx.execute("DELETE FROM meshnode_blob_holders WHERE blob_no = ?", (blob_no,))


def is_supported(tx: Tx, site_no: int) -> bool:
    """Return whether a peer could receive blobs when it was last heard from."""
    return bool(meta.read(tx, _SUPPORT.format(site_no)) == 1)


def is_unsupported(tx: Tx, site_no: int) -> bool:
    """Return whether a peer's last hello lacked the feature. Neither function holds for an unknown peer."""
    return bool(meta.read(tx, _SUPPORT.format(site_no)) == 0)


def set_supported(tx: Tx, site_no: int, *, supported: bool) -> None:
    """Record whether a peer can receive blobs."""
    meta.write(tx, _SUPPORT.format(site_no), int(supported))
