"""Keep one adopted file in step with the store: capture its changes, sign them, and check out the store's.

This code blocks, and runs on a thread of its own. It calls into the store's writer while it holds the file, and never
the other way round, so a locked file cannot hold up replication.

The application may write, migrate or replace the file at any moment, and the node may die between any two commits. So
the file's state is not stored, but worked out by each round. `actions.py` has the order in which it handles them:

| State     | Recognized by                             | Action         | Effect                                      |
|-----------|-------------------------------------------|----------------|---------------------------------------------|
| Empty     | It is a program's own, and has no tables  | All            | They run on a substitute                    |
| Migrating | A migration block has not completed       | PREPARE        | Ends the round                              |
| Planned   | `FileState.planned` is set                | PREPARE        | Confirms or undoes that checkout            |
| Unknown   | Its position or notes are not the store's | PREPARE        | Discards the base, and installs a position  |
| Migrated  | Its schema or version has changed         | PREPARE        | Waits until it is quiet, and binds tables   |
|           |                                           | SIGN_MIGRATION | Signs what capture's scan has found         |
| Unmatched | A table is bound with `Scan.MATCH`        | CAPTURE        | Waits for a peer if it must, and matches    |
| Written   | It has notes after `FileState.note`       | CAPTURE        | Reads the noted rows                        |
| Unsigned  | Base rows are queued for signing          | SIGN           | Signs them                                  |
| Behind    | The store has pending rows                | CHECK_OUT      | Plans a checkout, writes it and confirms it |

A file starts as unknown when it is adopted, and again when it is restored or replaced. A question or an error pauses it
in any state, with the reason in `FileState.problem`. It has no rounds after `lifecycle.release`.
"""

import sqlite3
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import chain, islice
from pathlib import Path
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from meshnode.app_files.adoption.authoring.signing import Signed
from meshnode.app_files.adoption.first_contact import lost_writes
from meshnode.app_files.adoption.migrations import announce, blocks, follow_up, late_versions, renames
from meshnode.app_files.adoption.migrations.migration import RECENT_MS, version_delay_s
from meshnode.app_files.adoption.profiles import companion
from meshnode.app_files.adoption.rounds import (
    accidents,
    commit_groups,
    file_only_values,
    undeclared_references,
    unsyncable_tables,
)
from meshnode.app_files.adoption.rounds.actions import (
    Action,
    Checkout,
    Facts,
    SpoiledPlans,
    choose_checkout,
    next_action,
)
from meshnode.app_files.adoption.rounds.departed_rows import DepartedRows
from meshnode.app_files.adoption.rounds.preparation import Preparation
from meshnode.app_files.adoption.rounds.reading import FileReader, parts_of_snapshot
from meshnode.app_files.adoption.rounds.root_changes import RootChanges
from meshnode.app_files.adoption.rounds.runtime_tables import RuntimeTables
from meshnode.app_files.adoption.rounds.undo_stack import Barrier, UndoStack
from meshnode.app_files.adoption.rounds.unsynced_rows import UnsyncedRows, follow_reader_edits
from meshnode.app_files.adoption.showing import checkout
from meshnode.app_files.adoption.showing.arrivals import Arrivals
from meshnode.app_files.adoption.showing.checkout import Plan
from meshnode.app_files.adoption.showing.created_tables import TableWaits, waiting_problem
from meshnode.app_files.adoption.showing.deferred_values import DeferredValues
from meshnode.app_files.adoption.showing.old_changes import OldChanges
from meshnode.app_files.adoption.showing.wrong_totals import TotalsCheck
from meshnode.app_files.adoption.state import empty_file, moved_ids
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.questions import QuestionError
from meshnode.app_files.adoption.state.session import FileChangedError, Host, Session
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import (
    app_file,
    float_indexes,
    id_blocks,
    index_order,
    remnants,
    repeated_keys,
    setup,
    writer,
)
from meshnode.app_files.sqlite.access import IN_USE, InUseError
from meshnode.app_files.sqlite.app_file import FileRow, Note, Stamp
from meshnode.app_files.sqlite.commits import Part
from meshnode.app_files.sqlite.page_writer import PageWriter
from meshnode.app_files.sqlite.undeclared import KeyFinder
from meshnode.errors import REPAIR_ADVICE, BusyError, MeshError, StoreError
from meshnode.home import application_setup
from meshnode.limits import QUIET_WATERMARKS_MS
from meshnode.mesh.retention import erasure
from meshnode.model.collations import define_collations
from meshnode.model.hlc import Rank
from meshnode.model.problems import Problem, Remedy, as_problem
from meshnode.model.profiles import Access
from meshnode.store.tables import pending_rows
from meshnode.store.tables.adopted_files import Existing, FileState, Queue, Wait
from meshnode.store.tables.pending_rows import RowId
from meshnode.util.paths import inode

UNLINKED: Final = "unlinked"
"""The notice kind for rows of a local table whose parent was either deleted or given another key."""

WAIT_TEXTS: Final = {
    Wait.PEER: "its rows are not signed until this device has caught up with another device",
    Wait.MEMBERS: "it has synced rows that no connected device has, and signing them again could duplicate them",
    Wait.CLOSE: IN_USE,
    Wait.CHANGESET: "some rows wait for the rest of a transaction",
    Wait.CONTENT: "its rows are not signed until the large values of the mesh's matching rows have arrived",
    Wait.MIGRATION: "the application is migrating it",
}
_CONNECT: Final = Remedy("adopt", "connect the other devices, or run", "with `--existing copy` if they lack those rows")
UNFINISHED: Final = "a migration did not finish, so it does not sync until the application completes one"
_NO_SETUP: Final = Problem(
    "awaits-setup", "it needs the application's own SQLite setup, so changes wait until the application has opened it"
)

NOTES_KEPT: Final = 100_000  # more notes are cleared without a checkout, once the application is quiet
NOTES_LIMIT: Final = 1_000_000  # and this many even if it is not
QUIET_MS: Final = 30_000
_CAPTURED_UNDER_LOCK: Final = 1000  # more new notes are captured without the lock, and the checkout starts again


class Step(NamedTuple):
    """The result of one round."""

    more: bool = False  # another round has work to do at once
    cause: Problem | None = None  # why the file is not current
    retry: bool = False  # time alone may change that, or allow a repair or signature
    is_error: bool = False  # the file or the store could not be used
    wait: Wait = Wait.NONE  # the problem as a code, if it ends without the user
    expects_watermark: bool = False  # a repair needs one that a peer may be about to report
    expects_rows: bool = False  # hidden rows wait for changes that may still arrive

    @classmethod
    def waiting(cls, reason: Wait | str, *, more: bool = False) -> Step:
        if isinstance(reason, Wait):
            cause = Problem(f"awaits-{reason}", WAIT_TEXTS[reason], _CONNECT if reason is Wait.MEMBERS else None)
            return cls(more, cause, retry=True, wait=reason)
        return cls(more, as_problem(reason), retry=True)

    @property
    def problem(self) -> str:
        return str(self.cause or "")

    @property
    def is_routine(self) -> bool:
        """Whether the problem is one that ordinary use resolves."""
        if self.wait is Wait.MIGRATION:
            return self.retry  # it is still running
        return self.wait in (Wait.PEER, Wait.CHANGESET, Wait.CONTENT, Wait.CLOSE) or self.cause == _NO_SETUP

    @property
    def is_unread(self) -> bool:
        """Whether the file may have writes that the round could not read."""
        return self.is_error or self.wait in (Wait.CLOSE, Wait.MIGRATION)


class _UncheckedReferencesError(Exception):
    """Takes a plan back until the file has been searched for undeclared references to the rows that it hides."""

    def __init__(self, plan: Plan, hidden: dict[str, set[Any]]) -> None:
        super().__init__()
        self.hidden = hidden
        # Now, because the plan's deferred values are rolled back with it.
        self.incoming = undeclared_references.incoming_values(plan.edits, KeyFinder(chain(*hidden.values())))


class WorkingCopy:
    """One adopted file. Calls must not overlap."""

    def __init__(self, file_no: int, path: Path, host: Host) -> None:
        self.signed = 0  # events created so far
        self.commits = Counter[str]()  # by replicated table, the ordinary captures so far
        self.grouped = 0  # the commits that have been signed in groups so far
        self.checkouts = 0  # those committed so far
        self.written: set[str] = set()  # the tables that captures and checkouts have changed; the caller clears it
        self.moved_ids: list[moved_ids.MovedIds] = []  # by each checkout; the caller clears it too
        self.undo_stack = UndoStack()
        self.departed = DepartedRows()
        self.arrivals = Arrivals()
        self._queue = pending_rows.QueueReader()
        self.has_signed_writes = False  # the last round got as far as checkout
        self.is_stopping: Callable[[], bool] = lambda: False  # makes a long checkout give up
        self._path = path
        self.session = Session(file_no, path, host)
        self._preparation = Preparation(self.session)
        self._runtime_tables = RuntimeTables(self.session)
        self._roots = RootChanges(self.session)
        self._old_changes: OldChanges | None = None
        self._rejected: dict[RowId, str] = {}  # the rows that the file refused in this checkout, with its errors
        self._awaited_since_ms: dict[Rank, int] = {}  # for each of the last plan's `awaited_deletes`
        self._question: tuple[object, QuestionError] | None = None  # the open question, and the state that raised it
        self._checked_order: object = None  # the schema version and stand-ins with which every index has been checked
        self._has_unsigned = True  # captured rows may await their signature; only signing can rule that out
        self._reader_edits_as_of: object = None  # what they depend on, or None after rows have been signed
        self._writer: tuple[object, PageWriter] | None = None  # the last one, after what it was made from
        self._spoiled = SpoiledPlans()
        self._totals = TotalsCheck()

    @property
    def warnings(self) -> list[str]:
        return self._preparation.warnings

    def step(self, *, store_unchanged: bool = False) -> Step:
        """Do a bounded amount of work. The file is closed afterwards, unless `session.access.kept` says otherwise.

        `store_unchanged` says that the last round left no work, and that the store has nothing new for the file.
        """
        self.session.inode = inode(self._path)  # before opening, so that a later replacement is noticed
        self.has_signed_writes = False
        asked = None
        try:
            if not self.session.mesh_id:  # the options are not loaded yet
                self.session.refresh()
            declared = self.session.options.declared
            if declared and declared.has_setup and not application_setup.of_file(self._path):
                raise StoreError(_NO_SETUP)  # even a lookup may need it, and a write would bypass triggers
            with (
                self.session.access.open(self.session.options.profile.access) as file,
                empty_file.or_substitute(self.session, file) as db,
            ):
                # If the store and the inode are the same, capture's snapshot notices any other change of the file.
                is_thorough = not store_unchanged or self.session.inode != self.session.state.inode
                step = self._run_round(db, Facts(is_thorough=is_thorough))
                unsyncable_tables.follow(self.session, db)
        except FileChangedError, checkout.StoppedError:
            return Step(more=True)
        except blocks.UnfinishedMigrationError:
            step = Step(cause=Problem("unfinished-migration", UNFINISHED), wait=Wait.MIGRATION)
        except InUseError:
            step = Step.waiting(Wait.CLOSE)
        except QuestionError as question:
            step, asked = Step(cause=as_problem(question)), question
        except MeshError as error:
            is_locked = isinstance(error, BusyError) and isinstance(error.__cause__, sqlite3.Error)
            step = Step(cause=as_problem(error), retry=True, is_error=True, wait=Wait.LOCK if is_locked else Wait.NONE)
        finally:
            if self.session.postponed:  # after a failure; the notes are still there for the next round
                self.session.postponed.clear()
                self.undo_stack.signed(None, has_deferred=self.session.has_deferred)
        with suppress(MeshError):  # the store may be what failed
            self.session.record_problem(step.cause, step.wait, asked)
        return step

    def _run_round(self, db: sqlite3.Connection, facts: Facts) -> Step:
        define_collations(db, self.session.options.profile.collations)
        action = None
        while True:
            action = next_action(facts, after=action)
            self.has_signed_writes = action >= Action.FOLLOW_TABLES
            outcome = self._perform(action, db, facts)
            if isinstance(outcome, Step):
                return outcome
            facts = self._updated(outcome)

    def _perform(self, action: Action, db: sqlite3.Connection, facts: Facts) -> Step | Facts:
        """Return the round's result if the action ends it, or else the facts, which the action may add to."""
        session = self.session
        match action:
            case Action.PREPARE:
                self._preparation.run(db, self._sign_all)
                self._roots.follow(db)
            case Action.CAPTURE:
                return self._capture_snapshot(db, facts)
            case Action.SIGN_MIGRATION:
                has_hidden_edits = bool(session.record and session.record.images)
                self._sign_migration(db)
                return Step(more=True) if has_hidden_edits else facts
            case Action.AWAIT_QUIET:  # Django, for example, inserts its permissions afterwards
                session.wait_until_quiet(db, RECENT_MS / 1000)
                return Step(more=True)
            case Action.SIGN_AND_REPEAT:
                self._sign_all()
                return Step(more=True)
            case Action.FOLLOW_SCHEMAS:
                if session.run(_follow_members_schemas):
                    session.fill_new_columns()
                self._has_unsigned |= session.update(follow_up.retry_waiting)
            case Action.SIGN:
                return Step(more=True) if self._sign() else facts
            case Action.FOLLOW_ROOTS:
                self._roots.follow(db)
            case Action.FOLLOW_TABLES:
                if not session.has_substitute:
                    self._runtime_tables.follow(db)
                if (stamp := app_file.read_stamp(db)) and stamp.mesh_id != session.stamped_mesh:
                    return replace(facts, needs_position=True)  # the device has joined another mesh
            case Action.AWAIT_OWN_EVENTS:
                return Step.waiting(Wait.PEER)
            case Action.CHECK_OUT:
                return self._finish_round(db, self._check_out(db, choose_checkout(facts)))
        return facts

    def _updated(self, facts: Facts) -> Facts:
        """Return the facts with those that any action can change."""
        session = self.session
        return replace(
            facts,
            declares_migrations=session.record is not None,
            has_finished_block=session.finished_migration is not None,
            has_unread_commits=not session.postponed and facts.last_note != session.state.note,
            has_new_schemas=session.schema_generation != session.state.schema_generation,
            has_unsigned=self._has_unsigned,
            has_deferred=session.has_deferred,
            has_store_work=session.may_have_checkout or bool(session.postponed),
            needs_file_write=self._spoiled.count > 0
            or self._runtime_tables.needs_new_position
            or self._must_clear_notes(),
            writes_paused=session.writes_paused(),
        )

    def _finish_round(self, db: sqlite3.Connection, plan: Plan) -> Step:
        """Do what had to wait for the checkout, and return the round's result."""
        session, runtime_tables = self.session, self._runtime_tables
        if not plan.more:
            self._spoiled.count = 0
        if not plan.more and (inputs := (session.has_deferred, session.schema_generation)) != self._reader_edits_as_of:
            follow_reader_edits(session)
            self._reader_edits_as_of = inputs
        if session.state.erase and not (plan.more or plan.delayed):
            self._erase(db)  # only after the last checkout, when the forgotten rows have left the file
        if session.state.accidents and not plan.more:
            accidents.follow(session)
        if plan.delayed:  # some rows wait for the rest of their changeset
            return Step.waiting(Wait.CHANGESET, more=plan.more)
        # A table that another member dropped can go only after its rows have.
        drop_postponed = not (plan.more or runtime_tables.drop_emptied(db))
        retry = (
            drop_postponed
            or plan.awaits_repair
            or plan.has_unlisted
            or session.has_deferred  # captured rows that cannot be signed yet
            or bool(session.state.recount)  # tables to check for rows that REPLACE removed without a note
        )
        problem = waiting_problem(plan.awaited) if plan.awaited else self._preparation.problem
        problem = runtime_tables.problem or problem or self._roots.problem
        return Step(
            more=plan.more,
            cause=as_problem(problem) if problem else None,
            retry=retry,
            expects_watermark=self._expects_watermark(plan),
            expects_rows=plan.has_unlisted,
        )

    def _expects_watermark(self, plan: Plan) -> bool:
        """Return whether a watermark that a repair waits for may still arrive soon.

        A repair undoes a delete only once its author's watermark covers it. A peer may delay a watermark for
        `QUIET_WATERMARKS_MS`. After that, no connected peer has it, and the hidden row's conflict stays listed.
        """
        now_ms, since_ms = self.session.now_ms, self._awaited_since_ms
        self._awaited_since_ms = {delete: since_ms.get(delete, now_ms) for delete in plan.awaited_deletes}
        return any(now_ms - each < QUIET_WATERMARKS_MS for each in self._awaited_since_ms.values())

    # --- Capture

    def _capture_snapshot(self, db: sqlite3.Connection, facts: Facts) -> Step | Facts:
        """Capture the file's writes, and return what was found. The round ends if it must wait, or has no work."""
        session = self.session
        is_new = session.state.existing is Existing.NEW
        version, was_behind = session.state.version, session.is_behind
        with self._snapshot(db):
            newest = app_file.last_note(db)
            if not facts.is_thorough and newest == session.state.note:
                return Step()
            if problem := self._preparation.matching_problem(db):
                return Step.waiting(problem)
            if facts.is_thorough and not self._runtime_tables.identify(db):
                return Step.waiting(Wait.PEER)
            changed = self._capture(db, newest)
            # Only a checkout moves a table whose ids have overflowed their block on to the next one.
            numbered = (each for each in changed or () if each.has_blocks)
            overflowed = any(id_blocks.has_overflowed(db, each.app, session.blocks) for each in numbered)
        return replace(
            facts,
            has_captured=changed is not None,
            has_new_version=version not in (None, session.state.version),
            was_behind=was_behind,
            last_note=newest,
            needs_position=overflowed or (is_new and changed is not None),
        )

    @contextmanager
    def _snapshot(self, db: sqlite3.Connection) -> Iterator[None]:
        """Hold a snapshot of the prepared file. If it may show half a migration, wait and take another."""
        app_file.load_schema(db)  # first, so that the commit that woke the round has that long to become visible
        with self.session.verified(db):
            if not (quiet_s := version_delay_s(self.session, db)):
                yield
                return
        self.session.wait_until_quiet(db, quiet_s)
        with self.session.verified(db):
            yield

    def _capture(self, db: sqlite3.Connection, newest: tuple[int, float] | None) -> list[BoundTable] | None:
        """Capture a snapshot. Return the changed tables, or None if there was nothing to do.

        `newest` is the number and time of its last note. Raises QuestionError if the user must decide something. The
        error is cached until its inputs change, because finding it again takes a scan.
        """
        session = self.session
        state = session.state
        # Further writes do not answer a question about existing rows, but may answer one about missing rows.
        file_content = None if session.is_matching else (session.schema_version, newest)
        question_inputs = (session.options, state.existing, state.missing, state.position, file_content)
        if self._question is not None and self._question[0] == question_inputs:
            raise self._question[1].with_traceback(None)
        self._check_index_order(db)
        is_ordinary, captured, changed = session.is_announced and not session.scans, False, dict[int, BoundTable]()
        after = state.captured_to
        barrier = None if is_ordinary else Barrier.MIGRATION
        if is_ordinary and session.has_deferred:  # those rows may be signed with the next commit
            barrier = Barrier.SIGNED_IN_PARTS

        def note_capture(part: Part, tables: list[BoundTable], found: Barrier | None) -> None:
            nonlocal after, barrier
            barrier = barrier or found  # holds for the later parts too, since one of them may have ended the cause
            changed.update((table.no, table) for table in tables)
            self.written.update(table.app.name for table in tables)
            self.commits.update(table.text for table in tables if is_ordinary)
            if tables:
                self.undo_stack.captured(after, part.end, barrier=barrier)
            after = part.until

        has_commits = is_ordinary and session.has_boundaries and newest != state.note and not session.finished_migration
        parts = iter(parts_of_snapshot(session, db, self._spoiled.parts))
        waiting = list[Part]()
        try:
            while waiting := [*waiting, *islice(parts, commit_groups.GROUP_COMMITS - len(waiting))]:
                if captured or (session.has_boundaries and self.undo_stack.is_signing):  # the part before this one
                    self._sign_all()
                if group := commit_groups.sign_group(session, db, waiting) if has_commits else []:
                    for part, commit in zip(waiting, group, strict=False):
                        note_capture(part, commit.changed, commit.undo_barrier)
                        for page in commit.pages:
                            self._count_signed(page)
                    self.grouped += len(group)
                    captured, waiting = True, waiting[len(group) :]
                else:
                    part = waiting.pop(0)
                    reader = FileReader(session, db, part)
                    captured |= reader.capture()
                    self._has_unsigned |= captured
                    note_capture(part, reader.changed, reader.undo_barrier)
        except QuestionError as question:
            self._question = (question_inputs, question)
            raise
        return list(changed.values()) if captured else None

    def _check_index_order(self, db: sqlite3.Connection) -> None:
        """Raise StoreError if the node's replacement for an application's collation sorts an index differently."""
        session, stand_ins = self.session, self.session.options.profile.collations
        if not stand_ins:
            return
        noted = app_file.noted_tables(db, session.state.captured_to)
        scope = (session.schema_version, stand_ins)
        # A table that is due for a scan may have been written without notes.
        unchanged = [
            each.app.name
            for each in session.tables
            if scope == self._checked_order and each.app.number not in noted and not session.bindings[each.no].scan
        ]
        if len(unchanged) < len(session.tables):
            index_order.check(db, stand_ins, skip={*unchanged, *session.state.local})
        self._checked_order = scope

    def _sign(self) -> bool:
        """Sign some captured rows, and return whether more remain."""
        if self._has_unsigned or self.session.has_deferred:
            self._count_signed(self.session.run(self._sign_page))
        return self._has_unsigned

    def _sign_page(self, workspace: Workspace) -> Signed:
        is_commit = self.session.has_boundaries and self.undo_stack.is_signing
        return commit_groups.sign_page(self.session, workspace, is_commit=is_commit)

    def _count_signed(self, signed: Signed) -> None:
        self._has_unsigned = signed.more
        if signed.rows:
            self._reader_edits_as_of = None
        self.signed += signed.events
        if not signed.more:
            self.undo_stack.signed(signed.span, has_deferred=self.session.has_deferred)
        self.session.host.progress("signing", signed.rows, None)

    def _sign_migration(self, db: sqlite3.Connection) -> None:
        """Sign a captured migration's writes and end its period, so that no edit passes for part of it."""
        session = self.session
        self._sign_all()
        session.run(lambda workspace: announce.end_migration(workspace, workspace.now_ms + 1))
        if record := session.finished_migration:
            session.run(lambda workspace: workspace.requeue(Queue.WAITING))  # the edits that were captured with it
            self._has_unsigned = True
            session.record = blocks.mark_signed(db, record, (table.app for table in session.tables))

    def _sign_all(self) -> None:
        while self._sign():
            pass

    # --- Checkout

    def _check_out(self, db: sqlite3.Connection, kind: Checkout) -> Plan:
        """Write the next batch of the store's changes to the file. The write lock is taken only if there are any."""
        session = self.session
        plan, largest = self._plan(db, kind=kind)
        if session.state.planned is None:
            self._rejected.clear()
            return plan
        db = session.access.kept.for_checkout(db)
        define_collations(db, session.options.profile.collations)
        with session.verified(db, write=True):
            newest = app_file.last_note(db)
            if newest != session.state.note:  # the application wrote after the plan was made, so plan again
                new_notes = (newest[0] if newest else 0) - session.state.captured_to
                is_small = max(new_notes, len(next(iter(plan.edits.pages()), []))) <= commit_groups.GROUP_COMMITS
                if session.has_boundaries and self._spoiled.gives_way(session.now_ms, is_small=is_small):
                    db.rollback()  # without the lock, no save waits for the store
                checkout.resolve_plan(session, committed=False)
                if new_notes > _CAPTURED_UNDER_LOCK or not db.in_transaction:
                    return Plan(more=True)
                self._capture(db, newest)
                self._sign_all()
                if newest != session.state.note:  # the table definitions had to be published first
                    return Plan(more=True)
                plan, largest = self._plan(db, kind=Checkout.ALWAYS)
            captured = set[tuple[int, object]]()
            while unnoted := [row for page in plan.edits.pages() for row in file_only_values.unnoted_writes(db, page)]:
                self._capture_unnoted(db, unnoted, captured)
                plan, largest = self._plan(db, kind=Checkout.ALWAYS)
            if not self._write(db, plan, largest):
                db.rollback()
                return Plan(more=True)
        self.checkouts += 1
        self.written.update(plan.edits.tables)
        if session.options.own and (moved := moved_ids.by_table(session.tables, plan.id_moves)):
            self.moved_ids.append(moved)
        checkout.resolve_plan(session, committed=True)
        self._rejected.clear()
        return plan

    def _capture_unnoted(
        self, db: sqlite3.Connection, rows: list[tuple[int, FileRow]], captured: set[tuple[int, object]]
    ) -> None:
        """Undo the plan, and sign rows that were written without a note. `captured` collects them during a checkout."""
        keys = {(table_no, row.key) for table_no, row in rows}
        if keys <= captured:
            raise StoreError(f"a row of {self._path} has changes that cannot be captured: {REPAIR_ADVICE}")
        captured |= keys
        checkout.resolve_plan(self.session, committed=False)
        reader, stamp = FileReader(self.session, db, Part(None)), app_file.read_stamp(db)
        note = Note(stamp.at_ms if stamp else 0)  # an undated write must not beat an edit that has arrived since
        for table in self.session.tables:
            reader.capture_rows(table, (row._replace(note=note) for table_no, row in rows if table_no == table.no))
        reader.unsynced.save({table_no for table_no, _ in rows})
        self._has_unsigned = True
        self._sign_all()

    def _plan(self, db: sqlite3.Connection, *, kind: Checkout) -> tuple[Plan, dict[int, int]]:
        """Sign what is left, and return the plan and the store's largest id in each table. Raises QuestionError.

        A plan that hides rows is rolled back, and made again once the file has been searched for undeclared references
        to them. The search cannot run inside the job, because the store's writer must not wait for the file.
        """
        session, checked = self.session, dict[str, set[Any]]()
        if kind is Checkout.NONE:
            return Plan(), {}

        def job(workspace: Workspace, state: FileState) -> tuple[Signed | None, Plan, dict[int, int]]:
            signed = self._sign_page(workspace) if self._has_unsigned else None
            follow_up.restore_edits(workspace, state)
            if kind is Checkout.IF_PENDING and not pending_rows.exist(workspace.tx, session.file_no):
                return signed, Plan(), {}
            self._preparation.name_check.verify(workspace, state)
            self._runtime_tables.verify(workspace, state)
            waits = TableWaits(workspace, session.options, session.present | self._runtime_tables.gone)
            old = self._old_changes = OldChanges.current(workspace, state, self._old_changes)
            values = DeferredValues(session)
            with values.planning(workspace.tx):
                plan = checkout.plan(
                    workspace,
                    self._rejected,
                    waits,
                    old,
                    state.gap,
                    self._queue,
                    self.arrivals,
                    values,
                    self.is_stopping,
                )
                hidden = undeclared_references.hidden_keys(workspace, plan)
                if not all(keys <= checked.get(table, set()) for table, keys in hidden.items()):
                    raise _UncheckedReferencesError(plan, hidden)
            state.awaits_upgrade = sorted(old.authors)
            state.waiting = sorted({*state.waiting, *plan.unmigrated})
            if not plan.edits and kind is not Checkout.ALWAYS:
                return signed, plan, {}
            if state.former_mesh and (len(workspace.context.membership.by_site) > 1 or self._must_clear_notes()):
                state.former_mesh = b""  # the notes no longer cover all that has changed since
            if session.options.profile.access is not Access.WHEN_CLOSED:  # a closed application holds no ids
                moved_ids.record(workspace, plan.id_moves, sees_restarts=session.options.own)
            state.planned = session.next_position(workspace, state.position)
            plan.signed = lost_writes.last_signed(workspace)
            return signed, plan, session.largest_ids(workspace)

        while True:
            try:
                signed, plan, largest = session.update(job)
            except _UncheckedReferencesError as unchecked:
                self._sign_all()  # a question must not hold up the file's own writes
                undeclared_references.check_checkout(session, db, unchecked.incoming, unchecked.hidden)
                checked.update(unchecked.hidden)
                continue
            if signed is not None:
                self._count_signed(signed)
                plan.more |= signed.more
            return plan, largest

    def _write(self, db: sqlite3.Connection, plan: Plan, largest: dict[int, int]) -> bool:
        """Write a plan to the file. Return False if the file rejected rows, which the next plan then leaves out.

        `largest` maps table numbers to the store's largest id, so that the application does not reuse a hidden row's.
        """
        session = self.session
        assert session.state.planned is not None
        if plan.edits:
            edits = (edit for page in plan.edits.pages() for edit in page)
            if rejected := {} if session.options.own else float_indexes.rejected(db, plan.edits.tables, edits):
                self._reject(rejected)
                return False
            # Triggers and references may write local tables, in which the application's writes leave no notes.
            index_order.check(db, session.options.profile.collations, skip={each.app.name for each in session.tables})
        if self._totals.run(session, db, plan.edits, plan.doubts, plan.wrong_totals, more=plan.more):
            self._writer = None  # its schema has to be loaded again
        if not db.in_transaction or not all(self._write_page(db, page) for page in plan.edits.pages()):
            return False
        # This connection has the write lock, so only the checkout's own writes can have added a note.
        if app_file.last_note(db) != session.state.note:
            raise StoreError(f"the triggers of {self._path} could not be turned off for a checkout")
        id_blocks.raise_sequences(db, [(table.app, largest[table.no]) for table in session.numbered], session.blocks)
        for table in session.numbered:
            if largest[table.no] == id_blocks.LAST_ID:
                setup.remove_autoincrement(db, table.app)  # or every insert would fail
        if session.state.former_mesh and (stamp := app_file.read_stamp(db)):
            synced_ms, signed = stamp.at_ms, stamp.signed
        else:
            synced_ms, signed = session.now_ms, plan.signed
            db.execute("DELETE FROM meshnode_notes")
            if session.has_boundaries:
                db.execute("DELETE FROM meshnode_commits")
        # If a key repeats in the file, only its first row syncs. Once that is removed, the next must be captured.
        unsynced = UnsyncedRows(session, db)
        for page in plan.edits.pages():
            plan.more |= repeated_keys.note_successors(db, page, session.now_ms)
            unsynced.examine_edits(page)
        unsynced.save({table.no for table in session.tables})
        app_file.write_stamp(db, Stamp(session.stamped_mesh, session.state.planned, synced_ms, signed))
        return True

    def _write_page(self, db: sqlite3.Connection, page: list[writer.Edit]) -> bool:
        self._roots.check_edits(page)
        session, profile = self.session, self.session.options.profile
        tables, inputs = [table.app for table in session.tables], (db, session.schema_version, session.tables, profile)
        if self._writer is None or self._writer[0] != inputs:
            # This turns off capture on the connection, so that the edits are not noted as the application's.
            self._writer = inputs, PageWriter(db, tables, profile)
        page = [file_only_values.with_oversized(db, edit) for edit in page]
        file_only_values.keep(session, db, page)
        edits = [edit.in_file() for edit in page]
        rejected, unlinked = self._writer[1].write(edits)
        if rejected:
            self._reject(rejected)
            return False
        if session.options.own:
            self.departed.add(edits)
        companion.follow_ids(db, edits, tables, profile)
        if unlinked:
            session.run(partial(_report_unlinked, sorted(unlinked)))
        return True

    def _reject(self, rejected: dict[RowId, str]) -> None:
        """Have the next plan leave these rows out."""
        if rejected.keys() <= self._rejected.keys():  # leaving them out has not helped
            raise StoreError(f"the database {self._path} refuses a change: {min(rejected.values())}")
        self._rejected.update(rejected)

    def _must_clear_notes(self) -> bool:
        """Return whether to force a checkout only to clear the notes, which may be many or name a forgotten row."""
        session = self.session
        count, last_noted_at = session.state.note or (0, 0.0)
        quiet = session.now_ms - app_file.note_ms(last_noted_at) > QUIET_MS
        # A checkout takes the write lock, so more notes are tolerated while the application is writing.
        return (session.state.erase and count > 0) or count > (NOTES_KEPT if quiet else NOTES_LIMIT)

    def _erase(self, db: sqlite3.Connection) -> None:
        """Rewrite the file without the traces of forgotten rows, and have the store do the same for their base."""
        names = {each.no: each.app.name for each in self.session.tables if each.no in self.session.state.remnants}

        def done(workspace: Workspace, state: FileState) -> None:
            state.erase = False
            state.remnants = state.remnants | {no: suspects[name] for no, name in names.items()}
            erasure.record_erasure(workspace.tx, erasure.REWRITE)

        # VACUUM must copy all triggers, but a checkout gives `db` a private schema that lacks some of them.
        with app_file.open_file(self._path) as other:
            index_order.check(other, self.session.options.profile.collations)
            suspects = remnants.erase_and_vacuum(other, names.values())
        is_busy = db.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()[0][0]
        if is_busy:
            raise BusyError(f"a forgotten row remains in old pages while another program reads {self._path}")
        self.session.update(done)


def _follow_members_schemas(workspace: Workspace) -> bool:
    """Act on the versions and renames that members have published. Return whether the store has gained a column."""
    late_versions.keep_first_results(workspace)
    return renames.add_former_columns(workspace)


def _report_unlinked(tables: list[str], workspace: Workspace) -> None:
    sample = "some rows refer to a key that is gone; they were kept, because their parent may have a new key"
    for table in tables:
        workspace.context.record_notice(workspace.tx, UNLINKED, None, sample, table=table)
