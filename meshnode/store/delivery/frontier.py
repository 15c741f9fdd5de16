"""Store the causal frontier: a vector clock with one counter, or *slot*, per authenticated peer (protocol §8.10).

The frontier is diagnostic only; no decision depends on it.
"""

from collections.abc import Mapping

from meshnode.errors import REPAIR_ADVICE, CorruptStateError
from meshnode.limits import COUNTER_MAX, FRONTIER_SITES
from meshnode.store.sqlite.database import Tx, fetch_cached

_READ = "SELECT site, counter FROM meshnode_frontier"


def read(tx: Tx) -> dict[bytes, int]:
    slots: dict[bytes, int] = dict(fetch_cached(tx, _READ))
    if any(type(counter) is not int or counter < 0 for counter in slots.values()):
        raise CorruptStateError(f"the causal frontier in the database cannot be read; {REPAIR_ADVICE}")
    return slots


def admit(tx: Tx, local: bytes, peer: bytes) -> bool:
    """Give an authenticated peer a slot, or return False if none is free. One is reserved for this node."""
    slots = read(tx)
    if peer in slots or peer == local:
        return True
    if len(slots) + (local not in slots) >= FRONTIER_SITES:
        return False
    tx.execute("INSERT INTO meshnode_frontier (site, counter) VALUES (?, 0)", (peer,))
    return True


def tick(slots: dict[bytes, int], local: bytes) -> dict[bytes, int]:
    """Count a newly staged batch and return the vector clock to send with it."""
    slots[local] = min(slots.get(local, 0) + 1, COUNTER_MAX)
    return {site: counter for site, counter in slots.items() if counter}


def write_local(tx: Tx, slots: Mapping[bytes, int], local: bytes) -> None:
    sql = "INSERT OR REPLACE INTO meshnode_frontier (site, counter) VALUES (?, ?)"
    tx.write_through(sql, [(local, slots[local])], _READ, {(): sorted({**read(tx), local: slots[local]}.items())})


def merge(tx: Tx, local: bytes, clock: Mapping[bytes, int]) -> None:
    """Merge a committed batch's vector clock, ignoring this node's entry and sites without a slot."""
    if any(site != local for site in clock):
        tx.executemany(
            "UPDATE meshnode_frontier SET counter = max(counter, ?) WHERE site = ?",
            [(min(counter, COUNTER_MAX), site) for site, counter in clock.items() if site != local],
        )
