"""List the recent transactions, each with its first rows and what it did to them."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from heapq import merge
from itertools import islice
from operator import attrgetter
from typing import Final

from meshnode.api.views.history import ROWS_COUNTED, ActivityPage, ChangedRow, TransactionView
from meshnode.features.history import transactions
from meshnode.features.history.completeness import file_warnings
from meshnode.features.history.merged_cells import MergedCells
from meshnode.features.history.table_history import TableHistory, usable_tables
from meshnode.features.history.transactions import LoggedTransaction
from meshnode.features.whole_files.history import version_views
from meshnode.merge.rows import RowMerge
from meshnode.model.conflict import same_value
from meshnode.model.hlc import Rank
from meshnode.model.membership import Membership
from meshnode.model.row_names import row_name
from meshnode.model.site import site_text
from meshnode.model.tokens import is_internal, without_internal
from meshnode.runtime.site_lookup import named_sites
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.queries import key_of

_ROWS_LISTED: Final = 5


def activity(tx: Tx, membership: Membership, table: str | None, before: str | None, limit: int) -> ActivityPage:
    """Return a page of the transactions and the versions of whole files, or of those in one table, newest first."""
    only = None if table is None else TableHistory(tx, table, membership).table
    table_nos = {no for no in usable_tables(tx) if only is None or no == only.no}
    versions = [each for each in version_views(tx, membership) if only is None or only.text in each.tables]
    last_version = next((each for each in versions if each.id == before), None)
    last = None if before is None or last_version else transactions.find(tx, before)
    found = transactions.newest_first(tx, last) if table_nos else iter(())
    # Of a version and a transaction with the same time, the version is listed first.
    if last_version is not None:
        versions = versions[versions.index(last_version) + 1 :]
        found = (each for each in found if each.end.physical <= last_version.time_ms)
    elif last is not None:
        versions = [each for each in versions if each.time_ms < last.end.physical]
    found = (each for each in found if not table_nos.isdisjoint(each.table_nos))
    views = filter(None, map(_Describer(tx, membership).view, found))
    page = list(islice(merge(versions, views, key=attrgetter("time_ms"), reverse=True), limit + 1))
    return ActivityPage(transactions=page[:limit], more=len(page) > limit, warnings=file_warnings(tx, table_nos))


class _Describer:
    def __init__(self, tx: Tx, membership: Membership) -> None:
        self._tx = tx
        self._tables = usable_tables(tx)
        self._names = {each.site: each.name for each in named_sites(tx, membership.members())}
        self._history = cache(lambda table_no: TableHistory(tx, self._tables[table_no], membership))
        self._merged = cache(lambda table_no: MergedCells(self._history(table_no)))
        self._earliest: dict[RowId, tuple[Rank, RowMerge]] = {}  # the last result of `_row_before`, with its rank

    def view(self, transaction: LoggedTransaction) -> TransactionView | None:
        """Describe a transaction, unless it is held or revoked, or wrote only internal cells or merge results."""
        table_nos = [no for no in transaction.table_nos if no in self._tables]
        rows = ((no, key) for no in table_nos for key in transaction.rows(self._tx, no))
        listed = list(islice((each for row in rows for each in self._changed_row(transaction, *row)), _ROWS_LISTED))
        if not listed:
            return None
        return TransactionView(
            id=transaction.id,
            time_ms=transaction.end.physical,
            site=site_text(transaction.site),
            name=self._names.get(transaction.site, ""),
            tables=[self._tables[no] for no in table_nos],
            rows=listed,
            # `rows` continues after the listed ones. The rest are only counted, up to a limit.
            count=len(listed) + sum(1 for _ in islice(rows, ROWS_COUNTED - len(listed))),
        )

    def _changed_row(self, transaction: LoggedTransaction, table_no: int, key: bytes) -> Iterator[ChangedRow]:
        """Yield what a transaction did to a row, or nothing if it wrote only merge results or internal cells."""
        history = self._history(table_no)
        in_transaction = history.events_in(key, transaction)
        if all(map(self._merged(table_no).is_write_back, in_transaction)):
            return
        before = self._row_before(history, key, in_transaction[0].rank)
        after = RowMerge(before.state.copy())
        after.values.update(before.values)
        history.replay(after, in_transaction)
        last_delete = before.state.tombstone
        columns = [name for name in history.table.columns if not is_internal(name)]
        written = [name for name in columns if before.state.columns.get(name) != after.state.columns.get(name)]
        changed = [name for name in written if not same_value(before.values.get(name), after.values.get(name))]
        # An incomplete row is what an offline edit brings back of a deleted one, so that write counts as an update.
        if not after.state.exists:
            action = "delete"
        elif not before.state.exists and not history.whole_rows.is_incomplete(key, after.state):
            # Without the earlier events, the first one that is left of a row looks like its insert.
            is_known_start = last_delete or history.completeness.is_gap_free(-1, in_transaction[0].hlc.physical)
            action = "insert" if is_known_start else "update"
        elif written:
            action = "update"
        else:
            return  # only internal cells were written
        # The label uses earlier values too, so that a deleted row still has a name.
        deleted = history.row_before(key, last_delete, columns).values if last_delete and not before.values else {}
        known = deleted | before.values | after.values
        plain_key = without_internal(key_of(key))
        yield ChangedRow(
            table=history.table.text,
            key=plain_key,
            label=row_name(plain_key, {name: known[name] for name in columns if name in known}),
            action=action,
            # An update that only rewrote the same values lists those columns instead.
            columns=(changed or written) if action == "update" else [],
        )

    def _row_before(self, history: TableHistory, key: bytes, rank: Rank) -> RowMerge:
        """Return a whole row as it was before an event. Only the cells that changed since are looked up in the log."""
        row_id = history.table.no, key
        later_rank, later = self._earliest.get(row_id, (b"", None))
        if later is None or later_rank < rank:
            later = RowMerge(history.state(key))
            if history.table.resolves(key_of(key)):
                later.values.update(history.current(key_of(key), later.state))
        ranks = later.state.columns
        unchanged = {name: value for name, value in later.values.items() if ranks[name] < rank}
        was_deleted_since = (later.state.tombstone or b"") >= rank
        row = history.row_before(key, rank, (history.table.columns if was_deleted_since else ranks).keys() - unchanged)
        if later.state.tombstone is not None and not was_deleted_since:
            row.delete(later.state.tombstone)
        for name, value in unchanged.items():
            row.upsert(ranks[name], {name: value})
        self._earliest[row_id] = rank, row
        return row
