"""Track the last log position at which each site's events arrived by relay or bundle (protocol §14).

A site restored from a backup can tell from a hello that it has lost frames of its own stream, and requests them. Stream
state does not reveal events that arrived by other routes.
"""

from typing import Final

from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx

_NAME: Final = "indirect_before_"  # prefix in `meshnode_meta`; the site number follows


def record(tx: Tx, first: int, *, stream_of: int | None) -> None:
    """Record that the events from position `first` on came from the peer `stream_of`, or from a bundle if None.

    The peer's own events came directly, so they are left out. Each other author gets the position after its last.
    """
    tx.execute(
        "INSERT OR REPLACE INTO meshnode_meta (name, value) SELECT ? || site_no, max(position) + 1"
        " FROM meshnode_log NOT INDEXED WHERE position >= ? AND site_no IS NOT ? GROUP BY site_no",
        (_NAME, first, stream_of),
    )


def up_to(tx: Tx, site_no: int) -> int:
    """Return the position of the site's last relayed event, or 0. Raises CorruptStateError if unreadable."""
    return meta.read_counter(tx, f"{_NAME}{site_no}") - 1
