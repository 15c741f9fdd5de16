"""What the thread of an adopted file knows about it, and its calls into the store.

Only the store's writer may use the store, so the file's thread sends it jobs and waits. `run` is for a job that leaves
the file's record alone. `update` also saves the state that the job has changed, and refreshes the copies here. A
`postponed` job shares the next transaction, and is dropped if the round fails first.

A file that lacks the store's position or its last captured note was restored or replaced, so its base is invalid.
"""

import sqlite3
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from copy import copy
from pathlib import Path
from typing import Final, Protocol

from meshnode.app_files.adoption.state import base_rows
from meshnode.app_files.adoption.state.bindings import Binding, BoundTable, Scan, read_bindings
from meshnode.app_files.adoption.state.questions import QuestionError
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import app_file, ledgers
from meshnode.app_files.sqlite.access import FileAccess, Timing
from meshnode.app_files.sqlite.id_blocks import IdBlocks, slot_of
from meshnode.app_files.sqlite.migration_record import MigrationRecord, Phase
from meshnode.app_files.sqlite.version_settings import Search
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.core.context import Context
from meshnode.engine.schema import schema_changes
from meshnode.errors import NotFoundError
from meshnode.model.hlc import Hlc
from meshnode.model.problems import Problem
from meshnode.model.schema_records import Creation, FileVersion
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files, pending_rows
from meshnode.store.tables.adopted_files import (
    AdoptedFile,
    FileOptions,
    FileState,
    Position,
    Question,
    Queue,
    TableLayout,
    Wait,
)
from meshnode.tables.definitions.versions import AppVersion, version_of

_RANDOM_BYTES: Final = 8
_SIGNED_KEPT: Final = 64


class Host(Protocol):
    """The node, as the thread of an adopted file sees it."""

    home: Path
    timing: Timing

    def transact[T](self, job: Callable[[Context, Tx], T]) -> T:
        """Run a job in a transaction of the store, and wait for it."""

    def caught_up(self, *, everyone: bool = False) -> bool:
        """Return whether the store has everything that at least one peer has, or that every member has."""

    def progress(self, phase: str, done: int, total: int | None) -> None:
        """Report `done` more units of long work. A total starts a new count."""

    def pause(self, seconds: float) -> None:
        """Block the file's thread for a while."""


class FileChangedError(Exception):
    """The file was migrated, restored or replaced since it was prepared, so the round must start again."""


class _InStoreError(Exception):
    """Carries an error of the store's connection past the handling of the file's."""


def is_expected(db: sqlite3.Connection, state: FileState) -> bool:
    """Return whether a file continues from where capture and checkout left it."""
    stamp, note = app_file.read_stamp(db), state.note
    if stamp is None or stamp.position != state.position:
        return False
    # Compare the note's time as well as its number, which a restored file may have used again.
    return note is None or app_file.last_note(db, note[0]) == note


class Session:
    """The attributes are copies of the store's state as of the last call."""

    def __init__(self, file_no: int, path: Path, host: Host) -> None:
        self.file_no = file_no
        self.path = path
        self.host = host
        self.access = FileAccess(path, host.timing)
        self.options = FileOptions()
        self.state = FileState()
        self.tables: list[BoundTable] = []  # those that the file has now, parents first
        self.bindings: dict[int, Binding] = {}
        self.layouts: list[dict[str, TableLayout]] = []  # as the program's connections have seen them since a round did
        self.blocks = IdBlocks(0, 1)  # the id ranges of this device
        self.mesh_id = b""
        self.now_ms = 0
        self.has_deferred = False  # some captured rows wait for the right to write, data in transit or another try
        self.writes_paused: Callable[[], bool] = lambda: False  # asks the node, once a store job has run
        self.check_stop: Callable[[], None] = lambda: None  # raises if long capture or signing must give up
        self.may_have_checkout = True  # the store has rows for the file, or conflicts that it has not examined
        self.has_forgotten = False  # the store has a forgotten row, in any table
        self.schema_version = -1
        self.inode = 0  # as of the start of the round
        self.has_substitute = False  # the round runs in memory, as `empty_file.py` describes
        self.present: set[str] = set()  # the folded names of the file's schema objects
        self.creations: dict[str, Creation] = {}  # what the members are told about each run-time table
        self.backup: Path | None = None  # the copy that was made before the file's rows were replaced
        self.ledgers: list[str] = []  # the queries that read the file's version
        self._searches: list[Search] = []  # and those that read its version settings
        self._searches_as_of: tuple[int, FileOptions] | None = None
        self.file_version: FileVersion | None = None  # as prepared; `state.version` follows at the next capture
        self.application_id = 0  # as prepared
        self.saw_migration = False  # the node was running when the version changed
        self.record: MigrationRecord | None = None  # as prepared; None unless the file declares its migrations
        self.signed: deque[tuple[Hlc, int]] = deque(maxlen=_SIGNED_KEPT)  # the clock before, and time of, changesets
        self.is_announced = False  # the members know the file's version and tables
        self.schema_generation = 0  # of the members' schema records
        self.is_behind = False  # some member has had a version that this file has not
        self._version: AppVersion | None = None
        self._policy_generation = -1
        self.postponed: list[Callable[[Workspace, FileState], object]] = []  # these run first in the next transaction
        self.next_count_ms: dict[int, int] = {}  # when each table may be counted again
        self._shared: tuple[Context, Tx] | None = None  # see `in_one_transaction`

    @property
    def finished_migration(self) -> MigrationRecord | None:
        """The file's record, if the next capture has the result of a migration block."""
        return self.record if self.record and self.record.phase is Phase.FINISHED else None

    @property
    def is_declared_migration(self) -> bool:
        return self.finished_migration is not None

    @property
    def numbered(self) -> list[BoundTable]:
        return [table for table in self.tables if table.has_blocks]

    @property
    def scans(self) -> dict[int, Scan]:
        return {table.no: scan for table in self.tables if (scan := self.bindings[table.no].scan)}

    @property
    def new_tables(self) -> set[int]:
        """The unmatched tables that the application has created in its own file, so that their rows are no copies."""
        known, scans = self.state.table_names, self.scans
        matched = (table for table in self.tables if self.options.own and scans.get(table.no) is Scan.MATCH)
        created = self.finished_migration.created if self.finished_migration else []
        return {
            each.no for each in matched if (each.app.name in created if known is None else each.app.name not in known)
        }

    @property
    def stamped_mesh(self) -> bytes:
        """The mesh that the file's stamp names. Apart from its noted writes, the file is a copy of that one's rows."""
        return self.state.former_mesh or self.mesh_id

    @property
    def has_boundaries(self) -> bool:
        return app_file.COMMITS in self.present

    @property
    def is_matching(self) -> bool:
        return Scan.MATCH in self.scans.values()

    def run[T](self, job: Callable[[Workspace], T]) -> T:
        if self.postponed:  # those jobs may change the file's state, which only `update` saves
            return self.update(lambda workspace, _state: job(workspace))
        return self._transact(job)

    def workspace(self, context: Context, tx: Tx) -> Workspace:
        return Workspace(context, tx, self.file_no, self.tables, self.bindings, self._version)

    def _transact[T](self, job: Callable[[Workspace], T]) -> T:
        def run(context: Context, tx: Tx) -> T:
            return job(self.workspace(context, tx))

        if self._shared is None:
            return self.host.transact(run)
        try:
            return run(*self._shared)
        except sqlite3.Error as error:
            raise _InStoreError(error) from None

    def in_one_transaction[T](self, work: Callable[[Session], T]) -> T:
        """Run `work` on the store's writer, with a copy of this session whose jobs all share one transaction.

        This session takes on the copy's state only after the commit, so no thread sees what may yet be rolled back.
        """

        def run(context: Context, tx: Tx) -> tuple[T, Session]:
            inside = copy(self)
            inside.signed, inside.postponed = self.signed.copy(), self.postponed.copy()
            inside.next_count_ms, inside._shared = self.next_count_ms.copy(), (context, tx)
            try:
                with app_file.store_errors(self.path):  # or the store would take the file's damage for its own
                    return work(inside), inside
            except _InStoreError as wrapped:
                raise wrapped.args[0] from None

        result, inside = self.host.transact(run)
        vars(self).update(vars(inside) | {"_shared": None})
        return result

    def fill_new_columns(self) -> None:
        """Give the columns that were just added to the store's tables their values from the log."""
        while self.run(lambda workspace: schema_changes.step(workspace.context, workspace.tx)):
            pass

    def update[T](self, job: Callable[[Workspace, FileState], T]) -> T:
        """Run a job that may change the file's state, and refresh the copies once it has committed."""

        def run(workspace: Workspace) -> tuple[T, AdoptedFile, dict[int, Binding]]:
            context = workspace.context
            tx = workspace.tx
            state = self.read_file(workspace.tx).state
            for earlier in self.postponed:
                earlier(workspace, state)
            result = job(workspace, state)
            file = self.read_file(tx)  # again, because the job may have saved new options
            if file.state != state:
                adopted_files.save_state(tx, self.file_no, state, before=file.state)
            self.blocks = IdBlocks(slot_of(context.membership, context.site), file.options.id_block)
            self.mesh_id, self.now_ms, self.writes_paused = context.mesh_id, workspace.now_ms, context.env.writes_paused
            if self._policy_generation != context.policy_generation:
                self.is_announced = False  # the published definitions include each table's class, which may be new
            self._policy_generation = context.policy_generation
            mesh = workspace.mesh
            self.schema_generation, self.is_behind = mesh.generation, mesh.versions.any_ahead_of(self._version)
            self.has_deferred = workspace.has_queued(Queue.DEFERRED, Queue.WRITTEN)
            has_conflicts = mesh.versions.has_migrations and conflict_store.changed_after(tx, state.seen_conflict, 1)
            has_new_history = workspace.has_whole_history_of_any(state.lacked_history)
            self.may_have_checkout = bool(has_conflicts) or has_new_history or pending_rows.exist(tx, self.file_no)
            self.has_forgotten = bool(tx.execute("SELECT 1 FROM meshnode_forgotten LIMIT 1").fetchall())
            return result, file._replace(state=state), read_bindings(tx, self.file_no)

        result, file, self.bindings = self._transact(run)
        self.postponed.clear()
        if file.state.version != self.state.version:
            self._version = version_of(file.state.version)
        self.options, self.state = file.options, file.state
        return result

    def refresh(self) -> None:
        self.update(lambda _workspace, _state: None)

    def read_file(self, tx: Tx) -> AdoptedFile:
        """Return the file's record. Raises NotFoundError if it was released."""
        for file in adopted_files.read_all(tx):
            if file.no == self.file_no:
                return file
        raise NotFoundError(f"{self.path} is no longer adopted")

    def record_problem(self, cause: Problem | None, wait: Wait, asked: QuestionError | None) -> None:
        """Store why the file is not current, for `status` and `wait`."""

        def job(_workspace: Workspace, state: FileState) -> None:
            state.problem, state.cause = str(cause or ""), cause
            state.wait, state.question = wait, asked.question if asked else Question.NONE
            state.suspects = [(each.name, each.likely, each.evidence) for each in (asked.suspects if asked else ())]

        if cause != self.state.cause:
            self.update(job)

    def wait_until_quiet(self, db: sqlite3.Connection, quiet_s: float = app_file.QUIET_S) -> None:
        """Wait for a migration to end, unless the application has closed the file."""
        if not self.access.is_alone:
            app_file.wait_until_quiet(db, self.host.pause, quiet_s)

    # --- Positions

    @contextmanager
    def verified(self, db: sqlite3.Connection, *, write: bool = False) -> Iterator[None]:
        """Hold a transaction of the file. Raise FileChangedError unless it sees the file that was prepared."""
        with app_file.transaction(db, write=write):
            if app_file.schema_version(db) != self.schema_version or not is_expected(db, self.state):
                raise FileChangedError
            if self.read_version(db) != self.file_version:
                raise FileChangedError
            yield

    def read_version(self, db: sqlite3.Connection) -> FileVersion | None:
        if not self.options.check_versions:
            return None
        if self._searches_as_of != (self.schema_version, self.options):  # every round reads the version
            self._searches = ledgers.find_searches(db, self.options)
            self._searches_as_of = self.schema_version, self.options
        return ledgers.read_version(db, self.ledgers, self._searches)

    def next_position(self, workspace: Workspace, after: Position) -> Position:
        """Return a position that no copy of the file has."""
        random = workspace.context.env.random_bytes
        return Position(after.file_id or random(_RANDOM_BYTES), after.count + 1, random(_RANDOM_BYTES))

    # --- Integer keys

    def largest_ids(self, workspace: Workspace) -> dict[int, int]:
        """Return the largest id in the store of each numbered table, hidden rows included."""
        return {table.no: table.largest_id(workspace.tx) for table in self.numbered}

    def bases(self, table_no: int, page_rows: int) -> Iterator[tuple[bytes, base_rows.BaseRow]]:
        """Yield a table's base rows with their keys, reading each page in a transaction of its own."""
        after = b""
        while page := self.run(lambda workspace: base_rows.page(workspace.tx, table_no, after, page_rows)):  # noqa: B023
            yield from page
            after = page[-1][0]
