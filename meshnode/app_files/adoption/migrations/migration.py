"""What a capture must know and record if the application has migrated the file since the last one.

Every device runs the same migration on its own file, and the triggers' notes do not say whether a migration or a user
wrote a row. So the writes are signed like any others, and the members get the evidence to tell them apart:

1. Before the rows are read, each new column gets its former name, or its filler.
2. While they are read, the changed cells of a snapshot with a new version are captured as unproven.
3. Afterwards, `finish` records the rewritten columns, and publishes the version with the period of its writes.

An application that declares its migrations (`blocks`) needs none of the guesses about when one began or ended.
"""

import sqlite3
from collections import Counter
from collections.abc import Sequence
from typing import Any, Final

from msgspec.structs import replace

from meshnode.app_files.adoption.migrations import announce, migration_input, removed, renames, sources
from meshnode.app_files.adoption.profiles.selection import declare_merge_rules
from meshnode.app_files.adoption.row_identity.originals import UsersData
from meshnode.app_files.adoption.showing import unconverted
from meshnode.app_files.adoption.state import base_rows, bindings
from meshnode.app_files.adoption.state.base_rows import Action, Unsigned
from meshnode.app_files.adoption.state.bindings import BoundTable, Scan
from meshnode.app_files.adoption.state.session import Session
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import app_file, ledgers, limits, schema
from meshnode.app_files.sqlite.tables import AppTable, same_value
from meshnode.codec.digest import blake3_256
from meshnode.limits import NAME_BYTES
from meshnode.model.policy import TableClass
from meshnode.model.schema_records import MAX_PARTNERS, Application, Outline, VersionChange
from meshnode.store.tables import file_rows, migration_marks
from meshnode.store.tables.adopted_files import FileOptions, FileState, Queue
from meshnode.store.tables.definition import quote
from meshnode.tables.definitions.versions import AppVersion

RECENT_MS: Final = 2000  # a migration may commit its writes this long before it records the version
_DUE_QUIET_S: Final = 0.75  # another member has a later version, so a migration is likely
_OPEN_END_MS: Final = 2**63 - 1  # a declared migration lasts until the next version change ends it
REWRITTEN_ROWS: Final = 2  # outside a block, one changed row among several is more likely an edit than a rewrite
_VERSIONS_KEPT: Final = 16
_PAGE_ROWS: Final = 256
_BLANK: Final = ("", 0, b"")
_DIGEST_BYTES: Final = 8
_SCHEMA_OBJECTS: Final = (  # the columns of a virtual table, which has no root page, may need the application's code
    "SELECT name, tbl_name, type = 'table' AND rootpage FROM main.sqlite_master"
    " WHERE name NOT GLOB 'sqlite_*' AND name NOT GLOB 'meshnode_*'"
)


def version_delay_s(session: Session, db: sqlite3.Connection) -> float:
    """Return how long to wait if the new writes may be a migration's. Some tools commit its version separately."""
    version = session.file_version
    if session.record is not None:
        return 0  # the application says when it migrates
    if version is None or not session.is_announced:
        return 0  # there is no published version that could change
    captured_to = session.state.captured_to
    if session.is_behind and app_file.first_note_ms(db, captured_to) is not None:
        return _DUE_QUIET_S  # a member has upgraded, so any new write may be the same migration
    # Otherwise only a bulk update is suspect, and only in an application that records versions.
    has_versions = version.number or version.settings or session.ledgers
    return app_file.QUIET_S if has_versions and app_file.has_bulk_update(db, captured_to) else 0


class Migration:
    """The changes to the file's version and columns in one snapshot, of which there may be none."""

    def __init__(self, session: Session, db: sqlite3.Connection) -> None:
        self._session = session
        self._db = db
        self.removed = removed.Removed()
        self.users_data = UsersData()
        self.computed: set[tuple[int, str]] = set()  # rebuilt tables' new columns that have more than their default
        known, version = session.state.version, session.file_version
        self.version_id = b"" if version is None else AppVersion.of(version).id
        self.changes_version = (
            known is not None and version is not None and AppVersion.of(known) != AppVersion.of(version)
        )
        self._record = record = session.finished_migration
        self.converts = self.changes_version or (record is not None and record.converts)  # it may have updated rows
        self.is_watched = session.saw_migration or record is not None  # no earlier edit is mixed with its writes
        self._with_new_columns = [table for table in session.tables if session.bindings[table.no].added]
        # A file that was restored is matched too, but has no `table_names`.
        self._copies_table = session.state.table_names is not None and any(
            (each.former_key or each.replaced_ms) and each.scan is Scan.MATCH for each in session.bindings.values()
        )
        # After a join, a file may migrate before it has met a member. Its users' rows are then signed with the results.
        matched = {no for no, scan in session.scans.items() if scan is Scan.MATCH} - session.new_tables
        self._has_users_rows = any(not session.bindings[no].former_key for no in matched)
        # These names may be published, so leave out those that are too long.
        self._table_names = [name for name in schema.application_tables(db) if 0 < len(name.encode()) <= NAME_BYTES]
        is_blank = version is not None and AppVersion.of(version).is_blank
        self._schema_digest = _digest_of_names(db, session.options) if is_blank else None

    def study(self) -> None:
        """Find what the new columns hold, and in a program's own file what has been `removed`."""
        session = self._session
        for table in self._with_new_columns:
            self._analyze_new_columns(table)
        if session.options.own and (self._record or session.new_tables):
            self.removed = removed.find(session, self._db)
            self.users_data = sources.find(session, self._db, self.removed.ids_and_times)

    def finish(self, workspace: Workspace, state: FileState) -> None:
        """Record and publish the snapshot's version, columns and tables, before any of its rows is signed.

        Members also learn which of this device's events belong to the migration, or depend on a new table.
        """
        session, version = self._session, self._session.file_version
        after = clock = workspace.context.clock
        # A block that has only edited rows is no migration. By now, its edits have left the queue.
        is_migration = self._record is not None and (self.converts or workspace.has_queued(Queue.WRITTEN))
        is_declared = is_migration and not self._has_users_rows
        if version is not None and self.changes_version:
            for table in session.tables:
                _record_rewrites(workspace, table, AppVersion.of(version), is_declared=is_declared)
                if session.bindings[table.no].scan is Scan.REBUILT and not self.is_watched:  # no row has notes
                    mark = migration_marks.Mark(workspace.context.next_position, self.version_id)
                    migration_marks.mark_table(workspace.tx, table.no, mark)
        if self.changes_version and session.record is None:
            # Changesets that were signed just before the version changed may be the migration's too.
            after = min([clock, *(before for before, at_ms in session.signed if workspace.now_ms - at_ms < RECENT_MS)])
            session.signed.clear()
        for table in session.tables if self.converts else self._with_new_columns:
            _date_early(workspace, table, is_declared=is_declared)  # so that concurrent edits win over its values
        migrated = is_migration or self.changes_version or bool(self._with_new_columns) or self._copies_table
        created, dropped = self._changed_tables(workspace, state)
        # Members attribute this device's events between `after` and `until_ms` to the migration.
        until_ms = max(workspace.now_ms, clock.physical + 1) if migrated or created else 0
        if is_declared:
            until_ms = _OPEN_END_MS
        for table in self._with_new_columns:
            _record_fillers(workspace, table, until_ms)
        change = VersionChange(session.file_no, version, after, migrated, until_ms, created=created, dropped=dropped)
        # The migration may have copied values from removed rows or columns into the rows that it updated.
        moves = is_declared and any(
            _has_updates(workspace, no) for no in filter(self.removed.may_move_into, workspace.tables)
        )
        # For each author, the clock up to which the file had all writes when the migration ran.
        had = migration_input.find(workspace, state) if is_declared and self.converts else None
        announce.announce_version(workspace, replace(change, declared=is_declared, moves=moves, input=had))
        declare_merge_rules(workspace, session.options, state)
        outline, application = self._outline(workspace), self._application(state)
        announce.announce_tables(workspace, session.options, session.creations, outline, application)
        if version is not None and self.converts:
            for table in session.tables:  # the migration could not convert the rows that the file hides
                unconverted.record_hidden(workspace, table, AppVersion.of(version))
        state.table_names = self._table_names
        state.version = version

    def _application(self, state: FileState) -> Application | None:
        """Return what the members need to recognize a partner. A file that checks its name always publishes it."""
        application = Application(self._session.application_id, tuple(state.partners[:MAX_PARTNERS]))
        return None if application == Application() and self._session.options.joins_at is None else application

    def _outline(self, workspace: Workspace) -> Outline | None:
        """Describe the schema of a file without a version. Members judge by it whether a rising number is one."""
        if self._schema_digest is None:
            return None
        known = workspace.mesh.outlines.get((workspace.context.site, workspace.file_no), Outline(self._schema_digest))
        if known.digest == self._schema_digest:
            return known
        clock_ms = workspace.context.clock.physical
        return Outline(self._schema_digest, min(clock_ms, workspace.now_ms), max(clock_ms, workspace.now_ms))

    def _changed_tables(self, workspace: Workspace, state: FileState) -> tuple[tuple[str, ...], tuple[str, ...]]:
        """Return the tables to announce as created, and the previously announced ones that have been dropped.

        Members hold back the snapshot's writes until their own files have the created tables.
        """
        session, options = self._session, self._session.options
        if state.table_names is None:  # the first capture has nothing to compare with
            return (), ()
        announced = workspace.mesh.versions.created_in(workspace.context.site, session.file_no)
        dropped = tuple(sorted(announced.intersection(state.table_names).difference(self._table_names)))
        if self.changes_version or not (options.whole and options.check_versions):
            return (), dropped  # rows wait for the new version instead, or the user has opted out of waiting
        if options.table_class not in (None, TableClass.SHARED):
            return (), dropped  # the names would reach members that may not have this file's tables
        if not workspace.has_queued(Queue.WRITTEN):
            return (), dropped  # there is no write that could depend on them
        # Tables that the node created or the application renamed are not new. Local tables, and those of migration
        # tools, never sync.
        known = {*state.table_names, *options.created, *options.renamed}
        known.update(filter(options.profile.is_local, self._table_names))
        new = (name for name in self._table_names if name not in known and not ledgers.is_scratch(name))
        return tuple(name for name in new if not ledgers.is_tool_table(name, options)), dropped

    def _analyze_new_columns(self, table: BoundTable) -> None:
        session, binding = self._session, self._session.bindings[table.no]
        renamed = renames.find_columns(session, self._db, table)
        known = session.run(lambda each: {name: each.provenance(table).fillers(name) for name in binding.added})
        fillers = {
            name: filler
            for name in binding.added
            if name not in renamed and name not in binding.renamed
            if (filler := self._filler(table, name, known[name])) is not None
        }
        for name in binding.added if binding.scan is Scan.REBUILT else ():  # its updates have left no notes
            sql = f"SELECT 1 FROM {table.app.quoted} WHERE {quote(name)} IS NOT ? COLLATE BINARY LIMIT 1"  # noqa: S608
            if self._db.execute(sql, (table.checks.defaults.get(name),)).fetchall():
                self.computed.add((table.no, name))
        after = replace(binding, renamed={**binding.renamed, **renamed}, fillers={**binding.fillers, **fillers})
        session.update(lambda workspace, _state: bindings.save(workspace.tx, table.no, session.file_no, after))

    def _filler(self, table: BoundTable, name: str, known: list[Any]) -> Any:
        """Return a new column's filler, or else its default, which tells the members that rows may predate it."""
        filler = _find_filler(self._db, table.app, name, known, is_fresh=self.is_watched)
        default = table.checks.defaults.get(name)
        return default if filler is None and limits.fits_definition(default) else filler


def _digest_of_names(db: sqlite3.Connection, options: FileOptions) -> bytes:
    """Hash the names in the application's schema. Its SQL text would differ between a new file and a migrated one."""
    names = set()
    for name, table, is_table in db.execute(_SCHEMA_OBJECTS).fetchall():
        if isinstance(table, str) and table not in options.created and not options.profile.is_local(table):
            names.add(repr((name, sorted(schema.column_names(db, table)) if is_table else [])))
    return blake3_256("".join(sorted(names)).encode())[:_DIGEST_BYTES]


def _has_updates(workspace: Workspace, table_no: int) -> bool:
    changes = (base.unsigned for _, base in base_rows.unsigned_rows(workspace.tx, table_no))
    return any(each and each.action is Action.UPDATE and each.unproven for each in changes)


def _date_early(workspace: Workspace, table: BoundTable, *, is_declared: bool) -> None:
    """Date the rows that only the migration seems to have changed as early as possible, so that other edits win."""
    binding = bindings.read_binding(workspace.tx, table.no)
    # The columns that migrations have added or rewritten.
    migrated = {*table.app.columns} if is_declared else {*binding.added, *binding.rewritten_by}
    for key, base in base_rows.unsigned_rows(workspace.tx, table.no) if migrated else ():
        change = base.unsigned
        if change and change.action is Action.UPDATE and not change.written and migrated.issuperset(change.unproven):
            sql = "UPDATE meshnode_unsigned SET at_ms = min(at_ms, ?) WHERE table_no = ? AND key = ?"
            workspace.tx.execute(sql, (workspace.context.clock.physical, table.no, key))


# --- Fillers and rewrites


def _record_rewrites(workspace: Workspace, table: BoundTable, version: AppVersion, *, is_declared: bool) -> None:
    """Record the columns that the migration to `version` has rewritten, or added and computed."""
    binding, changed = bindings.read_binding(workspace.tx, table.no), Counter[str]()
    for _, base in base_rows.unsigned_rows(workspace.tx, table.no):
        if base.unsigned is not None and base.unsigned.action is Action.UPDATE:
            changed.update(base.unsigned.migrated.difference(binding.added))
    least = 1 if is_declared else file_rows.count_shown(workspace.tx, table.no, REWRITTEN_ROWS)
    rewritten_by = dict(binding.rewritten_by)
    for name in sorted(name for name, rows in changed.items() if rows >= least):
        rewritten_by[name] = [*rewritten_by.get(name, []), version.id][-_VERSIONS_KEPT:]
    computed_by = binding.computed_by | dict.fromkeys(unconverted.computed_columns(workspace, table, least), version.id)
    after = replace(binding, rewritten_by=rewritten_by, computed_by=computed_by)
    bindings.save(workspace.tx, table.no, workspace.file_no, after)


def _find_filler(db: sqlite3.Connection, table: AppTable, name: str, known: Sequence[Any], *, is_fresh: bool) -> Any:
    """Return the value that a migration put in every row of a new column, or None if there is none.

    Unless the column `is_fresh`, users may have typed into some rows since. `known` has its fillers on other devices.
    """
    column = quote(name)
    for value in known:
        if db.execute(f"SELECT 1 FROM {table.quoted} WHERE {column} = ? LIMIT 1", (value,)).fetchall():  # noqa: S608
            return value
    counted = f"SELECT {column}, count(*) FROM {table.quoted} GROUP BY {column} COLLATE BINARY"  # noqa: S608
    found = db.execute(f"{counted} ORDER BY 2 DESC LIMIT 2").fetchall()
    if not found:
        return None
    value, count = found[0]
    runner_up = found[1][1] if len(found) > 1 else 0  # how many rows have the next commonest value
    required = table.columns[name].not_null and table.columns[name].default is None
    # The commonest value counts if it repeats. One row is enough if the migration had to supply a value.
    if count > max(runner_up, 1) or (is_fresh and required and not runner_up and not known):
        return value if limits.fits_definition(value) else None
    return next((each for each, rows in found if each in _BLANK and rows == count), None)  # in a tie, a blank one


def _record_fillers(workspace: Workspace, table: BoundTable, until_ms: int) -> None:
    """Remember that the new columns were filled by `until_ms`, and whether every row has the filler.

    Rows with other changes may have been edited since, so they count only if there are no others.
    """
    binding = bindings.read_binding(workspace.tx, table.no)
    fillers = {name: value for name, value in binding.fillers.items() if name in binding.added}
    rows, filled = Counter[bool](), Counter[tuple[bool, str]]()
    bases = (base for page in base_rows.pages(workspace.tx, table.no, _PAGE_ROWS) for _, base in page)
    if binding.only_grew and not any(base_rows.unsigned_rows(workspace.tx, table.no)):  # all rows are alike
        bases = (base for _, base in base_rows.page(workspace.tx, table.no, b"", _PAGE_ROWS))
    for base in (each for each in bases if not each.hidden) if fillers else ():
        change, file_row = base.unsigned or Unsigned(Action.UPDATE), base.file_row
        if change.action is Action.UPDATE:  # an inserted or deleted row says nothing about the filler
            is_edited = not {*change.written, *change.unproven}.issubset(binding.added)
            rows[is_edited] += 1
            filled.update((is_edited, name) for name, value in fillers.items() if same_value(file_row.get(name), value))
    # Use the counts of the unedited rows if there are any. A single row cannot show that a value is a filler.
    all_edited = not rows[False]
    found = {name: (until_ms, rows.total() > 1 and filled[all_edited, name] == rows[all_edited]) for name in fillers}
    bindings.save(workspace.tx, table.no, workspace.file_no, replace(binding, filled={**binding.filled, **found}))
