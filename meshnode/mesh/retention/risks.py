"""Read-only previews of the data that a retirement, an eviction or a compaction puts at risk."""

from collections.abc import Iterable, Iterator

from meshnode.api.views.common import RetirementPreview, table_text
from meshnode.engine.core.missed_events import RESUMED
from meshnode.errors import CorruptStateError
from meshnode.mesh.blobs import wanted
from meshnode.mesh.replication.peer_status import MeshSnapshot, peer_views
from meshnode.model.authorization import lacks_authority_over
from meshnode.model.formatting import pluralize
from meshnode.model.hlc import ZERO, Hlc
from meshnode.model.membership import Membership
from meshnode.store.delivery import inbound
from meshnode.store.delivery.inbound import read_request
from meshnode.store.delivery.peer_delivery import PeerDelivery
from meshnode.store.log import clock_ranges, gaps
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.id_maps import TableEntry, TableNumbers
from meshnode.store.tables import queries
from meshnode.store.tables.eligibility import open_replicated_table


def preview_retirement(mesh: MeshSnapshot, site: bytes, at_ms: int | None, *, alone: bool) -> RetirementPreview:
    """Return which of this node's events a retirement would revert, and warn if older values may be unrecoverable.

    Unless `alone` is set, the devices that `site` admitted after the cutoff are retired with it.
    """
    cutoff = max(Hlc(mesh.now_ms, 0), meta.read_clock(mesh.tx)) if at_ms is None else Hlc(at_ms, 0)
    revoked = {site: cutoff}  # by author, the clock after which its events are reverted
    if not alone:
        revoked |= dict.fromkeys(_admitted_after(mesh.membership, site, cutoff), ZERO)
    written = [each for author, after in revoked.items() for each in clock_ranges.written_after(mesh.tx, author, after)]
    tables = {table_text(each.schema, each.table) for each in written}
    # Eviction may have removed the revoked events themselves; the watermarks still show that there were some.
    in_watermarks = {
        table_text(schema, table)
        for (author, schema, table), hlc in mesh.applied.items()
        if author in revoked and hlc > revoked[author]
    }
    evicted = {entry.text for entry, _ in queries.registered_tables(mesh.tx) if entry.horizon != ZERO}
    tables |= in_watermarks & evicted
    since_ms = min((each.first_ms for each in written), default=mesh.now_ms)
    entries = (entry for entry in TableNumbers().known(mesh.tx) if entry.text in tables)
    cause = gaps.cause(mesh.tx, mesh.membership, mesh.own, entries, since_ms)
    others = [each.site for each in mesh.others() if each.cutoff is None and each.site not in revoked]
    warnings = [_history_warning(mesh, sorted(tables), cause, others)] if tables and cause else []
    if missing := sum(wanted.count_missing(mesh.tx, each) for each in revoked):
        warnings.append(
            f"this device lacks the content of {missing:,} large values or attachments that a retiring device wrote. "
            "Unless another device has it, it is lost: fetch it first"
        )
    return RetirementPreview(
        events=sum(each.events for each in written),
        tables=sorted(tables),
        incomplete_history=cause,
        warnings=warnings,
        needs_new_mesh=lacks_authority_over(mesh.membership, mesh.own, site),
    )


def _admitted_after(membership: Membership, site: bytes, cutoff: Hlc) -> list[bytes]:
    """Return the members that `site` vouched for after the cutoff, directly or through others."""
    admitted = [each.site for each in membership.members() if each.vouched_by == site and each.vouched_at > cutoff]
    for voucher in admitted:  # also visits the members that the loop appends
        admitted += [
            each.site for each in membership.members() if each.vouched_by == voucher and each.site not in admitted
        ]
    return admitted


def _history_warning(mesh: MeshSnapshot, tables: list[str], cause: str, others: list[bytes]) -> str:
    names = ", ".join(mesh.label_of(site) for site in others)
    outlook = f"Unless another device has kept them ({names})," if others else "No other device remains, so"
    return (
        f"this retirement reverts writes to {', '.join(tables)}, and this device may lack the values they replaced "
        f"({cause}). {outlook} cells or whole rows may be lost"
    )


def members_to_fetch_from(mesh: MeshSnapshot) -> list[str]:
    """Return the names of the members that may have events which a restored or rebuilt store has yet to get back."""
    if meta.read(mesh.tx, RESUMED) is None:  # not restored or rebuilt
        return []
    # A restored store asks its peers for its own events. Until one of them has answered, whether a member is `ahead`
    # is unknown or as old as the backup, so all members count.
    pending = ((peer_no, read_request(body)) for _, peer_no, body in inbound.all_requests(mesh.tx))
    unanswered = {peer_no for peer_no, request in pending if request is not None and request.site == mesh.own}
    has_met_any = not unanswered.issuperset(inbound.peers_that_sent(mesh.tx))
    return [
        each.name or each.short for each in peer_views(mesh) if not each.retired and (each.ahead or not has_met_any)
    ]


def members_lacking(mesh: MeshSnapshot, table: TableEntry, horizon: Hlc) -> list[bytes]:
    """Return the members that replicate the table and have not confirmed all of its events below `horizon`."""
    return [
        member
        for member in _recipients(mesh, table)
        if any(first < horizon for first in _first_unconfirmed_by_author(mesh, member, table, mesh.membership.by_site))
    ]


def first_unconfirmed(mesh: MeshSnapshot, table: TableEntry) -> Hlc | None:
    """Return the clock of this device's first event in the table that a member has not confirmed, or None.

    With a merge rule every author counts, because this device may be the last to have the edits of one.
    """
    members = _recipients(mesh, table)
    opened = open_replicated_table(mesh.tx, table) if table.registered else ""
    has_merge_rule = not isinstance(opened, str) and opened.merged_columns
    authors = list(mesh.membership.by_site) if has_merge_rule else [mesh.own]
    return min(
        (first for each in members for first in _first_unconfirmed_by_author(mesh, each, table, authors)), default=None
    )


def _recipients(mesh: MeshSnapshot, table: TableEntry) -> list[bytes]:
    """Return the other active members, or none if this node's policy does not send the table."""
    return mesh.active_others() if mesh.policy.days(table.table_class) else []


def _first_unconfirmed_by_author(
    mesh: MeshSnapshot, member: bytes, entry: TableEntry, authors: Iterable[bytes]
) -> Iterator[Hlc]:
    """Yield the clock of each author's first event that neither the member's watermark nor its acks cover."""
    schema, table = entry.schema, entry.name
    try:
        if not mesh.offered_to(member).scope.contains(schema, table):
            return  # the member does not replicate this table
        delivery = PeerDelivery(mesh.tx, member)
        for author in set(authors) - {member}:
            reported = mesh.peer_watermarks[member].get((author, schema, table))
            first = delivery.first_unconfirmed((author, schema, table), reported.hlc if reported else ZERO)
            if first is not None:
                yield first
    except CorruptStateError:
        yield ZERO  # without readable acks, nothing counts as confirmed


def eviction_warning(mesh: MeshSnapshot, table: str, lacking: list[bytes]) -> str:
    names = ", ".join(mesh.label_of(site) for site in lacking)
    return (
        f"{pluralize(len(lacking), 'device')} had not confirmed changes evicted from {table}: {names}. Unless "
        "another device supplies those changes, they will miss writes and keep deleted rows. `meshnode verify` "
        "compares this device with another; run `meshnode wait --all` before `evict --all` to avoid this"
    )
