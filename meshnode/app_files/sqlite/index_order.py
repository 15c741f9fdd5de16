"""Check that the stand-ins for an application's collations order its indexes as the application does.

The node lacks the application's collation code. In any other order a lookup misses rows, which capture would take for
deleted, and a write damages the index.
"""

import sqlite3
from collections.abc import Collection, Mapping
from typing import Final

from meshnode.app_files.sqlite import missing_code
from meshnode.errors import StoreError
from meshnode.model.collations import Collation, define_collations
from meshnode.model.problems import WRONG_ORDER, Problem
from meshnode.store.tables.definition import quote

_TABLE_LINES: Final = 100  # the check of one table stops after this many


def tables_using(db: sqlite3.Connection, stand_ins: Mapping[str, Collation]) -> dict[str, str]:
    """Map each table that has an index with one of these collations to that collation's name."""
    if not stand_ins:
        return {}
    # `rootpage` is 0 for a virtual table, and `key` is 0 for an index's auxiliary columns.
    found = db.execute(
        "SELECT t.name, upper(coll) FROM main.sqlite_master AS t, pragma_index_list(t.name, 'main') AS i,"
        " pragma_index_xinfo(i.name, 'main') WHERE t.type = 'table' AND t.rootpage AND key"
    ).fetchall()
    names = {name.upper(): name for name in stand_ins}
    return {table: names[collation] for table, collation in found if collation in names and isinstance(table, str)}


def check(db: sqlite3.Connection, stand_ins: Mapping[str, Collation], skip: Collection[str] = ()) -> None:
    """Raise StoreError if a stand-in does not fit an index of a table outside `skip`."""
    define_collations(db, stand_ins)
    for table, name in tables_using(db, stand_ins).items():
        try:
            fault = "" if table in skip else _fault(db, table)
        except UnicodeDecodeError:  # Python cannot pass it to a stand-in
            fault = "the file has text that is not UTF-8"
        if fault:
            text = (
                f"an index of table {table!r} is not in the order of the profile's stand-in {stand_ins[name].value!r} "
                f"for the collation {name!r} ({fault}): run the application's own database check, change the text "
                "that it sorts differently, or correct `collations` in the profile"
            )
            raise StoreError(Problem(WRONG_ORDER, text, data={"table": table}))


def _fault(db: sqlite3.Connection, table: str) -> str:
    """Return the first sign that a table's indexes are out of order under the stand-ins, or an empty string."""
    db.execute("PRAGMA ignore_check_constraints = ON")  # they may need the application's functions
    try:
        lines = db.execute(f"PRAGMA main.integrity_check({quote(table)})").fetchall()
        key_fault = _key_fault(db, table)
    except sqlite3.OperationalError as error:
        if not missing_code.is_cause_of(error):
            raise
        return ""  # then the node cannot write the table either
    # Complaints about values may have crowded out the others. Only the check of the whole file takes a higher limit.
    if len(lines) >= _TABLE_LINES:
        lines += db.execute("PRAGMA main.integrity_check(1000000)").fetchall()
    indexes = db.execute("SELECT name FROM pragma_index_list(?, 'main')", (table,)).fetchall()
    for (line,) in lines:
        if any(f" index {name} " in f"{line} " for (name,) in indexes):
            return str(line)
    return key_fault


def _key_fault(db: sqlite3.Connection, table: str) -> str:
    """Look up each row by its key. Older versions of SQLite do not check the order of a WITHOUT ROWID table."""
    key = db.execute(
        "SELECT c.name, coll FROM pragma_table_list(?) AS t, pragma_index_list(t.name, 'main') AS i,"
        " pragma_index_xinfo(i.name, 'main') AS c WHERE t.schema = 'main' AND wr AND origin = 'pk' AND key",
        (table,),
    ).fetchall()
    # The first condition searches the index. The second, whose `+` avoids the index, checks that it is the same row.
    same = " AND ".join(f"b.{quote(name)} = a.{quote(name)} COLLATE {quote(collation)}" for name, collation in key)
    exact = " AND ".join(f"+b.{quote(name)} = a.{quote(name)} COLLATE BINARY" for name, _ in key)
    found = f"SELECT 1 FROM main.{quote(table)} AS b WHERE {same} AND {exact}"  # noqa: S608
    sql = f"SELECT 1 FROM main.{quote(table)} AS a WHERE NOT EXISTS ({found}) LIMIT 1"  # noqa: S608
    # `key` is empty for a table with a rowid, which `integrity_check` covers.
    return "a row cannot be found by its key" if key and db.execute(sql).fetchall() else ""
