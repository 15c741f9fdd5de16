"""Read one snapshot of a file's changes into the store, a page at a time.

A table is read by its notes, which name the rows that the application has written, or by a `Scan` of every row if the
notes cannot be trusted. Parents come first, because a child's references are resolved through their base rows.

A large snapshot takes many transactions of the store. Only the last one records which notes and scans are done, and
nothing is signed before it. After a crash or a question the snapshot is read again, which changes nothing in the rows
that were already captured. Small pages and that last step are postponed, so that an ordinary write is captured and
signed in one transaction.

A *rebuild* is a migration that copies a table into a new one, which drops the triggers that write the notes.
"""

import sqlite3
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager
from functools import partial
from itertools import count, islice
from operator import length_hint
from typing import Any, Final

from msgspec.structs import replace

from meshnode.app_files.adoption.adopting import backups
from meshnode.app_files.adoption.capturing import path_spellings
from meshnode.app_files.adoption.capturing.capture import Capture, Seeds, VersionChanged
from meshnode.app_files.adoption.first_contact import dangling, former_births, lost_writes, missed_deletes
from meshnode.app_files.adoption.first_contact.copied_rows import CopiedRows
from meshnode.app_files.adoption.first_contact.matching import Matcher
from meshnode.app_files.adoption.first_contact.paired_ids import PairedIds
from meshnode.app_files.adoption.first_contact.pairing import Pairing
from meshnode.app_files.adoption.first_contact.replacing import REPLACED, Replacer
from meshnode.app_files.adoption.migrations import added_columns, announce, starter_images
from meshnode.app_files.adoption.migrations.migration import REWRITTEN_ROWS, Migration
from meshnode.app_files.adoption.rounds import accidents, stale_writes
from meshnode.app_files.adoption.rounds.root_rows import RootRows
from meshnode.app_files.adoption.rounds.undeclared_references import check_references
from meshnode.app_files.adoption.rounds.undo_stack import Barrier
from meshnode.app_files.adoption.rounds.unsynced_rows import UnsyncedRows
from meshnode.app_files.adoption.row_identity import key_changes, rewrites
from meshnode.app_files.adoption.showing.created_tables import check_moved_ids
from meshnode.app_files.adoption.starters.capturing import NewRows, StarterCapture
from meshnode.app_files.adoption.state import bindings, questions
from meshnode.app_files.adoption.state.bindings import BoundTable, Scan
from meshnode.app_files.adoption.state.session import Session
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import app_file, commits, id_blocks
from meshnode.app_files.sqlite.app_file import DELETED, INSERTED, FileRow, Key, Note
from meshnode.app_files.sqlite.commits import Part
from meshnode.app_files.sqlite.undeclared import Suspects
from meshnode.limits import KIB, MIB
from meshnode.mesh.blobs import garbage
from meshnode.store.tables import file_rows, row_states
from meshnode.store.tables.adopted_files import Existing, FileState, Missing, Queue

PAGE_ROWS: Final = 1024
COUNTED_PER_MS: Final = 100  # limits how often a large table is counted, to a few percent of the time
PAGE_BYTES: Final = 8 * MIB
POSTPONED_BYTES: Final = 64 * KIB  # smaller changes to a table share the next transaction of the store
UNCONFIRMED_DELETES: Final = 100  # a rebuild may leave out this many rows, or half of the table, without a question


def parts_of_snapshot(session: Session, db: sqlite3.Connection, most: int) -> Iterable[Part]:
    """Return up to `most` parts to capture in turn. The commits that follow a migration are left for the next round."""
    state, scans, new_tables = session.state, session.scans, session.new_tables
    has_all_notes = all(scan is Scan.COMPARE or no in new_tables for no, scan in scans.items())
    if not (session.has_boundaries and has_all_notes) or session.finished_migration or state.existing is Existing.NEW:
        return [Part(app_file.last_note(db))]
    tables = {table.app.number: table.app for table in session.tables}
    if session.is_announced and not scans:
        return commits.split(db, tables, state.captured_to, most)
    table_nos = scans.keys() - {table.no for table in _only_extended(session, db)}
    scanned = {table.app.number for table in session.tables if table.no in table_nos}
    new = [table.app.number for table in session.tables if table.no in new_tables]
    fingerprint = commits.fingerprint(db, session.options)
    return [commits.migration_part(db, tables, state.captured_to, fingerprint, scanned, new)]


def _only_extended(session: Session, db: sqlite3.Connection) -> list[BoundTable]:
    return [table for table in session.tables if added_columns.needs_no_scan(session, db, table)]


class FileReader:
    """Captures one part of a snapshot of the file. Nothing is signed until the whole part has been read."""

    def __init__(self, session: Session, db: sqlite3.Connection, part: Part) -> None:
        self.changed: list[BoundTable] = []  # the tables that may have new rows
        self.size = 0  # of the values read, in bytes
        self.unsynced = UnsyncedRows(session, db)
        self._session = session
        self._db = db
        self._part = part
        self._recount = set(session.state.recount)  # the tables that may have lost rows without a note
        self._has_late_deletes = False  # a count has found rows that an earlier part had removed
        self._migrated: VersionChanged | None = None
        self._starters: Mapping[int, NewRows] = {}  # the tables that may have starter rows without a base
        # A released file's writes have no notes to date them.
        self._released_edits_ms = session.state.modified_ms if session.state.existing is Existing.EDITED else None
        self._suspects = Suspects(db, session.options.profile)
        self._images = {each.no: starter_images.of_edited_rows(db, session.record, each.app) for each in session.tables}

    @property
    def undo_barrier(self) -> Barrier | None:
        """Why reverting the part's events would not take back exactly its writes, if that is so."""
        if self.unsynced.has_met_one:
            return Barrier.LOCAL_DATA
        return Barrier.SIGNED_IN_PARTS if self._has_late_deletes else None

    def capture(self) -> bool:
        """Capture the part's notes, and run the scans. Return whether there were any. Raises QuestionError."""
        session, db, newest = self._session, self._db, self._part.end
        scans = session.scans
        if newest == session.state.note and not scans and not session.state.recount and session.is_announced:
            return False
        # A migration is possible only if the schema has yet to be published to the members, or a scan is due.
        migration = None if session.is_announced and not scans else Migration(session, db)
        if migration is not None:
            self._confirm_deletions(scans)
            migration.study()
            if session.finished_migration:
                self._migrated = VersionChanged(
                    migration.version_id,
                    migration.is_watched,
                    Seeds(),
                    migration.converts,
                    edits={},
                    computed=migration.computed,
                )
            elif migration.changes_version:
                refilled = {(table.no, at_ms) for table in session.tables for at_ms in self._refill_times(table)}
                self._migrated = VersionChanged(migration.version_id, migration.is_watched, Seeds(), refilled=refilled)
        starters = self._expect_starter_rows(migration) if migration and session.options.own else None
        extended = _only_extended(session, db) if scans else []
        for table in extended:
            session.run(partial(added_columns.extend_bases, table))
            del scans[table.no]
        rows = sum(app_file.count_rows(db, table.app) for table in session.tables if table.no in scans)
        if scans:
            session.host.progress("reading", 0, rows)
        started_ms = session.now_ms
        recount = self._read_tables(scans)
        accident = accidents.copy_aside(session, db, started_ms) if scans else None
        self.changed += extended
        if not session.state.has_listed_unsynced:
            self._list_unsynced([table for table in session.tables if table.no not in scans])
        self.unsynced.save({table.no for table in self.changed}, thorough=migration is not None)
        written_ms = app_file.first_note_ms(db, session.state.captured_to)

        def finish(workspace: Workspace, state: FileState) -> None:
            if written_ms is not None:  # these writes must not pass for part of an earlier migration
                announce.end_migration(workspace, written_ms)
            if self._migrated and self._migrated.edits:  # they are signed after the migration's period
                workspace.enqueue_all((row, Queue.WAITING, at_ms) for row, at_ms in self._migrated.edits.items())
            if migration is not None:
                migration.finish(workspace, state)
                if starters is not None:
                    starters.finish(workspace)
                state.missing = Missing.ASK  # the user's answer about missing rows applies only once
                bindings.finish_scans(workspace.tx, session.file_no, scans, {table.no for table in extended})
            state.note, state.recount = newest, recount
            if accident:
                state.accidents = [*state.accidents, accident]
            if self._released_edits_ms and state.gap:  # a kept base has shown the deletes
                compared = {table.app.name for table in session.tables if scans.get(table.no) is Scan.REBUILT}
                state.gap = replace(state.gap, tables=[name for name in state.gap.tables if name not in compared])
            if Scan.MATCH in scans.values() or self._released_edits_ms:  # reset the answers that guided the comparison
                if state.existing in (Existing.MERGE, Existing.NEW):
                    # This file had none of the mesh's rows to delete.
                    state.gap = None
                for table_no in scans:
                    former_births.remove(workspace.tx, table_no)
                    garbage.unpin_unread(workspace.tx, table_no)
                state.existing, state.awaits_peer, state.pristine = Existing.COPY, False, False
                state.note_before_match = None
                state.was_ahead = state.is_ahead_of_all = False

        if migration is None:
            session.postponed.append(finish)  # shares the transaction that signs the rows
        else:
            session.update(finish)
        session.is_announced, session.saw_migration = True, False
        if scans:
            session.host.progress("signing", 0, rows)
        return True

    def _refill_times(self, table: BoundTable) -> set[int]:
        """Return when a statement has deleted all of a table's rows, at least two, if another has inserted as many."""
        session, notes = self._session, (self._session.state.captured_to, self._part.until)
        deletes, inserts = (app_file.statement_sizes(self._db, table.app, kind, *notes) for kind in (DELETED, INSERTED))
        if not (deletes and inserts):
            return set()
        rows = session.run(lambda workspace: file_rows.count_shown(workspace.tx, table.no))
        return {at_ms for at_ms, size in deletes.items() if min(size, max(inserts.values())) >= rows}

    def _expect_starter_rows(self, migration: Migration) -> StarterCapture:
        session, data = self._session, migration.users_data
        new, is_declared = session.new_tables, session.is_declared_migration
        starters = session.run(lambda each: StarterCapture(each, session.state, new, data, is_declared=is_declared))
        self._starters = starters.tables
        return starters

    def _read_tables(self, scans: Mapping[int, Scan]) -> list[int]:
        """Capture every table. Return those whose rows must be counted later, to find any that REPLACE has removed."""
        session, db = self._session, self._db
        matched = {table.no: table for table in session.tables if scans.get(table.no) is Scan.MATCH}
        explained = {no for no, rows in self._starters.items() if rows.explains_rows}
        unexplained = [table for no, table in matched.items() if no not in explained]
        roots = RootRows(session, db, self._suspects).check(unexplained) if unexplained else {}
        if session.state.existing is Existing.NEW and any(app_file.has_rows(db, each.app) for each in matched.values()):
            self._back_up()
        if matched:
            # Matching starts without a base, but needs the signing queue to tell which noted writes are events already.
            session.run(lambda workspace: file_rows.clear_base(workspace.tx, *matched, keep_queue=True))
        after, recount = session.state.captured_to, []
        noted = app_file.noted_tables(db, after, self._part.until)
        self.changed = [each for each in session.tables if each.app.number in noted or each.no in scans]
        # A count that an earlier round put off may be due in a table that has not changed since.
        for table in session.tables if session.state.recount else self.changed:
            if table.no in matched and session.state.existing is Existing.NEW:
                self._read_with(Replacer(table), table, app_file.all_rows(db, table.app))
                continue
            if table.no in matched:
                self._match(table, roots.get(table.no))
                continue
            if table.app.number in noted:
                self._read_notes(table, after)
            if table.no in scans:
                self._scan(table, scans[table.no])
            elif self._may_have_lost_rows(table, after, noted) and not self._capture_replaced(table):
                recount.append(table.no)
        return recount

    def _read_notes(self, table: BoundTable, after: int) -> None:
        changes = app_file.key_changes(self._db, table.app, after, self._part.until)
        moved = {key for each in changes for key in (each.key, *each.former)}
        self.capture_rows(table, self._noted_rows(table, after), moved)
        if changes:
            self._session.run(partial(key_changes.record, table=table, changes=changes))

    def _noted_rows(self, table: BoundTable, after: int) -> Iterator[FileRow]:
        """Yield the rows that the part has written, as it left them."""
        part = self._part
        stale = commits.stale_cells(self._db, after, part.until) if self._session.has_boundaries else {}
        slow = commits.SlowCommits(self._db, after, part.until) if self._session.has_boundaries else None
        may_cancel_out = self._may_cancel_out(table, after)
        for key, values, note in app_file.noted_rows(self._db, table.app, after, part.until):
            row = table.app.number, key
            is_replaced = values is None and part.images.get(row) and not part.is_written_later(row)
            if is_replaced:  # by a later part's REPLACE, which leaves no note for it
                self._recount.add(table.no)
            as_left = part.images[row] if is_replaced or part.is_written_later(row) else values
            if note and (row in stale or may_cancel_out):
                note = note._replace(stale=stale.get(row), may_cancel_out=may_cancel_out)
            yield FileRow(key, as_left, slow.dated(note) if slow and note else note)

    def _may_cancel_out(self, table: BoundTable, after: int) -> bool:
        """Return whether the part has written several rows of other tables whose triggers write to this one."""
        others = (each.app for each in self.changed if each is not table)
        sources = (each for each in others if each.firing and table.app.name in each.firing.tables)
        rows = (row for each in sources for row in app_file.noted_rows(self._db, each, after, self._part.until))
        return len(list(islice(rows, 2))) == 2

    def _all_rows(self, table: BoundTable) -> Iterator[FileRow]:
        """Yield a table's rows as the part left them."""
        rows = app_file.all_rows(self._db, table.app)
        yield from (FileRow(key, image) for (no, key), image in self._part.images.items() if no == table.app.number)
        yield from (row for row in rows if not self._part.is_written_later((table.app.number, row.key)))

    def _scan(self, table: BoundTable, reason: Scan) -> None:
        self._follow_new_roots(table)
        if self._may_have_reused_ids(table, reason):
            last_rows = app_file.all_rows(self._db, table.app, last_first=True)
            for page in self._pages(islice(last_rows, self._count_reused_ids(table))):
                self._session.run(partial(self._read_reused_ids, table, page))
        self.capture_rows(table, self._all_rows(table))
        # A rebuild drops rows without triggers. In any other scan, a missing row without a note is no delete.
        if reason is Scan.REBUILT and self._session.state.missing is not Missing.RESTORE:
            self._delete_missing(table)
        else:
            self._put_back_missing(table)

    def _may_have_reused_ids(self, table: BoundTable, reason: Scan) -> bool:
        """Return whether a row without a note may need a new token. After a rebuild, only a parent table's may."""
        if not table.is_numbered:
            return False
        if self._released_edits_ms:
            return True
        is_unwatched = reason is Scan.REBUILT and not (self._migrated and self._migrated.is_declared)
        return is_unwatched and rewrites.has_children(table, self._session.tables)

    def _count_reused_ids(self, table: BoundTable) -> int:
        """Count the rows above the last unchanged one, since only the highest ids are used again."""
        rows = 0
        for page in self._pages(app_file.all_rows(self._db, table.app, last_first=True)):
            unchanged = self._session.run(lambda workspace: self._capture(workspace, table).first_unchanged(page))  # noqa: B023
            if unchanged is not None:
                return rows + unchanged
            rows += len(page)
        # A migration that has changed every row has converted them, but a single parent is too little evidence.
        is_parent = rewrites.has_children(table, self._session.tables)
        is_converted = self._migrated and (rows >= REWRITTEN_ROWS or not is_parent)
        return 0 if is_converted else rows

    def _read_reused_ids(self, table: BoundTable, rows: list[FileRow], workspace: Workspace) -> None:
        with self._stale_writes_listed(workspace, table, rows):
            self._capture(workspace, table).read_reused_ids(rows)

    def _stale_writes_listed(
        self, workspace: Workspace, table: BoundTable, rows: list[FileRow]
    ) -> AbstractContextManager[None]:
        if self._released_edits_ms:  # any row may have been written, as early as the release
            note = Note(self._session.state.released_ms, seq=1)
            rows = [row._replace(note=row.note or note) for row in rows]
        return stale_writes.listed(workspace, table, rows, self._migrated)

    def _list_unsynced(self, tables: list[BoundTable]) -> None:
        """Read tables once for the rows that an earlier release has left behind."""
        if tables:
            self._session.host.progress("reading", 0, sum(app_file.count_rows(self._db, each.app) for each in tables))
        for table in tables:
            for page in self._pages(app_file.all_rows(self._db, table.app)):
                self.unsynced.examine(table, page)

    def _follow_new_roots(self, table: BoundTable) -> None:
        """Sync a table's absolute paths in relative form, if the user has just set the folder that they lie under."""
        if self._session.bindings[table.no].has_new_roots:
            for page in self._pages(app_file.all_rows(self._db, table.app)):
                self._session.run(partial(path_spellings.make_relative, table=table, rows=page))

    def _confirm_deletions(self, scans: Mapping[int, Scan]) -> None:
        """Raise QuestionError if a rebuild left out so many rows that it may have failed."""
        session = self._session
        if session.finished_migration and not session.finished_migration.has_failed:
            return
        for table in session.tables:
            if scans.get(table.no) is Scan.REBUILT and session.state.missing is Missing.ASK:
                # A row with a note was deleted by the application, and not lost in the rebuild.
                noted = {row.key for row in app_file.noted_rows(self._db, table.app, session.state.captured_to)}
                missing = 0
                keys = (encoded for encoded, key in self._missing(table) if key not in noted)
                while page := list(islice(keys, PAGE_ROWS)):  # other devices' migrations may have deleted them already
                    states = session.run(lambda workspace: row_states.load(workspace.tx, table.no, page))  # noqa: B023
                    missing += len(page) - sum(not state.exists for state, _ in states.values())
                shown = session.run(lambda workspace: file_rows.count_shown(workspace.tx, table.no))  # noqa: B023
                if missing > max(UNCONFIRMED_DELETES, shown // 2):
                    raise questions.about_missing_rows(table.app.name, missing, shown)

    def _capture(self, workspace: Workspace, table: BoundTable) -> Capture:
        return Capture(workspace, table, self._migrated, self._released_edits_ms, self._starters.get(table.no))

    def capture_rows(self, table: BoundTable, rows: Iterable[FileRow], moved: Collection[Key] = ()) -> None:
        """Capture rows, and then the deletion of those that REPLACE has removed to make room for them."""

        def read(workspace: Workspace, rows: list[FileRow]) -> list[FileRow]:
            rows = [path_spellings.as_in_base(workspace, table, row) for row in rows]
            with self._stale_writes_listed(workspace, table, rows):
                return self._capture(workspace, table).read(rows, moved)

        def read_later(rows: list[FileRow], workspace: Workspace, _state: FileState) -> None:
            others = read(workspace, rows)
            assert not others, "only a unique value beside the key can displace a row"

        displaced = []
        for page in self._pages(starter_images.as_inserted(rows, self._images[table.no])):
            self.unsynced.examine(table, page)
            # Without a unique index no row is displaced, so a small page can share the signing transaction.
            if not table.app.indexes and len(page) < PAGE_ROWS and sum(map(_size, page)) < POSTPONED_BYTES:
                self._session.postponed.append(partial(read_later, page))
            else:
                displaced += self._session.run(partial(read, rows=page))
        if gone := [row for row in displaced if self._is_displaced(table, row.key)]:
            self._session.run(partial(read, rows=gone))

    def _is_displaced(self, table: BoundTable, key: Key) -> bool:
        """Return whether a row that had a unique value which another has now was gone at the end of the part."""
        if (row := (table.app.number, key)) in self._part.images:
            return self._part.images[row] is None
        return self._part.is_written_later(row) or self._is_gone(table, key)

    def _may_have_lost_rows(self, table: BoundTable, after: int, noted: set[int]) -> bool:
        """Return whether REPLACE may have deleted a row unnoticed, so that the table's rows must be counted.

        It fires no trigger for the row that it removes. Capture normally finds that row by the unique value which the
        new one took, but cannot if the new one has changed again. `noted` has the tables with notes after `after`, by
        their number in the file's notes (`app.number`), not their number in the store (`no`).
        """
        if table.no in self._recount:
            return True
        # `app.rowid` is set only if the profile states the key. Rows can then also clash on their rowid, which the
        # base does not record.
        if table.app.rowid and table.app.number in noted:
            return True
        # Under NOCASE, the key 'B' replaces the row 'b', which no note names either.
        replaceable = bool(table.app.indexes or table.app.uniques[0].is_collated) and table.app.number in noted
        return replaceable and app_file.has_repeated_notes(self._db, table.app, after, self._part.until)

    def _capture_replaced(self, table: BoundTable) -> bool:
        """Capture the deletion of rows that left no note. Return False if counting them must wait."""
        session = self._session
        if self._part.last_notes or session.now_ms < session.next_count_ms.get(table.no, 0):
            return False
        rows = app_file.count_rows(self._db, table.app)
        # Counting reads the whole table, so the larger it is, the longer the pause.
        session.next_count_ms[table.no] = session.now_ms + (rows // COUNTED_PER_MS if rows > PAGE_ROWS else 0)
        if rows < session.run(lambda workspace: file_rows.count_shown(workspace.tx, table.no)):
            self._has_late_deletes |= table.no in session.state.recount
            self._delete_missing(table)
        return True

    def _delete_missing(self, table: BoundTable) -> None:
        self.capture_rows(table, (FileRow(key, None) for _, key in self._missing(table)))

    def _put_back_missing(self, table: BoundTable) -> None:
        """Have the next checkout write the rows that left the file without a note."""
        missing = (key for key, _ in self._missing(table))
        while keys := list(islice(missing, PAGE_ROWS)):
            self._session.run(lambda workspace: Capture(workspace, table).forget(keys))

    def _missing(self, table: BoundTable) -> Iterator[tuple[bytes, tuple[Any, ...]]]:
        """Yield the encoded key and the file's key of each shown base row that the file lacks."""
        bases = self._session.bases(table.no, PAGE_ROWS)
        shown = ((key, table.app.key_of(base.file_row)) for key, base in bases if not base.hidden)
        yield from (each for each in shown if self._is_gone(table, each[1]))

    def _is_gone(self, table: BoundTable, key: Key) -> bool:
        return key not in self._images[table.no] and app_file.read_row(self._db, table.app, key) is None

    def _back_up(self) -> None:
        """Copy the file before the mesh's rows replace its own. It may have been written since the user chose that."""
        session = self._session
        session.backup = backups.back_up(session.host, session.path, session.host.home, session.now_ms)
        sample = f"{session.path} gets the mesh's rows; its own are kept in {session.backup}"
        session.run(lambda workspace: workspace.context.record_notice(workspace.tx, REPLACED, None, sample))

    def _match(self, table: BoundTable, root_id: Any) -> None:
        """Match a table that has no base with the store's rows. Raises QuestionError."""
        session, db, until = self._session, self._db, self._part.until
        stamp = app_file.read_stamp(db)  # has the time of the last checkout; None if the file lacks the node's tables
        largest = 0
        if table.has_blocks and app_file.has_rows(db, table.app):
            in_store = session.run(lambda workspace: table.largest_id(workspace.tx))
            largest = max(id_blocks.largest_id(db, table.app), in_store)
        # Rows that need another id get it from the next block, because the application still uses the current one.
        new_ids = filter(session.blocks.owns, count(session.blocks.next_block(largest + 1)))
        last = session.state.note_before_match  # the number and time of the last note captured under the old base
        captured = last[0] if last and app_file.last_note(db, last[0]) == last else 0  # a copy may reuse the number
        state = replace(session.state, existing=Existing.MERGE) if table.no in self._starters else session.state
        pairing = self._pair(table, root_id) if state.existing is Existing.MERGE else None
        synced_ms, signed = (stamp.at_ms, stamp.signed) if stamp else (0, None)
        has_lost_writes = state.was_ahead and session.run(partial(lost_writes.may_exist, signed))
        copied = CopiedRows(table, state, synced_ms, new_ids, has_lost_writes=has_lost_writes)
        changes = app_file.key_changes(db, table.app, 0, until)
        matcher = Matcher(table, state, synced_ms, captured, copied, pairing, changes)
        notes = {row.key: row._replace(values=None) for row in app_file.noted_rows(db, table.app, 0, until)}

        def rows() -> Iterator[FileRow]:
            for row in self._all_rows(table):
                note = notes.pop(row.key, row).note
                yield row._replace(note=note) if note else row
            yield from notes.values()  # the deleted rows

        self._read_with(matcher, table, rows())
        if changes:
            session.run(partial(key_changes.record, table=table, changes=changes))
        # A delete cannot be signed while the store lacks its row. Record that deletes may have been missed, so that
        # it becomes a conflict once that row arrives.
        if matcher.lacks_deleted_row and stamp is not None:
            session.update(partial(missed_deletes.note_gap, [table.app.name], stamp.at_ms))
        # A new installation has only starter rows, whose undeclared references yield to the mesh's too.
        if pairing and state.table_names:
            matcher.moved |= pairing.moved_twins
        check_moved_ids(session.state, table.app.name, matcher.moved)
        check_references(session, self._suspects, {table.app.name: matcher.moved})

    def _pair(self, table: BoundTable, root_id: Any) -> Pairing:
        """Prepare to match a table of a separate database, which takes a first pass if it is numbered."""
        session, db, starters, ids = self._session, self._db, self._starters.get(table.no), None
        if table.is_numbered:
            notes = {row.key: row.note for row in app_file.noted_rows(db, table.app, 0, self._part.until)}
            ids = PairedIds(table, starters, root_id, id_blocks.largest_id(db, table.app), session.blocks)
            self._read_with(ids, table, (row._replace(note=notes.get(row.key)) for row in self._all_rows(table)))
        return Pairing(table, starters, ids, dangling.ids_to_park(session, db, table))

    def _read_with(self, reader: Matcher | Replacer | PairedIds, table: BoundTable, rows: Iterable[FileRow]) -> None:
        """Pass all rows of a table that has no base to `reader`, in one transaction of the store per page."""

        def read(page: list[FileRow], workspace: Workspace) -> None:
            reader.read(workspace, (path_spellings.as_in_store(workspace, table, row) for row in page))

        page = None
        for page in self._pages(starter_images.as_inserted(rows, self._images[table.no])):
            self.unsynced.examine(table, page)
            self._session.run(partial(read, page))
        if page is None:  # an empty table raises no question, and needs no transaction of its own
            self._session.postponed.append(lambda workspace, _state: reader.finish(workspace))
        else:
            self._session.run(reader.finish)

    def _pages(self, rows: Iterable[FileRow]) -> Iterator[list[FileRow]]:
        page: list[FileRow] = []
        start = self.size
        for row in rows:
            page.append(row)
            self.size += _size(row)
            if len(page) == PAGE_ROWS or self.size - start > PAGE_BYTES:
                self._session.check_stop()
                yield page
                self._session.host.progress("reading", len(page), None)
                self._session.run(_touch_status)
                page, start = [], self.size
        if page:
            yield page


def _touch_status(workspace: Workspace) -> None:
    """Have the file's state examined again, so that the members learn of an import before it is signed."""
    workspace.tx.status_touched = True


def _size(row: FileRow) -> int:
    return sum(map(length_hint, (row.values or {}).values()))  # 0 for a number or a null
