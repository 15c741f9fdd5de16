"""Check that both events of each open conflict are in the log or were deliberately removed."""

from __future__ import annotations

from collections.abc import Iterator

from meshnode.codec import cbor
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.conflict_store import Conflict
from meshnode.errors import CodecError, CorruptStateError
from meshnode.features.integrity.findings import Findings
from meshnode.model.conflict import Side
from meshnode.model.formatting import key_text
from meshnode.model.hlc import hlc_of_rank
from meshnode.store.log import event_log, removed_ranges
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import SiteNumbers, TableEntry, TableNumbers


def check_conflicts(tx: Tx, findings: Findings) -> None:
    sites, tables = SiteNumbers(), TableNumbers()
    try:
        for conflict in conflict_store.read_all(tx):
            entry = tables.numbered(tx, conflict.table_no)
            for fault in _faults(tx, sites, entry, conflict):
                findings.add_difference(entry.text, f"conflict {conflict.id.hex()} of row {_key_text(conflict)}", fault)
                # Damage to the log would explain the fault, and can be repaired without a rebuild.
                if not (findings.repairable.gaps or findings.repairable.damaged):
                    findings.needs_rebuild = True
    except CorruptStateError as error:
        findings.require_rebuild("conflicts", str(error))


def is_intact(tx: Tx, wanted: bytes) -> bool:
    conflict = conflict_store.get(tx, wanted)
    if conflict is None:
        return False
    return not any(_faults(tx, SiteNumbers(), TableNumbers().numbered(tx, conflict.table_no), conflict))


def _faults(tx: Tx, sites: SiteNumbers, entry: TableEntry, conflict: Conflict) -> Iterator[str]:
    if conflict.between_events and conflict.identifying_ranks(entry) is None:
        yield "its id does not match its two events"
    for side, whose in ((conflict.ours, "our"), (conflict.theirs, "their")):
        # Only a conflict that later events can still affect needs its events.
        if conflict.watched and not _is_accounted_for(tx, sites, conflict, side):
            yield f"{whose} event is not in the log, and its removal was not recorded"


def _is_accounted_for(tx: Tx, sites: SiteNumbers, conflict: Conflict, side: Side) -> bool:
    """Return whether one side's event is in the log, or may have been removed deliberately."""
    site_no = sites.find(tx, side.site)
    if site_no is not None and event_log.contains(tx, site_no, hlc_of_rank(side.rank), side.event_id):
        return True
    if side is conflict.ours and conflict.position:  # a conflict stores the log position of our side only
        return removed_ranges.is_recorded(tx, conflict.position)
    return removed_ranges.any_recorded(tx)  # its position is unknown


def _key_text(conflict: Conflict) -> str:
    try:
        return key_text(cbor.decode_untrusted(conflict.key_bytes))
    except CodecError:
        return "with an unreadable key"
