"""An item model that follows a query."""

from collections.abc import Callable, Hashable, Mapping, Sequence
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
        self._keys: list[Hashable] = []  # in the order shown
        self._rows: dict[Hashable, Any] = {}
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
        return self._rows[self._keys[index.row()]] if index.isValid() else None

    def index_of(self, key: Hashable) -> QModelIndex:
        """Return the index of the row with this key, which is invalid if the result lacks it."""
        return self.index(self._keys.index(key), 0) if key in self._keys else QModelIndex()

    @override
    def rowCount(self, parent: _Index = _ROOT) -> int:
        return 0 if parent.isValid() else len(self._keys)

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

    def _show(self, rows: list[Any]) -> None:
        """Turn the rows into these, in the steps that views and their selections follow."""
        new, old = {_field(row, self._key): row for row in rows}, self._rows
        if len(new) < len(rows):
            raise UsageError(f"several rows of the query have one {self._key!r}: pass a unique column as `key`")
        self._remove([at for at, key in enumerate(self._keys) if key not in new])
        self._rows = old | new
        self._append([key for key in new if key not in old])
        self._reorder(list(new))
        self._rows = new
        if changed := [at for at, (key, row) in enumerate(new.items()) if old.get(key, row) != row]:
            self.dataChanged.emit(self.index(changed[0], 0), self.index(changed[-1], len(self._columns) - 1))

    def _remove(self, places: list[int]) -> None:
        """Remove rows as one block, because a selection takes long to follow many."""
        if not places:
            return
        first, gone = places[0], {self._keys[at] for at in places}
        self._reorder(self._keys[:first] + sorted(self._keys[first:], key=lambda key: key not in gone))
        self.beginRemoveRows(_ROOT, first, first + len(gone) - 1)
        del self._keys[first : first + len(gone)]
        self.endRemoveRows()

    def _append(self, keys: list[Hashable]) -> None:
        if keys:
            self.beginInsertRows(_ROOT, len(self._keys), len(self._keys) + len(keys) - 1)
            self._keys += keys
            self.endInsertRows()

    def _reorder(self, keys: list[Hashable]) -> None:
        if keys == self._keys:
            return
        self.layoutAboutToBeChanged.emit()
        held, places = self.persistentIndexList(), {key: at for at, key in enumerate(keys)}
        moved = [self.createIndex(places[self._keys[each.row()]], each.column()) for each in held]
        self._keys = keys
        self.changePersistentIndexList(held, moved)
        self.layoutChanged.emit()

    def _forget_moved(self, moved: dict[str, dict[Any, Any]]) -> None:
        """Clear the selection if a selected key may now be another row's. The new rows may have come already."""
        held = {self._keys[each.row()] for each in self.persistentIndexList() if each.isValid()}
        if any(not held.isdisjoint(ids) for ids in moved.values()):
            self.beginResetModel()
            self.endResetModel()


def _field(row: Any, name: str) -> Any:
    return row[name] if isinstance(row, Mapping) else getattr(row, name)
