"""Check the pages of an application's database, whatever its definitions need.

`PRAGMA quick_check` fails as a whole if one definition needs code that this SQLite lacks. From 3.44 on, that includes
the tokenizer of a full-text index. Such a failure says nothing about the file, so the check is then repeated under
plain definitions of the same b-trees. A check that still cannot run raises.
"""

import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Final

from meshnode.app_files.sqlite import missing_code, newer_sqlite
from meshnode.home import encrypted_sqlite3, file_keys
from meshnode.model import sql_tokens
from meshnode.store.sqlite.connection import allow_schema_edits
from meshnode.store.sqlite.database import open_connection
from meshnode.store.tables.table_writer import is_row_level
from meshnode.util.sqlite_uri import sqlite_uri

_REPORT_HEADING: Final = "***"


def faults(db: sqlite3.Connection, path: Path, limit: int = 100) -> list[str]:
    """Return up to `limit` faults in the structure of the file at `path`. Rows that break constraints do not count.

    `db` is a connection to that file. It may get stand-ins, so nothing must be written through it afterwards.
    """
    try:
        return _quick_check(db, limit)
    except sqlite3.DatabaseError as error:
        if not (is_row_level(error) or newer_sqlite.is_unknown_format(error)):
            raise
    with closing(
        open_connection(encrypted_sqlite3, sqlite_uri(path, "rw"), file_keys.of_file(path), uri=True)
    ) as plain:
        _load_plain_schema(plain)
        return _quick_check(plain, limit)


def with_stand_ins(db: sqlite3.Connection, sql: str) -> sqlite3.Cursor:
    """Run a query, after defining a substitute for each collation and function that only the application has."""
    defined = set()
    while True:
        try:
            return db.execute(sql)
        except sqlite3.OperationalError as error:
            missing = missing_code.named_in(error)
            if missing is None or missing.kind is missing_code.Kind.TOKENIZER or missing in defined:
                raise
            defined.add(missing)
            if missing.kind is missing_code.Kind.COLLATION:
                db.create_collation(missing.name, lambda left, right: (left > right) - (left < right))
            else:
                db.create_function(missing.name, -1, lambda *_: 0, deterministic=True)


def _quick_check(db: sqlite3.Connection, limit: int) -> list[str]:
    db.execute("PRAGMA ignore_check_constraints = ON")
    # Structural faults come first, in one row with a heading. Other rows are about constraints and virtual tables.
    with closing(with_stand_ins(db, f"PRAGMA main.quick_check({limit})")) as rows:
        report = str(rows.fetchone()[0])
    return report.splitlines()[1:] if report.startswith(_REPORT_HEADING) else []


def _load_plain_schema(db: sqlite3.Connection) -> None:
    """Make the connection see each b-tree as a table of one column, and nothing else. The file stays as it is."""
    allow_schema_edits(db)
    db.text_factory = lambda data: data.decode(errors="replace")  # a definition need not be valid UTF-8
    db.execute("PRAGMA writable_schema = ON")  # also skips the definitions that this SQLite cannot parse
    db.execute("PRAGMA cache_spill = OFF")  # so that the edit never reaches the file
    db.execute("BEGIN IMMEDIATE")
    try:
        query = "SELECT type = 'index', rootpage, sql FROM sqlite_master WHERE rootpage"
        trees = db.execute(query).fetchall()
        db.execute("DELETE FROM sqlite_master")
        for number, (is_index, root, sql) in enumerate(trees):
            name = f"tree_{number}"
            # An index and a WITHOUT ROWID table have the same kind of b-tree.
            columns = "(a PRIMARY KEY) WITHOUT ROWID" if is_index or _is_without_rowid(sql) else "(a)"
            row = (name, name, root, f"CREATE TABLE {name} {columns}")
            db.execute("INSERT INTO sqlite_master VALUES ('table', ?, ?, ?, ?)", row)
        db.execute("PRAGMA writable_schema = RESET")
        db.execute("SELECT 1 FROM sqlite_master LIMIT 0")  # SQLite parses the edited schema, and keeps it
    finally:
        db.rollback()


def _is_without_rowid(create_table: str) -> bool:
    tokens = sql_tokens.tokenize(create_table)
    return any(token.word == "WITHOUT" and token.depth == 0 for token in tokens[3:])  # after the table's name
