"""Recognize a row that this file's migration inserted as one that another device's migration inserted before.

Such *seed* rows, like a default category, get another id on each device, and would otherwise appear once per device.
"""

from __future__ import annotations

import msgspec

from meshnode.codec.digest import blake3_256
from meshnode.features.adoption.file.tables import Values
from meshnode.features.adoption.migrations.versions import Order
from meshnode.features.adoption.sync.bindings import BoundTable
from meshnode.features.adoption.sync.workspace import Workspace
from meshnode.store.tables import whole_rows

_encode = msgspec.msgpack.Encoder(
    enc_hook=lambda value: bytes(value) if isinstance(value, bytes) else repr(value)
).encode


class Seeds:
    """The rows that other devices' migrations have inserted and this file lacks, indexed by their inserted values."""

    def __init__(self) -> None:
        self._keys: dict[int, dict[bytes, list[Values]]] = {}

    def take(self, workspace: Workspace, table: BoundTable, values: Values) -> Values | None:
        """Return the key of a row that equals this one apart from its id, or None. Each is returned once."""
        if table.no not in self._keys:
            self._keys[table.no] = _find(workspace, table)
        keys = self._keys[table.no].get(_digest(table, workspace.in_mesh(table, values)))
        return keys.pop(0) if keys else None


def _find(workspace: Workspace, table: BoundTable) -> dict[bytes, list[Values]]:
    """Return the keys of the rows that other devices' migrations have inserted and this file lacks, by content."""
    absent = workspace.tx.execute(
        "SELECT key FROM meshnode_rows AS r WHERE table_no = ?"
        " AND NOT EXISTS (SELECT 1 FROM meshnode_base WHERE table_no = r.table_no AND key = r.key)",
        (table.no,),
    )
    provenance, keys = workspace.provenance(table), dict[bytes, list[Values]]()
    for _, events in whole_rows.histories(workspace.tx, table.no, [key for (key,) in absent]):
        # A row's first event is its insert, unless it is a delete, which has no `columns`.
        insert = events[0] if events and provenance.came_with_migration(events[0].rank) else None
        # A row from an older version than the file's came with an earlier migration than the one that just ran.
        if insert and insert.columns is not None and provenance.order(insert.rank) is not Order.OLDER:
            keys.setdefault(_digest(table, dict(insert.columns)), []).append(dict(insert.key or {}))
    return keys


def _digest(table: BoundTable, values: Values) -> bytes:
    return blake3_256(_encode([values.get(name) for name in table.app.columns]))
