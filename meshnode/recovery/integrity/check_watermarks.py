"""Check that no applied watermark claims more than the log supports (SSP/1 §14.2, protocol §6).

A watermark is wrong if an event at or below it is held, was rejected and never arrived, or is missing although a row
depends on it. It is also wrong if it exceeds the highest HLC reached or, for this node's own events, the clock. A
watermark that does not end at a logged event (a relay reported it, or the event was dropped or removed) cannot be
verified and is counted as `assumed`.
"""

import struct

from meshnode.api.views.common import table_text
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.formatting import clock_text
from meshnode.model.hlc import ZERO, Hlc, Rank, hlc_of_rank
from meshnode.model.site import short_text
from meshnode.recovery.integrity.findings import Findings, append_bounded
from meshnode.store.log import event_log, removed_ranges, watermarks
from meshnode.store.log.watermarks import UNTRACKED, Group
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.u64 import from_sql, to_sql
from meshnode.wire.stream_state import GroupName

type _Key = tuple[int, int]  # site and table by number


class WatermarkChecker:
    """Collects missing events during the table checks, then checks every watermark."""

    def __init__(self, tx: Tx, findings: Findings) -> None:
        self._tx = tx
        self._findings = findings
        self._clock = meta.read_clock(tx)
        self._own = meta.read_bytes(tx, meta.SITE)
        self._sites: dict[int, bytes] = dict(tx.execute("SELECT no, site FROM meshnode_sites").fetchall())
        self._missing: dict[tuple[bytes, int], Hlc] = {}  # by author and table: the lowest

    def record_missing(self, table_no: int, rank: Rank) -> None:
        """Record that a row depends on an event that is missing from the log without a recorded removal."""
        group, hlc = (rank[SITE_OF_RANK], table_no), hlc_of_rank(rank)
        self._missing[group] = min(self._missing.get(group, hlc), hlc)

    def check(self) -> None:
        try:
            groups = watermarks.read_all(self._tx)
        except (struct.error, TypeError) as error:
            self._findings.require_rebuild("watermarks", f"they cannot be read: {error}")
            return
        held = self._held_below_watermarks()
        for group in groups:
            name = self._group_name(group)
            if name is None:
                where = f"watermark of site {group.site_no} in table {group.table_no}"
                self._findings.add_difference("", where, "there is no such site or table")
                append_bounded(self._findings.repairable.watermarks, (group.site_no, group.table_no))
                continue
            self._check_group(group, name, held.get((group.site_no, group.table_no), []))

    def _check_group(self, group: Group, name: GroupName, held: list[tuple[Hlc, int]]) -> None:
        """Report the evidence that a watermark has passed an event that was not applied, such as those in `held`."""
        site, schema, table = name
        claims = f"it claims {clock_text(group.applied)}"
        faults = []
        if group.applied > group.reached:
            faults.append(f"{claims}, but nothing beyond {clock_text(group.reached)} was reached")
        if site == self._own and group.applied > self._clock:
            faults.append(f"{claims}, but this node's own clock is at {clock_text(self._clock)}")
        watermark_position = self._watermark_position(group)
        # A held event that arrived after the watermark was set is its author's fault, and not the watermark's.
        if watermark_position is not None:
            skipped = [hlc for hlc, position in held if position < watermark_position]
        elif held and removed_ranges.any_recorded(self._tx):
            skipped = []  # the watermark's own event may have been removed, so nothing says which came first
        else:
            skipped = [hlc for hlc, _ in held]
        if skipped:
            faults.append(f"{claims}, but the event at {clock_text(min(skipped))} is held")
        faults += [
            f"{claims}, but the event at {clock_text(hlc)} was rejected and is not in the log"
            for hlc in group.rejected
            if hlc <= group.applied and not event_log.has_clock(self._tx, group.site_no, hlc)
        ]
        missing = self._missing.get((site, group.table_no))
        if missing is not None and missing <= group.applied:
            faults.append(f"{claims}, but a row depends on the event at {clock_text(missing)}, which is not in the log")
        if faults:
            append_bounded(self._findings.repairable.watermarks, (group.site_no, group.table_no))
        for what in faults:
            self._findings.add_difference(table_text(schema, table), f"watermark of {short_text(site)}", what)
        if not faults and group.applied > ZERO and (watermark_position is None or held):
            self._findings.assumed += 1  # the log cannot confirm this watermark, so it counts as assumed

    def _held_below_watermarks(self) -> dict[_Key, list[tuple[Hlc, int]]]:
        """Return the HLCs and positions of held events at or below their group's watermark.

        One that arrived after the watermark's own event was sent out of order by its author. Watermarks never decrease,
        so that watermark is counted as `assumed`.
        """
        found: dict[_Key, list[tuple[Hlc, int]]] = {}
        # Log state 1 is `event_log.HELD`.
        for site_no, table_no, physical, logical, position in self._tx.execute(
            "SELECT l.site_no, l.table_no, l.physical, l.logical, l.position FROM meshnode_log AS l"
            " JOIN meshnode_watermarks AS w ON w.site_no = l.site_no AND w.table_no = l.table_no"
            " WHERE l.state = 1 AND (l.physical, l.logical) <= (w.physical, w.logical)"
        ):
            found.setdefault((site_no, table_no), []).append((Hlc(from_sql(physical), from_sql(logical)), position))
        return found

    def _watermark_position(self, group: Group) -> int | None:
        physical, logical = map(to_sql, group.applied)
        # Log state 0 is `event_log.APPLIED`.
        row = self._tx.execute(
            "SELECT min(position) FROM meshnode_log WHERE site_no = ? AND physical = ? AND logical = ?"
            " AND table_no = ? AND state = 0",
            (group.site_no, physical, logical, group.table_no),
        ).fetchone()
        return None if row[0] is None else int(row[0])

    def _group_name(self, group: Group) -> GroupName | None:
        site = self._sites.get(group.site_no)
        if site is None:
            return None
        if group.table_no == UNTRACKED:
            return site, "*", "*"
        row = self._tx.execute("SELECT schema, name FROM meshnode_tables WHERE no = ?", (group.table_no,)).fetchone()
        return None if row is None else (site, row[0], row[1])
