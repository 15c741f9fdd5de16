"""Finding a site by its full id, short id, public key or device name."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Final

import msgspec

from meshnode.api.views.members import MemberView
from meshnode.errors import CorruptStateError, NotFoundError, UsageError
from meshnode.model.formatting import did_you_mean, quoted
from meshnode.model.membership import Member, Membership
from meshnode.model.schema_records import STATES_TABLE
from meshnode.model.site import parse_site, short_text, site_id_of, site_text
from meshnode.store.delivery import peers
from meshnode.store.log import schema_records
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx

_LISTED: Final = ": `meshnode members` lists them"
_PUBLIC_KEY: Final = re.compile(r"[0-9a-fA-F]{64}")


class NamedSite(msgspec.Struct, frozen=True):
    site: bytes
    name: str
    current: bool = True  # False if retired; an active site of the same name takes precedence


def find_site(named: str, known: Iterable[NamedSite], whose: str = "device") -> bytes:
    """Return the site with this id, key or name. Raises NotFoundError if none matches, UsageError if several do.

    An id takes precedence over a name, and an active site over a retired one. `whose` is the noun for the sites in the
    error message.
    """
    sites = list(known)
    site_id = site_text(site_id_of(bytes.fromhex(named))) if _PUBLIC_KEY.fullmatch(named) else named.lower()
    matches = [each for each in sites if site_id in (site_text(each.site), short_text(each.site))]
    matches = matches or [each for each in sites if each.name == named]
    matches = [each for each in matches if each.current] or matches
    if not matches:
        hint = did_you_mean(named, [each.name for each in sites if each.name])
        raise NotFoundError(f"no {whose} has the name or id {quoted(named)}{hint or _LISTED}")
    if len(matches) > 1:
        ids = ", ".join(site_text(each.site) for each in matches)
        raise UsageError(f"several devices are called {quoted(named)}; use an id instead: {ids}")
    return matches[0].site


def find_member_view(named: str, views: Sequence[MemberView]) -> MemberView:
    sites = {parse_site(each.site): each for each in views}
    return sites[find_site(named, [NamedSite(site, each.name, not each.retired) for site, each in sites.items()])]


def named_sites(tx: Tx, members: Iterable[Member]) -> list[NamedSite]:
    """Name each member as it last announced itself, or else by the name under which it was admitted."""
    hellos, own = peers.read_all(tx), meta.read_bytes(tx, meta.SITE)

    def name_of(member: Member) -> str:
        site = member.site
        return (changed_own_name(tx) if site == own else announced_name(tx, site, hellos.get(site))) or member.name

    return [NamedSite(each.site, name_of(each), current=each.cutoff is None) for each in members]


def announced_name(tx: Tx, site: bytes, hello: peers.PeerRow | None) -> str:
    """Return the later of the names in a member's hello and in its states, which relays pass on. It may have none."""
    with suppress(CorruptStateError):  # `check` and `doctor` report the damage
        record = schema_records.cut_by(tx, site, *STATES_TABLE)
        if record and record.name and (hello is None or hello.last_seen_ms < record.issued.physical):
            return record.name
    return hello.name if hello else ""


def changed_own_name(tx: Tx) -> str:
    """Return this device's name if it has ever been renamed, or else ""."""
    name = meta.read(tx, meta.DEVICE_NAME)
    return name if isinstance(name, str) else ""


def store_own_name(tx: Tx, membership: Membership, name: str) -> None:
    """Record this device's name after a rename, so that lookups find it as they find a renamed peer."""
    own_member = membership.by_site.get(meta.read_bytes(tx, meta.SITE))
    if own_member is not None and named_sites(tx, [own_member])[0].name != name:
        meta.write(tx, meta.DEVICE_NAME, name)
