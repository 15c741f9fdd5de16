"""The messages exchanged between a node and an attached app."""

from typing import Final, Literal

import msgspec

from meshnode.api.views.common import ChangeView, Receipt, RowView, Values, View

WRITES_PER_CALL: Final = 10_000  # most rows per `write_schema` call, which is one transaction


class ColumnShape(View, frozen=True, kw_only=True):
    """A column's name and the type that determines how it stores values."""

    name: str
    type: str  # the affinity, or the declared type in a STRICT table


class TableShape(View, frozen=True, kw_only=True):
    """The definition of a table in an attached app's copy."""

    name: str  # without the schema
    key: list[ColumnShape]
    columns: list[ColumnShape]
    strict: bool = False
    rowid_key: bool = False  # the key is the rowid
    aliases: dict[str, str] = msgspec.field(default_factory=dict)  # other names of columns, to the current ones


class ProjectedChange(View, frozen=True, kw_only=True):
    """A change and the row's current state. The table name has no schema prefix."""

    change: ChangeView
    row: RowView | None = None  # null if the row does not exist


class ProjectionPage(View, frozen=True, kw_only=True):
    """A batch to apply in one transaction, and the copy's position afterwards."""

    mesh: str  # id of the mesh
    site: str  # id of this device
    epoch: str  # identifies this run of the node; a position is (epoch, seq)
    seq: int  # change feed position; in a full copy, valid only on the last page
    rows: Literal["", "first", "more", "last", "all"] = ""  # which part of a full copy this is; empty for changes
    current: bool = False  # no further changes were pending
    tables: list[TableShape] | None = None  # all tables, sent when they change
    changes: list[ProjectedChange] = msgspec.field(default_factory=list)
    erasures: int = 0  # how often `forget` has erased a row of the schema; when it changes, erase the copy too
    encrypted: bool = False  # the node's database is encrypted, so the copy must be too


class RowWrite(View, frozen=True, kw_only=True):
    """One row to write. The table name has no schema prefix."""

    table: str
    intent: Literal["put", "upsert", "patch", "delete"]
    columns: Values = msgspec.field(default_factory=dict)
    key: Values | None = None  # null if the key columns are in `columns`
    base: Values | None = None  # the row that the caller started from, as in `put`
    saved: Values | None = None  # what the caller has already saved from that base, and may replace without a conflict
    seen: Values | None = None  # what it has probably seen in columns that `base` lacks; another value is a conflict
    is_base_implied: bool = False  # the caller means the whole row, which comes back if it has been deleted


class WrittenView(View, frozen=True, kw_only=True):
    """A completed write. A copy contains it once it reaches the receipt's `seq` in this epoch."""

    receipt: Receipt
    epoch: str
