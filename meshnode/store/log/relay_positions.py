"""Up to where the log has events of a site that came by a relay or a bundle, not on that site's stream (profile §14).

A site that was restored from an old copy learns from a hello that frames of its stream are lost, and asks. Nothing
tells it of these.
"""

from __future__ import annotations

from typing import Final

from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx

_NAME: Final = "indirect_before_"  # in `meshnode_meta`, with the number of the site


def record(tx: Tx, first: int, *, stream_of: int | None) -> None:
    """The log from position `first` on came on the stream of this site, or in a bundle (None)."""
    tx.execute(
        "INSERT OR REPLACE INTO meshnode_meta (name, value) SELECT ? || site_no, max(position) + 1"
        " FROM meshnode_log NOT INDEXED WHERE position >= ? AND site_no IS NOT ? GROUP BY site_no",
        (_NAME, first, stream_of),
    )


def up_to(tx: Tx, site_no: int) -> int:
    """The position of the last such event of a site, 0 without any; CorruptStateError where it cannot be read."""
    return meta.read_counter(tx, f"{_NAME}{site_no}") - 1
