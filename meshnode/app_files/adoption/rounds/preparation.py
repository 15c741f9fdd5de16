"""Get a file ready for a round: follow its schema, install what is missing, and notice if it was restored.

Preparation goes one step at a time. Each step that changes the file raises `FileChangedError`, and the next round
starts from what the file then has. A crash or a concurrent migration therefore needs no recovery of its own.

1. Confirm or undo a checkout that was interrupted.
2. Wait for a running migration, and create the tables that the file should show.
3. If the file is not where the store left it, discard the base, so that its rows are matched again.
4. Bind its tables to replicated ones.
5. Install the triggers, id sequences and position that it lacks.
"""

import sqlite3
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from meshnode.app_files.adoption.adopting import store_move
from meshnode.app_files.adoption.declarations import findings
from meshnode.app_files.adoption.first_contact import missed_deletes
from meshnode.app_files.adoption.migrations import announce, blocks, table_set
from meshnode.app_files.adoption.profiles import fit, selection
from meshnode.app_files.adoption.rounds import undeclared_references
from meshnode.app_files.adoption.rounds.name_check import NameCheck
from meshnode.app_files.adoption.rounds.unknown_rows import UnknownRows
from meshnode.app_files.adoption.showing import checkout, version_rows
from meshnode.app_files.adoption.state import bindings, empty_file, file_conflicts
from meshnode.app_files.adoption.state.base_rows import Hidden
from meshnode.app_files.adoption.state.bindings import BoundTable, Scan
from meshnode.app_files.adoption.state.questions import flags
from meshnode.app_files.adoption.state.session import FileChangedError, Session, is_expected
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import (
    app_file,
    checkout_schema,
    commits,
    fingerprints,
    id_blocks,
    ledgers,
    schema,
    setup,
    totals,
)
from meshnode.app_files.sqlite.app_file import Stamp
from meshnode.app_files.sqlite.setup import Catalog, Traces
from meshnode.app_files.sqlite.tables import AppTable, Values
from meshnode.codec import cbor
from meshnode.engine.apply.local_writes import is_writer
from meshnode.engine.core.missed_events import RESUMED
from meshnode.model.blobs import LargeValue
from meshnode.model.collations import fold_case
from meshnode.model.problems import LACKS_ROWS, Problem, Remedy
from meshnode.model.profiles import Access
from meshnode.model.tokens import is_internal, plain_name, token_name
from meshnode.store.blobs import content, large_values, waiting_rows
from meshnode.store.sqlite import meta
from meshnode.store.tables import adopted_files, pending_rows, row_states
from meshnode.store.tables.adopted_files import Existing, FileOptions, FileState, Position, Wait
from meshnode.store.tables.pending_rows import RowId
from meshnode.tables.definitions.mesh_schema import MeshTable

_CATCH_UP_CHECKS: Final = 20
_CATCH_UP_PAUSE_S: Final = 0.1


class Preparation:
    """Prepares one file. It takes the write lock only if something must be installed."""

    def __init__(self, session: Session) -> None:
        self.warnings: list[str] = []
        self._needs_application = False  # the file is empty, and only the application can create its tables
        self._own_numbers_problem = self._token_problem = ""
        self._lost_problem: Problem | str = ""
        self._session = session
        self._prepared: tuple[Catalog, FileOptions] | None = None  # the schema and options that need no more work
        self._catalog: tuple[sqlite3.Connection, int, Catalog] | None = None  # as last read, with its schema version
        self._just_raised_sequences = False  # even if the application has since chosen other ids
        self._mismatched: set[int] = set()  # the tables whose differing `--own-numbers` has been reported
        self._unknown_rows = UnknownRows(session)
        self.name_check = NameCheck(session)
        self._in_file: set[RowId] = set()  # waiting rows that the file has too

    @property
    def problem(self) -> Problem | str:
        """Why a table cannot sync, or an empty string: the application has yet to create it, or its key differs."""
        if self._needs_application:
            return table_set.RUN_APPLICATION
        return self._own_numbers_problem or self._token_problem or self._lost_problem

    def run(self, db: sqlite3.Connection, sign_captured: Callable[[], None]) -> None:
        """Leave the file with its triggers and an expected position. Raises FileChangedError.

        `sign_captured` signs the writes that were captured earlier. It is called before the base is discarded.
        """
        session = self._session
        if session.state.is_empty and not session.has_substitute:  # it has got its first table
            if self._prepared and not app_file.read_stamp(db):
                self._await_migration(db)
                self._prepared = None
            empty_file.end(session, db)
        earlier, session.record = session.record, blocks.read_for_round(db, session.options)
        if session.finished_migration and session.record != earlier:
            self._prepared = None  # the migration is known to be over, so there is nothing to wait for
        with app_file.transaction(db):
            catalog, stamp = self._read_catalog(db), app_file.read_stamp(db)
            present, name = session.present, session.options.schema
            self.name_check.read(db)
            to_create = session.update(lambda workspace, state: self._follow_store(workspace, state, present))
            if session.options.schema != name:  # its tables are no longer bound
                session.tables, self._prepared = [], None
                raise FileChangedError
            if session.options.profile.access is Access.WHEN_CLOSED and not session.access.is_alone:
                raise FileChangedError  # a profile has just arrived that forbids using the file while it is open
            if session.state.planned is not None:  # a checkout was interrupted
                checkout.resolve_plan(session, committed=stamp is not None and stamp.position == session.state.planned)
            expected = is_expected(db, session.state)
            is_migrating = expected and self._is_migrating(db, catalog)
            if expected and not (to_create or is_migrating) and self._prepared == (catalog, session.options):
                return
            tables, local = ([], {}) if is_migrating or to_create else self._describe(db, catalog)
        if is_migrating:
            self._await_migration(db)
        self._prepared = None
        session.is_announced = False
        if to_create and not is_migrating:
            with app_file.transaction(db, write=True):
                for sql in to_create:
                    db.execute(sql)
        if to_create or is_migrating:
            raise FileChangedError
        self._follow_access(db, is_installed=stamp is not None)
        if not expected:  # the file is new, restored or replaced
            self._sign_previous_file(tables, local, sign_captured)
            session.update(lambda workspace, state: self._start_over(workspace, state, catalog, stamp, tables))
        self._bind_and_install(db, catalog, stamp, tables, local, has_base=expected)

    def _read_catalog(self, db: sqlite3.Connection) -> Catalog:
        """Return the file's catalog. A connection that has stayed open reads it again only if it has changed."""
        session = self._session
        session.schema_version = app_file.schema_version(db)
        if self._catalog is None or self._catalog[:2] != (db, session.schema_version):
            catalog = app_file.read_catalog(db)
            self._catalog = db, session.schema_version, catalog
            session.present = {fold_case(name) for _, name in catalog if isinstance(name, str)}
        return self._catalog[2]

    def _await_migration(self, db: sqlite3.Connection) -> None:
        """Wait for a migration to end, and note whether capture was running up to its start.

        Only then can the writes that come with it be told from a user's earlier edits.
        """
        session = self._session
        session.wait_until_quiet(db)
        with app_file.transaction(db, write=True):
            pass  # one of its transactions may still be open
        # Neither a missing table nor a wait for a changeset holds up capture.
        was_capturing = session.state.problem in ("", str(self._lost_problem)) or session.state.wait is Wait.CHANGESET
        # A file that is opened only while the application is closed is never watched.
        session.saw_migration = was_capturing and not session.access.is_alone

    def _sign_previous_file(self, tables: list[AppTable], local: dict[str, str], sign: Callable[[], None]) -> None:
        """Sign the writes captured from the file that was at this path, before its base is discarded."""
        session = self._session
        if not session.tables:  # the node has just started, and signing needs bound tables
            matched = {each.name for each in session.bindings.values() if each.scan is not Scan.MATCH}
            self._bind([table for table in tables if table.name in matched], [], local, {})
        if not session.is_matching:  # the results of an unfinished match must not be signed
            sign()

    def _bind_and_install(
        self,
        db: sqlite3.Connection,
        catalog: Catalog,
        stamp: Stamp | None,
        tables: list[AppTable],
        local: dict[str, str],
        *,
        has_base: bool,
    ) -> None:
        """Bind the tables. If triggers, id sequences or a position are missing, add them and raise FileChangedError."""
        session = self._session
        unwatched = [table.name for table in tables if not setup.is_watched(catalog, table)]
        # Without triggers, deletes leave no note. After an accident, no base shows them either.
        if unwatched and stamp is not None and (session.state.was_ahead or not has_base):
            session.update(partial(missed_deletes.note_gap, unwatched, stamp.at_ms))
        elif stamp is None and session.state.gap is None and self._may_hide_deletes(db, tables):
            session.update(partial(missed_deletes.note_gap, [each.name for each in tables], session.state.modified_ms))
        if has_base:
            unwatched += session.record.rebuilt if session.record else []
            if session.options.own and (known := session.state.table_names) is not None:
                # A connection gives triggers to every new table, although one may be a rebuild of a former table.
                unwatched += [table.name for table in tables if table.name not in known]
            self._bind(tables, unwatched, local, setup.renamed_columns(catalog))
        else:  # every row will be matched anyway
            self._bind(tables, [], local, {})
        numbered = [each.app for each in session.numbered if id_blocks.can_number(id_blocks.largest_id(db, each.app))]
        lacks_boundaries = session.options.own and not session.has_boundaries
        is_installed = setup.is_installed(catalog, tables, numbered) and not lacks_boundaries
        if has_base and is_installed and not self._has_wrong_sequence(db, numbered):
            self._lost_problem = session.update(partial(_lost_problem, catalog))
            self._prepared = (catalog, session.options)
            self._just_raised_sequences = False
            return
        synced_ms, signed = (stamp.at_ms, stamp.signed) if stamp else (session.state.released_ms, b"")
        new_stamp = Stamp(session.stamped_mesh, session.state.position, synced_ms, signed)
        self._install(db, catalog, numbered, None if has_base else new_stamp)
        raise FileChangedError  # describe the tables again, as installed

    def matching_problem(self, db: sqlite3.Connection) -> Wait | str:
        """Return what the file's existing rows wait for before they are matched, as a code or else as text.

        Raises FileChangedError if the file must be prepared again, as when its wait for a peer has just ended.
        """
        session = self._session
        if not session.state.awaits_peer and session.state.existing in (Existing.COPY, Existing.CURRENT):
            return Wait.NONE  # the store has merged everything that this file has ever shown
        matching = (table for table in session.tables if session.bindings[table.no].scan is Scan.MATCH)
        tables = [table for table in matching if app_file.has_rows(db, table.app)]
        has_writes = bool(tables) or (session.is_matching and bool(app_file.noted_tables(db, 0)))  # deletes, too
        # Rows that are matched before the mesh's have arrived would all pass for new ones.
        if has_writes and session.state.awaits_peer and not self._may_match():
            return Wait.PEER
        self._presume_new(db)
        is_first_contact = not session.options.own and session.state.existing is not Existing.COPY
        version = session.file_version if is_first_contact else None
        if version and (problem := session.run(partial(version_rows.matching_problem, version, tables))):
            return problem
        if session.state.existing is Existing.NEW and (unshared := session.run(partial(_unshared, tables))):
            return (
                f"its rows are not replaced until another device syncs {', '.join(map(repr, unshared))}, which would "
                f"be left empty: adopt the database there, or run `meshnode adopt` with {flags('--local', unshared)}"
            )
        # Check every table, because the check also copies large values from the file to the store.
        waiting = [table for table in tables if self._awaits_content(db, table)]
        if waiting:
            return Wait.CONTENT
        # The file may have synced rows that this store lacks, as after a restore. If only an absent member has them,
        # signing them again would duplicate them.
        is_ahead = session.state.awaits_peer and session.state.was_ahead and session.state.existing is Existing.COPY
        may_be_known = is_ahead and not (session.state.is_ahead_of_all or session.host.caught_up(everyone=True))
        if may_be_known and self._unknown_rows.exist(db, tables):
            return Wait.MEMBERS
        if not (has_writes and session.state.awaits_peer):
            return Wait.NONE

        def job(_workspace: Workspace, state: FileState) -> None:
            state.awaits_peer = False
            if state.existing is Existing.CURRENT:  # the store has moved on while the file waited
                state.existing = Existing.COPY

        session.update(job)
        self._prepared = None
        raise FileChangedError  # the mesh may have turned out to use another key form, or another ledger

    def _may_match(self) -> bool:
        """Return whether the store has caught up with a peer, or need not.

        Starter rows must be read before a user edits them, and can be folded into their twins later. That takes more
        events than matching them, so a new installation gives its peers a moment. A reader cannot sign them, and waits.
        """
        session = self._session
        if {
            no for no, scan in session.scans.items() if scan is Scan.MATCH
        } - session.new_tables or session.state.was_ahead:
            return session.host.caught_up()
        if not session.run(lambda workspace: is_writer(workspace.context)):
            return session.host.caught_up()
        for _ in range(_CATCH_UP_CHECKS):
            if session.host.caught_up():
                break
            session.host.pause(_CATCH_UP_PAUSE_S)
        return True

    def _presume_new(self, db: sqlite3.Connection) -> None:
        """Assume `--existing replace` for an unused file, in which the profile's `new_if_empty` tables are empty.

        The assumption is withdrawn if the application adds rows before they are replaced. Raises FileChangedError
        whenever it changes.
        """
        session, state = self._session, self._session.state
        is_presumed = state.existing is Existing.NEW and state.existing_if_used is not None
        if not is_presumed and state.existing not in (Existing.ASK, Existing.UNIDENTIFIED):
            return
        is_new = (
            all(session.bindings[table.no].scan is Scan.MATCH for table in session.tables)
            and fit.is_new(db, session.options.profile)
            and session.run(lambda workspace: any(bindings.has_events(workspace.tx, no) for no in workspace.tables))
        )

        def job(_workspace: Workspace, state: FileState) -> None:
            if is_new:
                state.existing, state.existing_if_used = Existing.NEW, state.existing
            else:
                state.existing = state.existing_if_used or Existing.ASK
                state.existing_if_used = None

        if is_new != is_presumed:
            session.update(job)
            raise FileChangedError

    def _awaits_content(self, db: sqlite3.Connection, table: BoundTable) -> bool:
        """Return whether a row of the file may match a stored row that lacks a large value, and so would pass for new.

        If the file has that value itself, it is copied to the store, and need not be downloaded.
        """
        session = self._session
        waiting = {
            RowId(table.no, key) for key in session.run(lambda workspace: waiting_rows.keys(workspace.tx, table.no))
        }
        for row in waiting - self._in_file:
            key: Any = cbor.load_untrusted(row.key)  # validated when it was stored
            if values := app_file.read_row(db, table.app, [key.get(name) for name in table.app.key_names]):
                session.run(partial(_supply_content, values))
                self._in_file.add(row)
        # A merge needs all of the mesh's ids, to choose new ones above them.
        return bool(waiting if session.state.existing is Existing.MERGE else waiting & self._in_file)

    def _follow_access(self, db: sqlite3.Connection, *, is_installed: bool) -> None:
        """Leave the journal mode to the application, or take it over, if the profile's `access` has changed."""
        session, original = self._session, self._session.options.journal_mode

        def save(mode: str, workspace: Workspace, state: FileState) -> None:
            file = session.read_file(workspace.tx)
            adopted_files.save(workspace.tx, file.path, replace(file.options, journal_mode=mode), state)

        # `original` is the mode to restore on release. It is empty while the application controls the mode.
        if session.options.profile.access is Access.WHEN_CLOSED and original:
            if is_installed and original != "wal":  # the node has switched the file to WAL, so switch it back
                db.execute("PRAGMA journal_mode = DELETE").fetchall()
            session.update(partial(save, ""))
        elif session.options.profile.access is Access.LIVE and not original:
            mode = setup.journal_mode(db)
            setup.use_wal(db)
            session.update(partial(save, mode))

    def _is_migrating(self, db: sqlite3.Connection, catalog: Catalog) -> bool:
        session = self._session
        if self._prepared is None:  # there is no prepared schema to compare with
            return False
        prepared_catalog, prepared_options = self._prepared
        if prepared_options.check_versions != session.options.check_versions:
            return False  # the version differs only because the user has switched reading it on or off
        return catalog != prepared_catalog or session.read_version(db) != session.file_version

    def _describe(self, db: sqlite3.Connection, catalog: Catalog) -> tuple[list[AppTable], dict[str, str]]:
        session = self._session
        others = table_set.follow_tables(session, db, catalog)
        session.ledgers = ledgers.find_queries(db, session.options)
        session.file_version, session.application_id = session.read_version(db), fingerprints.application_id(db)
        tables, unfit = schema.describe(db, session.options.tables, session.options.profile)
        local = {**others, **schema.unreadable_tables(db), **unfit}
        findings.check_schema(session, db, tables, local)
        return totals.with_totals(db, tables), local

    def _follow_store(self, workspace: Workspace, state: FileState, present: set[str]) -> list[str]:
        """Apply the members' profile, answers and renames. Return the CREATE statements of the tables to add."""
        record = self._session.record
        state.declares_migrations, state.accepts = record is not None, record.accepts if record else None
        self._notice_new_inode(workspace, state)
        if self.name_check.follow(workspace, state):  # first, so that nothing is taken from another application's file
            return []
        selection.follow_members(workspace, self._session.read_file(workspace.tx))
        self._token_problem = ""
        for table in bindings.with_other_key_form(workspace.tx, workspace.tables.values()):
            self._handle_key_mismatch(workspace, table)
        undeclared_references.take_answers_of_members(workspace, self._session.read_file(workspace.tx))
        table_set.follow_late_renames(workspace, state, self._session.read_file(workspace.tx))
        return self._missing_tables(workspace, present)

    def _handle_key_mismatch(self, workspace: Workspace, table: BoundTable) -> None:
        """Handle a table whose key has a birth token on some devices and not on others, so that it does not sync."""
        has_key_from_profile = table.app.rowid and not table.app.has_moving_key
        if not has_key_from_profile and _has_migrated_key(workspace, table):
            if _is_other_form_in_use(workspace, table):
                self._token_problem = (
                    f"table {table.app.name!r} has another primary key on another device, and syncs with it once "
                    "both have run the same migrations"
                )
        elif not has_key_from_profile and not bindings.has_events(workspace.tx, table.no):
            # Nothing has been written under this file's form, so binding it again switches to the members'.
            bindings.set_scan(workspace.tx, workspace.file_no, Scan.MATCH, only=table.no)
            self._prepared = None
        elif has_key_from_profile or not table.app.rowid_key:  # only a profile explains the difference
            self._token_problem = self._token_problem or _token_problem(workspace, table)
        elif table.no not in self._mismatched:  # report it once
            self._mismatched.add(table.no)
            sample = f"some devices adopted table {table.app.name!r} with `--own-numbers` and some without"
            if bindings.has_later_key_form(workspace.tx, table):  # the side that came second must change
                way = "with" if table.token else "without"
                sample += f": release this file, and adopt it again {way} `--own-numbers`"
                self._own_numbers_problem = sample
            workspace.notice("schema-drift", table, sample)

    def _notice_new_inode(self, workspace: Workspace, state: FileState) -> None:
        """Scan a file that was moved into place. One that was rebuilt from a dump may have edits without notes."""
        if state.inode not in (0, self._session.inode):  # 0 if none has been recorded
            for no in (no for no, binding in workspace.bindings.items() if binding.only_grew or not binding.scan):
                bindings.set_scan(workspace.tx, workspace.file_no, Scan.COMPARE, only=no)
        state.inode, state.home = self._session.inode, str(self._session.host.home)

    def _missing_tables(self, workspace: Workspace, present: set[str]) -> list[str]:
        """Return the CREATE statements of the tables that the file should show and lacks.

        `present` has the folded names in the file's schema. This also saves any change to the file's options.
        """
        if self._session.has_substitute:
            return []
        tx, file = workspace.tx, self._session.read_file(workspace.tx)
        options, copies = file.options, []
        if options.primary:  # it also shows the tables of `meshnode table add`
            options = table_set.include_added_tables(workspace, options, present)
        if options.was_empty:  # it gets the tables of the members' files, unless their migrations must create them
            statements = table_set.members_tables(workspace, options.schema, present)
            is_still_empty = set(options.tables) <= set(options.created)  # it has only tables that the node created
            self._needs_application = statements is None and is_still_empty
            if statements is not None:
                copies = statements
            elif not is_still_empty:  # the application has run, and manages the schema from now on
                options = replace(options, was_empty=False)
        if options != file.options:
            adopted_files.save(tx, file.path, options, file.state)
        sql = "SELECT sql FROM sqlite_master WHERE type = 'table' AND name = ?"
        lacking = (name for name in options.created if fold_case(name) not in present)
        return [*copies, *(found for name in lacking for (found,) in tx.execute(sql, (name,)))]

    def _start_over(
        self, workspace: Workspace, state: FileState, catalog: Catalog, stamp: Stamp | None, tables: list[AppTable]
    ) -> None:
        """Discard the base, because the file is new, restored or someone else's, and give the file a new position."""
        session, known = self._session, state.position
        if stamp is None and state.existing is Existing.EDITED and state.released_mark:  # `bind` finds its kept base
            state.position = session.next_position(workspace, known)
            return
        # A store from a backup may still wait to match a file that has synced since.
        is_ahead_of_store = (
            stamp is not None and stamp.position.file_id == known.file_id and stamp.position.count > known.count
        )
        matching = not is_ahead_of_store and any(
            each.scan is Scan.MATCH and ("table", each.name) in catalog for each in session.bindings.values()
        )
        # The file has synced before. Keep the answer about its rows only if it was still waiting to be matched.
        if known.file_id and (not matching or state.existing is Existing.UNIDENTIFIED):
            state.pristine = not setup.has_traces(catalog)  # it has never been adopted
            state.existing = Existing.COPY if self._is_copy(known, catalog, stamp, tables) else Existing.UNIDENTIFIED
            is_from_other_device = stamp is not None and stamp.position.file_id != known.file_id
            if is_from_other_device or is_ahead_of_store:  # it may have rows that the store has yet to receive
                state.awaits_peer = state.was_ahead = True
            state.modified_ms = state.released_ms = state.released_mark = 0
            state.gap = None
            if state.existing is not Existing.COPY:
                state.former_mesh = b""
            # Matching must ignore the notes that were captured under the old base.
            state.note_before_match = state.note_before_match if matching else state.note
        state.modified_ms = state.modified_ms or app_file.modified_ms(session.path)
        state.position, state.note = session.next_position(workspace, known), None
        state.lost_tables = sorted({*state.lost_tables, *(state.table_names or ())})
        state.version = state.table_names = None  # a difference now is not the result of a migration
        bindings.set_scan(workspace.tx, session.file_no, Scan.MATCH)
        self._in_file.clear()

    def _may_hide_deletes(self, db: sqlite3.Connection, tables: list[AppTable]) -> bool:
        """Return whether a file without the node's tables may have had the mesh's rows, and deleted some."""
        session = self._session
        replaces_synced_file = session.state.existing in (Existing.UNIDENTIFIED, Existing.EDITED)
        if setup.has_any_mark(session.schema_version):  # it was released, which a restored store may not know
            return replaces_synced_file or session.run(lambda workspace: meta.read(workspace.tx, RESUMED)) is not None
        is_new = not any(app_file.has_rows(db, table) for table in tables)
        return (replaces_synced_file or session.state.was_ahead) and not is_new

    def _is_copy(self, known: Position, catalog: Catalog, stamp: Stamp | None, tables: list[AppTable]) -> bool:
        """Return whether the file is known to be a copy of the mesh's data, in which every later write has a note."""
        if stamp is not None:
            position = stamp.position
            if (position.file_id, position.count) == (known.file_id, known.count) and position != known:
                return True  # a repair has changed the position on purpose, and may have left out the triggers
            if stamp.mesh_id != self._session.stamped_mesh:
                return False
        return setup.has_traces(catalog) and all(setup.is_watched(catalog, table) for table in tables)

    def _bind(self, tables: list[AppTable], unwatched: list[str], local: dict[str, str], traces: Traces) -> None:
        """Bind the tables that sync, and report or unbind those that have stopped. `local` has the reasons."""
        session = self._session

        def job(workspace: Workspace, state: FileState) -> list[BoundTable]:
            for name, reason in local.items():
                if name in session.options.tables and state.local.get(name) != reason:
                    sample = f"table {name!r} of {session.path} no longer syncs: {reason}"
                    workspace.context.record_notice(workspace.tx, "table-unusable", None, sample, table=name)
            state.local = local
            for no, binding in bindings.read_bindings(workspace.tx, session.file_no).items():
                if session.options.profile.is_local(binding.name):  # by a new profile, or in answer to a question
                    announce.announce_removal(workspace.context, workspace.tx, no)
                    bindings.unbind(workspace.context, workspace.tx, no, unregister=True, keep_values=True)
            file = session.read_file(workspace.tx)
            bound = bindings.bind(workspace.context, workspace.tx, file, tables, unwatched, traces)
            for table in bound:  # the index or trigger that refused a row may be gone
                refused = file_conflicts.undecided(workspace.tx, table.no, Hidden.INVALID)
                pending_rows.add(workspace.tx, [each.row for each in refused])
            return bound

        session.tables = session.update(job)
        session.fill_new_columns()

    def _dense_tables_with_blocks(self, db: sqlite3.Connection) -> list[AppTable]:
        """Return the tables with dense ids that are still set up for blocks."""
        session, dense = self._session, []
        for table in (each for each in session.tables if each.is_numbered and not each.has_blocks):
            sequence = id_blocks.raised_sequence(db, table.app, session.blocks)
            # A sequence at an id that no row has had was raised by the node, and not by an insert.
            # `setup.AUTOINCREMENT` is the keyword as the node adds it, with a marker.
            if setup.AUTOINCREMENT in table.app.sql or (
                sequence and not session.run(partial(_has_had_id, table, sequence))
            ):
                dense.append(table.app)
        return dense

    def _has_wrong_sequence(self, db: sqlite3.Connection, numbered: list[AppTable]) -> bool:
        """Return whether a new or rebuilt table would take another device's ids, or one with dense ids would jump."""
        session = self._session
        if self._dense_tables_with_blocks(db):
            return True
        if self._just_raised_sequences:  # once is enough, or an application that picks its own ids would cause a loop
            return False
        # A new or rebuilt table is due for a full scan, so only those tables are checked.
        scanned = {binding.name for binding in session.bindings.values() if binding.scan}
        return not all(
            session.blocks.owns(id_blocks.largest_id(db, each) + 1) for each in numbered if each.name in scanned
        )

    def _install(self, db: sqlite3.Connection, catalog: Catalog, numbered: list[AppTable], stamp: Stamp | None) -> None:
        """Add the triggers and set the id sequences. With `stamp`, also give the file a position."""
        session = self._session
        tables = [table.app for table in session.tables]
        largest = session.run(session.largest_ids)
        if not session.access.is_alone:  # the application may use the file at the same time
            setup.use_wal(db)
        with app_file.transaction(db, write=True):
            if app_file.read_catalog(db) != catalog:  # migrated meanwhile; the next round starts again
                return
            setup.install(db, catalog, tables, numbered)
            if session.options.own:
                db.execute(commits.CREATE)
            store_move.remove_old_store(db, tables, session.state)
            for dense in self._dense_tables_with_blocks(db):
                id_blocks.reset_sequence(db, dense)
                setup.remove_autoincrement(db, dense)
            id_blocks.raise_sequences(db, [(each.app, largest[each.no]) for each in session.numbered], session.blocks)
            if stamp is not None:
                app_file.write_stamp(db, stamp)
        self._just_raised_sequences = True
        self.warnings = [
            f"other devices' changes to table {table!r} will wait, because of a trigger: {why}"
            for table, why in checkout_schema.lacking_code(db, session.path, tables).items()
        ]


def _lost_problem(catalog: Catalog, workspace: Workspace, state: FileState) -> Problem | str:
    """Return which synced rows the file cannot show, because it was replaced by one without their tables."""
    present = {fold_case(name) for kind, name in catalog if kind == "table" and isinstance(name, str)}
    bound = bindings.read_bindings(workspace.tx, workspace.file_no)
    absent = {no: each.name for no, each in bound.items() if fold_case(each.name) not in present}
    state.lost_tables = [name for name in state.lost_tables if name in absent.values()]
    lost = {no: name for no, name in absent.items() if name in state.lost_tables}
    if names := sorted(name for no, name in lost.items() if row_states.count_live(workspace.tx, no)):
        text = (
            f"it lacks the synced rows of {', '.join(map(repr, names))}, because it has no such table: run the "
            "application so that it creates its tables, put the right file back, or release this one"
        )
        return Problem(LACKS_ROWS, text, Remedy("release", before=""))
    return ""


def _token_problem(workspace: Workspace, table: BoundTable) -> str:
    """Return what to do if only some members' files have the form of a table's key that a profile needs."""
    start, advice = f"table {table.app.name!r} does not sync with", "release the file and adopt it again"
    # A profile changes a key by adding a token column for renumbering, or by naming other columns (`rowid` is then
    # set).
    key_is_from_profile = table.token is not None or (table.app.rowid and not table.app.has_moving_key)
    if not key_is_from_profile:
        return f"{start} the devices that use a profile: {advice}"
    if not _is_other_form_in_use(workspace, table):
        return ""
    return f"{start} a device that adopted it without the profile: on that device, upgrade meshnode, {advice}"


def _other_form(workspace: Workspace, table: BoundTable) -> MeshTable:
    return workspace.mesh.table(table.schema, plain_name(table.name) if table.token else token_name(table.name))


def _has_migrated_key(workspace: Workspace, table: BoundTable) -> bool:
    """Return whether the other key form differs in the key's columns, and not just in having a token."""
    keys = [
        {column.name for column in definition.key if not is_internal(column.name)}
        for definition in _other_form(workspace, table).by_site.values()
    ]
    return bool(keys) and set(table.app.key_names) not in keys


def _is_other_form_in_use(workspace: Workspace, table: BoundTable) -> bool:
    """Return whether an active member has only the other key form. One that has switched has defined both."""
    forms = (_other_form(workspace, table), workspace.mesh.table(table.schema, table.name))
    with_other, with_ours = ({site for site, _, _ in each.in_files()} for each in forms)
    return not all(map(workspace.context.membership.retired, with_other - with_ours - {workspace.context.site}))


def _has_had_id(table: BoundTable, row_id: int, workspace: Workspace) -> bool:
    return bool(table.keys_like(workspace.tx, {table.key_names[0]: row_id}))


def _unshared(tables: list[BoundTable], workspace: Workspace) -> list[str]:
    """Return the names of the tables that have no rows in the mesh, and that no other member's file syncs."""

    def is_shared(table: BoundTable) -> bool:
        sites = {site for site, _, _ in workspace.mesh.table(table.schema, table.name).in_files()}
        return bool(sites - {workspace.context.site}) or bindings.has_events(workspace.tx, table.no)

    return sorted(table.app.name for table in tables if not is_shared(table))


def _supply_content(row: Values, workspace: Workspace) -> None:
    """Copy those of a file row's values into the store that it knows as blobs, so that they need no download."""
    for value in row.values():
        if isinstance(value, str | bytes) and content.find(workspace.tx, LargeValue.of(value).blob) is not None:
            large_values.store(workspace.tx, value)
