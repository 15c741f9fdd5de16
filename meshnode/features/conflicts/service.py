"""Operations that resolve and acknowledge conflicts (profile §5.9)."""

from __future__ import annotations

from typing import Final

from meshnode.api.views.conflicts import ConflictReceipt
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.conflict_store import Conflict
from meshnode.errors import NotFoundError, UsageError
from meshnode.features.conflicts.conflict_queries import visible_side
from meshnode.features.conflicts.resolution import acknowledge, resolve
from meshnode.model.conflict import ID_BYTES, Status
from meshnode.model.formatting import quoted
from meshnode.model.membership import Membership
from meshnode.model.site import site_text
from meshnode.runtime.engine import Engine
from meshnode.runtime.runtime import Runtime
from meshnode.runtime.site_lookup import NamedSite, find_site, named_sites
from meshnode.store.log.value_lookup import lookup_side
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import SiteNumbers

_ID_DIGITS: Final = 8  # shortest accepted ID prefix


class ConflictService:
    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime

    async def resolve_conflict(self, conflict_id: str, *, prefer: str) -> ConflictReceipt:

        def decide(engine: Engine) -> ConflictReceipt:
            context = engine.context
            with context.transaction() as tx:
                found = _find_conflict(tx, conflict_id)
                site = find_site(prefer, _sites(tx, context.membership, found))
            done = resolve(context, found.id, site)
            event = None if done.event is None else done.event.event_id.hex()
            with context.transaction() as tx:
                return _receipt(tx, found.id, site_text(site), event)

        return await self._runtime.write(decide)

    async def acknowledge_conflict(self, conflict_id: str) -> ConflictReceipt:

        def decide(engine: Engine) -> ConflictReceipt:
            context = engine.context
            with context.transaction() as tx:
                found = _find_conflict(tx, conflict_id)
            acknowledge(context, found.id)
            with context.transaction() as tx:
                return _receipt(tx, found.id, None, None)

        return await self._runtime.write(decide)


def _find_conflict(tx: Tx, text: str) -> Conflict:
    """Return the conflict with this ID or ID prefix."""
    wanted = text.lower()
    if not (_ID_DIGITS <= len(wanted) <= 2 * ID_BYTES) or wanted.strip("0123456789abcdef"):
        raise UsageError(f"invalid conflict ID {quoted(text)}: expected {_ID_DIGITS} to {2 * ID_BYTES} hex digits")
    found = conflict_store.find_by_prefix(tx, wanted)
    if not found:
        raise NotFoundError(f"no conflict has the ID {wanted}: run `meshnode conflicts --all` to list them")
    if len(found) > 1:
        raise UsageError(f"several conflicts have IDs that begin with {wanted}: give more digits")
    return found[0]


def _sites(tx: Tx, membership: Membership, conflict: Conflict) -> list[NamedSite]:
    """Return the sites that `prefer` may name: all members, and both authors even if they are no longer members."""
    known = named_sites(tx, membership.members())
    sites = {each.site for each in known}
    return known + [NamedSite(each.site, "") for each in (conflict.ours, conflict.theirs) if each.site not in sites]


def _receipt(tx: Tx, conflict_id: bytes, preferred: str | None, event: str | None) -> ConflictReceipt:
    found = conflict_store.get(tx, conflict_id)
    if found is None:  # dropped because the ledger is full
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
