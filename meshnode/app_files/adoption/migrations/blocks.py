"""Record the start and end of `Database.migration`, so that capture knows which writes are a migration's.

No round runs inside a block. At its end, the notes that it has left are flagged, and its new tables get triggers. From
then on every write by a user leaves an unflagged note, and any other difference from the base is the migration's. That
stays true however long capture has to wait, and through any number of failed blocks.

| Phase before      | The block                          | Phase after | Rounds                                      |
|-------------------|------------------------------------|-------------|---------------------------------------------|
| Current, finished | Changes nothing                    | The same    |                                             |
| Any               | Changes the file, and fails        | Unfinished  | Pause                                       |
| Current, finished | Changes the file, and completes    | Finished    | Sign its writes, and make the phase current |
| Unfinished        | Completes                          | Finished    | The same                                    |
| Unfinished        | Completes, but at an older version | Unfinished  | Pause                                       |

A round that finds a block open knows that it was killed, and ends it as failed. This code blocks.
"""

import sqlite3
from collections.abc import Iterable
from typing import Final, NamedTuple

from meshnode.app_files.adoption.declarations.sections import with_sections
from meshnode.app_files.adoption.migrations import starter_images
from meshnode.app_files.sqlite import app_file, ledgers, migration_record, schema, setup
from meshnode.app_files.sqlite.migration_record import MigrationRecord, OpenBlock, Phase, Shape
from meshnode.app_files.sqlite.tables import AppTable
from meshnode.model.formatting import pluralize
from meshnode.store.tables.adopted_files import FileOptions
from meshnode.tables.definitions.versions import AppVersion

_CHECKED_PAGES: Final = 2500  # a larger file's references are not checked at every start


class UnfinishedMigrationError(Exception):
    """The file has part of a migration, so the round must leave it alone."""


class Dangling(NamedTuple):
    """Rows that a migration has left without their parent."""

    table: str
    parent: str
    rows: int

    @property
    def text(self) -> str:
        return f"the migration left {pluralize(self.rows, 'row')} of {self.table!r} without a parent in {self.parent!r}"


def begin(db: sqlite3.Connection, options: FileOptions, version: int | None) -> MigrationRecord:
    """Record the start of a block that migrates the file to `version`, and return the record."""
    end(db, options, completed=False)  # a killed block that no round has found yet
    with app_file.transaction(db, write=True):
        earlier = migration_record.read(db)
        record = earlier or MigrationRecord()
        is_upgrade = earlier is None or version != record.version
        ((pages,),) = db.execute("PRAGMA main.page_count").fetchall()
        if record.phase is not Phase.UNFINISHED and (is_upgrade or pages <= _CHECKED_PAGES):
            record.dangling = _count_dangling(db)
        if earlier is None:  # the record's own table changes the schema, for which no round needs to wait
            record.phase = Phase.FINISHED
        record.open = OpenBlock(version, _last_note(db), _shape(db, options))
        migration_record.write(db, record)
    return record


def end(
    db: sqlite3.Connection,
    options: FileOptions,
    *,
    completed: bool,
    begun: MigrationRecord | None = None,
    accepts: int | None = None,
) -> list[Dangling]:
    """Record the end of the open block, if there is one. Return the references that a completed one has broken.

    `begun` is the result of `begin`, in case a tool has dropped the tables that it does not know.
    """
    with app_file.transaction(db, write=True):
        record = migration_record.read(db) or begun
        if record is None or record.open is None:
            return []
        block, record.open = record.open, None
        after = _shape(db, options)
        has_changed = after != block.before or _last_note(db) > block.last_note
        if has_changed:
            _record_changes(record, block.before, after, setup.unwatched_tables(db))
            _separate_later_writes(db, options, block)

        dangling = []
        # An older release of the application cannot have finished a newer one's migration.
        if completed and (block.version is None or block.version >= record.failed_version):
            if has_changed or record.phase is Phase.UNFINISHED:
                record.phase = Phase.FINISHED
                dangling = _update_dangling(db, record)
            _declare_version(record, block.version, has_new_ledger=_has_new_ledger(block.before, after))
            if block.version == record.version:
                record.accepts = accepts
        elif has_changed:
            record.phase, record.has_failed = Phase.UNFINISHED, True
            record.failed_version = max(record.failed_version, block.version or 0)
            _keep_images(db, options, record, block, after)
        migration_record.write(db, record)
    return dangling


def read_for_round(db: sqlite3.Connection, options: FileOptions) -> MigrationRecord | None:
    """Return the file's record, after ending a block that was killed. Raises UnfinishedMigrationError."""
    record = migration_record.read(db)
    if record is not None and record.open is not None:
        end(db, options, completed=False)
        record = migration_record.read(db)
    if record is not None and record.phase is Phase.UNFINISHED:
        raise UnfinishedMigrationError
    return record


def mark_signed(db: sqlite3.Connection, record: MigrationRecord, tables: Iterable[AppTable]) -> MigrationRecord:
    """Record that the node has signed the finished migration, and return the new record."""
    current = MigrationRecord(record.version, record.dangling, record.accepts)
    with app_file.transaction(db, write=True):
        for table in tables:
            starter_images.note_again(db, record, table)
        migration_record.write(db, current)
    return current


def _shape(db: sqlite3.Connection, options: FileOptions) -> Shape:
    names = set(schema.application_tables(db))
    places = db.execute("SELECT name, rowid, rootpage FROM main.sqlite_master WHERE type = 'table'").fetchall()
    return Shape(
        schema=setup.schema_checksum(app_file.read_catalog(db), ()),
        ledger=AppVersion.of(ledgers.find_version(db, options)).id,
        tables={name: (row, page) for name, row, page in places if name in names},
        user_version=db.execute("PRAGMA main.user_version").fetchone()[0],
    )


def _has_new_ledger(before: Shape, after: Shape) -> bool:
    return (after.ledger, after.user_version) != (before.ledger, before.user_version)


def _last_note(db: sqlite3.Connection) -> int:
    note = app_file.last_note(db) if app_file.has_table(db, app_file.NOTES) else None
    return note[0] if note else 0


def _record_changes(record: MigrationRecord, before: Shape, after: Shape, unwatched: set[str]) -> None:
    record.converts |= after.schema != before.schema or _has_new_ledger(before, after)
    record.created = sorted({*record.created, *(after.tables.keys() - before.tables.keys())})
    # Missing triggers usually reveal a rebuild, but some tools copy them to the new table.
    moved = (name for name, place in after.tables.items() if before.tables.get(name, place) != place)
    record.rebuilt = sorted({*record.rebuilt, *moved, *unwatched})


def _separate_later_writes(db: sqlite3.Connection, options: FileOptions, block: OpenBlock) -> None:
    """Flag the block's notes, and make sure that every later write leaves one."""
    if app_file.read_stamp(db) is None:  # the file was replaced, and all its rows will be matched
        return
    app_file.flag_notes(db, block.last_note)
    options = with_sections(db, options)  # a new link table needs its key
    unwatched = (name for name in sorted(setup.unwatched_tables(db)) if not options.profile.is_local(name))
    names = [name for name in unwatched if not (ledgers.is_tool_table(name, options) or ledgers.is_scratch(name))]
    setup.watch(db, schema.describe(db, names, options.profile)[0])


def _keep_images(
    db: sqlite3.Connection, options: FileOptions, record: MigrationRecord, block: OpenBlock, after: Shape
) -> None:
    watched = sorted(after.tables.keys() - setup.unwatched_tables(db))
    created = after.tables.keys() - block.before.tables.keys()
    for table in schema.describe(db, watched, with_sections(db, options).profile)[0] if app_file.read_stamp(db) else ():
        starter_images.keep_images(db, record, table, created, block.last_note)


def _declare_version(record: MigrationRecord, version: int | None, *, has_new_ledger: bool) -> None:
    """Give the file a completed block's version. An older release that merely opens the file does not lower it."""
    if version is not None and (record.version is None or version > record.version or has_new_ledger):
        record.version, record.converts, record.phase = version, True, Phase.FINISHED


def _update_dangling(db: sqlite3.Connection, record: MigrationRecord) -> list[Dangling]:
    """Count the broken references again, and return those that are new."""
    before, record.dangling = record.dangling, _count_dangling(db)
    new = []
    for table, by_parent in record.dangling.items():
        for parent, rows in by_parent.items():
            if (more := rows - before.get(table, {}).get(parent, 0)) > 0:
                new.append(Dangling(table, parent, more))
    return new


def _count_dangling(db: sqlite3.Connection) -> dict[str, dict[str, int]]:
    sql = "SELECT parent, count(*) FROM pragma_foreign_key_check(?, 'main') GROUP BY parent"
    counts = {}
    for table in schema.application_tables(db):
        with app_file.if_readable():  # a key that SQLite cannot enforce, or that needs the application
            if rows := db.execute(sql, (table,)).fetchall():
                counts[table] = dict(rows)
    return counts
