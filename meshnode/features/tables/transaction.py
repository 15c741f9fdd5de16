"""Several rows of several tables written as one: all of them are signed and on disk together, or none is."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from meshnode.api.json_values import validate_values
from meshnode.api.views.common import Receipt, Values, parse_table
from meshnode.errors import UsageError
from meshnode.features.tables.row_writes import Intent, Write

if TYPE_CHECKING:
    from meshnode.features.tables.table import Key

T = TypeVar("T")
T_contra = TypeVar("T_contra", contravariant=True)


class WritableTable(Protocol[T_contra]):
    """A `Table` or `BlockingTable`, as a transaction uses it."""

    def upserting(self, row: T_contra) -> Write:
        """Return the write that `upsert` would apply."""

    def patching(self, key: Key, columns: Mapping[str, Any]) -> Write:
        """Return the write that `patch` would apply."""

    def deleting(self, key: Key) -> Write:
        """Return the write that `delete` would apply."""


class Transaction:
    """Collects what is to be written when the block ends.

    Nothing is written before that: what is read in the block is what was there before it. Atomic here: other devices
    apply each delivered batch as one, but one that is cut may reach them in two.
    """

    def __init__(self) -> None:
        self._receipt: Receipt | None = None
        self._writes: list[Write] = []
        self._ended = False

    @property
    def receipt(self) -> Receipt:
        """What was written, once the block has ended; of nothing, where nothing differed.

        UsageError before that, and where the block ended by an error: then nothing was written.
        """
        if self._receipt is None:
            why = "an error ended it" if self._ended else "rows are written when the block ends: ask after it"
            raise UsageError(f"nothing of this transaction was written: {why}")
        return self._receipt

    def upsert(self, table: WritableTable[T], /, *rows: T) -> None:
        """Let these rows be as given, as `Table.upsert` does."""
        for row in rows:
            self._add(table.upserting(row))

    def patch(self, table: WritableTable[Any], key: Key, /, **columns: Any) -> None:
        """Give these columns of one row these values; at the end NotFoundError where it is not."""
        self._add(table.patching(key, columns))

    def delete(self, table: WritableTable[Any], key: Key, /) -> None:
        """Delete one row; at the end NotFoundError where it is not, and nothing is written."""
        self._add(table.deleting(key))

    def put(self, table: str, key: Values, columns: Values) -> None:
        """Write these columns of one row, there or not, as `Node.put` does."""
        self._add(_plain(table, Intent.PUT, key, columns))

    def remove(self, table: str, key: Values) -> None:
        """Delete one row, as `Node.remove` does."""
        self._add(_plain(table, Intent.DELETE, key, {}))

    def end(self) -> Sequence[Write]:
        """No more can be added; what there is to write."""
        self._ended = True
        return self._writes

    def wrote(self, receipt: Receipt) -> None:
        """It has been, or nothing had to be."""
        self._receipt = receipt

    def _add(self, write: Write) -> None:
        if self._ended:
            raise UsageError("this transaction has ended: begin another one")
        self._writes.append(write)


def _plain(table: str, intent: Intent, key: Values, columns: Mapping[str, Any]) -> Write:
    schema, name = parse_table(table)
    return Write(schema, name, intent, validate_values(columns), validate_values(key))
