"""Apply the effects of a membership change (protocol §9)."""

from functools import partial
from typing import TYPE_CHECKING, Final

from meshnode.codec.ed25519 import public_to_cose
from meshnode.engine.core.missed_events import request_accepted_sites
from meshnode.engine.members import followers, purge
from meshnode.engine.members.reissue import reissue_voided
from meshnode.model.authorization import RETIRED_HERE
from meshnode.model.hlc import beyond_skew
from meshnode.model.membership import Membership, acceptable_beyond
from meshnode.model.record import READER
from meshnode.store.log import records as rows
from meshnode.store.log import watermarks
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import pending_rows

if TYPE_CHECKING:  # read-only commands must not load the engine
    from meshnode.engine.core.context import Context

OWN_RETIREMENT: Final = "own-retirement"  # a notice kind


def apply_membership_change(context: Context, tx: Tx, before: Membership, after: Membership) -> None:
    """Update the keyring, request newly acceptable events, reissue voided ones and purge revoked ones."""
    _write_keyring(tx, after)
    request_accepted_sites(context, tx, _newly_accepted(before, after))
    for site in after.by_site:
        if _has_more_voids(after, before, site):
            # A watermark at a cancelled future date would cover events that have yet to be written.
            watermarks.retract(tx, context.sites.number(tx, site), partial(after.is_void, site))
    for site in after.by_site.keys() - before.by_site.keys():
        followers.end_notice(tx, after.by_site[site])
    reissue_voided(context, tx, before)
    revoked = _newly_accepted(after, before)  # swapped: accepted before, but not now
    if revoked:
        purge.begin(context, tx, revoked)
    if after.retired(context.site) is not None and before.retired(context.site) is None:
        context.record_notice(tx, OWN_RETIREMENT, context.site, RETIRED_HERE)
    if _is_reader(before, context.site) and not _is_reader(after, context.site):
        _retry_repairs(context, tx, after)


def _retry_repairs(context: Context, tx: Tx, after: Membership) -> None:
    """Queue all adopted rows, because a reader skips repairs and remembers only those of hidden rows."""
    if member := after.by_site.get(context.site):  # the role begins by its issuer's clock, which may be ahead
        starts = (each for each in member.role_starts if not beyond_skew(each.physical, context.env.wall_ms()))
        context.clock = max((context.clock, *starts))
    for table_no in context.adopted:
        pending_rows.add_table(tx, table_no)


def _is_reader(membership: Membership, site: bytes) -> bool:
    return site in membership.by_site and membership.by_site[site].role == READER


def _newly_accepted(old: Membership, new: Membership) -> list[bytes]:
    """Return the sites for which `new` accepts events that `old` does not.

    Either the site may write for longer, or one of its voids no longer counts.
    """
    return [
        each.site
        for each in new.members()
        if acceptable_beyond(each, old.by_site.get(each.site)) or _has_more_voids(old, new, each.site)
    ]


def _has_more_voids(one: Membership, other: Membership, site: bytes) -> bool:
    return not set(one.voids.get(site, ())) <= set(other.voids.get(site, ()))


def _write_keyring(tx: Tx, after: Membership) -> None:
    stored = rows.keyring_names(tx)
    added = [member for site, member in after.by_site.items() if site not in stored]
    removed = [site for site in stored if site not in after.by_site]
    rows.write_keyring(
        tx, [rows.KeyringRow(each.site, public_to_cose(each.public_key), each.name) for each in added], removed
    )
    for site, member in after.by_site.items():
        if site in stored and stored[site] != member.name:
            rows.rename(tx, site, member.name)
