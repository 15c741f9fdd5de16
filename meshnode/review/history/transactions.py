"""Find the transactions in the log.

A transaction is a run of one device's events, in the order of its clock. They have one changeset mark, or no mark and
one table and millisecond, as the rows of an imported batch do. Its id is the start of its first event's, and so is the
same on every device.

Another application's file does not record its commits, and all that was written while the node could not read it
becomes one changeset. Its events keep their times, so it is split wherever the application paused.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from heapq import merge
from itertools import groupby, pairwise, takewhile
from typing import Final, NamedTuple

from meshnode.errors import ErrorText, NotFoundError
from meshnode.model.changeset import mark_of
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.event import Event
from meshnode.model.formatting import quoted
from meshnode.model.hlc import LAST, Hlc, Rank, Span, hlc_of_rank
from meshnode.model.problems import Problem, Remedy
from meshnode.store.log import event_log
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import known_sites
from meshnode.store.sqlite.stored_events import id_prefix
from meshnode.store.sqlite.u64 import from_sql, to_sql
from meshnode.store.tables.pending_rows import RowId

ID_DIGITS: Final = 12
_PAGE: Final = 512
_PAUSE_MS: Final = 1000


class _LogEntry(NamedTuple):
    """What the log says about an event without reading it."""

    hlc: Hlc
    site: bytes
    position: int
    table_no: int
    id_prefix: int

    @property
    def run(self) -> object:
        return run_key(self.site, self.hlc, self.table_no)


def run_key(site: bytes, hlc: Hlc, table_no: int) -> object:
    """Return a value that the events of one transaction have in common. Others rarely share it."""
    mark = mark_of(site, hlc)
    return (site, hlc.physical, table_no) if mark is None else mark.changeset


def continues_to(tx: Tx, site: bytes, run: object, start_ms: int, end_ms: int) -> bool:
    """Return whether the transaction of a run's events at `start_ms` includes its later ones at `end_ms`."""
    if end_ms - start_ms <= _PAUSE_MS:
        return True
    following = takewhile(lambda each: each.run == run, _walk(tx, site, Hlc(start_ms + 1, 0), backward=False))
    while end_ms - start_ms > _PAUSE_MS:
        entry = next(following, None)
        if entry is None or entry.hlc.physical - start_ms > _PAUSE_MS:
            return False
        start_ms = entry.hlc.physical
    return True


class LoggedTransaction:
    """Those events of one transaction that are in the log."""

    def __init__(self, entries: list[_LogEntry], *, is_partial: bool) -> None:
        self._entries = entries
        self.is_partial = is_partial  # some events of its changeset have not arrived, or have left the log
        first, last = self._entries[0], self._entries[-1]
        self.id = first.id_prefix.to_bytes(8, "big", signed=True).hex()[:ID_DIGITS]
        self.site, self.start, self.end = first.site, first.hlc, last.hlc
        self.table_nos = list(dict.fromkeys(each.table_no for each in self._entries))

    def has_rank(self, rank: Rank) -> bool:
        return rank[SITE_OF_RANK] == self.site and self.start <= hlc_of_rank(rank) <= self.end

    def rows(self, tx: Tx, table_no: int) -> Iterator[bytes]:
        """Yield the encoded key of each row that it wrote in a table."""
        seen = set()
        for event in self.events(tx, table_no):
            if event.key_bytes not in seen:
                seen.add(event.key_bytes)
                yield event.key_bytes

    def count_rows(self, tx: Tx, table_no: int) -> int:
        """Count what `rows` yields."""
        return len(event_log.written_keys(tx, [each.position for each in self._entries if each.table_no == table_no]))

    def events(self, tx: Tx, table_no: int) -> Iterator[Event]:
        """Yield its writes to a table, oldest first."""
        for entry in (each for each in self._entries if each.table_no == table_no):
            event = event_log.read_row(tx, entry.position)
            if event is not None and not event.is_annotation:  # an annotation only records ancestry
                yield event


class JoinedTransactions(LoggedTransaction):
    """Several transactions of one site that are undone as one. Other events may lie between them."""

    def __init__(self, parts: Sequence[list[_LogEntry]]) -> None:
        super().__init__([entry for part in parts for entry in part], is_partial=False)
        self._clocks = {each.hlc for each in self._entries}

    def has_rank(self, rank: Rank) -> bool:
        return super().has_rank(rank) and hlc_of_rank(rank) in self._clocks


def is_id(text: str) -> bool:
    return re.fullmatch(f"[0-9a-f]{{{ID_DIGITS},64}}", text) is not None


def find(tx: Tx, transaction_id: str) -> LoggedTransaction:
    """Return the transaction with an id, or with an event of that id. The log is searched from its end."""
    if isinstance(transaction_id, str) and is_id(transaction_id):
        # An id may be abbreviated, so search from its lowest to its highest completion.
        bounds = [id_prefix(bytes.fromhex(transaction_id.ljust(64, digit))) for digit in "0f"]
        for entry in _entries(tx, "id_prefix BETWEEN ? AND ? ORDER BY position DESC LIMIT 1", *bounds):
            return next(each for each in _split_at_pauses(_run_of(tx, entry)) if each.end >= entry.hlc)
    text = f"this device has no transaction {quoted(str(transaction_id))}"
    raise NotFoundError(Problem("no-transaction", text, Remedy("history", "", "lists them")))


def rows_written_with(tx: Tx, site: bytes, hlc: Hlc, table_nos: Collection[int]) -> set[RowId]:
    """Return the rows of some tables that were written in the same run as an event."""
    own = _entries(tx, "site = ? AND physical = ? AND logical = ?", site, *map(to_sql, hlc))
    parts = (each for entry in own for each in _split_at_pauses(_run_of(tx, entry)))
    return {RowId(no, key) for part in parts for no in table_nos for key in part.rows(tx, no)}


def in_spans(tx: Tx, site: bytes, spans: Sequence[Span]) -> LoggedTransaction:
    """Return a site's events in some spans as one transaction. Raises NotFoundError if some have left the log."""
    parts = [_in_span(tx, site, each) for each in spans]
    return JoinedTransactions(parts) if len(parts) > 1 else LoggedTransaction(parts[0], is_partial=False)


def _in_span(tx: Tx, site: bytes, span: Span) -> list[_LogEntry]:
    entries = list(takewhile(lambda each: each.hlc <= span[1], _walk(tx, site, span[0], backward=False)))
    if not entries or _split_at_pauses(entries)[0].is_partial:
        raise NotFoundError(
            "the last change cannot be undone, because it has left the history", text=ErrorText.NOTHING_TO_UNDO
        )
    return entries


def newest_first(tx: Tx, before: LoggedTransaction | None) -> Iterator[LoggedTransaction]:
    """Yield all devices' transactions, or only those that ended earlier than `before`."""

    def of_site(site: bytes) -> Iterator[LoggedTransaction]:
        entries = _walk(tx, site, LAST if before is None else Hlc(before.end.physical + 1, 0), backward=True)
        for at, (_, run) in enumerate(groupby(entries, lambda each: each.run)):
            may_be_cut_off = at == 0 and before is not None  # the walk may have begun in the middle of a run
            found = _split_at_pauses(_run_of(tx, next(run)) if may_be_cut_off else run)
            yield from (each for each in reversed(found) if before is None or _sort_key(each) < _sort_key(before))

    return merge(*map(of_site, known_sites(tx)), key=_sort_key, reverse=True)


def _sort_key(transaction: LoggedTransaction) -> tuple[Hlc, bytes]:
    return transaction.end, transaction.site


def _split_at_pauses(run: Iterable[_LogEntry]) -> list[LoggedTransaction]:
    entries = sorted(run)
    mark = mark_of(entries[-1].site, entries[-1].hlc)
    # The log lacks part of the changeset if the final event is not marked as last, or too few come before it.
    is_partial = mark is not None and not (mark.last and mark.place + 1 == len(entries))
    parts = [entries[:1]]
    for earlier, entry in pairwise(entries):
        if entry.hlc.physical - earlier.hlc.physical > _PAUSE_MS:
            parts.append([])
        parts[-1].append(entry)
    return [LoggedTransaction(each, is_partial=is_partial) for each in parts]


def _run_of(tx: Tx, entry: _LogEntry) -> list[_LogEntry]:
    """Return an event together with its neighbours on both sides that belong to the same run."""
    entries, wanted = [entry], entry.run
    for backward in (True, False):
        entries += takewhile(lambda each: each.run == wanted, _walk(tx, entry.site, entry.hlc, backward=backward))
    return entries


def _walk(tx: Tx, site: bytes, hlc: Hlc, *, backward: bool) -> Iterator[_LogEntry]:
    """Yield a site's events beyond a clock reading, nearest first."""
    beyond, order = ("<", "DESC") if backward else (">", "ASC")
    clause = (
        f"site = ? AND (physical, logical) {beyond} (?, ?) ORDER BY physical {order}, logical {order} LIMIT {_PAGE}"
    )
    while page := _entries(tx, clause, site, *map(to_sql, hlc)):
        yield from page
        hlc = page[-1].hlc


def _entries(tx: Tx, clause: str, *values: object) -> list[_LogEntry]:
    found = tx.execute(
        "SELECT physical, logical, site, position, table_no, id_prefix"  # noqa: S608  # constant SQL
        f" FROM meshnode_log JOIN meshnode_sites ON no = site_no WHERE {clause}",
        values,
    )
    return [_LogEntry(Hlc(from_sql(physical), from_sql(logical)), *rest) for physical, logical, *rest in found]
