"""Atomic writes to several rows and tables."""

from __future__ import annotations  # `inspect.signature` cannot resolve names imported only for type checking

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Protocol

from meshnode.api.views.common import Receipt, Values
from meshnode.errors import UsageError
from meshnode.tables.typed.row_writes import Intent, RequestedWrite, check_one_base, untyped_write
from meshnode.tables.typed.where import Where

if TYPE_CHECKING:
    from meshnode.tables.typed.table import Key


class WritableTable[T](Protocol):
    """A `Table` or `BlockingTable`, as a transaction uses it."""

    def upserting(self, row: T, base: T | None = None) -> RequestedWrite:
        """Return the write that `upsert` would apply."""

    def patching(self, key: Key, columns: Mapping[str, Any]) -> RequestedWrite:
        """Return the write that `patch` would apply."""

    def deleting(self, key: Key) -> RequestedWrite:
        """Return the write that `delete` would apply."""

    def deleting_where(self, where: Where | Mapping[str, Any]) -> RequestedWrite:
        """Return the write that `delete_where` would apply."""


class Transaction:
    """Collects writes and commits them together when the `node.transaction()` block ends.

    Reads inside the block do not see the queued writes. If the block raises or a write fails, nothing is written.
    """

    def __init__(self) -> None:
        self._receipt: Receipt | None = None
        self._writes: list[RequestedWrite] = []
        self._ended = False

    @property
    def receipt(self) -> Receipt:
        """The receipt of the commit. Its `events` is 0 if nothing changed.

        Raises UsageError inside the block, or if the transaction failed.
        """
        if self._receipt is None:
            why = "an error ended it" if self._ended else "rows are written when the block ends; read it afterwards"
            raise UsageError(f"this transaction has no receipt because nothing was written: {why}")
        return self._receipt

    def upsert[T](self, table: WritableTable[T], /, *rows: T, base: T | None = None) -> None:
        """Queue an insert or update of these rows, like `Table.upsert`."""
        check_one_base(rows, base)
        for row in rows:
            self._add(table.upserting(row, base))

    def patch(self, table: WritableTable[Any], key: Key, /, **columns: Any) -> None:
        """Queue an update like `Table.patch`. The commit raises NotFoundError if the row does not exist."""
        self._add(table.patching(key, columns))

    def delete(self, table: WritableTable[Any], key: Key, /) -> None:
        """Queue a delete. The commit raises NotFoundError if the row does not exist."""
        self._add(table.deleting(key))

    def delete_where(self, table: WritableTable[Any], where: Where | Mapping[str, Any], /) -> None:
        """Queue a delete of the rows that match `where` when the commit begins, like `Table.delete_where`.

        Raises UsageError after an insert or update of the same table, which the condition would not see.
        """
        write = table.deleting_where(where)
        earlier = {each.intent for each in self._writes if (each.schema, each.table) == (write.schema, write.table)}
        if earlier - {Intent.DELETE, Intent.DELETE_WHERE}:
            raise UsageError(
                f"delete_where() does not see this transaction's writes to table {write.table!r}; call it before them"
            )
        self._add(write)

    def put(self, table: str, key: Values, columns: Values, *, base: Values | None = None) -> None:
        """Queue a write by table name that creates the row if needed, like `Node.put`."""
        self._add(untyped_write(table, Intent.PUT, key, columns, base))

    def remove(self, table: str, key: Values) -> None:
        """Queue a delete by table name, like `Node.remove`."""
        self._add(untyped_write(table, Intent.DELETE, key, {}))

    def end(self) -> Sequence[RequestedWrite]:
        """Stop accepting writes and return the queued ones. The node calls this when the block ends."""
        self._ended = True
        return self._writes

    def wrote(self, receipt: Receipt) -> None:
        """Store the receipt. The node calls this after the commit."""
        self._receipt = receipt

    def _add(self, write: RequestedWrite) -> None:
        if self._ended:
            raise UsageError("this transaction has ended; start a new one")
        self._writes.append(write)
