"""A row change, with its values converted to the table's row type (SSP/1 §2)."""

from contextlib import suppress
from typing import Any

from meshnode.api.views.common import ChangeView, RowView
from meshnode.errors import RowError
from meshnode.store.log import changes
from meshnode.tables.typed.row_types import RowType
from meshnode.tables.typed.seen_rows import Origin


class Change[T]:
    """A change to one row, as yielded by `Table.changes`."""

    __slots__ = ("_hidden", "_now", "_origin", "_row_type", "view")

    def __init__(
        self,
        row_type: RowType[T],
        view: ChangeView,
        now: RowView | None,
        *,
        is_partial: bool = False,
        _origin: Origin | None = None,
    ) -> None:
        self._row_type = row_type
        self._origin = _origin
        # `now` is the current row. What an offline edit has left of a deleted row reads as absent.
        self._hidden = is_partial or (now is not None and row_type.hides(now))
        self._now = None if self._hidden else now
        self.view = view
        """The untyped change, as `Node.changes` yields it."""

    @property
    def seq(self) -> int:
        """The position in this node's change feed. Durable and strictly increasing; pass it as `since` to resume."""
        return self.view.seq

    @property
    def table(self) -> str:
        """The table's name."""
        return self.view.table

    @property
    def key(self) -> dict[str, Any]:
        """The row's primary key by column name. Empty for `forget`, because the key is erased too."""
        return self._row_type.read(self.view.key)

    @property
    def op(self) -> str:
        """The kind of change: `upsert`, `delete`, `resurrect`, `withhold`, `show`, `taken-back` or `forget`."""
        return self.view.op

    @property
    def exists(self) -> bool:
        """Whether the row is in the table after this change. False if the row type needs values that it lacks."""
        return self.view.exists and not self._hidden

    @property
    def row(self) -> T | None:
        """The whole row when this change was read, or None if the row is gone or its insert has not arrived.

        It may include later changes. Raises RowError if it does not fit the row type.
        """
        return None if self._now is None else self._row_type.row(self._now, self._origin)

    @property
    def new(self) -> dict[str, Any]:
        """The new values of the changed columns, or all values of a new row. A cleared column is None."""
        with suppress(RowError):
            _ = self.row  # the program now knows this version, so a later save may replace it
        return self._row_type.read(self.view.columns)

    @property
    def old(self) -> dict[str, Any]:
        """The previous values of the changed columns, or all values of a removed row.

        A column is omitted if it had never been written or its value was larger than 4 KiB.
        """
        return self._row_type.read(self.view.old)

    @property
    def local(self) -> bool:
        """Whether this node made the change."""
        return self.view.local

    @property
    def site(self) -> str | None:
        """The author's site id, or None in a snapshot of all rows, and if an adopted file hid or showed the row."""
        return self.view.site

    @property
    def cleared(self) -> list[str]:
        """The columns that a delete cleared and that have not been written since."""
        return self.view.cleared

    @property
    def unmaterialized(self) -> list[str]:
        """The columns that have no written value."""
        return self.view.unmaterialized

    @property
    def partial(self) -> bool:
        """Whether values from below the table's horizon may be missing (SSP/1 §13.4)."""
        return self.view.partial

    @property
    def resurrected(self) -> bool:
        """Whether the row had been deleted and exists again (SSP/1 §13.2)."""
        return self.view.op == changes.RESURRECT and not self._hidden

    @property
    def withheld(self) -> bool:
        """Whether the row is kept out of the SQL table because it violates a local constraint (protocol §5)."""
        return self.view.op == changes.WITHHOLD

    @property
    def taken_back(self) -> bool:
        """Whether this change reverted writes by a revoked device (protocol §9)."""
        return self.view.op == changes.PURGED

    def __repr__(self) -> str:
        who = "here" if self.local else f"by {(self.site or '')[:8] or 'an unknown device'}"
        return f"Change({self.seq}, {self.op} {self.table} {self.view.key}, {who}, {self.view.columns})"
