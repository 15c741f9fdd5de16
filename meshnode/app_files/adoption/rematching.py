"""Take adopted files whose rows SQLite numbers into another mesh, or to another identity.

Two files that were used apart give the same ids to unrelated rows. Such tables are not signed again from the store.
They are adopted afresh, as with `adopt --existing merge`, which gives colliding rows new ids.

A file that returns to its former mesh after a reinstall is matched as a copy instead, with all its tables.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Final

from msgspec.structs import replace

from meshnode.app_files.adoption.first_contact import former_births
from meshnode.app_files.adoption.row_identity import starter_lists
from meshnode.app_files.adoption.state import base_rows, bindings
from meshnode.app_files.adoption.state.bindings import Scan
from meshnode.app_files.adoption.state.session import Session
from meshnode.app_files.adoption.state.workspace import mesh_schema
from meshnode.app_files.sqlite import app_file
from meshnode.app_files.sqlite.undeclared import Suspects
from meshnode.codec import cbor
from meshnode.engine.apply.rebuild import ROWS_LOOKED_AT, key_values
from meshnode.engine.core.context import Context
from meshnode.errors import UsageError
from meshnode.mesh.blobs import garbage
from meshnode.model.schema_records import SchemaBody, TableDefinition
from meshnode.model.tokens import plain_name
from meshnode.model.unsynced import Cause
from meshnode.store.log import changes
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files, file_rows, row_states, token_keys
from meshnode.store.tables.adopted_files import Existing
from meshnode.store.tables.definition import ReplicatedTable, quote
from meshnode.store.tables.pending_rows import RowId

_RESOLVE: Final = "unresolved conflicts: resolve or acknowledge them first (`meshnode conflicts`)"
_UPGRADE: Final = (
    "changes that its file does not show yet: let missing large values arrive (`meshnode wait`), upgrade the "
    "application where it is older, or release the file"
)
_NOT_IN_FILE: Final = {
    "SELECT DISTINCT table_no FROM meshnode_conflicts WHERE status = 'open'": _RESOLVE,
    "SELECT DISTINCT table_no FROM meshnode_pending": _UPGRADE,
    "SELECT DISTINCT table_no FROM meshnode_ignored": _UPGRADE,
}


def tables_with_ids(sessions: Sequence[Session]) -> set[int]:
    """Return the numbers of the tables that SQLite numbers, and of those that may refer to them. This blocks.

    Each session is one adopted file. References are followed transitively.
    """
    table_nos: set[int] = set()
    for session in sessions:
        references = _references(session)
        parents = [table for table in session.tables if table.token is not None]
        while parents:
            table_nos.update(table.no for table in parents)
            children = {child for parent in parents for child, target in references if target == parent.app.name}
            parents = [table for table in session.tables if table.app.name in children and table.no not in table_nos]
    return table_nos


def unused_tables(context: Context, tx: Tx) -> set[int]:
    """Return the numbers of the adopted tables that only migrations have written."""
    schema = mesh_schema(context, tx)

    def is_unused(number: int) -> bool:
        entry = context.tables.numbered(tx, number)
        ranks = (rank for _, state, _ in row_states.scan(tx, number) for rank in state.ranks())
        return all(map(schema.table(entry.schema, entry.name).came_with_migration, ranks))

    return {no for file in adopted_files.read_all(tx) for no in bindings.read_bindings(tx, file.no) if is_unused(no)}


def check_files_complete(context: Context, tx: Tx, table_nos: Collection[int]) -> None:
    """Raise UsageError if the store has values for one of these tables that its file does not hold."""
    for sql, problem in _NOT_IN_FILE.items():
        for (number,) in tx.execute(sql).fetchall():
            if number in table_nos:
                name = plain_name(context.tables.numbered(tx, number).text)
                raise UsageError(f"cannot merge, because the adopted table {name!r} has {problem}")


def check_files_migrated(tx: Tx) -> None:
    """Raise UsageError if rows wait for a file's migration. Signed here, they would pass for its present version."""
    for file in adopted_files.read_all(tx):
        if file.state.waiting:
            raise UsageError(
                f"cannot move to another mesh, because {file.path} has changes from a newer version of its "
                "application waiting: upgrade the application, or release the file"
            )


def start_over(context: Context, tx: Tx, table_nos: Collection[int], mesh_id: bytes) -> None:
    """Empty these tables in the store, and have their files matched with the new mesh once it has been received."""
    for file in adopted_files.read_all(tx):
        state, bound = file.state, bindings.read_bindings(tx, file.no)
        is_copy = state.former_mesh == mesh_id
        numbers = [no for no in bound if no in table_nos or (is_copy and bound[no].name not in file.options.created)]
        check_files_complete(context, tx, numbers)
        for number in numbers:
            # Forget how the file's rows correspond to the store's, so that the next scan matches them again.
            file_rows.clear_base(tx, number)
            bindings.save(tx, number, file.no, replace(bound[number], scan=Scan.MATCH, only_grew=False, replaced_ms=0))
            former_births.save(tx, number, _later_inserts(context, tx, number))
            _empty_table(context, tx, number, keep_deletes=not is_copy)  # a copy's notes have its deletes
        if numbers:
            state.existing = Existing.COPY if is_copy else Existing.MERGE
            state.was_ahead |= is_copy
            state.awaits_peer = True
            state.modified_ms = context.env.wall_ms()  # the latest time at which its rows can have been written
        state.former_mesh = b""
        adopted_files.save_state(tx, file.no, state)


def with_all_starters(context: Context, tx: Tx, definition: SchemaBody) -> SchemaBody:
    """Add the other members' lists of starter rows to a table's record. Only one of them may know how a row began."""
    if not isinstance(definition, TableDefinition) or definition.file is None or not definition.file.starters:
        return definition
    own = starter_lists.unpack(definition.file.starters)
    originals, moved = list(own.originals), dict(own.moved)
    defined = mesh_schema(context, tx).table(definition.schema, definition.table)
    for listed in starter_lists.of_writers(context, defined).values():
        originals += [each for each in listed.originals if each not in originals]
        moved = listed.moved | moved
    starters = starter_lists.pack(replace(own, originals=originals, moved=moved))
    return replace(definition, file=replace(definition.file, starters=starters))


def clear_reader_edits(tx: Tx) -> None:
    """Stop reporting the edits that a retired key could not sign. A round would do so only after catching up."""
    for file in adopted_files.read_all(tx):
        file.state.unsynced = [each for each in file.state.unsynced if each.cause is not Cause.READER_EDIT]
        adopted_files.save_state(tx, file.no, file.state)


def switch_id_blocks(tx: Tx) -> None:
    """Have the files take new ids from a new site's blocks. Any scan does that, so request one unless one is due."""
    for file in adopted_files.read_all(tx):
        if not any(binding.scan for binding in bindings.read_bindings(tx, file.no).values()):
            bindings.set_scan(tx, file.no, Scan.COMPARE)


def follow_new_clocks(tx: Tx, rows: Iterable[RowId], new_clock: Callable[[bytes], bytes]) -> None:
    """Record that files show writes which were signed again, or their next edits would be in conflict with those."""
    for row in rows:
        if base := base_rows.get(tx, row):
            base.set_clocks({name: new_clock(clock) for name, clock in base.clocks.items()})
            base.order = new_clock(base.order)
            base_rows.replace(tx, row, base, base)


def _later_inserts(context: Context, tx: Tx, number: int) -> dict[int, int]:
    """Return when each row of a numbered table was inserted, by id, unless it predates adoption or was seeded."""
    entry = context.tables.numbered(tx, number)
    table = context.destination(tx, entry)
    if table is None or not table.has_token or len(table.key) != 2:
        return {}
    defined = mesh_schema(context, tx).table(entry.schema, entry.name)
    id_column, token_column = (column.name for column in table.key)
    sql = f"SELECT {quote(id_column)}, {quote(token_column)} FROM {table.quoted} WHERE {quote(token_column)} > 0"  # noqa: S608
    return {
        row_id: token_keys.born_ms(token)
        for row_id, token in tx.execute(sql).fetchall()
        if not former_births.is_seeded(tx, defined, number, cbor.encode({id_column: row_id, token_column: token}))
    }


def _empty_table(context: Context, tx: Tx, number: int, *, keep_deletes: bool) -> None:
    """Remove a table's rows, events and conflicts from the store.

    With `keep_deletes`, tombstones with a token stay, because they cannot delete an unrelated row of the other mesh.
    """
    entry = context.tables.numbered(tx, number)
    table, after = context.destination(tx, entry), b""
    while page := row_states.page(tx, number, after, ROWS_LOOKED_AT):
        after = page[-1][0]
        dropped = [
            key for key, state, _ in page if state.exists or not (keep_deletes and _is_unique_delete(tx, table, key))
        ]
        row_states.remove(tx, number, dropped)
    tx.execute(f"DELETE FROM main.{quote(entry.text)}")  # noqa: S608
    garbage.pin_unread(tx, number)
    changes.inline_all(tx)  # the change feed must not point to the events deleted below
    for name in ("log", "pending", "conflicts"):
        tx.execute(f"DELETE FROM meshnode_{name} WHERE table_no = ?", (number,))  # noqa: S608


def _is_unique_delete(tx: Tx, table: ReplicatedTable | None, key_bytes: bytes) -> bool:
    """Return whether a deleted key is an id with a token, and no row has taken its id since."""
    if table is None or not table.has_token:
        return False
    key = key_values(table, key_bytes)
    if not key or len(key) > 2:  # from an earlier primary key, or a composite one
        return False
    row_id, token = key
    sql = f"SELECT 1 FROM {table.quoted} WHERE {quote(table.key[0].name)} = ?"  # noqa: S608
    # A token of 0 is not unique to this row, so its delete could hit a row of the other mesh.
    return bool(token) and tx.execute(sql, (row_id,)).fetchone() is None


def _references(session: Session) -> set[tuple[str, str]]:
    """Return (child, parent) pairs of table names: the declared foreign keys, and columns that look like one."""
    with app_file.open_file(session.path) as db, app_file.transaction(db):
        suspects = Suspects(db, session.options.profile).plausible
    declared = {(table.app.name, each.parent) for table in session.tables for each in table.app.references}
    return declared | {(each.table, parent) for each in suspects for parent in each.parents}
