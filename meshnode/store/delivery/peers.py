"""Store each peer's latest hello and addresses, and this device's iroh port (protocol §8, §11, §23)."""

from typing import Final, NamedTuple

from meshnode.codec import cbor
from meshnode.errors import CodecError, CorruptStateError, ProtocolError
from meshnode.limits import ADDRESSES_PER_SITE
from meshnode.model.scope import Scope, parse_scope_untrusted
from meshnode.model.site import short_text
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx

OFFSET_MAX_MS = 2**62

IROH_PREFIX: Final = "iroh_record_"  # the site id in hex follows
_IROH_PORT: Final = "iroh_port"
_OUTDATED_PREFIX: Final = "outdated_peer_"  # the site id in hex follows

_SELECT: Final = "SELECT site, name, software, last_seen_ms, clock_offset_ms FROM meshnode_peers"


class PeerRow(NamedTuple):
    site: bytes
    name: str
    software: str
    last_seen_ms: int
    clock_offset_ms: int


def save_hello(tx: Tx, row: PeerRow, scope: Scope) -> None:
    """Save a peer's hello, clamping the clock offset to fit its column."""
    offset = max(-OFFSET_MAX_MS, min(row.clock_offset_ms, OFFSET_MAX_MS))
    tx.execute(
        "INSERT OR REPLACE INTO meshnode_peers (site, name, software, last_seen_ms, clock_offset_ms, scope)"
        " VALUES (?, ?, ?, ?, ?, ?)",
        (*row[:4], offset, cbor.encode(list(scope.patterns))),
    )
    meta.remove(tx, _OUTDATED_PREFIX + row.site.hex())


def save_bundle_header(tx: Tx, row: PeerRow, scope: Scope) -> None:
    """Save a peer's details from a bundle, keeping any existing last-seen time and clock offset."""
    tx.execute(
        "INSERT INTO meshnode_peers (site, name, software, last_seen_ms, clock_offset_ms, scope)"
        " VALUES (?, ?, ?, ?, ?, ?) ON CONFLICT (site) DO UPDATE SET"
        " name = excluded.name, software = excluded.software, scope = excluded.scope",
        (*row, cbor.encode(list(scope.patterns))),
    )
    if outdated_software(tx, row.site) not in (None, row.software):  # it has been upgraded, and may never connect again
        meta.remove(tx, _OUTDATED_PREFIX + row.site.hex())


def save_outdated(tx: Tx, site: bytes, software: str) -> None:
    """Record that a peer was refused because its software is too old (protocol §13)."""
    meta.write(tx, _OUTDATED_PREFIX + site.hex(), software)


def outdated_software(tx: Tx, site: bytes) -> str | None:
    """Return the software with which a peer was refused, or None if it was not, or has been upgraded since."""
    software = meta.read(tx, _OUTDATED_PREFIX + site.hex())
    return software if isinstance(software, str) else None


def update_last_seen(tx: Tx, site: bytes, now_ms: int) -> None:
    tx.execute("UPDATE meshnode_peers SET last_seen_ms = ? WHERE site = ?", (now_ms, site))


def read(tx: Tx, site: bytes) -> PeerRow | None:
    row = tx.execute(f"{_SELECT} WHERE site = ?", (site,)).fetchone()
    return PeerRow(*row) if row else None


def read_all(tx: Tx) -> dict[bytes, PeerRow]:
    return {row[0]: PeerRow(*row) for row in tx.execute(_SELECT)}


def scope_of(tx: Tx, site: bytes) -> Scope:
    """Return the scope from the peer's latest hello, or the full scope for an unknown peer."""
    row = tx.execute("SELECT scope FROM meshnode_peers WHERE site = ?", (site,)).fetchone()
    if row is None:
        return Scope()
    try:
        patterns = cbor.decode_untrusted(row[0])
        return parse_scope_untrusted(patterns if isinstance(patterns, list) else [patterns])
    except (CodecError, ProtocolError) as error:
        raise CorruptStateError(
            f"the scope of peer {short_text(site)} cannot be read ({error}); it is replaced when the peer reconnects"
        ) from error


def save_address(tx: Tx, site: bytes, address: str, now_ms: int) -> None:
    """Save an address at which the site was reached, keeping only the latest ADDRESSES_PER_SITE (protocol §11)."""
    # The manifest keeps a copy, so that the device can find its peers after losing the database.
    tx.manifest_touched = True
    tx.execute("INSERT OR REPLACE INTO meshnode_addresses VALUES (?, ?, ?)", (site, address, now_ms))
    tx.execute(
        "DELETE FROM meshnode_addresses WHERE site = ? AND address NOT IN "
        "(SELECT address FROM meshnode_addresses WHERE site = ? ORDER BY last_ok_ms DESC LIMIT ?)",
        (site, site, ADDRESSES_PER_SITE),
    )


def addresses(tx: Tx) -> dict[bytes, list[str]]:
    """Return each site's known addresses, most recent first."""
    kept: dict[bytes, list[str]] = {}
    for site, address in tx.execute("SELECT site, address FROM meshnode_addresses ORDER BY last_ok_ms DESC, address"):
        kept.setdefault(site, []).append(address)
    return kept


def read_iroh_records(tx: Tx) -> list[bytes]:
    """Return the stored records, unverified."""
    found = tx.execute("SELECT value FROM meshnode_meta WHERE name GLOB ?", (f"{IROH_PREFIX}*",))
    return [value for (value,) in found if isinstance(value, bytes)]


def read_iroh_record(tx: Tx, site: bytes) -> bytes:
    """Return a site's record, unverified, or an empty string."""
    value = meta.read(tx, IROH_PREFIX + site.hex())
    return value if isinstance(value, bytes) else b""


def save_iroh_record(tx: Tx, site: bytes, record: bytes | None) -> None:
    if record is None:
        meta.remove(tx, IROH_PREFIX + site.hex())
    else:
        meta.write(tx, IROH_PREFIX + site.hex(), record)


def read_iroh_port(tx: Tx) -> int:
    """Return the UDP port that this device last used for iroh, or 0."""
    value = meta.read(tx, _IROH_PORT)
    return value if isinstance(value, int) and 0 < value < 2**16 else 0


def save_iroh_port(tx: Tx, port: int) -> None:
    meta.write(tx, _IROH_PORT, port)
