"""Find what a merge would leave in the old mesh (protocol §10.5).

These are rows whose large values or attachments have not arrived (§24), and *foreign* rows, whose key names another
device as the only one that may sign them (§5.11).
"""

from collections.abc import Iterator
from typing import Any, Final

from msgspec.structs import replace

from meshnode.codec import cbor
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.core.context import Context
from meshnode.errors import UsageError
from meshnode.mesh.retention.erasure import remove_row
from meshnode.model.blobs import blob_of, reference_in
from meshnode.model.conflict import Status
from meshnode.model.event import Cell
from meshnode.model.formatting import pluralize
from meshnode.model.origin_keys import may_sign
from meshnode.model.problems import LEAVES_MEMBERS, Problem
from meshnode.store.blobs import content
from meshnode.store.log import changes, changesets, event_log
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import whole_rows
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.store.tables.renames import with_current_names
from meshnode.store.tables.value_lookup import lookup_side

_WAITING: Final = "SELECT DISTINCT table_no, key FROM meshnode_waiting"
_REFERRING: Final = (
    "SELECT DISTINCT table_no, key FROM meshnode_blobs CROSS JOIN meshnode_blob_refs ON blob_no = no WHERE missing"
)


def check_content_present(context: Context, tx: Tx) -> None:
    """Raise UsageError if a row waits, or needs content that this device lacks. Replaced values do not count."""
    rows = set(tx.execute(_WAITING))
    if rows and changesets.exist(tx):
        raise UsageError(
            "cannot merge, because some rows wait for the rest of a transaction. Run `meshnode wait` while a device "
            "that has it is connected, or pass --leave-content (`leave_content=True`) to drop the waiting writes"
        )
    rows.update(row for row in tx.execute(_REFERRING).fetchall() if _lacks_content(context, tx, *row))
    if not rows:
        return
    names = sorted(repr(context.tables.numbered(tx, number).text) for number in {number for number, _ in rows})
    raise UsageError(
        f"cannot merge, because this device lacks large values or attachments for {pluralize(len(rows), 'row')} of "
        f"{', '.join(names)}. To download them, clear the setting `attachments_on_demand`, leave room in "
        "`blob_quota_mib`, and run `meshnode wait` while a device that has them is connected. If they can never "
        "arrive, pass --leave-content (`leave_content=True`): writes that wait for a large value are then dropped, "
        "and attachments are carried over without their content"
    )


def _lacks_content(context: Context, tx: Tx, table_no: int, key: bytes) -> bool:
    references = map(reference_in, _carried_cells(context, tx, table_no, key))
    return any(each is not None and not content.has(tx, blob_of(each)) for each in references)


def _carried_cells(context: Context, tx: Tx, table_no: int, key: bytes) -> Iterator[Cell]:
    """Yield a row's newest cells, whether or not its table shows them, and the values of its open conflicts."""
    table = context.destination(tx, context.tables.numbered(tx, table_no))
    aliases = table.aliases if table else {}
    events = [
        replace(event, columns=event.columns and with_current_names(event.columns, aliases))
        for _, event in event_log.of_row(tx, table_no, key)
    ]
    conflicts = [each for each in conflict_store.watched(tx, table_no, key) if each.status is Status.OPEN]
    # An event without columns is a delete, and a conflict without a column is between a delete and an edit.
    is_live = bool(events) and events[-1].columns is not None
    if is_live or any(each.column is None for each in conflicts):  # resolving that conflict may restore the row
        yield from whole_rows.undeleted(events).values()
    for conflict in conflicts:
        for side in (conflict.ours, conflict.theirs):
            value = lookup_side(tx, context.sites, side, conflict.column).value
            # In a conflict without a column, the edit's value is a dict of its cells.
            yield from value.values() if isinstance(value, dict) else [value]


def check_no_foreign_rows(site: bytes, context: Context, tx: Tx) -> None:
    for entry, _, _, _ in _foreign_rows(context, tx, site):
        loss = (
            f"table {entry.text!r} has rows that only their origin can bring into another mesh, so they would remain "
            "only in this device's backup."
        )
        raise UsageError(unconfirmed(loss))


def unconfirmed(loss: str) -> Problem:
    """Return the problem of a join that leaves devices or their rows behind, as the sentences in `loss` describe."""
    return Problem(LEAVES_MEMBERS, "", detail=f"{loss} To confirm, choose `--leave-members` (`leave_members=True`)")


def remove_foreign_rows(context: Context, tx: Tx) -> None:
    for entry, table, key_bytes, key in _foreign_rows(context, tx, context.site):
        if remove_row(context, tx, entry, table, key_bytes, key):
            gone = changes.RowEffect(changes.PURGED, key_bytes, {}, [], context.site, *context.clock, gone=True)
            changes.append(tx, [changes.row(context.counters.allocate_change(), table.no, gone)])


def _foreign_rows(context: Context, tx: Tx, site: bytes) -> Iterator[tuple[TableEntry, ReplicatedTable, bytes, Any]]:
    """Yield the table's entry and definition, and the encoded and decoded key, of each foreign row."""
    for entry in context.tables.known(tx):
        table = context.destination(tx, entry)
        if table is not None and table.has_origin:
            for (key_bytes,) in tx.execute("SELECT key FROM meshnode_rows WHERE table_no = ?", (table.no,)).fetchall():
                key: Any = cbor.decode_untrusted(key_bytes)
                # A key that does not resolve is left over from an earlier primary key.
                if table.resolves(key) and not may_sign(site, key):
                    yield entry, table, key_bytes, key
