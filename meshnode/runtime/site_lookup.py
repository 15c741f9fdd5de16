"""Finding a site by its full id, short id, public key or device name."""

import re
from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from meshnode.api.views.members import MemberView
from meshnode.errors import NotFoundError, UsageError
from meshnode.model.formatting import did_you_mean, quoted
from meshnode.model.membership import Member
from meshnode.model.site import parse_site, short_text, site_id_of, site_text
from meshnode.store.delivery.site_names import site_name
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
    return [NamedSite(each.site, site_name(tx, each.site, each), current=each.cutoff is None) for each in members]
