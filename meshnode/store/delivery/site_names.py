"""The current name of a device. Its vouch keeps the name that it joined with, so a rename is stored elsewhere."""

from contextlib import suppress

from meshnode.errors import CorruptStateError
from meshnode.model.membership import Member, Membership
from meshnode.model.schema_records import STATES_TABLE
from meshnode.model.site import short_text
from meshnode.store.delivery import peers
from meshnode.store.log import schema_records
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx


def site_name(tx: Tx, site: bytes, member: Member | None) -> str:
    """Return the name that a site last announced, else the one that it joined with, or a non-member's short id."""
    is_own = site == meta.read_bytes(tx, meta.SITE)
    announced = changed_own_name(tx) if is_own else _announced_name(tx, site)
    return announced or (member.name if member else short_text(site))


def site_label(tx: Tx, membership: Membership, site: bytes, name: str = "") -> str:
    """Identify a site in a message by its current name and short id. `name` takes the place of the stored name."""
    if site == membership.founder:
        return "the recovery key"
    member = membership.by_site.get(site)
    return short_text(site) if member is None else f"{name or site_name(tx, site, member)!r} ({short_text(site)})"


def changed_own_name(tx: Tx) -> str:
    """Return this device's name if it has ever been renamed, or else ""."""
    name = meta.read(tx, meta.DEVICE_NAME)
    return name if isinstance(name, str) else ""


def store_own_name(tx: Tx, membership: Membership, name: str) -> None:
    """Record this device's name after a rename, so that lookups find it as they find a renamed peer."""
    member = membership.by_site.get(meta.read_bytes(tx, meta.SITE))
    if member is not None and site_name(tx, member.site, member) != name:
        meta.write(tx, meta.DEVICE_NAME, name)
        tx.status_touched = True


def _announced_name(tx: Tx, site: bytes) -> str:
    """Return the later of the names in a member's hello and in its states, which relays pass on. It may have none."""
    hello = peers.read(tx, site)
    with suppress(CorruptStateError):  # `check` and `doctor` report the damage
        record = schema_records.cut_by(tx, site, *STATES_TABLE)
        if record and record.name and (hello is None or hello.last_seen_ms < record.issued.physical):
            return record.name
    return hello.name if hello else ""
