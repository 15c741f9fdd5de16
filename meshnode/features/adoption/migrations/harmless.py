"""Tell the members which conflicts with a migration's result are *harmless*, because they lose no edit.

The proof needs the row's whole history, which another device may lack. It is published in the table's definition,
because an event could beat a concurrent write to the row.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from meshnode.codec.digest import blake3_256
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.conflict_store import Conflict
from meshnode.engine.core.writer_state import Cache
from meshnode.engine.schema.publishing import publish
from meshnode.features.adoption.sync.workspace import Workspace
from meshnode.model.conflict import Status

REASON: Final = "one of the values came from a migration"

_PAGE: Final = 1024
_ID_BYTES: Final = 8
_KEPT: Final = 1024  # a definition's size is limited


class _Cursors(Cache):
    """By file: the proofs that were last applied, and the last change to a conflict that was compared with them."""

    def __init__(self) -> None:
        self.by_file: dict[int, tuple[object, int]] = {}


def announce(workspace: Workspace, conflicts: Sequence[Conflict]) -> None:
    """Publish that this device has proved these conflicts harmless."""
    for table_no in sorted({each.table_no for each in conflicts}):
        table = workspace.tables[table_no]
        own = workspace.mesh.table(table.schema, table.name).by_site.get(workspace.context.site)
        # Proofs travel in this device's definition of the table, so they cannot be published before it.
        if own is not None and own.file is not None:
            ids = (*own.file.harmless, *(_id(each) for each in conflicts if each.table_no == table_no))
            publish(workspace.context, workspace.tx, replace(own, file=replace(own.file, harmless=ids[-_KEPT:])))


def close_announced(workspace: Workspace) -> None:
    """Close the conflicts that a member has proved harmless. Unchanged ones are read again only after a new proof."""
    tx, cursors = workspace.tx, workspace.context.cache(_Cursors).by_file
    proofs = [workspace.mesh.table(each.schema, each.name).harmless for each in workspace.tables.values()]
    applied, after = cursors.get(workspace.file_no, (None, 0))
    if proofs != applied:
        after = 0
    while any(proofs) and (page := conflict_store.changed_after(tx, after, _PAGE)):
        after = page[-1].change
        for each in page:
            if each.table_no in workspace.tables and each.status is Status.OPEN and _is_announced(workspace, each):
                conflict_store.resolve(tx, each.id, REASON)
    cursors[workspace.file_no] = proofs, after


def _is_announced(workspace: Workspace, conflict: Conflict) -> bool:
    """Return whether a member has proved a conflict harmless, and was allowed to write when it said so."""
    table, refusal = workspace.tables[conflict.table_no], workspace.context.membership.judge
    defined = workspace.mesh.table(table.schema, table.name)
    return any(refusal(site, defined.by_site[site].issued) is None for site in defined.harmless.get(_id(conflict), ()))


def _id(conflict: Conflict) -> bytes:
    """Identify a conflict together with its cells, because the proof does not cover one that arrives later."""
    return blake3_256(b"".join([conflict.id, *sorted(conflict.cells.values())]))[:_ID_BYTES]
