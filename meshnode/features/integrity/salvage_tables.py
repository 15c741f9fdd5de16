"""Copy the application's tables, indexes, views and triggers from a damaged database into a new one."""

from __future__ import annotations

from collections.abc import Sequence
from types import ModuleType

from meshnode.errors import StoreError
from meshnode.features.integrity.salvage_reader import Salvage, attempt, insert
from meshnode.store.sqlite import migrations
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import search_index
from meshnode.store.tables.adopted_files import is_capture_trigger
from meshnode.store.tables.eligibility import table_exists
from meshnode.store.tables.manifest import SchemaObject


class TableCopier:
    """Copies everything but the node's internal tables. `known` replaces definitions whose text is damaged."""

    def __init__(self, source: Salvage, known: Sequence[SchemaObject], sqlite: ModuleType) -> None:
        self._source = source
        self._known = {(each.type, each.name): each.sql for each in known}
        self._sqlite = sqlite

    def copy_tables(self, tx: Tx) -> dict[str, int]:
        """Return the number of rows copied per table. Raises StoreError rather than leave a table out."""
        copied = {}
        # A readable row must be kept even if it breaks a CHECK constraint.
        tx.execute("PRAGMA ignore_check_constraints = ON")
        tables = self._objects("table")
        search_tables, created_by_fts5 = search_index.derived_tables(table.name for table in tables)
        for table in (each for each in tables if each.name not in created_by_fts5):
            # A table without a root page is virtual. The node's search indexes are rebuilt instead of copied.
            if not table.root and table.name not in search_tables:
                tx.allow_schema_edits(self._sqlite)
                _declare_virtual(tx, table)
            elif error := self._create(tx, table):
                raise StoreError(
                    f"cannot recreate table {table.name!r} ({error}), so the database was left unchanged: use "
                    "`meshnode restore FILE`, or recover the file with the application's own SQLite"
                )
            elif table.name not in search_tables:
                copied[table.name] = self._copy_rows(tx, table.name)
        tx.execute("PRAGMA ignore_check_constraints = OFF")
        # Restore the AUTOINCREMENT counters, so that the ids of deleted rows are not used again.
        if table_exists(tx, "sqlite_sequence"):
            for row in self._source.rows(tx, "sqlite_sequence"):
                tx.execute("DELETE FROM sqlite_sequence WHERE name = ?", (row["name"],))
                tx.execute("INSERT INTO sqlite_sequence VALUES (?, ?)", (row["name"], row.get("seq")))
        return copied

    def create_all(self, tx: Tx, kind: str) -> list[str]:
        """Create every index, view or trigger; return a message for each that fails."""
        return [
            f"{kind} {each.name!r} could not be recreated ({error}); run this in the application: {each.sql}"
            for each in self._objects(kind)
            if (error := self._create(tx, each))
        ]

    def _objects(self, kind: str) -> list[SchemaObject]:
        """Return the schema objects of one kind, without SQLite's and the node's own."""
        return [
            each
            for each in self._source.schema.values()
            if each.type == kind
            and migrations.OWN.isdisjoint((each.name, each.table))
            and not (each.name.startswith("sqlite_") or is_capture_trigger(each.name))
        ]

    def _create(self, tx: Tx, wanted: SchemaObject) -> str:
        """Create an object from its salvaged SQL, or else from the manifest's. Return the error, or ""."""
        error = "its definition is unreadable"
        for sql in (wanted.sql, self._known.get((wanted.type, wanted.name))):
            if error and sql and sql.upper().startswith("CREATE "):
                error = attempt(tx, self._sqlite, sql)
        return error

    def _copy_rows(self, tx: Tx, table: str) -> int:
        """Copy a table's readable rows and return their number. A rejected row marks the table as damaged."""
        copied = 0
        for row in self._source.rows(tx, table):
            if insert(tx, self._sqlite, table, row):
                copied += 1
            else:
                self._source.damaged.add(table)
        return copied


def _declare_virtual(tx: Tx, table: SchemaObject) -> None:
    """CREATE VIRTUAL TABLE needs the module, and would create the shadow tables, which are copied like any other."""
    tx.execute("PRAGMA writable_schema = ON")
    tx.execute("INSERT INTO sqlite_master VALUES (?, ?, ?, ?, ?)", table)
    tx.execute("PRAGMA writable_schema = RESET")
