"""Erase deleted text from an application's full-text indexes, and find the tables that may still hold a forgotten row.

A full-text index records a delete by adding the row's words once more, marked as deleted. Both copies go only when all
its segments are merged. That is done here, because the other ways change the index: 'rebuild' would add the rows that
the application has left out, and FTS5's 'secure-delete' raises the format beyond what an older SQLite can read.
"""

import sqlite3
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import partial
from types import ModuleType
from typing import Final, NamedTuple

from meshnode.app_files.sqlite import app_file, missing_code, sql_text
from meshnode.mesh.retention import space_queries
from meshnode.model import sql_tokens
from meshnode.model.collations import fold_case
from meshnode.store.sqlite.database import Tx, no_fault
from meshnode.store.tables import search_index
from meshnode.store.tables.definition import quote

_FULL_TEXT: Final = ("fts3", "fts4", "fts5")
_WITHOUT_DATA: Final = ("fts5vocab", "fts4aux", "fts3tokenize", "dbstat")
SPARE_ROWID: Final = -(2**61) - 1
_STAND_IN: Final = "meshnode_index"
_ABOUT_TEXT: Final = ("tokenize", "content", "content_rowid", "contentless_unindexed", "compress", "uncompress")
_STRUCTURE_ID: Final = 10  # of the record that lists an FTS5 index's segments
_STRUCTURE_V2: Final = b"\xff\x00\x00\x01"


class VirtualTable(NamedTuple):
    name: str
    module: str
    options: Mapping[str, str]

    @property
    def is_external(self) -> bool:
        """Whether it indexes the rows of another table."""
        return self.module != "fts3" and bool(self.options.get("content"))

    @property
    def is_contentless(self) -> bool:
        return self.module != "fts3" and self.options.get("content") == ""

    def columns(self, tx: Tx) -> list[str]:
        return [name for (name,) in tx.execute("SELECT name FROM pragma_table_info(?, 'main')", (self.name,))]

    def insert(self, tx: Tx, rowid: int, values: Sequence[object]) -> None:
        self._write(tx, self.name, {"rowid": rowid}, values)

    def delete(self, tx: Tx, rowid: int, values: Sequence[object]) -> None:
        """Remove a document. An index that does not store the values has to be given them."""
        if not self._needs_values:
            self._delete_row(tx, rowid)
        elif self.module == "fts5":
            self._write(tx, self.name, {self.name: "delete", "rowid": rowid}, values)
        else:
            # FTS4 has no such command. It reads the values from the table that `content` names, even if that is "".
            tx.execute(f'CREATE TABLE main."" ({", ".join(map(quote, self.columns(tx)))})')
            self._write(tx, "", {"rowid": rowid}, values)
            self._delete_row(tx, rowid)
            tx.execute('DROP TABLE main.""')

    def delete_words(self, tx: Tx, rowid: int, text: str) -> None:
        """Remove a document whose values are unknown, given a text that has all its words."""
        values = [text] * len(self.columns(tx))
        if self._needs_values:
            self.insert(tx, rowid, values)  # or the index would subtract more words from its totals than it has added
        self.delete(tx, rowid, values)

    @property
    def _needs_values(self) -> bool:
        if self.module != "fts5":
            return self.is_contentless
        return "content" in self.options and self.options.get("contentless_delete") != "1"

    def _delete_row(self, tx: Tx, rowid: int) -> None:
        tx.execute(f"DELETE FROM main.{quote(self.name)} WHERE rowid = ?", (rowid,))  # noqa: S608

    def _write(self, tx: Tx, table: str, hidden: Mapping[str, object], values: Sequence[object]) -> None:
        names = [*hidden, *self.columns(tx)]
        listed, marks = ", ".join(map(quote, names)), ", ".join("?" * len(names))
        sql = f"INSERT INTO main.{quote(table)} ({listed}) VALUES ({marks})"  # noqa: S608
        tx.execute(sql, (*hidden.values(), *values))

    def command(self, tx: Tx, command: str, rank: int | None = None) -> None:
        name, (column, value) = quote(self.name), ("", "") if rank is None else (", rank", f", {rank}")
        tx.execute(f"INSERT INTO main.{name} ({name}{column}) VALUES ('{command}'{value})")  # noqa: S608


def erase_and_vacuum(db: sqlite3.Connection, tables: Collection[str]) -> dict[str, list[str]]:
    """Call `erase` for an application's file, and rewrite that without its free pages."""
    tx = Tx(db, no_fault)
    with app_file.transaction(db, write=True):
        suspects = erase(tx, sqlite3, tables)
        space_queries.pin_rowids(tx)
    try:
        db.execute("VACUUM")
    except sqlite3.OperationalError as error:
        if not missing_code.is_cause_of(error):  # otherwise only the row itself can be erased
            raise
    finally:
        while space_queries.unpin_one(tx):
            pass
    return suspects


def erase(tx: Tx, sqlite: ModuleType, tables: Collection[str] = ()) -> dict[str, list[str]]:
    """Clean every full-text index. For each of `tables`, return the others that may still hold its deleted rows."""
    names, virtual = _tables(tx)
    cleaned = {name: each for name, each in virtual.items() if each.module in _FULL_TEXT and _clean(tx, sqlite, each)}
    failed = {name for name, each in virtual.items() if each.module in _FULL_TEXT and name not in cleaned}
    # No trigger shows what the application puts into these.
    filled = {written for each in sql_text.triggers(tx) for written, _ in each.steps}
    unfilled = {name for name, each in virtual.items() if name not in filled and each.module not in _WITHOUT_DATA}
    found = {}
    for table in tables:
        suspects = written_by_triggers(tx, table) | _copying_from(tx, table) | unfilled | failed
        # An index with external content has been compared with it. Any other depends on a trigger to remove the row.
        deletes_from = _reached(tx, table, "DELETE")
        if failed & deletes_from.keys() or not _can_delete(tx, sqlite, table):  # the trigger may have been skipped
            deletes_from = {}
        suspects -= {name for name, each in cleaned.items() if each.is_external or deletes_from.get(name) == {True}}
        found[table] = sorted(names[name] for name in suspects & names.keys() - {fold_case(table)})
    return found


def unmaintained_indexes(tx: Tx, table: str) -> list[VirtualTable]:
    """Return the full-text indexes that may have a table's rows, and from which no trigger deletes."""
    _, virtual = _tables(tx)
    steps = (step for each in sql_text.triggers(tx) for step in each.steps)
    maintained = {written for written, sql in steps if _removes(sql)}
    indexes = (each for name, each in virtual.items() if each.module in _FULL_TEXT and name not in maintained)
    return [each for each in indexes if not each.is_external or each.options["content"] == fold_case(table)]


def _tables(tx: Tx) -> tuple[dict[str, str], dict[str, VirtualTable]]:
    """Return the names of the application's tables, and its virtual tables, both by folded name."""
    catalog = tx.execute("SELECT name, rootpage, sql FROM main.sqlite_master WHERE type = 'table'").fetchall()
    catalog = [each for each in catalog if isinstance(each[0], str) and isinstance(each[2], str)]
    own, _ = search_index.derived_tables(name for name, _, _ in catalog)
    names = {fold_case(name): name for name, _, _ in catalog if name not in own and not name.startswith("meshnode_")}
    virtual = {
        fold_case(name): VirtualTable(name, *sql_text.virtual_module(sql))
        for name, page, sql in catalog
        if not page and fold_case(name) in names
    }
    return names, virtual


def written_by_triggers(db: Tx | sqlite3.Connection, table: str) -> set[str]:
    """Return the folded names of the tables that a write to this one may put values into."""
    return {name for name, removals in _reached(db, table).items() if False in removals}


def _copying_from(tx: Tx, table: str) -> set[str]:
    """Return the tables that any trigger fills with a statement that reads this one, and those that they fill."""
    steps = (step for each in sql_text.triggers(tx) for step in each.steps)
    reading = {written for written, sql in steps if written and fold_case(table) in sql_text.names_in(sql)}
    return reading.union(*(written_by_triggers(tx, each) for each in reading))


def _reached(db: Tx | sqlite3.Connection, table: str, event: str | None = None) -> dict[str, set[bool]]:
    """Map the tables that a table's triggers write, directly or not, to whether each of those writes removes rows.

    With `event`, only the triggers for that kind of statement count.
    """
    triggers = [each for each in sql_text.triggers(db) if event is None or sql_tokens.has_keyword(each.header, event)]
    reached, sources = dict[str, set[bool]](), [fold_case(table)]
    for source in sources:  # the list grows
        for written, step in (step for each in triggers if each.table == source for step in each.steps):
            if written is not None:
                reached.setdefault(written, set()).add(_removes(step))
                sources += [] if written in sources else [written]
    return reached


def _removes(step: str) -> bool:
    return sql_text.verb(step) == "DELETE" or sql_text.strings_in(step)[:1] == ["delete"]


def _can_delete(tx: Tx, sqlite: ModuleType, table: str) -> bool:
    """Return whether the table's delete triggers run without the application's code. A checkout skips the others."""
    try:
        tx.execute(f"DELETE FROM main.{quote(table)} WHERE 0")  # noqa: S608
    except sqlite.OperationalError:
        return False
    return True


def _clean(tx: Tx, sqlite: ModuleType, index: VirtualTable) -> bool:
    """Merge an index. Return False if that fails or lacks its tokenizer, or if it differs from external content."""
    if not _succeeds(tx, sqlite, partial(_merge, tx, index)):
        _succeeds(tx, sqlite, partial(_merge_without_tokenizer, tx, index))
        return False
    rank = 1 if index.module == "fts5" else None
    return not index.is_external or _succeeds(tx, sqlite, partial(index.command, tx, "integrity-check", rank))


def _succeeds(tx: Tx, sqlite: ModuleType, step: Callable[[], None]) -> bool:
    """Run a step, and undo it if SQLite refuses."""
    try:
        with tx.savepoint():
            step()
    except sqlite.DatabaseError:
        if not tx.active:  # the database failed, as on a full disk
            raise
        return False
    return True


def _merge(tx: Tx, index: VirtualTable) -> None:
    index.command(tx, "optimize")
    if index.module == "fts5":
        _merge_again(tx, index)
        index.command(tx, "integrity-check")  # which undoes the edit of its structure unless FTS5 accepts it


def _merge_without_tokenizer(tx: Tx, index: VirtualTable) -> None:
    """Merge the segments in a stand-in that has a built-in tokenizer. Merging reads no text, so any will do."""
    ((sql,),) = tx.execute("SELECT sql FROM main.sqlite_master WHERE type = 'table' AND name = ?", (index.name,))
    arguments = [text for name, text in sql_text.virtual_arguments(sql) if name not in _ABOUT_TEXT]
    module = "fts5" if index.module == "fts5" else "fts4"
    create = f"CREATE VIRTUAL TABLE main.{_STAND_IN} USING {module}({', '.join([*arguments, "content=''"])})"
    tx.execute(create)
    _copy_segments(tx, module, index.name, _STAND_IN)
    _merge(tx, VirtualTable(_STAND_IN, *sql_text.virtual_module(create)))
    _copy_segments(tx, module, _STAND_IN, index.name)
    tx.execute(f"DROP TABLE main.{_STAND_IN}")


def _copy_segments(tx: Tx, module: str, source: str, target: str) -> None:
    tx.execute("SAVEPOINT meshnode_copy")  # makes the source write its pending changes
    if module == "fts5":  # it caches the list of its segments until a rollback
        tx.execute("ROLLBACK TO meshnode_copy")
    for suffix in ("data", "idx") if module == "fts5" else ("segments", "segdir"):
        table = quote(f"{target}_{suffix}")
        tx.execute(f"DELETE FROM main.{table}")  # noqa: S608
        tx.execute(f"INSERT INTO main.{table} SELECT * FROM main.{quote(f'{source}_{suffix}')}")  # noqa: S608
    tx.execute("RELEASE meshnode_copy")


def _merge_again(tx: Tx, index: VirtualTable) -> None:
    """Make FTS5 drop its marked words, which 'optimize' keeps if there is one segment, or an empty level above all."""
    values = ["spare 000"] * len(index.columns(tx))
    index.insert(tx, SPARE_ROWID, values)
    index.delete(tx, SPARE_ROWID, values)
    # A savepoint makes FTS5 write those changes as new segments, and a rollback makes it read their list again.
    tx.execute("SAVEPOINT meshnode_segments")
    tx.execute("ROLLBACK TO meshnode_segments")
    data = quote(f"{index.name}_data")
    ((record,),) = tx.execute(f"SELECT block FROM main.{data} WHERE id = {_STRUCTURE_ID}").fetchall()  # noqa: S608
    tx.execute(f"UPDATE main.{data} SET block = ? WHERE id = {_STRUCTURE_ID}", (_without_empty_levels(record),))  # noqa: S608
    tx.execute("RELEASE meshnode_segments")
    index.command(tx, "optimize")


def _without_empty_levels(record: bytes) -> bytes:
    """Rewrite a structure record (https://www.sqlite.org/fts5.html#structure_record_format), if its form is known.

    After its header come varints: the number of levels, that of segments, and a counter. Each level has the number of
    its segments that are being merged, that of all its segments, and the fields of each.
    """
    header, fields = (8, 8) if record[4:8] == _STRUCTURE_V2 else (4, 3)
    numbers = list(_varints(record[header:]))
    at, kept = 3, list[bytes]()
    while at + 1 < len(numbers) and len(numbers[at + 1]) == 1:
        end = at + 2 + fields * numbers[at + 1][0]
        kept += [b"".join(numbers[at:end])] if end > at + 2 else []
        at = end
    if at != len(numbers) or not kept or len(kept) > 127:
        return record
    return b"".join((record[:header], bytes([len(kept)]), *numbers[1:3], *kept))


def _varints(data: bytes) -> Iterator[bytes]:
    """Split SQLite's varints, which end with the first byte below 128 or else with the ninth."""
    start = 0
    for at, byte in enumerate(data):
        if byte < 0x80 or at - start == 8:
            yield data[start : at + 1]
            start = at + 1
