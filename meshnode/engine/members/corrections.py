"""Take the edits that a retirement revokes out of the merged values that valid writes hold (protocol §27.6).

Only the retiring device does this, so that each correction counts once. It does so before it stores the retirement,
whose purge removes the events that an inverse needs. `conflicts/revoked_shares.py` reports what cannot be corrected.
"""

from collections.abc import Iterator
from contextlib import suppress
from functools import partial

from meshnode.engine.apply.local_changes import EVERYTHING, LocalChange, View
from meshnode.engine.apply.local_writes import may_write, write_changes
from meshnode.engine.core.ancestry_periods import periods
from meshnode.engine.core.context import Context
from meshnode.errors import CorruptStateError, EnvelopeError, MembershipError, NoRoomError, NotFoundError, UsageError
from meshnode.limits import BATCH_EVENTS
from meshnode.merge.differences import UnmergeableError
from meshnode.merge.heads import Kind
from meshnode.merge.inverses import InvertibleCell
from meshnode.merge.rows import RowState
from meshnode.model.ancestry import NOTHING, Reading, reading
from meshnode.model.hlc import Hlc
from meshnode.model.membership import Membership
from meshnode.store.blobs import large_values
from meshnode.store.log import clock_ranges, event_log
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import queries, row_states
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.row_heads import HeadReader

_FAILURES = (UsageError, NoRoomError, NotFoundError, MembershipError, CorruptStateError, EnvelopeError)


def correct_merged_values(context: Context, after: Membership, cutoff: Hlc) -> None:
    """Write the corrections for a retirement at `cutoff`, which leads to the membership `after`."""

    def correct(rows: list[RowId], tx: Tx) -> None:
        if changes := [each for row in rows for each in _corrections(context, tx, after, reading(cutoff), row)]:
            write_changes(context, tx, changes, checks_triggers=False)

    rows = context.transact(partial(_edited_rows, context, after, cutoff))
    for page in (rows[at : at + BATCH_EVENTS] for at in range(0, len(rows), BATCH_EVENTS)):
        try:
            context.transact(partial(correct, page))
        except _FAILURES:  # such as a constraint, which must stop neither the other rows nor the retirement
            for row in page:
                with suppress(*_FAILURES):
                    context.transact(partial(correct, [row]))


def _edited_rows(context: Context, after: Membership, cutoff: Hlc, tx: Tx) -> list[RowId]:
    """Return the rows with merge rules that the retirement's revoked events write, if this device can correct them."""
    stays_member = context.site in after.by_site and after.retired(context.site) is None
    if not (stays_member and may_write(context)):
        return []
    tables = (context.destination(tx, entry) for entry in context.tables.registered(tx))
    with_rules = {table.no for table in tables if table is not None and table.merged_columns}
    rows: dict[RowId, None] = {}
    for site, member in context.membership.by_site.items() if with_rules else ():
        if after.by_site.get(site) != member and (site_no := context.sites.find(tx, site)) is not None:
            span = (cutoff if site in after.by_site else None), None  # a device that it admitted loses all its writes
            for position, table_no, _, _ in clock_ranges.events_within(tx, site_no, span, -1):
                with suppress(*_FAILURES):
                    if table_no in with_rules and (event := event_log.read_row(tx, position)):
                        rows[RowId(table_no, event.key_bytes)] = None
    return list(rows)


def _corrections(context: Context, tx: Tx, after: Membership, since: Reading, row: RowId) -> Iterator[LocalChange]:
    """Yield an inverse for each cell of a row in which a valid write includes a revoked one."""
    entry = context.tables.numbered(tx, row.table_no)
    table = context.destination(tx, entry)
    assert table is not None
    heads = HeadReader(tx, context.sites, table, periods(context, tx)).of_history(
        row.key, row_states.get(tx, *row) or RowState()
    )
    for name in sorted(table.merged_columns):
        if (winner := heads.winner(name)) is None or winner.kind is not Kind.UPSERT:
            continue
        cell = InvertibleCell(heads, name, table.merge_rules[name], partial(large_values.load, tx))
        # Several devices may have written back the same merge, and the revoked copy may be the one that won.
        equal = [
            each.included(name) for each in heads.heads(name) if each is winner or each.adds_nothing_to(winner, name)
        ]
        writes = [each for each in cell.writes.values() if any(each.rank in included for included in equal)]
        valid = [each for each in writes if not after.is_revoked(each.rank)]
        revoked = [each for each in writes if after.is_revoked(each.rank)]
        undoes = cell.ranges_of(revoked)
        # Without such a valid write, the purge is enough. An earlier attempt to retire may have corrected the cell.
        is_corrected = any(all(each.rank in (write.undoes(name) or NOTHING) for each in revoked) for write in valid)
        if not is_corrected and any(each.included(name).overlaps(undoes) for each in valid):
            with suppress(UnmergeableError):
                # It is written even if it changes nothing, so that other devices know the value to be clean.
                value = cell.without(winner, after.is_revoked, since).value
                view = View(EVERYTHING, undoes={name: undoes})
                yield LocalChange(entry.schema, entry.name, queries.key_of(row.key), {name: value}, view=view)
