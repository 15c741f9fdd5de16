"""Collect the writes that still decide a device's rows, and sign them again for its new mesh (protocol §10.5).

The tables keep their values and the change feed gets no entries: only the ranks in the row states change.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import chain, groupby
from operator import itemgetter
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from meshnode.codec import cbor
from meshnode.codec.encoders import msgpack_encoder
from meshnode.engine.apply.rebuild import key_values
from meshnode.engine.apply.rematerialize import Rematerializer
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.derivation import Derivation
from meshnode.engine.core.context import Context
from meshnode.errors import MembershipError
from meshnode.limits import BATCH_BYTES, BATCH_EVENTS
from meshnode.merge.rows import RowState
from meshnode.model.blobs import from_extension, to_extension
from meshnode.model.changeset import without_mark
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.event import Event, author_event
from meshnode.model.hlc import ZERO, Hlc, Rank, hlc_of_rank, tick
from meshnode.model.origin_keys import ORIGIN, is_forged
from meshnode.model.schema_records import MergeRule, SchemaBody
from meshnode.recovery.joining import related_meshes
from meshnode.store.blobs import large_values, waiting_rows
from meshnode.store.log import event_log, held, schema_records, watermarks
from meshnode.store.sqlite.database import Tx, UnreadableText
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import row_checksums, row_states
from meshnode.store.tables.renames import with_current_names

Columns = Mapping[str, Any] | None  # None for a delete

_encode = msgpack_encoder(enc_hook=to_extension)
_decode = partial(msgspec.msgpack.decode, ext_hook=from_extension)


class Winner(NamedTuple):
    """An event, reduced to the cells that it still wins."""

    rank: Rank
    table_no: int
    key_bytes: bytes
    columns: Columns
    log_state: int  # applied or held
    replaced_ms: Sequence[int] = ()  # the times of the row's writes that it is or has replaced, if that is known


def collect(context: Context, tx: Tx, advance: Callable[[int], None]) -> int:
    """Copy the winners of all tables to a temporary table, and return their number. `advance` counts events read.

    The winners come from the log or, where events were evicted, from the tables. They are found row by row but signed
    in clock order, and may not fit in memory, hence the temporary tables.
    """
    tx.execute(
        "CREATE TEMP TABLE meshnode_history (table_no, key, rank, position, state, PRIMARY KEY (table_no, key, rank))"
        " WITHOUT ROWID"
    )
    tx.execute("CREATE TEMP TABLE meshnode_winners (rank PRIMARY KEY, table_no, key, columns, state, replaced)")
    tx.executemany(
        "INSERT OR IGNORE INTO temp.meshnode_history VALUES (?, ?, ?, ?, ?)", _logged_events(tx, context.site, advance)
    )
    for entry in context.tables.known(tx):
        # Add the evicted winners, which have no log position. Those that are still logged are already listed.
        number = context.tables.number(tx, entry)
        tx.executemany(
            "INSERT OR IGNORE INTO temp.meshnode_history VALUES (?, ?, ?, NULL, ?)", _state_ranks(tx, number)
        )
        history = tx.execute(
            "SELECT key, rank, position, state FROM temp.meshnode_history WHERE table_no = ?"
            " ORDER BY key DESC, rank DESC",
            (number,),
        )
        table = _TableWinners(context, tx, entry)
        for key_bytes, rows in groupby(history, itemgetter(0)):
            events = [row[1:] for row in rows]
            settled_ms = table.settled_times(key_bytes, events)
            for each in table.of_row(key_bytes, events):
                columns = _encode(each.columns)
                replaced = related_meshes.replaced_times(settled_ms, hlc_of_rank(each.rank).physical)
                values = (each.rank, each.table_no, each.key_bytes, columns, each.log_state, _encode(replaced))
                tx.execute("INSERT INTO temp.meshnode_winners VALUES (?, ?, ?, ?, ?, ?)", values)
    tx.execute("DROP TABLE temp.meshnode_history")
    return int(tx.execute("SELECT count(*) FROM temp.meshnode_winners").fetchone()[0])


def pages(tx: Tx) -> Iterator[list[Winner]]:
    """Yield the collected winners in ascending rank, then drop the temporary table."""
    page: list[Winner] = []
    size = 0
    winners = tx.execute("SELECT * FROM temp.meshnode_winners ORDER BY rank")
    for rank, table_no, key, columns, state, replaced in winners:
        page.append(Winner(rank, table_no, key, _decode(columns), state, _decode(replaced)))
        size += len(key) + len(columns)
        if len(page) == BATCH_EVENTS or size >= BATCH_BYTES:
            yield page
            page, size = [], 0
    if page:
        yield page
    tx.execute("DROP TABLE temp.meshnode_winners")


def _logged_events(tx: Tx, site: bytes, advance: Callable[[int], None]) -> Iterator[tuple[int, bytes, Rank, int, int]]:
    """Yield the table number, key, rank, position and state of each logged event that `site` may sign again."""
    # An UNRESOLVED event has a key that does not fit its table, so it decides no row.
    sql = "SELECT position, table_no, state, event, id_prefix FROM meshnode_log WHERE state <> ?"
    for position, table_no, state, data, prefix in tx.execute(sql, (event_log.UNRESOLVED,)):
        event = event_log.parse(event_log.checked_bytes(tx, position, data, prefix))
        advance(1)
        if ORIGIN in (event.key or ()) and (event.site != site or is_forged(event)):
            continue  # only its origin may sign it (protocol §5.11)
        yield table_no, event.key_bytes, event.rank, position, state


def _state_ranks(tx: Tx, table_no: int) -> Iterator[tuple[int, bytes, Rank, int]]:
    """Yield the ranks in a table's row states, which also name the winning events that were evicted from the log."""
    for key_bytes, state, _ in row_states.scan(tx, table_no):
        yield from ((table_no, key_bytes, rank, event_log.APPLIED) for rank in state.ranks())


class _TableWinners:
    """Selects the winners of one table's rows.

    Every rank of a row's state is a winner. So is the newest value of each column that the table does not accept, or
    of every column if the table is missing, because another device may show it.
    """

    def __init__(self, context: Context, tx: Tx, entry: TableEntry) -> None:
        self._tx = tx
        self._no = context.tables.number(tx, entry)
        self._table = context.destination(tx, entry)
        self._rows = self._table and Rematerializer(context, tx, entry, self._table)

    def of_row(self, key_bytes: bytes, events: Iterable[tuple[Rank, int | None, int]]) -> Iterator[Winner]:
        """Yield the winners among a row's events.

        Each is given as (rank, log position or None if evicted, log state), from the highest rank down.
        """
        state = row_states.get(self._tx, self._no, key_bytes) or RowState()
        in_state = state.ranks()
        overwritten = set[str]()  # the columns that a later event has written
        deleted = False
        is_latest_write = True
        # Writes whose large values have not arrived. The user agreed to drop them (`leave_content`).
        waiting = waiting_rows.ranks(self._tx, self._no, key_bytes)
        for rank, position, log_state in events:
            if (deleted or rank in waiting) and rank not in in_state:
                continue
            columns = self._evicted_cells(key_bytes, state, rank) if position is None else self._logged_cells(position)
            if columns is None:  # a delete
                if state.exists and rank != state.tombstone and log_state == event_log.APPLIED:
                    continue  # `restore_incomplete` undid this delete
                deleted = True
                yield Winner(rank, self._no, key_bytes, None, log_state)
                continue
            # The row's state omits cells that the table cannot take. Of those, the latest write wins.
            won = {
                name: value
                for name, value in columns.items()
                if state.columns.get(name) == rank or not (name in overwritten or self._accepts(name, value))
            }
            overwritten.update(columns)
            # Even without cells, a write may be what makes the row exist. A held row has no state to say so.
            if won or rank in in_state or (is_latest_write and log_state == event_log.HELD):
                yield Winner(rank, self._no, key_bytes, won, log_state)
            is_latest_write = False

    def settled_times(self, key_bytes: bytes, events: Iterable[tuple[Rank, int | None, int]]) -> list[int]:
        """Return the times of a row's events if each has replaced those before it, or else none."""
        if self._table is None:  # no conflicts were looked for
            return []
        if conflict_store.watched(self._tx, self._no, key_bytes) or waiting_rows.ranks(self._tx, self._no, key_bytes):
            return []
        return [hlc_of_rank(rank).physical for rank, _, state in events if state == event_log.APPLIED]

    def _accepts(self, name: str, value: Any) -> bool:
        return self._table is not None and self._table.accepts(name, value)

    def _logged_cells(self, position: int) -> Columns:
        """Return a logged event's cells under the current column names, or None for a delete."""
        event = event_log.read_row(self._tx, position)
        assert event is not None
        if event.is_annotation:
            return {}  # its conflict keeps any value that it carries
        if event.columns is None or self._table is None:
            return event.columns
        return with_current_names(event.columns, self._table.aliases)

    def _evicted_cells(self, key_bytes: bytes, state: RowState, rank: Rank) -> Columns:
        """Read from the table the cells that an evicted event still wins, or return None if it was the delete."""
        if rank == state.tombstone:
            return None
        # There are no cells to read if the table is missing or has another primary key by now.
        key = self._table and key_values(self._table, key_bytes)
        shown = self._rows.shown(key) if self._rows and key else None
        return {
            # An event cannot carry text that is not UTF-8, so that becomes a blob.
            name: bytes(value) if isinstance(value, UnreadableText) else value
            for name, (value, _) in (shown or {}).items()
            if state.columns.get(name) == rank
        }


def sign_winners(
    context: Context, tx: Tx, companions: Collection[bytes], signed: Callable[[Winner, Rank], None]
) -> None:
    """Append the collected winners to the empty log as this site's events, in order and at their original times.

    `companions` are the sites that may bring the same writes into this mesh. `signed` gets each winner's new rank.
    """
    site_no, last = context.sites.number(tx, context.site), ZERO
    groups: dict[int, watermarks.Group] = {}
    annotated = defaultdict[int, list[bytes]](list)
    for page in pages(tx):
        rows = []
        for winner in page:
            # Drop the changeset mark. Superseded events are left out, and a receiver would wait for them.
            original = without_mark(hlc_of_rank(winner.rank))
            payloads = _payloads(context, tx, winner, companions)
            if len(payloads) > 1:
                annotated[winner.table_no].append(winner.key_bytes)
            for columns, ancestry in payloads:
                last = _writable_from(context, max(original, tick(last, 0)))  # one author's clocks must all differ
                event = _sign(context, tx, winner._replace(columns=columns), last, ancestry)
                rows.append((context.counters.allocate_position(), site_no, winner.table_no, winner.log_state, event))
            _replace_rank(tx, winner, event)
            signed(winner, event.rank)
            groups.setdefault(winner.table_no, watermarks.Group(site_no, winner.table_no)).reach(last)
        event_log.append(tx, rows)
    context.clock = max(context.clock, last)
    for table_no, keys in annotated.items():
        _record_heads(context, tx, table_no, keys)
    held.recount(tx)
    # A group is this site's events in one table. Those that wait for a missing table hold its watermark back.
    for group in groups.values():
        group.advance(held=held.has_held(tx, site_no, group.table_no))
    watermarks.save(tx, list(groups.values()))


def own_schema(context: Context, tx: Tx) -> list[SchemaBody]:
    """Return this site's version changes and definitions, and the definitions that its other tables were made from."""
    versions = [body for site, body in schema_records.version_changes(tx) if site == context.site]
    # The last definition of a table is used: this site's own, or else the newest.
    published = sorted(schema_records.definitions(tx), key=lambda each: (each.site == context.site, each.body.issued))
    definitions = {
        (body.schema, body.table): body
        for site, body in published
        if site == context.site or (not body.removed and context.tables.entry(tx, body.schema, body.table).registered)
    }
    # A clock's changeset mark names a commit in the old log, so it is removed here as it is from the events.
    # A migration's input names the authors and clocks of the former mesh.
    return [*(replace(each, after=without_mark(each.after), input=None) for each in versions), *definitions.values()]


def _writable_from(context: Context, hlc: Hlc) -> Hlc:
    """Return the first HLC from `hlc` on at which this site may write. It may once have had a read-only role there."""
    membership, site = context.membership, context.site
    after_role_changes = (tick(start, 0) for start in membership.by_site[site].role_starts if start >= hlc)
    for earliest in chain([hlc], after_role_changes):
        candidate = membership.skip_voids(site, earliest)  # past any range that a clock repair has cancelled
        if membership.judge(site, candidate) is None:  # members have no reason to drop such an event
            return candidate
    raise MembershipError("this device may not write to the other mesh; nothing was changed")


def _payloads(
    context: Context, tx: Tx, winner: Winner, companions: Collection[bytes]
) -> list[tuple[Columns, bytes | None]]:
    """Return the columns and ancestry of each event that stands for a winner. The last is the write itself."""
    if not (companions and winner.replaced_ms):
        return [(winner.columns, None)]
    is_delete = winner.columns is None
    sums = _own_sums(context, tx, winner)
    ancestry = related_meshes.including_copies(companions, winner.replaced_ms, sums, is_annotation=is_delete)
    if is_delete:  # it has no cells, so an annotation carries its ancestry
        return [({}, ancestry), (None, None)]
    return [(winner.columns, ancestry)]


def _own_sums(context: Context, tx: Tx, winner: Winner) -> list[str]:
    """Return the columns with the rule `sum` in which a winner holds what this site has counted."""
    table = context.destination(tx, context.tables.numbered(tx, winner.table_no))
    if table is None or winner.columns is None or winner.rank[SITE_OF_RANK] != context.site:
        return []
    return [name for name, value in winner.columns.items() if value and table.merge_rules.get(name) is MergeRule.SUM]


def _record_heads(context: Context, tx: Tx, table_no: int, keys: Sequence[bytes]) -> None:
    """Record the annotations of these rows' deletes among the events on which their conflicts depend."""
    entry = context.tables.numbered(tx, table_no)
    table = context.destination(tx, entry)
    assert table is not None
    for chunk in row_states.chunks(keys):
        states = {key: state for key, (state, _) in row_states.load(tx, table_no, chunk).items()}
        Derivation(context, tx, entry, table).rebuild(states)


def _sign(context: Context, tx: Tx, winner: Winner, hlc: Hlc, ancestry: bytes | None) -> Event:
    assert context.key is not None
    entry = context.tables.numbered(tx, winner.table_no)
    key: Any = cbor.decode_untrusted(winner.key_bytes)
    return author_event(
        context.key,
        context.mesh_id,
        schema=entry.schema,
        table=entry.name,
        row_key=key,
        columns=winner.columns,
        hlc=hlc,
        store=partial(large_values.store, tx),
        ancestry=ancestry,
    )


def _replace_rank(tx: Tx, winner: Winner, event: Event) -> None:
    """Point the row's state at the new event. A cell whose value was lost before the merge is forgotten."""
    state = row_states.get(tx, winner.table_no, winner.key_bytes)
    if state is None:
        return
    old, new = winner.rank, event.rank
    carried = winner.columns or ()  # the cells that the new event has
    replaced = RowState(
        new if state.tombstone == old else state.tombstone,
        new if state.upsert == old else state.upsert,
        {name: new if rank == old else rank for name, rank in state.columns.items() if rank != old or name in carried},
    )
    sql = "UPDATE meshnode_rows SET state = ? WHERE table_no = ? AND key = ?"
    # The table's checksums cover the row states, so swap the old state for the new one there too.
    row_checksums.update(tx, winner.table_no, [state.pack(), replaced.pack()])
    tx.execute(sql, (replaced.pack(), winner.table_no, winner.key_bytes))
