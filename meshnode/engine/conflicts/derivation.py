"""Keep the conflict store equal to the conflicts that follow from ancestry (`merge/heads.py`).

Conflicts are a function of a row's events. The conflict store indexes them, and adds this device's acknowledgements.

A row's state names the winner of each cell. If its conflicts depend on other events too, such as a write that lost, the
ranks of those are saved in `row_heads`. Most rows have none saved.

Loading events is the expensive part, so `add_events` first tries to prove that no conflict can have arisen. A *run* is
a series of events that one author wrote in one period, each of which replaces those before it.

| Case                                        | Typical of             | Reads                                  |
|---------------------------------------------|------------------------|----------------------------------------|
| The whole table is one run                  | An import              | Nothing for each row                   |
| The row is one run                          | A row with one editor  | Its state                              |
| Each new event had seen what it overwrites  | Devices taking turns   | Ancestry cells                         |
| Anything else, or the row has saved ranks   | Concurrent edits       | The row's heads, or its whole history  |

Only the last case, `_derive`, changes the conflict store. It keeps a conflict unlisted if its column has a merge rule
or a side is outdated (`merge/equal_inserts.py`). It then queues the row for `review/conflicts/write_backs.py`, which
merges the edits or lists the conflict.
"""

from collections.abc import Collection, Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace

from meshnode.engine.conflicts import conflict_store, repeats, revoked_shares, stored_conflicts
from meshnode.engine.conflicts.conflict_store import OVERWRITTEN, WRITTEN_HERE
from meshnode.engine.conflicts.records import Conflict, EventConflict
from meshnode.engine.conflicts.stored_conflicts import WatchedRows
from meshnode.engine.core.ancestry_periods import periods
from meshnode.engine.core.context import Context
from meshnode.errors import CorruptStateError, EnvelopeError
from meshnode.limits import HEADS_PER_ROW
from meshnode.merge.edits import common_ancestor
from meshnode.merge.equal_inserts import find_outdated, may_be_outdated
from meshnode.merge.heads import KEY_ONLY, Clash, RowHeads
from meshnode.merge.rows import RowState, merge_events
from meshnode.model.ancestry import Claims
from meshnode.model.conflict import Side, Status, conflict_id
from meshnode.model.event import Event
from meshnode.model.hlc import Rank
from meshnode.model.tokens import can_conflict
from meshnode.store.log import event_log
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import merge_queue, row_heads, row_states
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.row_heads import HeadReader


def id_of(entry: TableEntry, key: bytes, clash: Clash) -> bytes:
    """Return a conflict's ID. It leaves out the other side, so that it stays the same when the winner changes."""
    return conflict_id(entry.schema, entry.name, key, clash.column, clash.rank, clash.rank)


def claimed_column(table: ReplicatedTable, conflict: Conflict) -> str:
    """Return the column whose claim must include both sides to resolve a conflict that is not derived.

    That is the column's current name, or KEY_ONLY for a conflict with a delete.
    """
    return KEY_ONLY if conflict.column is None else table.aliases.get(conflict.column, conflict.column)


class Derivation:
    """Derives the conflicts of one table within one transaction. `local` says that the events are written here."""

    def __init__(
        self, context: Context, tx: Tx, entry: TableEntry, table: ReplicatedTable, *, local: bool = False
    ) -> None:
        self._context = context
        self._tx = tx
        self._entry = entry
        self._table = table
        # The status and reason for conflicts that end.
        self._closing_status = Status.RESOLVED, WRITTEN_HERE if local else OVERWRITTEN
        self._periods = periods(context, tx)
        self._reader = HeadReader(tx, context.sites, table, self._periods)
        self._sites_to_trim: set[int] = set()  # numbers of the sites with a conflict that is no longer derived

    def add_events(
        self, events: Mapping[bytes, Sequence[tuple[Rank, Event]]], before: Mapping[bytes, tuple[RowState, str | None]]
    ) -> None:
        """Update the conflicts of rows that have new events. `before` has the rows' earlier states.

        The cases in the table above are tried in order. An event without an ancestry cell makes no claims of its own.
        """
        if self._reader.counted_columns.note_arriving(event for ranked in events.values() for _, event in ranked):
            self._derive_again(without=events)
        plain_ranks = [rank for ranked in events.values() for rank, event in ranked if event.ancestry is None]
        has_claims = len(plain_ranks) < sum(map(len, events.values()))
        if not events or self._continue_sole_run([] if has_claims else plain_ranks):
            return
        has_retired = any(each.cutoff is not None for each in self._context.membership.by_site.values())
        if self._table.merged_columns or has_retired:  # any column can have a write-back
            revoked_shares.check_events(self._context, self._tx, self._table, self._reader, events)
        saved_ranks = row_heads.load(self._tx, self._table.no, list(before))
        # None of the events has ancestry, so `without_ancestry.py` compares them instead.
        if not (saved_ranks or has_claims) and all(self._periods.start(each) is None for each in plain_ranks):
            return
        # An event may arrive after the write that replaced it. The winner's ancestry then says if it had been seen.
        newer_states = (state for key, (state, _) in before.items() if min(events[key])[0] < (state.upsert or b""))
        cells = event_log.ancestry_cells(self._tx, {rank for state in newer_states for rank in state.ranks()})
        for key, ranked in events.items():
            state = before[key][0] if key in before else RowState()
            may_end_conflict = key in saved_ranks or self._has_stored_conflict(key)
            if may_end_conflict or not (self._is_one_run(state, ranked) or self._is_sequential(state, ranked, cells)):
                self._derive(key, state, saved_ranks.get(key), [event for _, event in ranked])
        stored_conflicts.trim(self._context, self._tx, self._sites_to_trim)

    def rebuild(self, states: Mapping[bytes, RowState]) -> None:
        """Derive rows from their whole history, after events were taken back or the table has changed."""
        self._closing_status = Status.WITHDRAWN, conflict_store.TAKEN_BACK
        if states:
            self._continue_sole_run([])  # the table no longer counts as one run
        saved_ranks = row_heads.load(self._tx, self._table.no, list(states))
        for key, state in states.items():
            self._derive(key, state, saved_ranks.get(key), [])
        stored_conflicts.trim(self._context, self._tx, self._sites_to_trim)

    def _derive_again(self, without: Container[bytes]) -> None:
        """Derive the other rows that have several heads, because a column that seemed to be a flag is a count."""
        keys = [key for key in row_heads.keys(self._tx, self._table.no) if key not in without]
        saved_ranks = row_heads.load(self._tx, self._table.no, keys)
        for key, (state, _) in row_states.load(self._tx, self._table.no, keys).items():
            self._derive(key, state, saved_ranks.get(key), [])

    # --- The common cases, in which the winners stay the only heads

    def _continue_sole_run(self, ranks: Sequence[Rank]) -> bool:
        """Record and return whether the table is still one run with these events. An empty list ends the run."""
        tx, table_no = self._tx, self._table.no
        # The run is stored as the rank of its first event, or as b"" if the table is not one run.
        stored = run_start = row_heads.sole_run(tx, table_no)
        # A run can cover the whole table only if it began while the table was empty.
        if not stored and ranks and not row_states.keys_after(tx, table_no, b"", 1):
            run_start = ranks[0]
        if not (run_start and ranks and self._periods.in_one_period([run_start, *ranks])):
            run_start = b""
        if run_start != stored:
            row_heads.set_sole_run(tx, table_no, run_start)
        return bool(run_start)

    def _is_one_run(self, state: RowState, ranked: Sequence[tuple[Rank, Event]]) -> bool:
        """Return whether a row and its new events, which make no claims, are all from one period of one author."""
        ranks = []
        for rank, event in ranked:
            if event.ancestry is not None:
                return False
            ranks.append(rank)
        return self._periods.in_one_period([*ranks, *state.ranks()])

    def _is_sequential(
        self, state: RowState, ranked: Sequence[tuple[Rank, Event]], ancestry_cells: dict[Rank, bytes | None]
    ) -> bool:
        """Return whether each event is an upsert that includes the winners of its cells, or is included by them.

        `ancestry_cells` has the ancestry cells of the winners that arrived before an older event.
        """
        winners = dict(state.columns)
        if state.upsert is not None and state.upsert not in winners.values():
            return False  # the last upsert has no columns; it stays a head, but the state will no longer name it
        tombstone = state.tombstone or b""
        for rank, event in ranked:
            ancestry_cells[rank] = event.ancestry
            columns = event.columns
            if not columns or self._table.accepted(columns) is not columns or not any(map(can_conflict, columns)):
                return False  # not an ordinary upsert of the table's columns
            checked_winner = None
            for name in columns:
                current = winners.get(name, tombstone)
                earlier, later = (current, rank) if current < rank else (rank, current)
                winners[name] = later
                if current == checked_winner:
                    continue
                claims = self._reader.claims(later, ancestry_cells[later]) if later in ancestry_cells else None
                if claims is None or later == tombstone or self._omits_own_write(later, claims):
                    return False  # these two events alone cannot settle it
                if earlier and not claims.get(name, claims[None]).includes(later, earlier):
                    return False  # they are concurrent
                if len(claims) == 1:  # it holds for the other columns too
                    checked_winner = current
                elif later == rank and claims.keys() - {None, *columns}:
                    return False  # a claim about a column that the event does not write is there to end a conflict
        return True

    def _omits_own_write(self, rank: Rank, claims: Claims) -> bool:
        """Return whether a write's claims depart from the default of including its author's whole period.

        An earlier write of that author may then conflict with it, even one that has yet to arrive.
        """
        start = self._periods.start(rank)
        return any(claim.own_after != start for claim in claims.values())

    # --- The general case

    def _derive(self, key: bytes, before: RowState, saved_ranks: set[Rank] | None, new: Sequence[Event]) -> None:
        """Compute a row's conflicts and store all that follows. Without `new` events, read its whole history."""
        accepted = [(each.rank, each.columns and self._table.accepted(each.columns)) for each in new]
        state = merge_events(before.copy(), accepted).state
        # The winners and saved ranks suffice only for upserts of known columns. The state has no winner for other
        # columns, and a delete's ancestry travels in a separate event.
        are_upserts = new and all(each.columns and each.columns.keys() <= self._table.columns.keys() for each in new)
        try:
            heads = (
                self._reader.among(before, saved_ranks or (), new)
                if are_upserts
                else self._reader.of_history(key, state)
            )
            clashes = heads.clashes(self._table.listed_columns)
            self._save_ranks(key, state, saved_ranks, heads, clashes)
            mergeable = self._mergeable(key, state, heads, clashes)
            self._store_clashes(key, clashes, mergeable, new)
            self._end_decided(key, heads)
            self._queue_for_merging(key, heads, mergeable)
        except (CorruptStateError, EnvelopeError) as error:  # must not block the events
            self._context.record_notice(self._tx, "unreadable-state", None, str(error), table=self._entry.text)

    def _has_stored_conflict(self, key: bytes) -> bool:
        return (self._table.no, hash(key)) in self._context.cache(WatchedRows).rows(self._tx)

    def _end_decided(self, key: bytes, heads: RowHeads) -> None:
        """End the row's stored conflicts that a device has resolved, as shown by a head that includes both sides."""
        if not self._has_stored_conflict(key):
            return
        for conflict in conflict_store.watched(self._tx, self._table.no, key):
            column = claimed_column(self._table, conflict)
            sides = (conflict.ours.rank, conflict.theirs.rank)
            claims = filter(None, (write.claim(column) for write in heads.heads(column)))
            # `others` has the writes that a claim names explicitly, beyond its author's own run.
            is_resolved = any(all(rank in claim.others for rank in sides) for claim in claims)
            # If both sides have ancestry, the conflict is derived, and `_store_clashes` ends it.
            if is_resolved and any(self._periods.start(rank) is None for rank in sides):
                conflict_store.end(self._tx, conflict, *self._closing_status)

    def _mergeable(self, key: bytes, state: RowState, heads: RowHeads, clashes: Sequence[Clash]) -> set[bytes]:
        """Return the IDs of the conflicts that a write-back may end."""
        table = self._table
        found = [each for each in clashes if each.column in table.merged_columns]
        if any(may_be_outdated(heads, each) for each in clashes if each.column not in table.merged_columns):
            history, columns = self._reader.of_history(key, state), table.listed_columns
            found += [each for each in history.clashes(columns) if find_outdated(history, each, columns)]
        return {id_of(self._entry, key, each) for each in found}

    def _queue_for_merging(self, key: bytes, heads: RowHeads, mergeable: Collection[bytes]) -> None:
        """Queue a row if it may need a write-back, and otherwise take it off the queue."""
        context = self._context
        # If writing a merged value has brought back a deleted row, the row must be deleted again.
        if mergeable or heads.revived_by_write_backs():
            merge_queue.add(self._tx, self._table.no, key, context.env.wall_ms(), context.next_position)
            context.pending.merges += 1
        elif self._table.merged_columns:
            merge_queue.remove(self._tx, self._table.no, key)

    def _save_ranks(
        self, key: bytes, state: RowState, saved_ranks: set[Rank] | None, heads: RowHeads, clashes: Sequence[Clash]
    ) -> None:
        """Save the ranks that the row's conflicts depend on, besides its winners.

        Even an empty list makes later events take the full derivation. It is saved if the winners alone would mislead:
        a cell's heads are not just its winner, or a write excludes an earlier one by its own author.
        """
        needed = heads.needed(clashes).union(self._starts_of_counts(key, state, heads, clashes))
        non_winners = sorted(needed - state.ranks())
        if len(non_winners) > HEADS_PER_ROW:
            sample = "too many conflicts in one row: dropped the oldest from the list"
            self._context.record_notice(self._tx, "conflicts-dropped", None, sample, table=self._entry.text)
        is_forked = any(heads.heads(column) != [heads.winner(column)] for column in heads.columns)
        needed_writes = (each for each in heads.writes if each.rank in needed)
        if (
            non_winners
            or is_forked
            or any(self._omits_own_write(each.rank, each.claims or {}) for each in needed_writes)
        ):
            row_heads.save(self._tx, self._table.no, key, non_winners[-HEADS_PER_ROW:])
        elif saved_ranks is not None:
            row_heads.remove(self._tx, self._table.no, key)

    def _starts_of_counts(
        self, key: bytes, state: RowState, heads: RowHeads, clashes: Sequence[Clash]
    ) -> Iterator[Rank]:
        """Yield the write from which each conflict over a number began. Counting both changes needs its value."""
        for clash in clashes:
            if clash.column is None or not (winner := heads.winner(clash.column)):
                continue
            loser = clash.heads[clash.column]
            if self._reader.counted_columns.among({clash.column: loser.cells[clash.column]}):
                earlier = self._reader.writes_below(key, state, min(loser.rank, winner.rank))
                if start := common_ancestor(earlier, clash.column, loser, winner):
                    yield start.rank

    def _store_clashes(
        self, key: bytes, clashes: Sequence[Clash], mergeable: Collection[bytes], new: Sequence[Event]
    ) -> None:
        """Store a row's current conflicts, and end the stored ones that are no longer among them."""
        tx = self._tx
        stored = {each.id: each for each in conflict_store.derived(tx, self._table.no, key)}
        for clash in clashes:
            conflict = self._conflict(key, clash)
            if conflict.id in mergeable:
                conflict = replace(conflict, status=Status.UNLISTED)
            known = stored.pop(conflict.id, None)
            if known is None or not conflict.cells.items() <= known.cells.items():
                conflict_store.put(tx, conflict)  # new, or reopened: an earlier decision did not cover the added cells
            elif not known.watched:
                continue  # the user has closed it on this device
            elif known.status is Status.UNLISTED and conflict.is_open:
                conflict_store.put(tx, conflict)  # a new write has made it a real conflict
            elif _events_of(known) != _events_of(conflict):
                conflict_store.put(tx, replace(conflict, status=known.status, recorded_ms=known.recorded_ms))
            elif any(clash.column in (None, *(each.columns or ())) for each in new):
                conflict_store.mark_changed(tx, known.id)  # the same conflict, but subscribers must see the new write
        if stored:
            self._end_derived(key, stored.values(), new)
        if clashes or stored:
            repeats.join(tx, RowId(self._table.no, key))

    def _end_derived(self, key: bytes, conflicts: Iterable[EventConflict], new: Sequence[Event]) -> None:
        """End conflicts that no longer follow from ancestry after the `new` events.

        A write without ancestry counts as including both sides, but nothing shows that its author had seen the loser.
        The conflicts then stay open, as stored ones.
        """
        tx = self._tx
        loser_may_be_unseen = any(each.ancestry is None and self._periods.start(each.rank) is None for each in new)
        # A conflict under a merge rule is unlisted until it is merged. These stay open, so list them.
        if loser_may_be_unseen:
            conflict_store.open_unmerged(tx, self._table.no, key)
        for each in conflicts:
            conflict_store.stop_deriving(tx, each.id)
            self._sites_to_trim.add(each.their_no)
            if each.watched and loser_may_be_unseen:
                self._context.cache(WatchedRows).rows(tx).add((self._table.no, hash(key)))
            elif each.watched:
                conflict_store.end(tx, each, *self._closing_status)

    def _conflict(self, key: bytes, clash: Clash) -> EventConflict:
        """Build the conflict store's record of a clash. If this device wrote exactly one side, that side is `ours`."""
        context = self._context
        column, rival = clash.column, clash.rival
        if column is None:  # writes against a delete
            heads = {name: each for name, each in clash.heads.items() if name != KEY_ONLY}
            values = {name: each.cells[name] for name, each in heads.items()}
            ours = Side(clash.rank, values, cells={name: each.rank for name, each in heads.items()})
            theirs = Side(rival.rank, None)
        else:
            ours = Side(clash.rank, clash.heads[column].cells[column])
            theirs = Side(rival.rank, rival.cells[column], kept=rival.is_logged)
        if theirs.site == context.site != ours.site:
            ours, theirs = theirs, ours
        return EventConflict(
            id_of(self._entry, key, clash),
            self._table.no,
            key,
            column,
            ours,
            theirs,
            position=next(event_log.positions_of(self._tx, [ours.rank]), 0),
            their_no=context.sites.number(self._tx, theirs.site),
            status=Status.OPEN,
            watched=True,
            recorded_ms=context.env.wall_ms(),
            derived=True,
        )


def _events_of(conflict: EventConflict) -> tuple[object, ...]:
    return conflict.ours.rank, conflict.theirs.rank, conflict.cells
