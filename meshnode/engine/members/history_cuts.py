"""Tell members that this site sends a table without some of its history, and record what they tell (protocol §21.4).

A cut's *sums* are each author's event count and checksum, from which a receiver can tell when it has the whole history.
A cut is a schema record, so it always arrives before the events that lack their predecessors.
"""

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from meshnode.engine.core.schema_signing import sign_and_store
from meshnode.model.hlc import ZERO, Hlc
from meshnode.model.policy import TableClass
from meshnode.model.schema_records import CHECKSUM_MASK, AuthorSum, HistoryCut
from meshnode.store.log import history_gaps, schema_records, watermarks
from meshnode.store.log.history_gaps import NEVER, Gap
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import deleted_values

if TYPE_CHECKING:  # read-only commands must not load the engine
    from meshnode.engine.core.context import Context

_SUMMED_TO: Final = "cut_summed_to_{}"  # meta key, per table: the last log position in this site's cut


def announce_cut(
    context: Context, tx: Tx, entry: TableEntry, *, until_ms: int = NEVER, erased_ms: int = 0
) -> tuple[AuthorSum, ...]:
    """Publish that the table's logged events before `until_ms` may be left out. Return their sums.

    Call it before any of them is removed or skipped. Events before `erased_ms` may be left out even if rows need them.
    """
    assert entry.no is not None
    history_gaps.remove_closed(tx, entry)  # they would seem open again once more events are removed
    cut = published = schema_records.cut_by(tx, context.site, entry.schema, entry.name)
    summed_to = meta.read(tx, _SUMMED_TO.format(entry.no)) or 0  # the log position that the previous cut's sums reach
    # A cut's sums must cover removed events too, so they continue from the previous cut.
    if cut is None or history_gaps.holds(tx, entry.no, cut.authors):  # the log alone has every event so far
        cut = replace(cut, authors=()) if cut else HistoryCut(entry.schema, entry.name)
        summed_to = 0
    authors = _add_sums(cut.authors, history_gaps.sums_after(tx, entry.no, summed_to))
    if not authors:
        return ()
    until_ms = min(until_ms, max(each.newest.physical for each in authors))
    # No checksum can cover events that this device lacks too, so peers must not expect to complete the history.
    for gap in _unmeasured_gaps(tx, entry):
        authors = tuple(replace(each, checksum=None) for each in authors)
        until_ms = max(until_ms, gap.until_ms)
        if gap.exact_from_ms == NEVER:  # even current values may be missing
            erased_ms = max(erased_ms, gap.until_ms)
    cut = replace(
        cut,
        authors=authors,
        until_ms=max(cut.until_ms, until_ms),
        erased_ms=max(cut.erased_ms, erased_ms),
        raw=entry.table_class is TableClass.RAW,
    )
    # Signing fails without a key or over a limit. The position must then keep matching the published cut.
    if cut == published or sign_and_store(context, tx, cut, entry.text):
        meta.write(tx, _SUMMED_TO.format(entry.no), context.next_position - 1)
    return authors


def announce_unmeasured_gaps(context: Context, tx: Tx, entry: TableEntry) -> None:
    """Publish a cut for the events that were lost to damage, or dropped by an older release."""
    if gaps := _unmeasured_gaps(tx, entry):
        cut = schema_records.cut_by(tx, context.site, entry.schema, entry.name)
        # A cut without checksums says that the history cannot be completed.
        is_announced = cut is not None and all(each.checksum is None for each in cut.authors)
        if cut is None or not is_announced or cut.until_ms < max(gap.until_ms for gap in gaps):
            announce_cut(context, tx, entry, until_ms=0)  # it extends `until_ms` to cover the gaps


def record_cut(context: Context, tx: Tx, signer: bytes, cut: HistoryCut) -> None:
    """Record a gap if a member's cut covers events that have not arrived here yet.

    Usually only superseded events are left out. Before `erased_ms`, current values may be missing too, which is
    recorded as a second, permanent gap.
    """
    entry = context.tables.entry(tx, cut.schema, cut.table)
    cut_end = Hlc(max(cut.until_ms, cut.erased_ms) + 1, 0)  # nothing from here on is left out
    incomplete = tuple(
        each for each in cut.authors if _watermark(context, tx, entry, each.site) < min(each.newest, cut_end)
    )
    if incomplete:
        deleted_values.note_coming_gap(tx, entry)  # deletes that have already arrived are unaffected
        # Events up to `until_ms` may be missing, but the rest give the right rows from `newest_ms` on.
        newest_ms = max(each.newest.physical for each in cut.authors)
        until_ms = min(cut.until_ms, max(each.newest.physical for each in incomplete))
        history_gaps.record(tx, entry, Gap(history_gaps.NOT_SENT, until_ms, newest_ms, signer, incomplete))
        if any(_watermark(context, tx, entry, each.site).physical < cut.erased_ms for each in incomplete):
            history_gaps.record(tx, entry, Gap(history_gaps.EVICTED_ALL, cut.erased_ms, NEVER, signer, incomplete))


def _watermark(context: Context, tx: Tx, entry: TableEntry, site: bytes) -> Hlc:
    """Return the clock up to which a site's events in a table are applied here, or ZERO if none is recorded."""
    site_no = context.sites.find(tx, site)
    group = None if site_no is None or entry.no is None else watermarks.load(tx, site_no, entry.no)
    return ZERO if group is None else group.applied


def _unmeasured_gaps(tx: Tx, entry: TableEntry) -> list[Gap]:
    """Return the table's known gaps for which no count or checksum says what is missing."""
    gaps = history_gaps.of_table(tx, entry)
    # Neither is a known loss: an old peer may have dropped nothing, and a catch-up is still sending its history.
    unproven = (history_gaps.OLD_PEER, history_gaps.ARRIVING)
    return [gap for gap in gaps if gap.expected is None and gap.reason not in unproven]


def _add_sums(earlier: Iterable[AuthorSum], later: Iterable[AuthorSum]) -> tuple[AuthorSum, ...]:
    """Add up two sets of event counts and checksums by author. An unknown checksum stays unknown."""
    sums = {each.site: each for each in earlier}
    for new in later:
        old = sums.get(new.site, AuthorSum(new.site, ZERO, 0, 0))
        checksum = None
        if old.checksum is not None and new.checksum is not None:
            checksum = (old.checksum + new.checksum) & CHECKSUM_MASK
        sums[new.site] = AuthorSum(new.site, max(old.newest, new.newest), old.events + new.events, checksum)
    return tuple(sums[site] for site in sorted(sums))
