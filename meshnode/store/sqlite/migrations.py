"""Detect the format of the internal tables (`store/sqlite/formats.py`) and migrate them forward.

The tables may live in an application's database, so the format number is stored in `meshnode_meta`, leaving
`user_version` and `application_id` to the application.
"""

import re
from typing import Any, Final

import msgspec

from meshnode.errors import ErrorText, StoreError
from meshnode.store.sqlite import old_records, row_hashes, shortening
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.formats import MIGRATIONS

FORMAT: Final = len(MIGRATIONS)
OWN: Final = frozenset(re.findall(r"CREATE TABLE (\w+)", "".join(MIGRATIONS)))
"""The names of the node's tables."""

_ROW_HASHES_FORMAT: Final = 9
_ONE_CONFLICT_TABLE_FORMAT: Final = 14
_SHORT_RECORDS_FORMAT: Final = 15
_ONE_RECORD_FORM_FORMAT: Final = 17
_GATED_FORMAT: Final = 5
_GATED_TRIGGER: Final = re.compile("meshnode_capture_[0-9]+_(insert|update|move|delete)")  # as named in format 5
_GATE: Final = "WHEN NOT EXISTS (SELECT 1 FROM meshnode_gate) "


def migrate(tx: Tx) -> bool:
    """Migrate the tables to `FORMAT`, and return whether they had an older one. Raises StoreError if it is newer."""
    stored_format = format_of(tx)
    _check_not_newer(stored_format)
    if stored_format == _GATED_FORMAT:
        _ungate(tx)  # that format's triggers read a table that a migration drops
    for script in MIGRATIONS[stored_format:]:
        for statement in script.split(";\n"):
            if statement.strip():
                tx.execute(statement)
    if 0 < stored_format < _ROW_HASHES_FORMAT:
        row_hashes.build(tx)  # index the existing events, which SQL alone cannot decode
    if stored_format < _ONE_CONFLICT_TABLE_FORMAT:
        found = tx.execute("SELECT no, detail FROM meshnode_conflicts WHERE detail NOT NULL")
        sql = "UPDATE meshnode_conflicts SET (ours, theirs, column_name, rival) = (?, ?, ?, ?) WHERE no = ?"
        tx.executemany(sql, [(*detail_columns(detail).values(), no) for no, detail in found])
    if 0 < stored_format < _SHORT_RECORDS_FORMAT:
        shortening.shorten_all(tx)
    if 0 < stored_format < _ONE_RECORD_FORM_FORMAT:
        old_records.convert(tx)
    if stored_format < FORMAT:
        tx.execute("INSERT OR REPLACE INTO meshnode_meta (name, value) VALUES ('format', ?)", (FORMAT,))
    return 0 < stored_format < FORMAT


def detail_columns(packed: Any) -> dict[str, Any]:
    """Return the conflict store's columns that a file's conflict had only inside its `detail`, up to format 13."""
    try:
        detail = msgspec.msgpack.decode(packed)
        values = detail["first"][0], detail["second"][0], detail["column"], detail.get("rival")
    except ValueError, TypeError, LookupError, msgspec.DecodeError:  # `check` reports a damaged conflict
        values = b"", b"", None, None
    return dict(zip(("ours", "theirs", "column_name", "rival"), values, strict=True))


def _ungate(tx: Tx) -> None:
    """Remove `meshnode_gate` from the capture triggers before it is dropped, or application writes would fail."""
    for name, sql in tx.execute("SELECT name, sql FROM main.sqlite_master WHERE type = 'trigger'").fetchall():
        if isinstance(name, str) and _GATED_TRIGGER.fullmatch(name):
            tx.execute(f"DROP TRIGGER main.{name}")
            tx.execute(sql.replace(f"{_GATE}AND ", "WHEN ").replace(_GATE, ""))


def check_readable(tx: Tx) -> None:
    """Raise StoreError unless the database has the current format. Read-only access cannot migrate it."""
    found = format_of(tx)
    _check_not_newer(found)
    if found < FORMAT:
        raise StoreError(
            f"the database was written by an older meshnode (format {found}, this program reads {FORMAT}): run "
            "`meshnode up`, or any command that writes, to upgrade it"
        )


def is_older(tx: Tx) -> bool:
    """Return whether the database holds a node's tables in a format that needs migrating."""
    return 0 < format_of(tx) < FORMAT


def _check_not_newer(found: int) -> None:
    if found > FORMAT:
        raise StoreError(
            f"the database was written by a newer meshnode (format {found}, this program supports {FORMAT}): "
            "upgrade meshnode on this device",
            text=ErrorText.NEWER_DATA,
        )


def format_of(tx: Tx) -> int:
    """Return the database's format number, or 0 if it has no meshnode tables."""
    if not is_present(tx):
        return 0
    row = tx.execute("SELECT value FROM meshnode_meta WHERE name = 'format'").fetchone()
    return int(row[0]) if row else 0


def is_present(tx: Tx) -> bool:
    found = tx.execute("SELECT name FROM pragma_table_info('meshnode_meta', 'main')").fetchall()
    # The columns are checked too, since an application's table could have this name.
    return [name for (name,) in found] == ["name", "value"]


def remove(tx: Tx) -> None:
    """Drop the internal tables. Application tables stay, even those named `meshnode_*`."""
    found = tx.execute("SELECT name FROM sqlite_master WHERE type = 'table'").fetchall()
    for (name,) in found:
        if name in OWN:
            tx.execute(f'DROP TABLE "{name}"')
