"""Sign again, under a device's new key, the writes that it made after its retirement (protocol §9.5).

Each keeps its time, its transaction and what its author had seen. The mesh therefore merges them as it would the
writes of a device that was merely offline.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator
from functools import partial
from itertools import chain, groupby, pairwise
from typing import Final

from msgspec.structs import replace

from meshnode.app_files.adoption import rematching
from meshnode.app_files.whole_files.retention import unpublish_kept
from meshnode.engine.core.ancestry_periods import periods
from meshnode.engine.core.context import Context
from meshnode.engine.members.authority import own_key
from meshnode.engine.members.reissue import OwnWrite, commit_reissued, own_writes
from meshnode.engine.schema.publishing import publish
from meshnode.errors import MembershipError
from meshnode.model import ancestry
from meshnode.model.ancestry import Claim, Ranges, Reading, reading, reading_of
from meshnode.model.changeset import ChangesetClock, mark_of
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.event import Event, author_event, encode_key
from meshnode.model.hlc import ZERO, Hlc, clock_bytes
from meshnode.model.origin_keys import ORIGIN
from meshnode.store.blobs import large_values
from meshnode.store.log import event_log, schema_records
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import whole_files
from meshnode.store.tables.pending_rows import RowId

_BARE_ANNOTATION: Final = b"\1"  # the start of an annotation's ancestry cell, without claims


class KeptWrites:
    """The kept writes of the retired site `former`. The context is that of the site which succeeds it."""

    def __init__(self, context: Context, tx: Tx, former: bytes) -> None:
        self._context, self._tx, self._former = context, tx, former
        # The clocks of the writes that have been signed again, and those of the new events.
        self._old_clocks, self._new_clocks = [reading(ZERO)], [ZERO]
        self._last_accepted: dict[RowId, Reading] = {}  # the former site's last accepted write of each of their rows

    def sign_again(self) -> None:
        """Commit the new events. The originals remain to be purged. Raises MembershipError for a reader."""
        commit_reissued(self._context, self._tx, self._events())
        self._publish_schema()
        rematching.follow_new_clocks(self._tx, self._last_accepted, self._new_clock)
        unpublish_kept(self._tx, self._former, self._context.membership)

    def _events(self) -> Iterator[Event]:
        context, former = self._context, self._former
        kept = (
            write
            for write in own_writes(context, self._tx, former, context.membership.retired(former) or ZERO)
            # A version of a whole file names its author, so no other site can sign it.
            if context.membership.is_kept_by_author(former, write.hlc) and write.table.name != whole_files.TABLE
        )
        for number, (_, writes) in enumerate(groupby(kept, self._transaction_of)):
            clock = None
            for write, following in pairwise(chain(_with_annotations(writes), [None])):
                assert write is not None
                clock = clock or ChangesetClock(context.site, max(write.hlc, self._new_clocks[-1]), number)
                at_ms = max(write.hlc.physical, write.table.horizon.physical + 1)
                yield self._sign(write, clock.next(at_ms, last=following is None))
                context.clock = max(context.clock, clock.end)

    def _transaction_of(self, write: OwnWrite) -> bytes | int:
        """Return a write's changeset, or else its time."""
        mark = mark_of(self._former, write.hlc)
        return mark.changeset if mark else write.hlc.physical

    def _sign(self, write: OwnWrite, hlc: Hlc) -> Event:
        context = self._context
        if context.membership.judge(context.site, hlc) is not None:
            raise MembershipError("a reader cannot bring its changes back: ask for an invite with the role `member`")
        cell = self._ancestry(write)
        self._old_clocks.append(reading(write.hlc))
        self._new_clocks.append(hlc)
        return author_event(
            own_key(context),
            context.mesh_id,
            schema=write.table.schema,
            table=write.table.name,
            row_key={**write.key, ORIGIN: context.site.hex()} if ORIGIN in write.key else write.key,
            columns=write.columns,
            hlc=hlc,
            store=partial(large_values.store, self._tx),
            ancestry=cell,
        )

    def _ancestry(self, write: OwnWrite) -> bytes | None:
        """Return the cell in which the new site includes what the write did: some of that is now another site's."""
        clock = clock_bytes(write.hlc, self._former)
        start = periods(self._context, self._tx).start(clock)
        last_accepted = self._last_accepted_write(write)
        if write.columns is None or (start is None and not write.ancestry):
            return None

        def translate(ranges: Ranges) -> Ranges:
            moved = ranges.moved(self._former, self._context.site, lambda each: reading(self._new_hlc(each)))
            return ranges.until(last_accepted, self._former) | moved

        claims: dict[str | None, Claim] = {None: Claim(start or 0)}
        if write.ancestry and write.ancestry != _BARE_ANNOTATION:
            claims.update(ancestry.decode_untrusted(write.ancestry))
        for column, claim in claims.items():
            own_accepted = Ranges.up_to(clock, claim.own_after).until(last_accepted)
            claims[column] = replace(
                claim,
                own_after=reading(self._new_hlc(claim.own_after)),
                others=translate(claim.others) | own_accepted,
                parents=claim.parents and tuple(map(self._new_clock, claim.parents)),
                undoes=claim.undoes and translate(claim.undoes),
            )
        return ancestry.encode(claims, is_annotation=_is_annotation(write))

    def _last_accepted_write(self, write: OwnWrite) -> Reading:
        row = RowId(self._context.tables.number(self._tx, write.table), encode_key(write.key))
        if row not in self._last_accepted:
            events = event_log.of_row(self._tx, *row, annotations=True)
            own = (event.hlc for _, event in events if event.site == self._former)
            accepted = (hlc for hlc in own if self._context.membership.judge(self._former, hlc) is None)
            self._last_accepted[row] = reading(max(accepted, default=ZERO))
        return self._last_accepted[row]

    def _new_hlc(self, old: Reading) -> Hlc:
        """Return the new clock of the last kept write up to a reading, or ZERO if there is none."""
        return self._new_clocks[bisect_right(self._old_clocks, old) - 1]

    def _new_clock(self, clock: bytes) -> bytes:
        """Return the clock and site by which a write of any site is known from now on."""
        hlc = self._new_hlc(reading_of(clock)) if clock[SITE_OF_RANK] == self._former else ZERO
        return clock if hlc == ZERO else clock_bytes(hlc, self._context.site)

    def _publish_schema(self) -> None:
        """Repeat the former site's versions and definitions, by which members tell its migrations from its edits."""
        context, tx = self._context, self._tx
        for site, change in schema_records.version_changes(tx):
            if site == self._former:
                publish(context, tx, replace(change, after=max(change.after, self._new_hlc(reading(change.after)))))
        for site, definition in schema_records.definitions(tx):
            if site == self._former:
                publish(context, tx, definition)


def _with_annotations(writes: Iterable[OwnWrite]) -> Iterator[OwnWrite]:
    """Put an annotation before each delete that has none. The default ancestry would leave out the former site."""
    annotated = set()
    for write in writes:
        row = write.table.no, encode_key(write.key)
        if write.columns is None and row not in annotated:
            yield write._replace(columns={}, ancestry=_BARE_ANNOTATION)
        if write.columns is None or _is_annotation(write):
            annotated.add(row)
        yield write


def _is_annotation(write: OwnWrite) -> bool:
    return (write.ancestry or b"").startswith(_BARE_ANNOTATION)
