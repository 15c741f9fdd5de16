"""The events and records that this node holds, in the terms of a progress report."""

from math import inf
from typing import NamedTuple

import msgspec

from meshnode.mesh.progress import log_checksums
from meshnode.model.hlc import ZERO, Hlc
from meshnode.model.policy import TableClass
from meshnode.model.progress_report import ID_BYTES, NAME_TAG_BYTES, GroupProgress, name_tag, table_tag
from meshnode.model.scope import WILDCARD, Scope
from meshnode.store.delivery import policies
from meshnode.store.log import gaps, history_gaps, removed_ranges, watermarks
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx


class KnownTable(NamedTuple):
    name: tuple[str, str]
    days: float


class Holdings(msgspec.Struct, frozen=True):
    mesh_id: bytes
    scope: Scope
    tables: dict[bytes, KnownTable]  # by tag
    groups: dict[tuple[bytes, bytes], GroupProgress]  # by author and table tag; only of tables that replicate
    records: tuple[bytes, ...]  # newest first
    thinned: bool  # events may be missing on purpose, as after compaction

    def table(self, tag: bytes) -> KnownTable:
        """Look up a table by its tag.

        A table that this node has never seen can still be checked against its scope: the scope's names are hashed to
        find a match, and `*` represents any other name.
        """
        if tag in self.tables:
            return self.tables[tag]
        names = {name_tag(self.mesh_id, name): name for part in self.scope.names() for name in part}
        schema = names.get(tag[:NAME_TAG_BYTES], WILDCARD)
        name = names.get(tag[NAME_TAG_BYTES:], WILDCARD)
        return KnownTable((schema, name), days=inf)


def read_holdings(tx: Tx) -> Holdings:
    mesh_id, policy = meta.read_bytes(tx, meta.MESH_ID), policies.read(tx)
    tags, tables = {}, {}
    for number, schema, name, table_class in tx.execute("SELECT no, schema, name, class FROM meshnode_tables"):
        tag = table_tag(mesh_id, schema, name)
        days = policy.days(TableClass(table_class))
        tables[tag] = KnownTable((schema, name), days)
        if days:  # the days of history that replicate: 0 for a table that stays on this device
            tags[number] = tag
    valid_records = tx.execute("SELECT record_id FROM meshnode_records WHERE counts = 1 ORDER BY position DESC")
    records = tuple(record_id[:ID_BYTES] for (record_id,) in valid_records)
    return Holdings(mesh_id, policy.scope, tables, _groups(tx, tags), records, _is_thinned(tx))


def _groups(tx: Tx, tags: dict[int, bytes]) -> dict[tuple[bytes, bytes], GroupProgress]:
    sites = dict(tx.execute("SELECT no, site FROM meshnode_sites").fetchall())
    held = set(tx.execute("SELECT site_no, table_no FROM meshnode_held WHERE events > 0"))
    sums, marks = log_checksums.by_group(tx), _received_watermarks(tx)
    groups = {}
    for key in sorted(sums.keys() | marks.keys()):
        site_no, table_no = key
        site, tag = sites.get(site_no), tags.get(table_no)
        if site is not None and tag is not None:
            events, checksum, newest = sums.get(key, (0, 0, ZERO))
            groups[site, tag] = GroupProgress(site, tag, events, checksum, newest, marks.get(key, ZERO), key in held)
    return groups


def _received_watermarks(tx: Tx) -> dict[tuple[int, int], Hlc]:
    """Return the clock up to which each group has arrived, by site number and table number.

    Like an ack, it includes events that wait for their table (`reached`). While a rejected event is still to be resent
    (`has_rejections`), only the applied watermark is certain.
    """
    groups = watermarks.read_all(tx)
    # Past the limit on an author's groups, rejections are pooled under UNTRACKED. They could belong to any group.
    over_quota = {group.site_no for group in groups if group.table_no == watermarks.UNTRACKED and group.has_rejections}
    received = {}
    for group in groups:
        awaits_resend = group.has_rejections or group.site_no in over_quota
        received[group.site_no, group.table_no] = group.applied if awaits_resend else group.reached
    return received


def _is_thinned(tx: Tx) -> bool:
    """Return whether this node may lack events on purpose, so that its checksums need not match other members'."""
    # A table's old events were dropped, a row was erased, or an event's key did not fit its table.
    skipped = tx.execute(
        "SELECT 1 FROM meshnode_tables WHERE horizon_physical <> 0"
        " UNION ALL SELECT 1 FROM meshnode_forgotten"
        " UNION ALL SELECT 1 FROM meshnode_log_counts WHERE unresolved > 0"
        " UNION ALL SELECT 1 FROM meshnode_notices WHERE kind = 'unresolved-key' LIMIT 1"
    ).fetchone()
    policy_changed = policies.generation(tx) > 1  # opting in to a table fetches its state without its history
    reasons = (removed_ranges.EVICTED, removed_ranges.FORGOTTEN, removed_ranges.COMPACTED)
    # This node declined history, or a member may have dropped events before passing them on. That member's report may
    # not say so, because a node that is connected to everyone signs no new reports.
    left_out = gaps.has_declined_history(tx) or history_gaps.any_not_sent(tx)
    return skipped is not None or policy_changed or left_out or removed_ranges.any_of(tx, reasons)
