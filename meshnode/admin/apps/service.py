"""Operations for attached apps, each of which follows and writes one schema.

Acknowledgements to peers depend only on the log (protocol §8), never on an app's progress. The node stores nothing per
app: an app that is too far behind, or at a position that this database never had, receives a snapshot.
"""

from collections.abc import AsyncGenerator, Sequence
from functools import partial
from typing import Final, NamedTuple

import msgspec

from meshnode.api.json_values import validate_values
from meshnode.api.views.apps import (
    WRITES_PER_CALL,
    ColumnShape,
    ProjectedChange,
    ProjectionPage,
    RowWrite,
    TableShape,
    WrittenView,
)
from meshnode.api.views.common import ChangeView, RowView, table_text
from meshnode.errors import UsageError
from meshnode.limits import NAME_BYTES
from meshnode.mesh.retention.erasure import count_erasures
from meshnode.model.event import is_reserved
from meshnode.model.tokens import is_internal, plain_name
from meshnode.runtime import row_queries
from meshnode.runtime.engine import Engine
from meshnode.runtime.runtime import Runtime
from meshnode.store.log import changes, schema_records
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import catalog, queries
from meshnode.store.tables.definition import Column, ReplicatedTable
from meshnode.tables.typed import change_feed
from meshnode.tables.typed.change_feed import CHANGE_PAGE
from meshnode.tables.typed.repeated_counts import write_transaction
from meshnode.tables.typed.row_writes import Intent, RequestedWrite, receipt_of

# The label of a snapshot's page, by whether it is the first and whether it is the last.
_PARTS: Final = {(True, True): "all", (True, False): "first", (False, False): "more", (False, True): "last"}


class AppService:
    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime

    async def project(self, schema: str, *, epoch: str = "", since: int = 0) -> AsyncGenerator[ProjectionPage]:
        """Yield a schema's changes until the node closes, after the change `since` in the node's run `epoch`."""
        named = _Schema.named(schema)
        if self._runtime.closed:
            return
        given = _epoch(epoch)
        next_page = partial(_next_page, schema=named, is_encrypted=self._runtime.storage.file.key is not None)
        position = await self._runtime.storage.read(lambda tx: _Position(_begin(tx, given, since)))
        while not self._runtime.closed:
            changed, before = self._runtime.storage.changed.listen(), position
            page, position = await self._runtime.storage.read(partial(next_page, position=position))
            if page is not None:
                yield page
            if position.cursor == before.cursor:
                await self._runtime.storage.changed.wait(changed, self._runtime.poll_s)

    async def write_schema(self, schema: str, writes: Sequence[RowWrite]) -> WrittenView:
        named = _Schema.named(schema)
        if len(writes) > WRITES_PER_CALL:
            raise UsageError(f"one call can write at most {WRITES_PER_CALL} rows")
        planned = [named.write(each) for each in writes]
        tables = [table_text(each.schema, each.table) for each in planned]

        def write(engine: Engine) -> WrittenView:
            context, files = engine.context, self._runtime.files

            def work(tx: Tx) -> WrittenView:
                receipt = receipt_of(context, files, tables, write_transaction(context, tx, files, planned))
                return WrittenView(receipt=receipt, epoch=changes.current_epoch(tx).hex())

            return context.transact(work)

        return await self._runtime.write(write, rows_of={(each.schema, each.table) for each in planned})


class _Schema(NamedTuple):
    name: str

    @classmethod
    def named(cls, name: str) -> _Schema:
        # `is_reserved` also checks a table name, so pass a harmless one.
        if not name or "." in name or len(name.encode("utf-8", "replace")) > NAME_BYTES or is_reserved(name, "t"):
            raise UsageError(
                f"invalid schema name {name[:40]!r}: must be 1 to {NAME_BYTES} bytes, without a dot, and not reserved"
            )
        return cls(name)

    def has(self, text: str) -> bool:
        return self.plain(text) is not None

    def plain(self, text: str) -> str | None:
        """Return a table's unqualified name, or None if it belongs to another schema."""
        schema, dot, name = text.partition(".")
        if not dot:
            schema, name = "main", text
        return name if schema == self.name else None

    def write(self, row: RowWrite) -> RequestedWrite:
        if "." in row.table:
            raise UsageError(f"invalid table name {row.table[:40]!r}: an attached app must omit the schema")
        key = None if row.key is None else validate_values(row.key)
        base = None if row.base is None else validate_values(row.base)
        columns, saved = validate_values(row.columns), validate_values(row.saved or {})
        write = RequestedWrite(self.name, row.table, Intent(row.intent), columns, key, base=base, saved=saved)
        return msgspec.structs.replace(write, seen=validate_values(row.seen or {}), is_base_implied=row.is_base_implied)


class _Position(NamedTuple):
    """An app's position in the change feed, and what was last sent to it about the schema."""

    cursor: change_feed.ChangeCursor
    version: int = -1  # of the schema when `shapes` was read; -1 makes the first page read them
    shapes: list[TableShape] | None = None
    erasures: int = 0


def _begin(tx: Tx, epoch: bytes, since: int) -> change_feed.ChangeCursor:
    """Resume at the app's position, or start a snapshot if this database never had it, as after a restore."""
    return change_feed.ChangeCursor(since) if changes.has_passed(tx, epoch, since) else change_feed.snapshot_cursor()


def _epoch(text: str) -> bytes:
    try:
        return bytes.fromhex(text)
    except ValueError as error:
        raise UsageError(f"invalid epoch {text[:40]!r}: expected hex digits") from error


def _next_page(
    tx: Tx, schema: _Schema, position: _Position, *, is_encrypted: bool
) -> tuple[ProjectionPage | None, _Position]:
    """Return the next page, or None if nothing changed, and the new position."""
    cursor = position.cursor
    # `cursor.rows` is set in the middle of a snapshot. One also begins if the feed no longer has the app's position.
    is_snapshot = position.cursor.rows is not None or not change_feed.is_retained(tx, position.cursor.seq)
    page_changes, next_cursor = change_feed.read_next_page(tx, cursor, schema.has, CHANGE_PAGE)
    rows = _current_rows(tx, page_changes, is_snapshot=is_snapshot)
    # A column can gain a former name without a change to its SQL table.
    version = catalog.version_now(tx) + schema_records.generation(tx)
    shapes = position.shapes if version == position.version else _shapes(tx, schema)
    reached = _Position(next_cursor, version, shapes, count_erasures(tx, schema.name))
    if (next_cursor, shapes, reached.erasures) == (cursor, position.shapes, position.erasures):
        return None, reached
    page = ProjectionPage(
        mesh=meta.read_bytes(tx, meta.MESH_ID).hex(),
        site=meta.read_bytes(tx, meta.SITE).hex(),
        epoch=changes.current_epoch(tx).hex(),
        seq=next_cursor.seq,
        rows=_PARTS[cursor.rows is None, next_cursor.rows is None] if is_snapshot else "",  # type: ignore[arg-type]
        current=next_cursor.rows is None and next_cursor.seq >= queries.last_change(tx),
        tables=None if shapes == position.shapes else shapes,
        changes=[_projected(schema, change, row) for change, row in zip(page_changes, rows, strict=True)],
        erasures=reached.erasures,
        encrypted=is_encrypted,
    )
    return page, reached


def _current_rows(tx: Tx, found: Sequence[ChangeView], *, is_snapshot: bool) -> Sequence[RowView | None]:
    """Read the row that each change's key names now, unless the changes carry their rows."""
    # A snapshot's changes do not say whether a row with cleared columns is incomplete, or which row a shared id names.
    if is_snapshot and not any(each.cleared for each in found) and not row_queries.may_share_ids(tx, found):
        return [None] * len(found)
    return row_queries.rows_of(tx, found, by_id=True)


def _projected(schema: _Schema, change: ChangeView, row: RowView | None) -> ProjectedChange:
    """Pair a change with its current row, and remove the schema from its table name.

    A snapshot's change has no author and carries the whole row, so the caller need not have read `row`.
    """
    renamed = msgspec.structs.replace(change, table=schema.plain(change.table) or "")
    if row is None and change.exists and change.site is None:  # a snapshot row
        row = RowView(
            key=change.key, columns=change.columns, cleared=change.cleared, unmaterialized=change.unmaterialized
        )
    elif row is not None and not change.exists and change.site is None:  # a live row has this deleted row's id
        renamed = msgspec.structs.replace(renamed, op=changes.UPSERT, exists=True)
    return ProjectedChange(change=renamed, row=row)


def _shapes(tx: Tx, schema: _Schema) -> list[TableShape]:
    return [
        _shape(plain_name(entry.name), table)
        for entry, table in queries.registered_tables(tx)
        if entry.schema == schema.name and isinstance(table, ReplicatedTable)
    ]


def _shape(name: str, table: ReplicatedTable) -> TableShape:
    return TableShape(
        name=name,
        key=[_column(each) for each in table.key if not is_internal(each.name)],
        columns=[_column(each) for each in table.columns.values() if not is_internal(each.name)],
        strict=table.strict,
        rowid_key=table.rowid_key,
        aliases=table.aliases,
    )


def _column(column: Column) -> ColumnShape:
    """Describe a column by its declared type in a STRICT table, or otherwise by its affinity."""
    return ColumnShape(name=column.name, type=column.strict or column.affinity.value)
