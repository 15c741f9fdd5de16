"""What a person decides about a conflict: which side is to show, or that it stays as it is."""

from __future__ import annotations

from typing import Final

from meshnode.api.views.conflicts import ConflictReceipt
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.conflict_store import Conflict
from meshnode.errors import NotFoundError, UsageError
from meshnode.features.conflicts.conflict_queries import ConflictQueries, visible_side
from meshnode.features.conflicts.resolution import acknowledge, resolve
from meshnode.model.conflict import ID_BYTES, Status
from meshnode.model.formatting import quoted
from meshnode.model.membership import Membership
from meshnode.model.site import site_text
from meshnode.runtime.engine import Engine
from meshnode.runtime.site_lookup import NamedSite, find_site, named_sites
from meshnode.store.log.value_lookup import lookup_side
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import SiteNumbers

_ID_DIGITS: Final = 8  # of an id that is cut short


class ConflictOperations(ConflictQueries):
    """These operations over a node's storage."""

    async def resolve_conflict(self, conflict_id: str, *, prefer: str) -> ConflictReceipt:
        """Let the value of this site show: written anew where it does not. UsageError where the site has none there."""

        def decide(engine: Engine) -> ConflictReceipt:
            context = engine.context
            with context.transaction() as tx:
                found = _named(tx, conflict_id)
                site = find_site(prefer, _sites(tx, context.membership, found))
            done = resolve(context, found.id, site)
            event = None if done.event is None else done.event.event_id.hex()
            with context.transaction() as tx:
                return _receipt(tx, found.id, site_text(site), event)

        return await self._write(decide)

    async def acknowledge_conflict(self, conflict_id: str) -> ConflictReceipt:
        """Leave it as it is; this pair of writes is not opened anew."""

        def decide(engine: Engine) -> ConflictReceipt:
            context = engine.context
            with context.transaction() as tx:
                found = _named(tx, conflict_id)
            acknowledge(context, found.id)
            with context.transaction() as tx:
                return _receipt(tx, found.id, None, None)

        return await self._write(decide)


def _named(tx: Tx, text: str) -> Conflict:
    """The one of this id, or whose id begins so."""
    wanted = text.lower()
    if not (_ID_DIGITS <= len(wanted) <= 2 * ID_BYTES) or wanted.strip("0123456789abcdef"):
        raise UsageError(f"{quoted(text)} is no id of a conflict: {_ID_DIGITS} to {2 * ID_BYTES} hexadecimal digits")
    found = conflict_store.find_by_prefix(tx, wanted)
    if not found:
        raise NotFoundError(f"no conflict has the id {wanted}: `meshnode conflicts --all` lists them")
    if len(found) > 1:
        raise UsageError(f"several conflicts have ids that begin with {wanted}: give more of it")
    return found[0]


def _sites(tx: Tx, membership: Membership, conflict: Conflict) -> list[NamedSite]:
    """Whom a person may name: every member, and who wrote although it is none any more."""
    known = named_sites(tx, membership.members())
    sites = {each.site for each in known}
    return known + [NamedSite(each.site, "") for each in (conflict.ours, conflict.theirs) if each.site not in sites]


def _receipt(tx: Tx, conflict_id: bytes, preferred: str | None, event: str | None) -> ConflictReceipt:
    found = conflict_store.get(tx, conflict_id)
    if found is None:  # the ledger is full, and it was dropped
        return ConflictReceipt(
            id=conflict_id.hex(), status=Status.RESOLVED, preferred=preferred, event=event, shown="neither"
        )
    sites = SiteNumbers()
    ours, theirs = (lookup_side(tx, sites, side, found.column) for side in (found.ours, found.theirs))
    return ConflictReceipt(
        id=conflict_id.hex(),
        status=found.status.value,
        preferred=preferred,
        event=event,
        shown=visible_side(tx, sites, found, ours, theirs)[0],
    )
