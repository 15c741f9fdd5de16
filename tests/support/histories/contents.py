"""Read an application's schema and rows, in forms that can be compared between files."""

import sqlite3
import tomllib
from collections import Counter
from contextlib import closing
from fnmatch import fnmatch

from meshnode.app_files.sqlite.setup import AUTOINCREMENT

_DEPTH = 2  # of the references to follow, which may form circles
_OBJECTS = "SELECT type, name, sql FROM sqlite_master WHERE name NOT GLOB 'meshnode_*' AND name NOT GLOB 'sqlite_*'"


class Contents:
    """A file of `application`, which must be intact and have no broken foreign key."""

    def __init__(self, path, application):
        self._application = application
        self.schema = Counter()
        self._rows = {}  # by table and key
        self._ids = {}  # the column of each table that has an integer key
        self._parents = _stated_references(application.profile)  # by "table.column"
        with closing(sqlite3.connect(path)) as db:
            db.execute("BEGIN")
            assert (damage := db.execute("PRAGMA integrity_check").fetchall()) == [("ok",)], damage
            assert not (broken := db.execute("PRAGMA foreign_key_check").fetchall()), broken
            db.row_factory = sqlite3.Row
            for kind, name, sql in db.execute(_OBJECTS).fetchall():
                # Alembic writes one constraint a line, in no fixed order.
                lines = sql.replace(AUTOINCREMENT, "").splitlines()
                self.schema.update((name, line.strip(", \t")) for line in lines)
                if kind == "table" and not any(fnmatch(name, pattern) for pattern in application.per_device):
                    self._read_table(db, name)

    def _read_table(self, db, table):
        ((key, declared_type),) = db.execute("SELECT name, type FROM pragma_table_info(?) WHERE pk", (table,))
        self._rows[table] = {row[key]: dict(row) for row in db.execute(f'SELECT * FROM "{table}"')}
        if declared_type.upper() == "INTEGER":
            self._ids[table] = key
        for column, parent in db.execute('SELECT "from", "table" FROM pragma_foreign_key_list(?)', (table,)):
            self._parents[f"{table}.{column}"] = parent

    def exact_rows(self):
        return Counter(f"{table} {sorted(row.items())}" for table, rows in self._rows.items() for row in rows.values())

    def rows_without_ids(self):
        """Count the rows, with each reference replaced by its parent's values."""
        return Counter(
            f"{table} {self._values(table, key, _DEPTH)}" for table in self._rows for key in self._rows[table]
        )

    def _values(self, table, key, depth):
        values = {}
        for column, value in sorted(self._rows[table][key].items()):
            if value is None:
                continue
            if parent := self._parents.get(f"{table}.{column}"):
                parent_key = int(value) if parent in self._ids else value
                values[column] = self._values(parent, parent_key, depth - 1) if depth else parent
            elif any(fnmatch(f"{table}.{column}", pattern) for pattern in self._application.generated):
                values[column] = "generated"
            elif column != self._ids.get(table):
                values[column] = value
        return values


def _stated_references(profile):
    tables = tomllib.loads(profile.read_text())["tables"] if profile else {}
    return {f"{name}.{column}": parent for name in tables for column, parent in tables[name]["references"].items()}
