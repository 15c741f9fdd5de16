"""Work out the choice "Count both" for the conflicts over one number (`merge/counts.py`)."""

from contextlib import suppress
from itertools import combinations
from typing import Final

from meshnode.errors import CorruptStateError, EnvelopeError
from meshnode.merge.counts import CountedCell, is_number
from meshnode.merge.heads import Kind, Write
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.event import Cell
from meshnode.model.hlc import Rank, hlc_of_rank
from meshnode.review.conflicts.causes import Causes, Group
from meshnode.review.conflicts.conflict_queries import open_row
from meshnode.store.log import event_log
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import SiteNumbers
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.row_heads import LoggedCounts

_TOGETHER_MS: Final = 10  # between the writes of one statement
_MOST_EVENTS: Final = 1_000  # read for one card


def counted_value(causes: Causes, group: Group) -> Cell:
    """Return the cell's current number plus the changes that have lost, or None if the log does not tell them."""
    tx, column = causes.tx, group.lead.column
    if column is None or not all(each.derived and is_number(each.ours.value) for each in group.entries):
        return None
    with suppress(CorruptStateError, EnvelopeError):  # a damaged event must not hide the other choices
        if (opened := open_row(tx, group.row)) is None:
            return None
        _, table, state, reader = opened
        counts = LoggedCounts(reader, group.row.key, state)
        cell, winner = counts.cell(column), counts.history.winner(column)
        if cell is None or counts.is_flag(cell) or winner is None or winner.kind is not Kind.UPSERT:
            return None
        listed = {side.rank for each in group.entries for side in each.sides}
        losers = [each for each in counts.history.heads(column) if each.rank in listed and each is not winner]
        if not losers:
            return None
        is_merged = table.has_token and not all(cell.share_value(winner, each) for each in losers)
        if is_merged and cell.is_total and _may_replace_row(tx, table.no, counts.history.writes[-1].rank):
            return None
        if cell.is_total and not _has_separate_rows(causes, table.no, cell, [winner, *losers]):
            return None
        return cell.total([winner, *losers])
    return None


def _has_separate_rows(causes: Causes, table_no: int, cell: CountedCell, heads: list[Write]) -> bool:
    """Return whether each side has changed other rows behind a total, and none of those is hidden."""

    def rows_behind(head: Write, other: Write) -> set[RowId]:
        return causes.rows_behind.of(table_no, cell.writes_apart(head, other))

    pairs = ((rows_behind(one, other), rows_behind(other, one)) for one, other in combinations(heads, 2))
    hidden = causes.hidden_rows
    return all(ours.isdisjoint(theirs) and hidden.isdisjoint(ours | theirs) for ours, theirs in pairs)


def _may_replace_row(tx: Tx, table_no: int, insert: Rank) -> bool:
    """Return whether an insert came with a delete in its table.

    REPLACE gives a row a new id, so its total may start from that of the deleted row, and not from zero.
    """
    site_no, at_ms = SiteNumbers().find(tx, insert[SITE_OF_RANK]), hlc_of_rank(insert).physical
    nearby = event_log.written_between(tx, site_no or 0, at_ms - _TOGETHER_MS, at_ms + _TOGETHER_MS, _MOST_EVENTS)
    events = (event_log.read_row(tx, position) for position, no in nearby if no == table_no)
    return len(nearby) == _MOST_EVENTS or any(each and each.columns is None for each in events)
