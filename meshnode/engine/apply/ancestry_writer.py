"""Record in each local write which earlier writes it replaces (protocol §27.3).

A write must include the values that its author saw, and no others. Including too little lists a conflict that never
was. Including too much hides a lost edit. The input is the author's `View`, and the output is a `Claim` per column.

For example, desk and lap both change a title, and lap's value wins. A user who then changes the title again has seen
only lap's value, so that write includes this one, and desk's remains a conflict. A resolution includes both.

By default an event includes its author's earlier writes of the current period, which takes no bytes. From the cheapest
case to the dearest:

| The change                                     | Its claims                                    | Method            |
|------------------------------------------------|-----------------------------------------------|-------------------|
| Is to a table that only this site has written  | The default                                   | `_is_only_author` |
| Is to a row that only this site has written    | The default                                   | `_shared_rows`    |
| Overwrites current values, with no conflict    | The winners, and what they included           | `_over_winners`   |
| Is any other, or its table has merge rules     | Worked out from the row's heads and the view  | `_claims`         |

Claims travel in an extra cell. A delete has no cells, so it is preceded by an annotation. One change can therefore
become two events.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import reduce
from operator import countOf, or_

import msgspec
from msgspec.structs import replace

from meshnode.engine.apply.local_changes import API_VIEW, CURRENT, DELETED, EVERYTHING, WINNER, LocalChange, View
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.derivation import claimed_column, id_of
from meshnode.engine.core.ancestry_periods import OwnRange, periods
from meshnode.engine.core.context import Context
from meshnode.errors import CorruptStateError, EnvelopeError
from meshnode.limits import PAYLOAD_COLUMNS
from meshnode.merge.edits import latest_edits
from meshnode.merge.heads import KEY_ONLY, Kind, RowHeads, Write
from meshnode.merge.rows import RowState, merge_events
from meshnode.model import ancestry
from meshnode.model.ancestry import NOTHING, PREVIOUS_WRITE, UNKNOWN_WRITE, Claim, Claims, Ranges, reading_of
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.event import Event, encode_key
from meshnode.model.hlc import CLOCK_BYTES, Rank
from meshnode.model.schema_records import MergeRule
from meshnode.model.tokens import contestable, lost_name
from meshnode.store.log import event_log
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import row_heads, row_states
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.store.tables.row_heads import HeadReader, written_cells


class _Row(msgspec.Struct, frozen=True, gc=False):
    """The stored state of a row that is about to be written."""

    entry: TableEntry
    table: ReplicatedTable
    reader: HeadReader
    key: bytes
    state: RowState
    non_winners: set[Rank] | None  # further events that its conflicts depend on; None for an ordinary row
    cells: Mapping[Rank, bytes | None]  # the ancestry cells of its logged winners


class _EarlierChanges(msgspec.Struct, frozen=True, gc=False):
    """The claims of this transaction's earlier changes to a row, which may not have reached the store yet."""

    claims: dict[str | None, Claim]
    is_deleted: bool


_NO_CHANGES = _EarlierChanges({}, is_deleted=False)


class AncestryWriter:
    """Works through the changes of one transaction, a page at a time.

    `_start` is the clock above which a write includes this site's own earlier ones. `_is_explicit` is set when that is
    not the start of a period, as for changes dated among the events lost in a restore. Every change must then state its
    claims.
    """

    def __init__(self, context: Context, tx: Tx, own_range: OwnRange, default_view: View) -> None:
        self._context = context
        self._tx = tx
        self._start = own_range.start
        self._is_explicit = not own_range.is_period  # no change can rely on the default ancestry
        self._default_view = default_view
        self._periods = periods(context, tx)
        self._default = Claim(own_range.start)
        self._unmerged: dict[tuple[int, bytes], _EarlierChanges] = {}  # by table number and key
        self._last_page: dict[tuple[int, bytes], _EarlierChanges] = {}  # the same, from before the log last grew
        self._position = context.next_position

    def rewrite(self, changes: Sequence[LocalChange]) -> dict[int, list[LocalChange]]:
        """Return what to sign instead of each change that may not have the default ancestry, by its index."""
        # A change must include this transaction's earlier changes to its row, so remember those that the store may
        # lack. Once the log has grown, those are only the previous page's.
        if self._position != self._context.next_position:
            self._position = self._context.next_position
            self._last_page = self._unmerged
            self._unmerged = {}
        by_table: dict[tuple[str, str], list[int]] = {}
        for index, change in enumerate(changes):
            by_table.setdefault((change.schema, change.table), []).append(index)
        rewritten: dict[int, list[LocalChange]] = {}
        for name, indexes in by_table.items():
            entry = self._context.tables.entry(self._tx, *name)
            table = self._context.destination(self._tx, entry)
            if table is None:
                continue  # ingest refuses the write
            rewritten.update(self._rewrite_table(entry, table, changes, indexes))
        return rewritten

    def _rewrite_table(
        self, entry: TableEntry, table: ReplicatedTable, changes: Sequence[LocalChange], indexes: Sequence[int]
    ) -> Iterator[tuple[int, list[LocalChange]]]:
        """Yield the index and replacement of each of one table's changes that may not have the default ancestry."""
        special = [at for at in indexes if (changes[at].view or self._default_view) not in (CURRENT, API_VIEW)]
        if not special and self._is_only_author(table):
            return
        keys = {index: encode_key(changes[index].key) for index in indexes}
        with_view = {keys[index] for index in special if not _is_only_deliberate(changes[index])}
        rows = self._shared_rows(entry, table, list(keys.values()), with_view)
        # A row that was not loaded, such as a new one, needs claims if they are explicit or deliberate, or for a sum.
        may_need_claims = indexes if table.merge_rules or self._is_explicit else special
        for index in may_need_claims:
            change, key = changes[index], keys[index]
            is_deliberate = change.view is not None and change.view.deliberate
            if key not in rows and (self._is_explicit or is_deliberate or self._inserted_sums(table, change)):
                rows[key] = _Row(entry, table, self._reader(table), key, RowState(), None, {})
        if rows:
            for index, key in keys.items():
                if key in rows:
                    yield index, list(self._rewrite(rows[key], changes[index]))

    def cell_after(
        self, entry: TableEntry, table: ReplicatedTable, earlier: Sequence[Event], change: LocalChange
    ) -> bytes | None:
        """Return the ancestry cell of an upsert that follows the `earlier` events, to reconstruct a damaged event."""
        # Replay those events to get the row's state as the author had it.
        accepted = ((each.rank, each.columns and table.accepted(each.columns)) for each in earlier)
        state = merge_events(None, accepted).state
        ranks = {each.rank for each in earlier}
        row = _Row(entry, table, self._reader(table), encode_key(change.key), state, ranks, {})
        return next(self._rewrite(row, change)).ancestry

    def _reader(self, table: ReplicatedTable) -> HeadReader:
        return HeadReader(self._tx, self._context.sites, table, self._periods)

    def _inserted_sums(self, table: ReplicatedTable, change: LocalChange) -> list[str]:
        """Return the `sum` columns that a user's insert sets. Each may be a starting value, or a first increment."""
        view = change.view or self._default_view
        columns = change.columns or {}
        sums = (name for name, rule in table.merge_rules.items() if rule is MergeRule.SUM and columns.get(name))
        # `edits` is None if a user set every column, as through the API. Otherwise `uncertain` lists the sums that an
        # insert or a migration has set.
        return [name for name in sums if view.edits is None or name in view.uncertain]

    def _is_only_author(self, table: ReplicatedTable) -> bool:
        """Return whether the default claim fits a whole table, because this site wrote it all in the current period."""
        # `sole_run` gives the rank of one event if a single author wrote them all in one period, and otherwise b"".
        sample_rank = b"" if table.merge_rules or self._is_explicit else row_heads.sole_run(self._tx, table.no)
        return sample_rank[SITE_OF_RANK] == self._context.site and self._periods.start(sample_rank) == self._start

    def _shared_rows(
        self, entry: TableEntry, table: ReplicatedTable, keys: Sequence[bytes], with_view: set[bytes]
    ) -> dict[bytes, _Row]:
        """Load the existing rows for which the default claim, this site's writes of this period, may be wrong.

        That is so if a row has other heads or merge rules, a key in `with_view`, or a winner beyond that claim.
        """
        states = {key: state for key, (state, _) in row_states.load(self._tx, table.no, keys).items()}
        if not states:
            return {}
        non_winners = row_heads.load(self._tx, table.no, list(states))
        ranks = {key: state.ranks() for key, state in states.items()}
        site = self._context.site
        reader = self._reader(table)
        ancestry_cells = event_log.ancestry_cells(self._tx, set().union(*ranks.values()))
        # The default claim covers this site's winners from this period, unless they have claims of their own.
        in_default = {rank for rank, cell in ancestry_cells.items() if cell is None and rank[SITE_OF_RANK] == site}
        if self._start:
            in_default = {rank for rank in in_default if reading_of(rank) > self._start}
        return {
            key: _Row(entry, table, reader, key, state, non_winners.get(key), ancestry_cells)
            for key, state in states.items()
            if key in non_winners or key in with_view or table.merge_rules or not ranks[key] <= in_default
        }

    def _rewrite(self, row: _Row, change: LocalChange) -> Iterator[LocalChange]:
        """Yield what to sign for one change: the change with its ancestry, after an annotation if it needs one."""
        columns = change.columns
        if columns is not None and len(columns) == PAYLOAD_COLUMNS:  # no room for the ancestry cell
            *most, last = columns.items()
            for part in (most, [last]):
                yield from self._rewrite(row, replace(change, columns=dict(part)))
            return
        row_id = row.table.no, row.key
        # The row's earlier changes in this transaction, which its stored state may not reflect yet.
        earlier = self._unmerged.get(row_id) or self._last_page.get(row_id, _NO_CHANGES)
        if columns is None and earlier.is_deleted:  # a second delete marks a key change; one annotation serves both
            yield change
            return
        # A delete needs an annotation. So does a change that sets nothing, but records a lost value or a resolution.
        is_annotation = columns is None or (not columns and change.lost is not None)
        lost = change.lost or {}
        written = contestable(lost) if is_annotation else written_cells(columns or {})
        view = change.view or self._default_view
        if view.read != EVERYTHING:  # only a shortcut: a view that has read every column gains no stale ones
            values = self._values_in(row, None if columns is None else written)
            view = replace(view, stale=view.unseen(values, is_delete=columns is None))
            change = replace(change, view=view)
        is_plain_upsert = not (is_annotation or view.stale or view.settles or view.repeats)
        claims = self._over_winners(row, written) if is_plain_upsert else None
        if not claims:
            claims = self._claims(row, change, view, written)
        if earlier.claims:
            _include_earlier(claims, earlier)
        self._unmerged[row_id] = _EarlierChanges({**earlier.claims, **claims}, columns is None)
        # A *deliberate* claim tells peers that the author knowingly chose this delete, cycle or lost value.
        deliberate = view.deliberate
        if lost and not row.state.tombstone:  # a value that lost to an unwritten null has no winner to wait for
            deliberate = {*deliberate, *(lost.keys() - row.state.columns.keys())}
        for name in claims.keys() & deliberate if deliberate else ():
            claims[name] = replace(claims[name], is_deliberate=True)
        # Default claims need no cell, except about a column that an upsert does not write: that one ends a conflict.
        is_default = countOf(claims.values(), self._default) == len(claims) and not (change.lost or self._is_explicit)
        covers_claims = columns is None or (not is_annotation and claims.keys() <= written.keys())
        names_no_write = is_default or row.state.columns.keys().isdisjoint(written)
        follows = [*view.follows]
        if names_no_write and not (is_annotation or earlier.claims):
            follows += filter(None, [self._foreign_insert(row.state)])
        if is_default and covers_claims and not follows:
            yield change
        elif is_annotation:
            cell = ancestry.encode({None: self._default, **claims}, is_annotation=True)
            yield replace(change, columns={lost_name(name): each for name, each in lost.items()}, ancestry=cell)
            if columns is None:
                yield change
        else:
            yield replace(change, ancestry=ancestry.encode(_without_common_names(claims, written), follows=follows))

    def _values_in(self, row: _Row, columns: Iterable[str] | None) -> list[str]:
        """Return those of these columns that have a value. None stands for all, even those that this device lacks."""
        if columns is not None:
            return [name for name in columns if name in row.state.columns]
        heads = self._heads(row, (), {}, whole=True)
        winners = ((name, heads.winner(name)) for name in heads.columns if name != KEY_ONLY)
        return [name for name, winner in winners if winner and winner.kind is Kind.UPSERT]

    def _foreign_insert(self, state: RowState) -> Rank | None:
        """Return a row's oldest winner, if another site wrote it.

        A peer that lacks the row would take an edit that names no write for an insert (`early_edits.py`). It is not
        enough that an earlier edit names one, because that may be compacted.
        """
        if not state.columns:
            return None
        oldest = min(state.columns.values())
        return None if oldest[SITE_OF_RANK] == self._context.site else oldest

    def _over_winners(self, row: _Row, columns: Iterable[str]) -> dict[str | None, Claim] | None:
        """Return an upsert's claims from the winners that it overwrites, without loading events.

        Return None if that is not enough: the row has other heads or merge rules, or a winner's ancestry is unknown.
        """
        if row.non_winners is not None or row.table.merge_rules:
            return None
        by_winner: dict[Rank | None, Claims] = {}
        if not row.state.tombstone:  # a cell without a winner was never written, so the default claim will do
            by_winner[None] = {None: self._default}
        claims: dict[str | None, Claim] = {}
        for column in columns:
            rank = row.state.columns.get(column)
            if rank is not None and rank not in by_winner and rank in row.cells:
                by_winner[rank] = self._including(rank, row.reader.claims(rank, row.cells[rank]) or {})
            if column == KEY_ONLY or not (winner_claims := by_winner.get(rank)):
                return None
            claims[column] = winner_claims.get(column, winner_claims[None])
        return claims

    def _including(self, rank: Rank, claims: Claims) -> Claims:
        """Return the claims that include an event and all that it includes, given its own."""
        start, site = self._start, self._context.site
        # `of` adds the event itself. `until` drops this site's writes above `start`, which the claim covers anyway.
        return {name: Claim(start, claim.of(rank).until(start, site)) for name, claim in claims.items()}

    def _claims(
        self, row: _Row, change: LocalChange, view: View, written: Mapping[str, object]
    ) -> dict[str | None, Claim]:
        """Return what a change includes in each column that it writes, and in those whose conflicts it ends."""
        is_delete = change.columns is None
        heads = self._heads(row, written, view.stale, whole=is_delete)
        # A delete names the stale columns too, since an upsert that follows it includes whatever it does.
        replaced = [None, *dict.fromkeys([*heads.columns, *written, *view.stale])] if is_delete else [*written]
        seen = self._seen_in_conflicts(row, heads, view, replaced)
        for column in replaced:
            seen.setdefault(column, []).extend(_seen_writes(heads, column, view))
            # No conflict is listed under this rule, so nothing else would ever include its losers.
            if row.table.merge_rules.get(column or "") is MergeRule.LATEST:
                seen[column] += heads.heads(column)
        if is_delete and (evicted := [each for each in heads.writes if not each.is_logged]):
            # The row's state does not tell which evicted writes set only the key, or only a parent cell.
            seen.setdefault(KEY_ONLY, _seen_writes(heads, KEY_ONLY, view)).extend(evicted)
        claims = {column: self._claim(row, heads, column, writes) for column, writes in seen.items()}
        if is_delete and KEY_ONLY not in view.stale:
            _include_key_writes(claims)
        for name, sides in self._stored_sides(row, view):
            claim = claims.get(name) or self._claim(row, heads, name, [])
            claims[name] = replace(claim, others=claim.others | sides)
        self._add_parents(claims, row, heads, change, seen)
        return claims

    def _add_parents(
        self,
        claims: dict[str | None, Claim],
        row: _Row,
        heads: RowHeads,
        change: LocalChange,
        seen: Mapping[str | None, list[Write]],
    ) -> None:
        """In each written column with a merge rule, name the writes that the value came from (`merge/edits.py`)."""
        view = change.view or self._default_view
        for name in view.repeats.keys() & (change.columns or {}).keys():
            claims[name] = replace(claims[name], parents=view.repeats[name], is_write_back=True)
        inserted = [] if row.state.exists else self._inserted_sums(row.table, change)
        for name in row.table.merged_columns.intersection([*(change.columns or ()), *(change.lost or ())]):
            if name in view.undoes and row.state.exists:
                parents = _parents_of_inverse(heads, name, view, seen[name])
                claims[name] = replace(claims[name], parents=parents, undoes=view.undoes[name])
            elif name not in (change.columns or ()):  # a value that has lost is no edit
                continue
            elif view.merges:  # the result of a merge
                values = [each for each in seen[name] if name in each.cells]
                claims[name] = replace(claims[name], parents=latest_edits(values, name), is_write_back=True)
            elif name in view.uncertain or name in inserted:  # a sum that may hold an increment
                claims[name] = replace(claims[name], parents=(UNKNOWN_WRITE,))
            elif row.state.exists and (view.edits is None or name in view.edits):  # a user's edit
                claims[name] = replace(claims[name], parents=_parents_of_edit(heads, name, view))

    def _stored_sides(self, row: _Row, view: View) -> Iterator[tuple[str, Ranges]]:
        """Yield the column and both writes of each conflict that this change resolves and that is not derived.

        Including both writes in the claim tells the other author's device to close the conflict too.
        """
        for each in filter(None, (conflict_store.get(self._tx, each) for each in view.settles)):
            if not each.derived and each.key_bytes == row.key:
                ours, theirs = (Ranges.up_to(side.rank, reading_of(side.rank)) for side in (each.ours, each.theirs))
                yield claimed_column(row.table, each), ours | theirs

    def _heads(self, row: _Row, columns: Iterable[str], stale: Mapping[str, object], *, whole: bool) -> RowHeads:
        """Load a row's heads, and the writes of the `stale` values.

        Read its whole history if asked to, or if a winner in `columns` has no ancestry.
        """
        with suppress(CorruptStateError, EnvelopeError):  # a damaged event must not keep its row from being written
            if not whole:
                reader, ranks = row.reader, row.non_winners or ()
                heads = reader.back_to(row.key, row.state, ranks, stale) if stale else reader.among(row.state, ranks)
                if all(each is None or each.claims is not None for each in map(heads.winner, columns)):
                    return heads
            return row.reader.of_history(row.key, row.state)
        # Reached only after such damage: continue with the row's state alone.
        return row.reader.of_events(row.state, ())

    def _seen_in_conflicts(
        self, row: _Row, heads: RowHeads, view: View, replaced: Sequence[str | None]
    ) -> dict[str | None, list[Write]]:
        """Return the losing heads of the conflicts that a write ends, by column.

        It ends those that its view names. It also ends those in the `replaced` columns, or about the whole row, that
        were dismissed on this device. Its author may not know of any other (protocol §27.3).
        """
        clashes = heads.clashes(row.table.listed_columns)
        seen = dict[str | None, list[Write]]()
        stored = conflict_store.derived(self._tx, row.table.no, row.key) if clashes else []
        dismissed = {each.id for each in stored if each.is_dismissed}
        for clash in clashes:
            conflict_id = id_of(row.entry, row.key, clash)
            is_touched = clash.column in (None, *replaced)
            is_named = conflict_id in view.settles or conflict_id in view.merges
            if not (is_named or (is_touched and conflict_id in dismissed)):
                continue
            # Include each side of the conflict, and the other losers that it stands for, such as equal values.
            for column, head in clash.heads.items():
                losers = (each for each in heads.heads(column) if each is not heads.winner(column))
                seen.setdefault(column, []).extend(
                    each for each in losers if each is head or each.adds_nothing_to(head, column)
                )
        return seen

    def _claim(self, row: _Row, heads: RowHeads, column: str | None, seen: Sequence[Write]) -> Claim:
        """Express the writes that were `seen` in a column, and all that they include, as ranges of clocks."""
        included = reduce(or_, (each.included(column) for each in seen), NOTHING)
        # A write without ancestry implicitly includes all earlier ones. List those, for a device that lacks that write.
        last_without_ancestry = max((each.rank for each in seen if each.claims is None), default=b"")
        if last_without_ancestry:
            for rank in {*(row.non_winners or ()), *(each.rank for each in heads.writes)}:
                if rank <= last_without_ancestry and (start := self._periods.start(rank)) is not None:
                    included |= Ranges.up_to(rank, start)
        site = self._context.site
        # Normally a write includes all of this site's in the period. But one of those may have lost a conflict that the
        # author has not seen. The range must then begin above it, or this write would end that conflict.
        unseen = (each.included(column) for each in heads.heads(column) if each.rank not in included)
        last_unseen = max((each.last_of(site) for each in unseen), default=0)
        own_after = max(self._start, included.start_of_range(site, last_unseen))
        return Claim(own_after, included.until(own_after, site))


def _is_only_deliberate(change: LocalChange) -> bool:
    """Return whether a change is an upsert whose view is `CURRENT`, except that some columns are deliberate."""
    return bool(change.columns) and change.view is not None and replace(change.view, deliberate=()) == CURRENT


def _seen_writes(heads: RowHeads, column: str | None, view: View) -> list[Write]:
    """Return the writes that the author of a change has seen in a column."""
    if column is None:  # a delete's claim for the columns that it does not name
        return heads.heads(None)
    winner = heads.winner(column)
    if column in view.stale:  # the author saw an outdated value, or saw the row as deleted
        shown = view.stale[column]
        if shown is WINNER:
            return [winner] if winner else []
        if shown is DELETED:
            return [each for each in heads.heads(column) if each.kind is Kind.DELETE]
        replaced = (each for each in heads.history(column) if each is not winner)
        return [each for each in replaced if each.is_version(column, shown)][:1]
    if winner is None:  # the cell shows null: a lost value can arrive before the write that it lost to
        return [each for each in heads.heads(column) if each.cells.get(column) is None]
    # Seeing the winner also covers concurrent writes that add nothing to it, such as those of the same value.
    equivalent = [each for each in heads.heads(column) if each is not winner and each.adds_nothing_to(winner, column)]
    return [winner, *equivalent]


def _parents_of_edit(heads: RowHeads, column: str, view: View) -> tuple[bytes, ...] | None:
    """Return the clock of the write whose value the author edited, as the parent for a three-way merge.

    Return () if the author saw an empty cell, and None if it saw an outdated state whose upsert cannot be found.
    """
    shown = next(iter(_seen_writes(heads, column, view)), None)
    if shown is not None and shown.kind is Kind.UPSERT:
        return (shown.rank[:CLOCK_BYTES],)
    return () if view.stale.get(column) is None else None


def _parents_of_inverse(heads: RowHeads, column: str, view: View, seen: Sequence[Write]) -> tuple[bytes, ...]:
    """Return the clock of the write that an inverse changes, followed in a decision by those of the other heads."""
    winner = heads.winner(column)
    if winner is None or winner.kind is not Kind.UPSERT:
        return ()
    # A write that is undone may be revoked too, and leave the log. An equal one serves as well.
    equal = (each for each in _seen_writes(heads, column, view) if each.agrees_with(winner, column))
    changed = next(
        (each for each in equal if each.kind is Kind.UPSERT and each.rank not in view.undoes[column]), winner
    )
    losers = (each for each in seen if each.kind is Kind.UPSERT and not each.adds_nothing_to(winner, column))
    parents = [changed, *(each for each in losers if each is not winner)] if column in view.deliberate else [changed]
    return tuple(dict.fromkeys(each.rank[:CLOCK_BYTES] for each in parents))


def _include_key_writes(claims: dict[str | None, Claim]) -> None:
    """Make a delete include the upserts without columns that precede a write which it has seen by the same author.

    They have no cell to win, so compaction may have dropped them here.
    """
    claim = claims.get(KEY_ONLY, claims[None])
    others = reduce(or_, (each.others for each in claims.values()))
    if others != claim.others:
        claims[KEY_ONLY] = replace(claim, others=others)


def _include_earlier(claims: dict[str | None, Claim], earlier: _EarlierChanges) -> None:
    """Extend a change's claims by the same transaction's earlier changes to its row, which the store may still lack."""
    for column, claim in claims.items():
        before = earlier.claims.get(column, earlier.claims.get(None))
        if before is None:
            continue
        if earlier.is_deleted:  # this change inserts the row again, so it edits no known value
            parents = claim.parents if claim.parents == (UNKNOWN_WRITE,) else None
        else:  # an edit starts from the earlier change, whose clock is not known yet
            parents = None if claim.parents is None else (PREVIOUS_WRITE,)
        claims[column] = Claim(min(before.own_after, claim.own_after), before.others | claim.others, parents)


def _without_common_names(claims: Claims, written: Mapping[str, object]) -> Claims:
    """Shorten an upsert's claims: the first column's becomes the general one, and equal ones are left out.

    A claim about a column that is not written stays, because it is there to end a conflict.
    """
    common = claims[min(written)]
    return {None: common, **{name: each for name, each in claims.items() if each != common or name not in written}}
