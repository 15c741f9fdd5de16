"""Fetch the last values of deleted rows that a conflict may bring back (protocol §28).

A device may compact a deleted row's values and only then learn of a concurrent edit. Choosing that edit must restore
the whole row, so the device asks the members. `wanted` lists the rows to ask for, `answer` runs on the member, and
`store_untrusted` logs the reply. The events are older than the delete, so logging them cannot change the row.

The asking ends when the row is *whole*: a member has said that its answer is complete, or every active member is among
the *sources* that have contributed, so that nothing more can be found. `deleted_row_exchange.py` does the networking.
"""

from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from meshnode.engine.apply.commit import commit_events
from meshnode.engine.apply.forked_writes import keep_hidden_values
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.core.context import Context
from meshnode.engine.core.signature_verification import VerifiedEvent, verify_untrusted
from meshnode.engine.delivery.peer_filter import TableFilter
from meshnode.limits import BATCH_BYTES, BATCH_EVENTS
from meshnode.mesh.retention.needed_events import NeededEvents
from meshnode.model.event import Event
from meshnode.model.formatting import key_text
from meshnode.model.tokens import without_internal
from meshnode.model.verdict import Verdict
from meshnode.store.delivery import policies
from meshnode.store.log import event_log, relay_positions
from meshnode.store.log.history_gaps import LogSums
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry, TableNumbers
from meshnode.store.sqlite.u64 import to_sql
from meshnode.store.tables import deleted_values, row_states, whole_rows
from meshnode.store.tables.conflict_needs import ConflictNeeds
from meshnode.store.tables.deleted_values import DeletedValues, FetchedRow
from meshnode.store.tables.eligibility import open_replicated_table
from meshnode.wire.frames import DeletedRow, LastValues, Stage


class _Table(NamedTuple):
    no: int
    entry: TableEntry
    columns: Collection[str]  # without the internal ones, which most rows never have
    values: DeletedValues


class DeletedRows:
    def __init__(self, tx: Tx) -> None:
        self._tx = tx
        self._numbers = TableNumbers()
        self._tables: dict[tuple[str, str], _Table | None] = {}

    def wanted(self) -> list[DeletedRow]:
        """Return the rows that a conflict may bring back, and whose last values may not all be here."""
        rows = []
        for table_no, key in sorted(ConflictNeeds(self._tx).restorable_rows()):
            entry = self._numbers.numbered(self._tx, table_no)
            state = row_states.get(self._tx, table_no, key)
            if state is not None and state.tombstone is not None:
                # The rank of the delete both identifies it and bounds the events to ask for.
                rows.append(DeletedRow(entry.schema, entry.name, key, state.tombstone, state.tombstone))
        return self.lacking(rows)

    def unasked(self) -> list[DeletedRow]:
        """Return the wanted rows for which no member has answered yet."""
        return [row for row in self.wanted() if deleted_values.read_fetched(self._tx, row.tombstone) is None]

    def lacking(self, rows: Sequence[DeletedRow]) -> list[DeletedRow]:
        lacking = []
        for row in rows:
            table = self._table(row)
            if table is not None and not self._is_whole(table, row):
                lacking.append(row._replace(below=row.tombstone))  # ask for all events before the delete
        return lacking

    def answer(self, rows: Sequence[DeletedRow], may_send: TableFilter) -> Iterator[LastValues]:
        """Yield the answers for as many of the rows as fit in a frame."""
        size = count = 0
        for row in rows:
            table = self._table(row)
            sent: list[bytes] = []
            events = self._last_events(table, row) if table else []
            if table is None or not all(_may_send(may_send, table, each) for each in events):
                yield LastValues()  # empty: the row is not deleted alike here, or may not be sent
                continue
            # An earlier answer has covered the events from `row.below` up.
            for event in (each for each in events if each.rank < row.below):
                if size >= BATCH_BYTES or count == BATCH_EVENTS:
                    if sent:
                        yield LastValues(tuple(sent), more=True)
                    return
                sent.append(event.data)
                size, count = size + len(event.data), count + 1
            yield LastValues(
                tuple(sent),
                more=False,
                whole=self._is_whole(table, row),
                sources=tuple(sorted(self._sources(table, row))),
            )

    def store_untrusted(self, context: Context, peer: bytes, row: DeletedRow, answer: LastValues) -> DeletedRow | None:
        """Log a member's events of a row, and record what it says about them. Return what is left to ask it for."""
        if (table := self._table(row)) is None:
            return None  # the table or the row's last delete has changed since the request
        checked = verify_untrusted(answer.events, context.snapshot)
        events = {
            each.event.rank: each for each in checked if isinstance(each, VerifiedEvent) and _was_requested(row, each)
        }
        log_end = context.next_position
        # An answer with an invalid, repeated or unrequested event does not count as stored.
        is_stored = self._append_to_log(context, peer, table, list(events.values())) and len(events) == len(checked)
        is_final = is_stored and not answer.more
        self._record_progress(context, table, row, answer, is_final=is_final, log_grew=context.next_position != log_end)
        # Events come newest first, so the next request continues below the oldest one.
        return row._replace(below=min(events)) if is_stored and answer.more and events else None

    def _record_progress(
        self, context: Context, table: _Table, row: DeletedRow, answer: LastValues, *, is_final: bool, log_grew: bool
    ) -> None:
        """Record a row's sources and whether it is whole. An answer's claims count once all its events are stored."""
        members = {each.site for each in context.membership.members() if each.cutoff is None}
        sources = members & {*self._sources(table, row), *(answer.sources if is_final else ())}
        last = self._last_events(table, row)
        before = deleted_values.read_fetched(self._tx, row.tombstone) or FetchedRow()
        logged = (event for _, event in event_log.of_row(self._tx, table.no, row.key, annotations=True))
        # Leave out deletes (`columns` is None) and annotations without values. An annotation with values, as from
        # a restored file, may be all that is left of the row.
        writes = [each for each in logged if each.columns or not (each.columns is None or each.is_annotation)]
        # The values are complete if a member knows that they are, or if every member has contributed.
        whole = bool(writes) and (before.whole or (is_final and answer.whole) or sources == members)
        if whole and not before.whole:
            self._warn_if_partial(context, table, row, writes)
        # Flag a row that has gained only some of its writes, or they could be mistaken for all of them.
        doubtful = not whole and (before.doubtful or log_grew)
        record = FetchedRow(tuple(each.rank for each in last), whole, tuple(sorted(sources)), doubtful)
        if record != before:
            deleted_values.write_fetched(self._tx, row.tombstone, record)

    def _append_to_log(self, context: Context, peer: bytes, table: _Table, events: Sequence[VerifiedEvent]) -> bool:
        """Add events to the log, and return whether it has them all now."""
        tx, first = self._tx, context.next_position
        results = commit_events(
            context, tx, events, author_stream=False, scope=context.policy.scope, peer=peer, stage=Stage.HISTORY
        )
        for each, result in zip(events, results, strict=True):
            # An event from evicted history is normally dropped. This one predates the delete and cannot change the row,
            # so it is safe to log directly.
            if result.verdict is Verdict.BELOW_HORIZON:
                position = context.counters.allocate_position()
                site_no = context.sites.number(tx, each.event.site)
                event_log.append(tx, [(position, site_no, table.no, event_log.APPLIED, each.event)])
                # Bypassing the ingest pipeline also skips its cache of each author's newest clock.
                context.newest.observe(site_no, max(each.event.hlc, context.newest.get(tx, site_no) or each.event.hlc))
        # Record that these events bypassed their authors' streams, whose state cannot reveal their loss in a restore.
        relay_positions.record(tx, first, stream_of=None)
        # Some may be our own events, lost in a restore. Keep their values if later writes overwrote them unseen.
        keep_hidden_values(context, tx, first)
        return all(each.verdict in (Verdict.APPLIED, Verdict.DUPLICATE, Verdict.BELOW_HORIZON) for each in results)

    def _table(self, row: DeletedRow) -> _Table | None:
        """Return a row's table, if that replicates and the row has the same last delete here."""
        if (name := (row.schema, row.table)) not in self._tables:
            self._tables[name] = self._open(self._numbers.entry(self._tx, *name))
        table = self._tables[name]
        state = row_states.get(self._tx, table.no, row.key) if table else None
        return table if state is not None and state.tombstone == row.tombstone else None

    def _open(self, entry: TableEntry) -> _Table | None:
        """Open a table, or return None if it does not replicate here or its SQL definition is unusable."""
        if not (entry.registered and policies.read(self._tx).takes(entry.schema, entry.name, entry.table_class)):
            return None
        table = open_replicated_table(self._tx, entry)
        if isinstance(table, str):
            return None
        return _Table(table.no, entry, without_internal(table.columns), DeletedValues(self._tx, entry, LogSums()))

    def _last_events(self, table: _Table, row: DeletedRow) -> list[Event]:
        """Return the events below the delete that restoring the row reads, newest first."""
        needed = NeededEvents(restorable=True)
        events = reversed(event_log.of_row(self._tx, table.no, row.key))
        return [event for _, event in events if event.rank < row.tombstone and needed.needs(event)]

    def _is_whole(self, table: _Table, row: DeletedRow) -> bool:
        """Return whether the log is known to hold all the values that a row had when it was deleted."""
        cells = whole_rows.undeleted(event for _, event in event_log.of_row(self._tx, table.no, row.key))
        return table.values.are_known(row.key, row.tombstone, lacks_columns=not cells.keys() >= set(table.columns))

    def _sources(self, table: _Table, row: DeletedRow) -> set[bytes]:
        """Return the members whose events of the row are here. One that may have erased its values is left out."""
        record = deleted_values.read_fetched(self._tx, row.tombstone) or FetchedRow()
        sources = set(record.sources)
        if not table.values.may_have_erased(row.key):
            sources.add(meta.read_bytes(self._tx, meta.SITE))
        return sources

    def _warn_if_partial(self, context: Context, table: _Table, row: DeletedRow, writes: Sequence[Event]) -> None:
        """Record a notice if a deleted row's earlier values are lost.

        `writes` are the row's logged writes. The values are lost if each write follows the delete or conflicts with it.
        """
        tx = self._tx
        # A conflict without a column is between a write and a delete.
        where = "table_no = ? AND key = ? AND column_name IS NULL AND detail IS NULL"
        edits = {side.rank for each in conflict_store.select(tx, where, table.no, row.key) for side in each.sides}
        if all(each.rank > row.tombstone or each.rank in edits for each in writes):
            text = f"no device has the earlier values of deleted row {key_text(writes[0].key)}, so they cannot return"
            context.record_notice(tx, "partial", None, text, table=table.entry.text)


def _may_send(allowed: TableFilter, table: _Table, event: Event) -> bool:
    return allowed(table.no, to_sql(event.hlc.physical)) and not allowed.earlier_deletes.erases(table.no, event)


def _was_requested(row: DeletedRow, verified: VerifiedEvent) -> bool:
    event = verified.event
    return (event.schema, event.table, event.key_bytes) == (row.schema, row.table, row.key) and event.rank < row.below
