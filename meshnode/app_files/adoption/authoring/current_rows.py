"""Spare a signed row its checkout if that is certain to change nothing.

Applying an event queues its row, even if the event came from the file. A checkout then loads the store's version and
decides the row again, which costs more than signing it. The checks here err on the side of a checkout.
"""

from collections.abc import Mapping, Sequence

from meshnode.app_files.adoption.state import base_rows
from meshnode.app_files.adoption.state.base_rows import BaseRow, Role
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.store_rows import StoreRow
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import Reference, Values, differing
from meshnode.model.hlc import hlc_of_rank
from meshnode.store.sqlite.database import Tx


def is_undisturbed(base: BaseRow, parents: Mapping[Reference, BaseRow | None]) -> bool:
    """Return whether the file shows a row exactly as the store has it, with no clash over it or its parents.

    `parents` has the shown row that each foreign key refers to, or None.
    """
    # In order: file-only values, redirected keys, an unsigned change, and an invalid or unmigrated stored version.
    differs_from_store = base.kept or base.mapped or base.unsigned or base.problem or base.outdated
    was_in_clash = base.aliases or base.disturbed
    if differs_from_store or was_in_clash or base.unconverted:
        return False
    for reference, parent in parents.items():
        if parent is None and None not in reference.parent_values(base.values):
            return False  # the foreign key is dangling
        # The parent has another key in the file, or was involved in a clash.
        if parent is not None and (parent.mapped or parent.disturbed):
            return False
    return True


def is_plain_edit(workspace: Workspace, table: BoundTable, base: BaseRow, stored: StoreRow, payload: Values) -> bool:
    """Return whether a write makes the store's row equal to the base, and leaves its relations to others alone."""
    foreign_keys = (name for each in table.app.references for name in (*each.columns, each.cell))
    if not (table.app.claimed.isdisjoint(payload) and payload.keys().isdisjoint(foreign_keys)):
        return False  # another unique value or parent may hide or show other rows
    written = {**stored.values, **payload}
    return (
        written.keys() == base.values.keys()
        and not differing(written, base.values, written)
        and base.revived == (stored.state.tombstone is not None)  # the base has not missed a delete and reinsert
        and hlc_of_rank(stored.latest) <= workspace.context.clock  # the write wins, unless the clock was set back
        # A checkout would fill empty cells with defaults, or with the values under their columns' former names.
        and workspace.implied_defaults(table).keys() <= written.keys()
        and not workspace.bindings[table.no].renamed
    )


def any_contested(tx: Tx, table_no: int, claims: Sequence[bytes]) -> bool:
    """Return whether another row competes for one of a row's claims.

    An unsigned row always keeps its values. Once signed, it may lose them to a RIVAL or an ALIAS, so it needs a
    checkout.
    """
    return any(base_rows.links(tx, table_no, claims, [Role.ALIAS, Role.RIVAL]).values())
