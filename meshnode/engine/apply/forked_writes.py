"""Keep the values that two copies of this device's store have replaced without seeing them (protocol §27.7).

By default, a write includes all its author's earlier writes of the period. That is false if the store has *forked*:

    the lost copy:   A ---- B           B reaches a peer. The home is then copied back to its state at A.
    this copy:       A ---------- C     C includes B by default, although this copy has never had B.

`restore` avoids this by beginning a new period. That does not help if the home was put back by other means, or if a
wrong clock dates the writes of both copies in the new period.

Only this device can tell, when a peer returns B: it signed C while B was not in its log. It then signs B's value again
as a lost value, which changes no cell and which every device lists as a conflict. Until then, the pause that it
has published between A and C keeps the peers from compacting B (`engine/core/own_pauses.py`).
"""

from collections.abc import Iterator, Mapping

from meshnode.engine.apply.local_changes import EVERYTHING, UNSEEN, LocalChange, View
from meshnode.engine.apply.local_writes import is_writer, write_captured
from meshnode.engine.conflicts.derivation import id_of
from meshnode.engine.core import own_pauses
from meshnode.engine.core.ancestry_periods import periods, resumed_at
from meshnode.engine.core.context import Context
from meshnode.errors import CorruptStateError, EnvelopeError
from meshnode.merge.heads import Clash, Kind, RowHeads, Write
from meshnode.model.ancestry import reading, reading_of
from meshnode.model.blobs import fits_reference
from meshnode.model.formatting import key_text
from meshnode.model.hlc import Hlc, Rank, hlc_of_rank
from meshnode.model.schema_records import Pause
from meshnode.model.tokens import lost_name, parent_name
from meshnode.store.log import event_log, own_events, pauses
from meshnode.store.log.own_events import ReturnedPositions
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables.queries import key_of
from meshnode.store.tables.row_heads import HeadReader
from meshnode.store.tables.value_lookup import lookup_values


class _Fork:
    """One row's history, in which this site's writes are divided between the two copies.

    `returned` are the other copy's writes, and `new` those of them that have just arrived. If later writes of this copy
    may have been compacted, each of the latter comes with the pause in which it lies. `resumed_at` is the clock of the
    first write since a restore, or None. `_here` has this copy's writes, and `_there` the other's.
    """

    def __init__(
        self, row: RowHeads, site: bytes, returned: set[Rank], new: Mapping[Rank, Pause | None], resumed_at: Hlc | None
    ) -> None:
        self._row = row
        self._returned = returned
        self._new = new
        self._resumed_at = resumed_at
        self._here = RowHeads(each for each in row.writes if each.site == site and each.rank not in returned)
        self._there = RowHeads(each for each in row.writes if each.rank in returned)

    def hidden_writes(self, column: str) -> Iterator[Write]:
        """Yield each copy's writes to a column that would be conflicts, had the other not falsely included them."""
        for write in self._there.heads(column):
            if write.rank in self._new and self._first_to_hide(write, self._here, column):
                yield write
        for write in self._here.heads(column):
            # The other copy has seen what this one signed before the fork. Only a restore tells when that was.
            if self._resumed_at is not None and hlc_of_rank(write.rank) >= self._resumed_at:
                hider = self._first_to_hide(write, self._there, column)
                if hider is not None and hider.rank in self._new:
                    yield write
        if cleared := self._cleared_unseen(column):
            yield cleared

    def is_outdated(self, clash: Clash) -> bool:
        """Return whether a conflict lists only values that the other copy turns out to have replaced itself.

        Its events return in batches, so an intermediate value may have been signed as lost before the next arrived.
        """
        return all(self._repeats_replaced_value(head, column) for column, head in clash.heads.items())

    def _repeats_replaced_value(self, head: Write, column: str) -> bool:
        """Return whether this copy signed `head` as a lost value, and every other write of that value is replaced."""
        if head.kind is not Kind.ANNOTATION or head not in self._here.history(column):
            return False
        sources = [each for each in self._row.history(column) if each is not head and each.agrees_with(head, column)]
        replaced = set(self._there.history(column)).difference(self._there.heads(column))
        return bool(sources) and replaced.issuperset(sources)

    def _cleared_unseen(self, column: str) -> Write | None:
        """Return the value that a cell had here, if the other copy deleted the row and this one then edited it.

        The edit would pass for a new row, because it follows a delete by the same site.
        """
        delete = self._row.winner(column)
        if delete is None or delete.kind is not Kind.DELETE or delete.rank not in self._new:
            return None
        edits = (each for each in self._here.writes if each.kind is Kind.UPSERT)
        if not any(_includes_as_own(each, delete, column) for each in edits):
            return None
        # Leaving out the other copy's writes gives the value that this copy showed.
        shown = RowHeads(each for each in self._row.history(column) if each.rank not in self._returned).winner(column)
        return shown if shown is not None and shown.cells.get(column) is not None else None

    def _first_to_hide(self, write: Write, other_copy: RowHeads, column: str) -> Write | None:
        """Return the first write that includes this one unseen, or None if the value is not lost."""
        # A write without claims has no ancestry. A value that a head still carries is either shown or listed.
        if write.claims is None or any(_stands_for(each, write, column) for each in self._row.heads(column)):
            return None
        by_peers = [each for each in self._row.history(column) if each.site != write.site]
        hiders = [each for each in other_copy.history(column) if _includes_as_own(each, write, column)]
        hiders += [each for each in by_peers if self._repeats_false_claim(each, write, column)]
        hider = min(hiders, key=lambda each: each.rank, default=None)
        if hider is None or _stands_for(hider, write, column):
            return None
        if hider.is_mergeable(column):  # a merge would apply a peer's edit without the write that it builds on
            by_peers = [each for each in by_peers if not each.is_mergeable(column)]
        # A peer has really seen the value if it includes the write, and does not merely repeat the false claim.
        seen = (each.included(column) for each in by_peers if each not in hiders)
        return None if any(write.rank in each and hider.rank not in each for each in seen) else hider

    def _repeats_false_claim(self, by_peer: Write, write: Write, column: str) -> bool:
        """Return whether a peer includes a lost write in one range with this copy's, which may have left the log."""
        pause = self._new.get(write.rank)
        if pause is None:
            return False
        # True if the peer's range that covers the end of the pause reaches back past the lost write.
        return by_peer.included(column).start_of_range(write.site, reading(pause.before)) < reading_of(write.rank)


def _stands_for(other: Write, write: Write, column: str) -> bool:
    """Return whether `write` needs no conflict with `other`, because the column would lose no value.

    Values are compared, because after a fork `other` may claim to include a write that it has never seen.
    """
    if other is write or column not in write.cells:
        return True
    # Two equal increments both count.
    return write.agrees_with(other, column) and not (_is_increment(write, column) and _is_increment(other, column))


def _is_increment(write: Write, column: str) -> bool:
    """Return whether a write is a user's edit of a number under a merge rule, rather than the result of a merge."""
    claim = write.claim(column)
    is_edit = claim is not None and claim.parents is not None and not claim.is_write_back
    return is_edit and isinstance(write.cells[column], int | float)


def _includes_as_own(later: Write, write: Write, column: str) -> bool:
    """Return whether `later` includes a write for no other reason than that both have the same author."""
    claim = later.claim(column)
    # A write includes all its author's earlier ones above the clock `own_after`.
    return claim is not None and later.rank > write.rank and reading_of(write.rank) > claim.own_after


def keep_hidden_values(context: Context, tx: Tx, first: int) -> None:
    """Sign the values that a fork hides, in the rows of this site's events that arrived from position `first` on."""
    site_no = context.sites.find(tx, context.site)
    events = [] if site_no is None else event_log.of_site_from(tx, site_no, first)
    if not events:
        return
    # `returned` has the log positions of the other copy's events. Ours up to `removed_up_to` may have left the log.
    returned, removed_up_to = ReturnedPositions(tx), own_events.removed_up_to(tx)
    published = pauses.of_site(tx, context.site)
    new_by_row: dict[tuple[int, bytes], dict[Rank, Pause | None]] = {}
    start = first  # each range also spans other sites' events, so that consecutive ranges join into one
    for position, table_no, event in events:
        # Up to `removed_up_to`, this copy may have signed the event and removed it since. It is known to be the other
        # copy's only if it is dated within a pause.
        pause = pauses.containing(published, event.hlc) if event.hlc <= removed_up_to else None
        if pause is not None or event.hlc > removed_up_to:
            new_by_row.setdefault((table_no, event.key_bytes), {})[event.rank] = pause
            returned.append(start, position + 1)
        start = position + 1
    returned.save()
    # Publish that these clocks are no longer in a pause, so that the peers may compact the events.
    own_pauses.note_returned(context, tx, (event.hlc for _, _, event in events))
    for (table_no, key), new in new_by_row.items():
        entry = context.tables.numbered(tx, table_no)
        try:
            changes = list(_changes_for_row(context, tx, entry, key, new, returned))
        except (CorruptStateError, EnvelopeError) as error:  # a damaged history must not block the events
            context.record_notice(tx, "unreadable-state", None, str(error), table=entry.text)
            continue
        for change in changes:
            _sign_or_report(context, tx, entry, change)


def _changes_for_row(
    context: Context,
    tx: Tx,
    entry: TableEntry,
    key: bytes,
    new: Mapping[Rank, Pause | None],
    returned: ReturnedPositions,
) -> Iterator[LocalChange]:
    """Yield the changes that list a row's hidden values."""
    table = context.destination(tx, entry)
    if table is None:
        return
    logged = event_log.of_row(tx, table.no, key, annotations=True)
    own_positions = {event.rank: position for position, event in logged if event.site == context.site}
    returned_ranks = {rank for rank, position in own_positions.items() if position in returned}
    may_be_compacted = any(pause is not None for pause in new.values())
    if len(returned_ranks) == len(own_positions) and not may_be_compacted:  # this copy has not written the row
        return
    reader = HeadReader(tx, context.sites, table, periods(context, tx))
    row = RowHeads(reader.write_of(event) for _, event in logged if table.takes(event))
    if not row.writes:  # its key does not fit the table
        return
    fork = _Fork(row, context.site, returned_ranks, new, resumed_at(tx))
    columns = sorted(each for each in row.columns if each in table.listed_columns)
    outdated = frozenset(id_of(entry, key, each) for each in row.clashes(columns) if fork.is_outdated(each))
    # Lost values travel in an upsert, so a deleted row must be deleted again.
    is_deleted = row.writes[0].kind is Kind.DELETE
    for name in columns:
        for write in fork.hidden_writes(name):
            parent = lookup_values(tx, context.sites, {parent_name([name]): write.rank})  # only a foreign key has one
            # The change sets no cell. With UNSEEN, the lost value replaces none of the cell's other writes.
            yield LocalChange(
                entry.schema,
                entry.name,
                key_of(key),
                None if is_deleted else {},
                view=View(EVERYTHING, {name: UNSEEN}, settles=outdated),
                lost={name: write.cells[name], **parent},
            )
            outdated = frozenset()  # the first change has ended them


def _sign_or_report(context: Context, tx: Tx, entry: TableEntry, change: LocalChange) -> None:
    """Sign lost values, or point the user to the row's history if no event can carry them.

    Other writes pause while this site's events return. These do not, because compaction could remove the values.
    """
    # A lost value travels under a longer column name, which must still fit the limit on names.
    names_fit = all(fits_reference(lost_name(name)) for name in change.lost or ())
    if is_writer(context) and names_fit:
        write_captured(context, tx, [(context.env.wall_ms(), change)])
    else:
        sample = f"two copies of this device wrote row {key_text(change.key)}: `meshnode history` shows both values"
        context.record_notice(tx, "conflicts-dropped", None, sample, table=entry.text)
