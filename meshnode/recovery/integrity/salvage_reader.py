"""Recover the schema and the rows of a damaged database from its pages, and copy them into a new one."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from types import ModuleType
from typing import Any, Final

from meshnode.errors import StoreError
from meshnode.recovery.integrity.page_reader import Cell, Pages
from meshnode.store.sqlite import migrations
from meshnode.store.sqlite.database import GUARD_PREFIX, Tx, UnreadableText
from meshnode.store.tables import search_index
from meshnode.store.tables.adopted_files import is_capture_trigger
from meshnode.store.tables.definition import quote
from meshnode.store.tables.eligibility import table_exists
from meshnode.store.tables.manifest import SchemaObject, is_schema_object
from meshnode.store.tables.table_writer import is_row_level

SCHEMA: Final = "sqlite_master"
_ROWID_NAMES: Final = ("_rowid_", "rowid", "oid")
_WITHOUT_ROWID: Final = re.compile(r"\bWITHOUT\s+ROWID\b[^)]*\Z", re.IGNORECASE)
_VIRTUAL_COLUMN: Final = 2  # `hidden` in PRAGMA table_xinfo


@dataclass(slots=True)
class _Tree:
    has_rowids: bool
    pages: list[int] = field(default_factory=list)
    broken: bool = False


class Salvage:
    """The readable content of a damaged file. `known` is a copy of its schema, used where the file's is unreadable."""

    def __init__(self, pages: Pages, known: Sequence[SchemaObject]) -> None:
        self.pages = pages
        self.damaged: set[str] = set()  # tables read so far that may have lost rows
        self._reached: set[int] = set()  # the pages that belong to a tree
        self._free = pages.free()  # if None, free pages count as orphans too
        self._trees = {SCHEMA: self._walk(1, has_rowids=True)}
        self.schema = self._read_schema(known)
        for each in self.schema.values():
            if each.root:  # views, triggers and virtual tables have no pages
                has_rowids = each.type == "table" and not _WITHOUT_ROWID.search(each.sql or "")
                self._trees[each.name] = self._walk(each.root, has_rowids=has_rowids)
        if ("table", "meshnode_meta") not in self.schema:  # an empty file has taken the database's place
            self.schema = {(each.type, each.name): each for each in known} | self.schema

    def rows(self, tx: Tx, table: str, *, verified: bool = False) -> Iterator[dict[str, Any]]:
        """Yield the readable rows of a table, which must exist in `tx` with the same columns.

        A lost interior page orphans the pages below it. Their rows are included if they can only belong to this table,
        or if they will be `verified` by the caller.
        """
        names, rowid = _layout(tx, table)
        tree = self._trees.get(table, _Tree(rowid is not None, broken=True))
        for cell in self._cells(table, tree.pages):
            if len(cell.values) > len(names):  # too many values for a row of this table
                self.damaged.add(table)
            else:  # a row that predates ADD COLUMN is shorter
                yield _row_by_name(cell, names, rowid)
        if tree.broken:
            self.damaged.add(table)
        owns_orphans = tree.broken and self._owns_orphans(tree)
        if owns_orphans or verified:
            for cell in self._cells(None, self._orphans(has_rowids=tree.has_rowids)):
                if len(cell.values) == len(names) or (owns_orphans and len(cell.values) < len(names)):
                    yield _row_by_name(cell, names, rowid)

    def copy_rows(self, tx: Tx, sqlite: ModuleType, table: str) -> int:
        """Copy a table's readable rows and return their number. A rejected row marks the table as damaged."""
        copied = 0
        for row in self.rows(tx, table):
            if insert(tx, sqlite, table, row):
                copied += 1
            else:
                self.damaged.add(table)
        return copied

    def records(self, table: str) -> Iterator[list[Any]]:
        """Yield the stored values of each readable row of a table, which may be missing."""
        tree = self._trees.get(table, _Tree(has_rowids=True))
        return (cell.values for cell in self._cells(table, tree.pages))

    def _read_schema(self, known: Sequence[SchemaObject]) -> dict[tuple[str, str], SchemaObject]:
        """Read the schema table. If it is damaged, fill its gaps from `known`, and then from orphaned pages."""
        cells = list(self._cells(SCHEMA, self._trees[SCHEMA].pages))
        found = _schema_objects(cells)
        if self._trees[SCHEMA].broken or len(found) < len(cells) or SCHEMA in self.damaged:
            self.damaged.add(SCHEMA)
            found += [*known, *_schema_objects(self._cells(None, self._orphans(has_rowids=True)))]
        schema: dict[tuple[str, str], SchemaObject] = {}
        for each in found:
            schema.setdefault((each.type, each.name), each)
        return schema

    def _walk(self, root: int, *, has_rowids: bool) -> _Tree:
        """Collect a b-tree's pages. It is broken if one is unreadable, of the wrong kind or already in a tree."""
        tree, stack = _Tree(has_rowids), [root]
        while stack:
            no = stack.pop()
            page = None if no in self._reached else self.pages.tree_page(no)
            if page is None or page.has_rowids != has_rowids:
                tree.broken = True
                continue
            self._reached.add(no)
            tree.pages.append(no)
            stack += reversed(page.children)
        return tree

    def _orphans(self, *, has_rowids: bool) -> Iterator[int]:
        """Yield the b-tree pages that are neither in a tree nor free, as when their parent page is lost."""
        for no in range(1, self.pages.count + 1):
            if no not in self._reached and no not in (self._free or ()):
                page = self.pages.tree_page(no)
                if page is not None and page.has_rowids == has_rowids:
                    yield no

    def _owns_orphans(self, tree: _Tree) -> bool:
        """Return whether the orphaned pages must belong to this tree, because no other of its kind is broken.

        Without the freelist, an orphaned page is indistinguishable from a page of deleted rows.
        """
        broken = [each for each in self._trees.values() if each.broken and each.has_rowids == tree.has_rowids]
        return len(broken) == 1 and broken[0] is tree and self._free is not None and SCHEMA not in self.damaged

    def _cells(self, table: str | None, numbers: Iterable[int]) -> Iterator[Cell]:
        """Yield the readable rows on these pages. An unreadable one marks `table` as damaged; orphans have no table."""
        for page in filter(None, map(self.pages.tree_page, numbers)):
            for cell in self.pages.cells(page):
                if cell is not None:
                    yield cell
                elif table is not None:
                    self.damaged.add(table)


def insert(tx: Tx, sqlite: ModuleType, table: str, row: Mapping[str, Any]) -> bool:
    """Insert one salvaged row; return False if the table rejects it."""
    # Text that is not valid UTF-8 is bound as bytes, and would become a blob without the cast.
    places = ", ".join("CAST(? AS TEXT)" if isinstance(value, UnreadableText) else "?" for value in row.values())
    sql = f"INSERT OR ABORT INTO main.{quote(table)} ({', '.join(map(quote, row))}) VALUES ({places})"  # noqa: S608
    return not attempt(tx, sqlite, sql, list(row.values()))


def attempt(tx: Tx, sqlite: ModuleType, sql: str, parameters: Sequence[Any] = ()) -> str:
    """Run a statement and return why SQLite rejected it, or "". Errors of the disk are raised."""
    try:
        tx.execute(sql, parameters)
    except (sqlite.ProgrammingError, sqlite.Warning, ValueError) as error:  # Python's driver rejected it first
        return str(error)
    except sqlite.Error as error:
        if not is_row_level(error):
            raise
        return str(error)
    return ""


def _schema_objects(cells: Iterable[Cell]) -> list[SchemaObject]:
    return [SchemaObject(*cell.values) for cell in cells if is_schema_object(cell.values)]


def _layout(tx: Tx, table: str) -> tuple[list[str | None], str | None]:
    """Return the columns in storage order (None for a generated one), and the name of the rowid if there is one."""
    columns = tx.execute("SELECT name, pk, hidden FROM pragma_table_xinfo(?)", (table,)).fetchall()
    stored = {name: None if hidden else name for name, _, hidden in columns if hidden != _VIRTUAL_COLUMN}
    # Only a WITHOUT ROWID table is itself an index.
    if clustered := tx.execute("SELECT name FROM pragma_index_xinfo(?)", (table,)).fetchall():
        return [stored[name] for (name,) in clustered], None
    key = [name for name, pk, _ in columns if pk]
    # A primary key without an index is an INTEGER PRIMARY KEY, which is the rowid.
    if key and not tx.execute("SELECT 1 FROM pragma_index_list(?) WHERE origin = 'pk'", (table,)).fetchall():
        return list(stored.values()), key[0]
    taken = {name.lower() for name, _, _ in columns}
    return list(stored.values()), next((name for name in _ROWID_NAMES if name not in taken), None)


def _row_by_name(cell: Cell, names: Sequence[str | None], rowid: str | None) -> dict[str, Any]:
    row = {name: value for name, value in zip(names, cell.values, strict=False) if name is not None}
    if rowid is not None:
        row[rowid] = cell.rowid
    return row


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
                tx.allow_schema_edits()
                _declare_virtual(tx, table)
            elif error := self._create(tx, table):
                raise StoreError(
                    f"cannot recreate table {table.name!r} ({error}), so the database was left unchanged: use "
                    "`meshnode restore FILE`, or recover the file with the application's own SQLite"
                )
            elif table.name not in search_tables:
                copied[table.name] = self._source.copy_rows(tx, self._sqlite, table.name)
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
            and not (each.name.startswith(("sqlite_", GUARD_PREFIX)) or is_capture_trigger(each.name))
        ]

    def _create(self, tx: Tx, wanted: SchemaObject) -> str:
        """Create an object from its salvaged SQL, or else from the manifest's. Return the error, or ""."""
        error = "its definition is unreadable"
        for sql in (wanted.sql, self._known.get((wanted.type, wanted.name))):
            if error and sql and sql.upper().startswith("CREATE "):
                error = attempt(tx, self._sqlite, sql)
        return error


def _declare_virtual(tx: Tx, table: SchemaObject) -> None:
    """CREATE VIRTUAL TABLE needs the module, and would create the shadow tables, which are copied like any other."""
    tx.execute("PRAGMA writable_schema = ON")
    tx.execute("INSERT INTO sqlite_master VALUES (?, ?, ?, ?, ?)", table)
    tx.execute("PRAGMA writable_schema = RESET")
