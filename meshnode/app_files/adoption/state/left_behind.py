"""Read from the store what a file leaves behind, without opening it."""

from collections.abc import Iterator
from pathlib import Path

from meshnode.api.views.table_warnings import TableWarning
from meshnode.app_files.adoption.state import base_rows
from meshnode.app_files.adoption.state.base_rows import Action, BaseRow, Unsigned
from meshnode.app_files.adoption.state.member_versions import version_differences
from meshnode.model.schema_records import LeftBehind
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.adopted_files import AdoptedFile, FileState, Queue, Unsynced
from meshnode.tables.definitions.versions import Order


def file_warnings(path: Path, state: FileState) -> list[TableWarning]:
    """Return the warnings for a status, which leaves out the risks that only a developer can act on."""
    return [each for each in developer_warnings(path, state) if each.code != "possible-reference"]


def developer_warnings(path: Path, state: FileState) -> list[TableWarning]:
    """Return all that a file leaves behind, or may: first for its schema, and then for its rows."""
    of_schema = (TableWarning(database=str(path), **each._asdict()) for each in state.findings)
    return [*of_schema, *(unsynced_warning(path, each) for each in state.unsynced)]


def left_behind(state: FileState) -> LeftBehind:
    if state.unsynced:
        return LeftBehind.ROWS
    has_unsynced_tables = any(each.is_unsynced for each in file_warnings(Path(), state))
    return LeftBehind.TABLES if state.unsyncable or has_unsynced_tables else LeftBehind.NOTHING


def unsynced_warning(path: Path, entry: Unsynced) -> TableWarning:
    return TableWarning(
        code=entry.cause.value,
        database=str(path),
        table=entry.table,
        column=entry.column,
        detail=entry.detail,
        row=entry.row,
    )


def deferred_rows(tx: Tx, file: AdoptedFile, table_no: int | None = None) -> Iterator[tuple[BaseRow, bool]]:
    """Yield the rows of a file, or of one of its tables, that cannot be signed yet, and whether each is an edit."""
    column, number = ("file_no", file.no) if table_no is None else ("table_no", table_no)
    sql = f"SELECT row FROM meshnode_unsigned CROSS JOIN meshnode_base USING (table_no, key) WHERE {column} = ?"  # noqa: S608
    is_ahead = None
    for (row,) in tx.execute(f"{sql} AND queue = ?", (number, Queue.DEFERRED.value)):
        if is_ahead is None:
            is_ahead = Order.OLDER in version_differences(tx, file).values()
        if (base := base_rows.read(tx, row)).unsigned is not None:
            yield base, _is_edit(base.unsigned, is_ahead=is_ahead)


def _is_edit(change: Unsigned, *, is_ahead: bool) -> bool:
    """Return whether no migration explains a change. `is_ahead` says that a member has yet to run one of the file's."""
    return bool(change.written) or change.action is Action.FOUND or not (change.unproven or is_ahead)
