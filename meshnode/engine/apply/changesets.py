"""Track which changesets lack events, and stop waiting for the events that will not come (protocol §4.6).

An event's clock has a mark: its changeset, its place in it, and whether it is last. `count_arrivals` keeps a *tally*
for each incomplete changeset, and removes it once all events have arrived; the last one's place tells how many there
are. While a tally exists, `merge_gate` or a checkout holds back the changeset's rows.

Some events never come, because they were compacted or are for tables that this device does not get. So `end_hopeless`
also removes a tally if its author is retired, if `GIVE_UP_MS` has passed, or if a peer is *drained*: this device has
everything that the peer reports having of that author, and the peer has got at least as far as the tally's newest
event.

Suppose that `desk` writes the rows A, B and C in one transaction. `lap` then overwrites B, and compacts `desk`'s write
of it. A new device syncs with `lap`:

| It receives                        | The tally      | A and C                                                        |
|------------------------------------|----------------|----------------------------------------------------------------|
| `desk`'s writes of A and C         | 2 of 3         | Wait                                                           |
| `lap`'s watermark for `desk`       | 2 of 3         | Still wait, or they would show without any version of B        |
| `lap`'s write of B                 | Is removed     | Appear, together with B                                        |

So a changeset that may lack compacted events also waits for the other authors' events from the compacted period, and
for all large values that are being downloaded, since `lap`'s write of B may be waiting for one of them.
"""

from collections.abc import Callable, Sequence
from functools import cache, partial
from typing import Final

from meshnode.engine.apply import early_edits
from meshnode.engine.core.context import Context
from meshnode.limits import WAITING_EVENTS
from meshnode.merge.rows import merge_events
from meshnode.model.changeset import Mark, is_state, mark_of, state_mark
from meshnode.model.hlc import ZERO, Hlc, clock_bytes, split_clock
from meshnode.model.schema_records import AuthorSum
from meshnode.store.blobs import waiting_rows
from meshnode.store.delivery import peer_watermarks
from meshnode.store.log import changesets, history_gaps, watermarks
from meshnode.store.log.changesets import Tally
from meshnode.store.log.event_log import NewEvent
from meshnode.store.log.watermarks import Watermark
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import pending_rows, row_states
from meshnode.store.tables.pending_rows import RowId
from meshnode.wire.frames import ALL_TABLES, Stage, WatermarkEntry

GIVE_UP_MS: Final = 24 * 3_600_000  # after this long without another event, a changeset is shown as it is
_GRACE_MS: Final = 5 * 60_000  # the extra wait after a missed deadline, enough to reconnect and get delayed offers
_RESUMED: Final = "changesets_resumed_ms"  # meta key: when this device last found that it had missed a deadline

type _Marked = list[tuple[Mark, NewEvent]]
type _Drained = list[tuple[bytes, Hlc]]


def count_arrivals(
    context: Context, tx: Tx, logged: Sequence[NewEvent], peer: bytes | None, stage: Stage | None
) -> dict[bytes, int]:
    """Count a batch towards its changesets. Return the sizes of those that it completes or makes too large to await.

    The current rows that a catch-up sends count as one more changeset. Rows of adopted tables are queued for checkout
    with their changesets.
    """
    by_changeset: dict[bytes, _Marked] = {}
    for each in logged:
        if mark := mark_of(each[-1].site, each[-1].hlc):
            by_changeset.setdefault(mark.changeset, []).append((mark, each))
    if stage is Stage.STATE and peer is not None and logged:
        state = state_mark(peer)
        by_changeset[state.changeset] = [(state, each) for each in logged]
    completed = {}
    # History may have changesets that the peer got after it read its current rows, so those rows cannot complete them.
    sender = None if stage is Stage.HISTORY else peer
    for changeset, marked in by_changeset.items():
        last_mark = marked[-1][0]
        is_whole = peer is None or (last_mark.last and last_mark.place == len(marked) - 1)
        if stage is Stage.HISTORY and (tx.adopted or not is_whole) and _is_outdated(tx, changeset, marked):
            continue
        if tx.adopted:
            rows = [RowId(table_no, event.key_bytes) for _, (_, _, table_no, _, event) in marked]
            pending_rows.add(tx, rows, changeset)
        if not is_whole:
            total = next((mark.place + 1 for mark, _ in marked if mark.last), None)
            newest = clock_bytes(*max((each[-1].hlc, each[-1].site) for _, each in marked))
            tally = changesets.add(tx, changeset, Tally(len(marked), total, newest, context.env.wall_ms(), sender))
            if tally.is_complete:
                changesets.end(tx, changeset)
            if tally.is_complete or tally.seen - len(marked) <= WAITING_EVENTS < tally.seen:
                completed[changeset] = tally.seen
    return completed


def _is_outdated(tx: Tx, changeset: bytes, marked: _Marked) -> bool:
    """Return whether a changeset has no tally, and these events of it are all superseded.

    A catch-up sends history after the current rows, so the changeset's other events may have been shown already, and a
    new tally would never be complete. In any other case a superseded event counts, because the write that replaced it
    may still be waiting.
    """
    return not changesets.exist(tx, changeset) and not any(
        merge_events(row_states.get(tx, table_no, event.key_bytes), [(event.rank, event.columns)]).touched
        for _, (_, _, table_no, _, event) in marked
    )


def closing_entries(tx: Tx, sent: Sequence[Watermark], reported: Sequence[WatermarkEntry]) -> list[WatermarkEntry]:
    """Return the entries that tell a peer to stop waiting for an author's changesets (protocol §30).

    The `reported` watermarks usually do that. An author needs an entry if its latest event in the `sent` groups is not
    among them, or is in the middle of a changeset, as when the transaction ended in a table that is not sent.
    """
    latest: dict[bytes, Hlc] = {}
    for each in sent:
        latest[each.site] = max(each.hlc, latest.get(each.site, ZERO))
    told = {(each.site, Hlc(each.physical, each.logical)) for each in reported}
    return [
        WatermarkEntry(site, *ALL_TABLES, *hlc)
        for site, hlc in latest.items()
        if ((site, hlc) not in told or ((mark := mark_of(site, hlc)) and not mark.last))
        and not changesets.exist(tx, site)  # this node may yet get the rest, and pass it on
    ]


def end_up_to(tx: Tx, site: bytes, hlc: Hlc) -> None:
    """Stop waiting for an author's changesets up to `hlc`, because a peer has sent all of them that it will send."""
    for changeset, tally in changesets.incomplete(tx).items():
        if tally.newest.endswith(site) and not is_state(changeset) and tally.newest <= clock_bytes(hlc, site):
            changesets.end(tx, changeset)


def end_hopeless(context: Context, tx: Tx) -> list[bytes]:
    """Stop waiting for the changesets whose missing events will not arrive. Return the other incomplete ones."""
    awaited, now_ms = [], context.env.wall_ms()
    drained_peers = cache(partial(_drained_peers, context, tx))
    unreplaced_until_ms = cache(partial(_unreplaced_until_ms, context, tx, drained_peers))
    for changeset, tally in changesets.incomplete(tx).items():
        physical, logical, site = split_clock(tally.newest)
        # A peer has sent all that it has up to there, so the missing events were filtered out or compacted.
        # If they are this device's own, they were lost with its disk.
        is_passed = any(
            hlc >= (physical, logical)
            and (site == context.site or _has_whole_changeset(peer, site, hlc, changeset))
            and physical > unreplaced_until_ms(peer)
            for peer, hlc in drained_peers(site)
        )
        if is_passed or context.membership.retired(site) or _has_timed_out(tx, tally, now_ms):
            changesets.end(tx, changeset)
            context.pending.waiting_rows = True
        else:
            awaited.append(changeset)
    return awaited


def _has_timed_out(tx: Tx, tally: Tally, now_ms: int) -> bool:
    """Return whether to give up. A device that was off or asleep at the deadline extends it once, to reconnect.

    A running node checks more often than `_GRACE_MS`, so a deadline that is longer ago than that was missed.
    """
    deadline_ms = tally.seen_ms + GIVE_UP_MS
    if now_ms <= deadline_ms:
        return False
    resumed_ms: int = meta.read(tx, _RESUMED) or 0
    if resumed_ms < deadline_ms < now_ms - _GRACE_MS:
        resumed_ms = now_ms
        meta.write(tx, _RESUMED, resumed_ms)
    return not resumed_ms <= now_ms < resumed_ms + _GRACE_MS


def _unreplaced_until_ms(context: Context, tx: Tx, drained_peers: Callable[[bytes], _Drained], peer: bytes) -> int:
    """Return a time, or -1: the changesets dated up to then go on waiting, although `peer` is drained.

    They may lack compacted events whose replacements cannot be shown yet. In the module's example, this time covers
    `desk`'s transaction until the new device has `lap`'s writes too.
    """

    def is_outstanding(author: AuthorSum) -> bool:
        if author.site == context.site or context.membership.retired(author.site):
            return False
        # It is enough to have all that `peer` has of this author, even if that ends before `newest`. The rest may be
        # only on the member that compacted, which may be offline.
        return not any(source == peer or hlc >= author.newest for source, hlc in drained_peers(author.site))

    gaps = (gap for entry in _full_tables(context, tx) for gap in history_gaps.of_table(tx, entry))
    not_sent = [gap for gap in gaps if gap.reason == history_gaps.NOT_SENT]
    if not_sent and not _may_await_content(tx):
        not_sent = [gap for gap in not_sent if any(map(is_outstanding, gap.expected or ()))]
    return max((gap.until_ms for gap in not_sent), default=-1)


def _may_await_content(tx: Tx) -> bool:
    """Return whether a row waits for a large value, or is an adopted row that the gate has yet to check for one."""
    if waiting_rows.expect_content(tx):
        return True
    adopted = [RowId(table_no, key) for table_no, key in waiting_rows.in_transit(tx) if table_no in tx.adopted]
    # A row that waits for its insert does not count, or the two waits would keep each other from ending.
    return len(early_edits.waiting_among(tx, adopted)) < len(adopted)


def _full_tables(context: Context, tx: Tx) -> list[TableEntry]:
    """Return the tables whose whole history this device accepts. In others, it may never reach a peer's watermark."""
    accepts = context.policy.accepts_full_history
    return [entry for entry in context.tables.registered(tx) if accepts(entry.schema, entry.name, entry.table_class)]


def _drained_peers(context: Context, tx: Tx, site: bytes) -> _Drained:
    """Return the peers from which this device has all of `site`'s events in the tables that it replicates.

    Each comes with the clock of the latest event by `site` that it reports having, in any table.
    """
    applied = {(each.schema, each.table): each.hlc for each in watermarks.all_watermarks(tx) if each.site == site}
    tables = [(entry.schema, entry.name) for entry in _full_tables(context, tx)]
    peers = []
    for peer in context.membership.by_site:
        reported = {
            (schema, table): mark.hlc
            for (author, schema, table), mark in peer_watermarks.of_peer(tx, peer).items()
            if author == site
        }
        if reported and all(reported.get(table, ZERO) <= applied.get(table, ZERO) for table in tables):
            peers.append((peer, max(reported.values())))
    return peers


def _has_whole_changeset(peer: bytes, author: bytes, hlc: Hlc, changeset: bytes) -> bool:
    """Return whether a peer that has an author's events up to `hlc` must have all of a changeset begun by then.

    It may not if it only relays them, and the event at `hlc` is in the middle of that changeset.
    """
    mark = mark_of(author, hlc)  # the event's place in its changeset, or None if it is in none
    return peer == author or mark is None or mark.changeset != changeset or mark.last
