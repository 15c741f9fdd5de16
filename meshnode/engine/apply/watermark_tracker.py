"""Advance the watermarks of the groups that one batch touches (SSP/1 §14.2, protocol §6).

A watermark must never pass a gap. Here it advances only on the author's own stream, since a relay may have left events
out. It stays below a rejected event until that is sent again, and does not move while events are held.

A member could name any number of tables that do not exist, so only a limited number of such groups are stored. The
rest are *untracked*: they have no watermark, and share one record of their rejected events.
"""

from collections.abc import Sequence

import msgspec

from meshnode.engine.core.context import Context
from meshnode.engine.core.missed_events import StreamCompleteness
from meshnode.limits import UNKNOWN_GROUPS_PER_SITE
from meshnode.model.hlc import ZERO, Hlc
from meshnode.store.log import watermarks
from meshnode.store.log.watermarks import UNTRACKED, Group
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import deleted_values
from meshnode.store.tables.definition import ReplicatedTable


class Signer(msgspec.Struct):
    """The state of one event author while a batch is validated."""

    site: bytes
    no: int
    own: bool  # this node itself
    is_own_stream: bool  # this batch is the site's own stream, so its watermarks may advance
    retired: bool
    is_reader: bool  # by its latest role
    newest: Hlc | None  # highest clock in the log, this batch included
    appended: dict[Hlc, tuple[bytes, ...]] = {}  # ids appended by this batch, by clock
    empty_range: tuple[Hlc, Hlc] = (ZERO, ZERO)  # a half-open range of clocks known to be absent from the log
    held_bytes: int = -1  # size of its events that wait for a missing table; -1: not looked up yet
    unknown_groups: int = -1  # number of unregistered tables in which it has a watermark row; -1 likewise
    untracked: Group | None = None  # rejections in all of the site's untracked groups


class Target(msgspec.Struct):
    """The state of one table while a batch is validated, with each author's progress in it."""

    entry: TableEntry
    oldest_ms: int  # older events are dropped (scope, class and replay budget)
    destination: ReplicatedTable | None
    groups: dict[int, Group | None] = {}  # by site number; None: nothing stored
    is_complete: dict[int, bool] = {}  # by site number: whether the group is complete


class WatermarkTracker:
    """Collects settled and rejected events per group, and writes each group once."""

    def __init__(self, context: Context, tx: Tx, completeness: StreamCompleteness) -> None:
        self._context = context
        self._tx = tx
        self._completeness = completeness
        self._groups: list[Group] = []
        self._streamed: dict[int, tuple[TableEntry, bytes, Hlc]] = {}  # the sender's last own event, by table number
        self._untracked: dict[int, Group] = {}  # changed summaries of untracked groups, by site number

    def settle(self, signer: Signer, target: Target, clocks: Sequence[Hlc], *, advances: bool) -> None:
        """Record events whose verdict is final, so that they no longer count as rejected.

        With `advances`, they also raise the watermark, if they came on their author's own stream without a gap.
        """
        raises_watermark = advances and signer.is_own_stream and self._is_complete(signer, target)
        if signer.untracked is not None and signer.untracked.has_rejections:
            signer.untracked.settle(*clocks)
            self._untracked[signer.no] = signer.untracked
        group = self.track(signer, target) if raises_watermark else self._find(signer, target)
        if group is None:  # the group is not stored
            return
        if group.has_rejections:
            group.settle(*clocks)
        if raises_watermark:
            group.reach(max(clocks))
            if not signer.own:
                # Remember how far the author itself has sent this table. `write` stores it.
                self._streamed[group.table_no] = target.entry, signer.site, max(clocks)

    def _is_complete(self, signer: Signer, target: Target) -> bool:
        """Return whether the group has no gaps: the policy accepts all of it and the stream is complete."""
        if signer.no not in target.is_complete:
            entry, policy = target.entry, self._context.policy
            accepts_all = signer.own or policy.accepts_full_history(entry.schema, entry.name, entry.table_class)
            is_complete = accepts_all and self._completeness.is_complete_for(signer.site, entry.schema, entry.name)
            target.is_complete[signer.no] = is_complete
        return target.is_complete[signer.no]

    def reject(self, signer: Signer, target: Target, hlc: Hlc) -> None:
        """Keep the watermark below a rejected event, which the peer will resend."""
        group = self.track(signer, target)
        if group is None:  # the author is over its limit of unknown tables
            signer.untracked = self._untracked[signer.no] = signer.untracked or Group(signer.no, UNTRACKED)
            signer.untracked.reject(hlc)
            return
        if group.reached < hlc:  # the watermark may still cover the earlier events
            group.advance(held=target.destination is None or self._may_have_untracked_rejection(signer, group))
        group.reject(hlc)

    def track(self, signer: Signer, target: Target) -> Group | None:
        """Start tracking a group and return it, or return None if the site has too many unknown tables.

        An untracked group has no watermark. Rejections in all of a site's untracked groups are summarized together, so
        that a group tracked later cannot advance past them.
        """
        group = self._find(signer, target)
        if group is None and self.may_track(signer, target):
            number = self._context.tables.number(self._tx, target.entry)
            group = target.groups[signer.no] = Group(signer.no, number, changed=True)
            self._groups.append(group)
            if not target.entry.registered:
                signer.unknown_groups += 1
        return group

    def may_track(self, signer: Signer, target: Target) -> bool:
        """Return whether a group may be tracked. Groups of unknown tables are limited per site (protocol §6)."""
        if target.entry.registered or self._find(signer, target) is not None:
            return True
        if signer.unknown_groups < 0:  # not looked up yet in this batch
            signer.unknown_groups = watermarks.unknown_groups(self._tx, signer.no)
        return signer.unknown_groups < UNKNOWN_GROUPS_PER_SITE

    def write(self) -> None:
        """Advance and store the watermarks. A group with held events does not advance (fail closed)."""
        untracked = [group for group in self._untracked.values() if group.changed]
        if untracked:
            watermarks.save(self._tx, untracked)
        changed = []
        for group in self._groups:
            if group.reached > group.applied:
                group.advance(held=watermarks.is_stalled(self._tx, group))
            if group.changed:
                changed.append(group)
        if changed:
            watermarks.save(self._tx, changed)
        # Deletes that came straight from their author came with the rows' last values, so no peer need be asked.
        for entry, site, hlc in self._streamed.values():
            deleted_values.note_sent_by_deleter(self._tx, entry, site, hlc)
        for group in untracked:
            if not group.has_rejections:  # they had stalled the site's groups that have no watermark yet
                watermarks.advance_site(self._tx, group.site_no)

    @staticmethod
    def _may_have_untracked_rejection(signer: Signer, group: Group) -> bool:
        """Return whether the group has no watermark yet, and may have had an event rejected while it was untracked."""
        return group.applied == ZERO and signer.untracked is not None and signer.untracked.has_rejections

    def _find(self, signer: Signer, target: Target) -> Group | None:
        """Return the stored group of an author and a table, or None. It is loaded once per batch."""
        if signer.no in target.groups:
            return target.groups[signer.no]
        # `no` is None for a table that was never stored, which has no groups.
        table_no = target.entry.no
        group = None if table_no is None else watermarks.load(self._tx, signer.no, table_no)
        target.groups[signer.no] = group
        if group is not None:
            self._groups.append(group)
        return group
