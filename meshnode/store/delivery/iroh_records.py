"""Store each member's newest iroh record, and this device's iroh port, in `meshnode_meta` (profile §23)."""

from __future__ import annotations

from typing import Final

from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx

PREFIX: Final = "iroh_record_"  # the site id in hex follows
_PORT: Final = "iroh_port"


def read_all(tx: Tx) -> list[bytes]:
    """Return the stored records, unverified."""
    found = tx.execute("SELECT value FROM meshnode_meta WHERE name GLOB ?", (f"{PREFIX}*",))
    return [value for (value,) in found if isinstance(value, bytes)]


def read(tx: Tx, site: bytes) -> bytes:
    """Return a site's record, unverified, or an empty string."""
    value = meta.read(tx, PREFIX + site.hex())
    return value if isinstance(value, bytes) else b""


def save(tx: Tx, site: bytes, record: bytes | None) -> None:
    """Replace a site's record, or remove it if `record` is None."""
    if record is None:
        meta.remove(tx, PREFIX + site.hex())
    else:
        meta.write(tx, PREFIX + site.hex(), record)


def read_port(tx: Tx) -> int:
    """Return the UDP port that this device last used for iroh, or 0."""
    value = meta.read(tx, _PORT)
    return value if isinstance(value, int) and 0 < value < 2**16 else 0


def save_port(tx: Tx, port: int) -> None:
    meta.write(tx, _PORT, port)
