"""An item model that follows a query."""

from collections.abc import Callable, Hashable, Mapping, Sequence
from itertools import groupby
from typing import Any, Final, override

from PySide6.QtCore import QAbstractTableModel, QModelIndex, QObject, QPersistentModelIndex, Qt
from shiboken6 import delete

from meshnode import BlockingDatabase, BlockingNode, UsageError
from meshnode.qt.threads import keep_while, on_window

type _Index = QModelIndex | QPersistentModelIndex

_ROOT: Final = QModelIndex()


class QueryModel(QAbstractTableModel):
    """The rows of a SELECT, for a list or table view. A selected row stays selected while others come, go or move.

    `columns` maps each heading to a column of the result, or to a function of the row. `key` names the column that
    identifies a row, and `row` is its type, as in `query`. `Qt.UserRole` gives the whole row.
    """

    def __init__(
        self,
        source: BlockingDatabase | BlockingNode,
        sql: str,
        params: Sequence[Any] | Mapping[str, Any] = (),
        *,
        columns: Mapping[str, str | Callable[[Any], object]],
        key: str = "id",
        row: type = dict,
        parent: QObject | None = None,
    ) -> None:
        super().__init__(parent)
        self._source, self._key, self._row_type = source, key, row
        self._headings, self._columns = list(columns), list(columns.values())
        self._rows: list[Any] = []
        self._query: QObject | None = None  # owns the subscription to the current query
        if isinstance(source, BlockingDatabase):
            keep_while(self, source.on_moved_ids(on_window(self, self._forget_moved)))
        self.set_query(sql, params)

    def set_query(self, sql: str, params: Sequence[Any] | Mapping[str, Any] = ()) -> None:
        """Follow another query, as for a search. The rows that both have stay selected."""
        if self._query is not None:
            delete(self._query)  # at once, since one of its results may be on its way
        self._query = owner = QObject(self)
        keep_while(owner, self._source.on_live(on_window(owner, self._show), sql, params, row=self._row_type))

    def row(self, index: _Index) -> Any:
        """Return the row at an index, or None if that is invalid."""
        return self._rows[index.row()] if index.isValid() else None

    def index_of(self, key: Hashable) -> QModelIndex:
        """Return the index of the row with this key, which is invalid if the result lacks it."""
        return self.index(self._places().get(key, -1), 0)

    @override
    def rowCount(self, parent: _Index = _ROOT) -> int:
        return 0 if parent.isValid() else len(self._rows)

    @override
    def columnCount(self, parent: _Index = _ROOT) -> int:
        return 0 if parent.isValid() else len(self._columns)

    @override
    def headerData(self, section: int, orientation: Qt.Orientation, role: int = Qt.ItemDataRole.DisplayRole) -> Any:
        is_heading = orientation is Qt.Orientation.Horizontal and role == Qt.ItemDataRole.DisplayRole
        return self._headings[section] if is_heading else None

    @override
    def data(self, index: _Index, role: int = Qt.ItemDataRole.DisplayRole) -> Any:
        if not index.isValid() or role not in (Qt.ItemDataRole.DisplayRole, Qt.ItemDataRole.UserRole):
            return None
        row, column = self.row(index), self._columns[index.column()]
        if role == Qt.ItemDataRole.UserRole:
            return row
        value = column(row) if callable(column) else _field(row, column)
        return "" if value is None else str(value)

    def _places(self) -> dict[Hashable, int]:
        return {_field(row, self._key): at for at, row in enumerate(self._rows)}

    def _show(self, rows: list[Any]) -> None:
        """Turn the rows into these, in the steps that views and their selections follow."""
        by_key = {_field(row, self._key): row for row in rows}
        if len(by_key) < len(rows):
            raise UsageError(f"several rows of the query have one {self._key!r}: pass a unique column as `key`")
        known, before = self._places(), self._rows.copy()
        self._remove([at for key, at in known.items() if key not in by_key])
        self._append([row for key, row in by_key.items() if key not in known])
        self._reorder({key: at for at, key in enumerate(by_key)}, rows)
        for at, (key, row) in enumerate(by_key.items()):
            if key in known and row != before[known[key]]:
                self.dataChanged.emit(self.index(at, 0), self.index(at, len(self._columns) - 1))

    def _remove(self, places: list[int]) -> None:
        runs = [[at for _, at in run] for _, run in groupby(enumerate(places), lambda pair: pair[1] - pair[0])]
        for run in reversed(runs):
            self.beginRemoveRows(_ROOT, run[0], run[-1])
            del self._rows[run[0] : run[-1] + 1]
            self.endRemoveRows()

    def _append(self, rows: list[Any]) -> None:
        if rows:
            self.beginInsertRows(_ROOT, len(self._rows), len(self._rows) + len(rows) - 1)
            self._rows += rows
            self.endInsertRows()

    def _reorder(self, places: dict[Hashable, int], rows: list[Any]) -> None:
        new_places = [places[_field(row, self._key)] for row in self._rows]
        if new_places == sorted(new_places):
            self._rows = list(rows)
            return
        self.layoutAboutToBeChanged.emit()
        held = self.persistentIndexList()
        self._rows = list(rows)
        self.changePersistentIndexList(held, [self.index(new_places[each.row()], each.column()) for each in held])
        self.layoutChanged.emit()

    def _forget_moved(self, moved: dict[str, dict[Any, Any]]) -> None:
        """Clear the selection if a selected key may now be another row's. The new rows may have come already."""
        held = {_field(self.row(each), self._key) for each in self.persistentIndexList() if each.isValid()}
        if any(not held.isdisjoint(ids) for ids in moved.values()):
            self.beginResetModel()
            self.endResetModel()


def _field(row: Any, name: str) -> Any:
    return row[name] if isinstance(row, Mapping) else getattr(row, name)
