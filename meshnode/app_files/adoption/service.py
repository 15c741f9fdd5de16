"""The operations on adopted files, and the background work that keeps those files current."""

import asyncio
import math
import os
import time
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, nullcontext
from functools import partial
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from meshnode.api.views.adoption import AdoptedView, ReleasedView
from meshnode.api.views.common import AdoptedFileView, parse_class, parse_table, table_text
from meshnode.app_files.adoption import status
from meshnode.app_files.adoption.adopting import backups, joining, lifecycle, moved_files, preview, store_move
from meshnode.app_files.adoption.adopting.lifecycle import Request
from meshnode.app_files.adoption.authoring import node_parts
from meshnode.app_files.adoption.profiles import catalog
from meshnode.app_files.adoption.rounds.follower import Follower, LoopHost, SharedState
from meshnode.app_files.adoption.rounds.working_copy import Step
from meshnode.app_files.adoption.state.session import Session
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.row_checks import RowChecks
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.core.context import Context
from meshnode.engine.delivery.policy import PolicyChange, set_class
from meshnode.errors import BusyError, NotFoundError, StoreError, UsageError
from meshnode.home import application_setup
from meshnode.home.application_setup import Setup
from meshnode.home.database_file import DatabaseFile, adopted_database, database_of
from meshnode.model.declarations import Declarations
from meshnode.model.fingerprint import Match
from meshnode.model.formatting import quoted
from meshnode.model.tokens import is_internal
from meshnode.runtime.files import FLUSH_S
from meshnode.runtime.runtime import Runtime
from meshnode.runtime.storage import wall_ms
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files
from meshnode.store.tables.adopted_files import AdoptedFile, Existing, Missing, Question
from meshnode.tables.definitions import naming
from meshnode.tables.definitions.naming import Candidate, Choice
from meshnode.util.paths import absolute_as_written, path_of
from meshnode.util.supervisor import BackgroundTasks, report_success

_UNCHECKED: Final = "versions are not checked, so a data migration can apply twice: use `--version-check` before one"
_CHOOSE_MODE: Final = (
    "Choose `--whole` (`whole=True`) to use it on one device at a time, which is recommended, or `--rows` "
    "(`whole=False`) to merge changes, which is right only if the schema states the application's rules"
)
_ANSWERS: Final = {"replace": Existing.NEW, "copy": Existing.COPY, "merge": Existing.MERGE, "edited": Existing.EDITED}


class AdoptionService:
    """Adopts and releases files, and owns their followers.

    `caught_up` says whether the store has all that one peer has, or with True all that every member has. `paused` stops
    the network and background work.
    """

    def __init__(
        self,
        runtime: Runtime,
        caught_up: Callable[[bool], Awaitable[bool]],
        paused: Callable[[], AbstractAsyncContextManager[None]],
    ) -> None:
        self._runtime = runtime
        self._caught_up = caught_up
        self._paused = paused
        self._followers: dict[int, Follower] = {}
        self._tasks: dict[int, BackgroundTasks] | None = None  # None while nothing runs in the background
        self._adopting: dict[Path, LoopHost] = {}
        self._changing = asyncio.Lock()
        self.shared: defaultdict[int, SharedState] = defaultdict(SharedState)  # by file number

    # --- Operations

    async def adopt_file(
        self,
        file: str | Path,
        *,
        tables: Sequence[str] = (),
        local: Sequence[str] = (),
        schema: str | None = None,
        own_numbers: bool = False,
        table_class: str | None = None,
        existing: str | None = None,
        references: Mapping[str, str] | None = None,
        renames: Mapping[str, str] | None = None,
        id_block: int | None = None,
        missing: str | None = None,
        check_versions: bool | None = None,
        profile: str | Path | None = None,
        roots: Mapping[str, str] | None = None,
        dry_run: bool = False,
        declared: Declarations | None = None,
        is_chosen: bool = True,
        joins_at: Match | None = None,
    ) -> AdoptedView:
        """Check the arguments, which `Operations.adopt_file` and `Request` describe, and adopt the file.

        Unless the caller has chosen rows, as `is_chosen` says, the file needs a profile or a mesh that syncs it.
        """
        self._runtime.check_open()
        if existing is not None and existing not in _ANSWERS:
            raise UsageError(f"`existing` must be replace, copy, merge or edited, not {quoted(existing)}")
        if missing not in (None, Missing.DELETE, Missing.RESTORE):
            raise UsageError(f"`missing` must be delete or restore, not {quoted(missing or '')}")
        if isinstance(tables, str) or isinstance(local, str):
            raise UsageError("`tables` and `local` must be lists of table names")
        wanted, text = (None, "") if profile is None else await asyncio.to_thread(catalog.load, profile)
        request = Request(
            tables=[table_text(*parse_table(name)) for name in tables],
            local=local,
            schema=schema,
            joins_at=joins_at,
            own_numbers=own_numbers,
            existing=_ANSWERS.get(existing or ""),
            references=references,
            renames=renames,
            id_block=id_block,
            table_class=None if table_class is None else parse_class(table_class),
            missing=None if missing is None else Missing(missing),
            check_versions=check_versions,
            profile=wanted,
            roots={name: absolute_as_written(folder, "roots") for name, folder in (roots or {}).items()},
            declared=declared,
        )
        for name, folder in (request.roots or {}).items():
            if not await asyncio.to_thread(os.path.isdir, folder):  # its application may delete rows without a file
                raise UsageError(f"the root {quoted(name)} is not a folder: correct, create or mount {folder}")
        path = path_of(file, "file").absolute()
        if self._runtime.storage.file.key is not None and declared is None and not await self._is_adopted(path):
            raise UsageError(
                "a node whose own database is encrypted cannot adopt tables, because other programs lack the key; "
                "use `node.database`, or register them with `meshnode table add` and write through the node"
            )
        await asyncio.to_thread(lifecycle.check_adoptable, path)
        async with self._changing:
            try:
                with catalog.naming_lines(text, str(profile)):  # adds the line number to an error in the profile
                    return await self._adopt(path, request, dry_run=dry_run, is_chosen=is_chosen)
            finally:
                self._adopting.pop(path, None)

    async def draft_profile(self, file: str | Path) -> str:
        from meshnode.app_files.adoption.profiles.draft import draft_profile  # rarely needed

        self._runtime.check_open()
        return await asyncio.to_thread(draft_profile, path_of(file, "file").absolute())

    async def release_file(self, file: str | Path | None = None) -> ReleasedView:
        """Sync a file one last time and stop. One that is not adopted now only has the node's leftovers removed."""
        self._runtime.check_open()
        async with self._changing:
            path = await self._only_file() if file is None else path_of(file, "file").absolute()
            known = await self._find(path)
            if known is None and self._is_store(path):
                raise UsageError(f"{path} is not adopted: it is the node's own database")
            host = self._host()
            if known is None or known.state.released:
                await host.run(lambda: lifecycle.release(host, path, known))
                return ReleasedView(database=str(path), tables=[])
            follower = self._follower(known)
            step = await follower.settle(math.inf)
            # Unread writes would never sync. If the file is gone, there is nothing to wait for.
            if step.is_unread and await asyncio.to_thread(path.exists):
                raise BusyError(
                    f"{path} was not released, because its last changes could not be read: {step.problem}. To release "
                    "it without them, move it away first"
                )
            if await asyncio.to_thread(path.exists):
                await self._runtime.storage.read(partial(lifecycle.check_nothing_hidden, path=path, file_no=known.no))
            await self._stop_following(known.no)
            try:
                known = await self._find(path)  # as the last round has left it
                tables = await host.run(lambda: lifecycle.release(host, path, known))
            finally:
                await self._refresh()
            return ReleasedView(database=str(path), tables=tables)

    def adoptions(self) -> list[AdoptedFileView]:
        """Return the progress of the adoptions that are running."""
        return [
            AdoptedFileView(database=str(path), phase=host.phase, done=host.done, total=host.total)
            for path, host in self._adopting.items()
        ]

    async def adopt(self, *tables: str, own_numbers: bool = False, table_class: str | None = None) -> list[str]:
        """Adopt tables of the file that the application knows as the node's database."""
        self._runtime.check_open()
        path = (await self.primary_file() or self._runtime.storage.file).path
        view = await self.adopt_file(path, tables=tables, own_numbers=own_numbers, table_class=table_class)
        return [table_text(*parse_table(name)) for name in tables] or view.tables

    # --- For other services

    async def describe(self, path: Path, tables: Sequence[str], local: Sequence[str]) -> Candidate:
        """Describe a file for `choose_name`. Raises if it cannot be read."""
        await asyncio.to_thread(lifecycle.check_openable, path)
        host = self._host()
        return await host.run(lambda: lifecycle.describe(host, path, tables, local))

    async def choose_name(self, describe: Callable[[], Awaitable[Candidate]]) -> Choice:
        """Choose a new file's name in the mesh. The file is described only if there is something to compare it with."""
        storage = self._runtime.storage
        files, in_use = await storage.transact(lambda at, tx: (joining.known_files(at, tx), joining.names_in_use(tx)))
        if not (files or in_use):
            return Choice(naming.DEFAULT)
        ours = await describe()
        return await storage.read(lambda tx: naming.choose(tx, ours, files, in_use=in_use))

    async def primary_file(self) -> DatabaseFile | None:
        """Return the adopted file that stands for the node's database, or None."""
        # Without a follower no file is adopted, which saves the read.
        file = await self._runtime.storage.read(adopted_files.primary) if self._followers else None
        return None if file is None else adopted_database(self._runtime.home, file)

    async def adopt_if_in_file(self, table: str, *, own_numbers: bool, table_class: str | None) -> bool:
        """Adopt a table that the application created in the primary file, and return whether it is there."""
        file = await self.primary_file()
        if file is None or not await asyncio.to_thread(lifecycle.has_table, file.path, table):
            return False
        await self.adopt_file(file.path, tables=[table], own_numbers=own_numbers, table_class=table_class)
        return True

    async def declare(self, file: AdoptedFile, schema: str, declared: Declarations, setup: Setup | None) -> None:
        """Put a program's new declarations and `setup` into effect in a file that is adopted already."""
        follower = self._follower(file)

        def job(_context: Context, tx: Tx) -> None:
            _, path, options, state = follower.copy.session.read_file(tx)
            if state.local and not options.tables and state.existing is Existing.ASK:
                state.existing = Existing.MERGE  # its rows were written here while they could not sync
            adopted_files.save(tx, path, replace(options, own=True, schema=schema, declared=declared), state)

        is_new = (schema, declared) != (file.options.schema, file.options.declared)
        with nullcontext() if is_new else follower.postpone_bulk_work():
            async with self._changing, follower.lock:  # a round changes the same record
                await self._runtime.storage.transact(job)
                self.use_setup(follower.path, setup)
                await follower.host.run(follower.close_file)
                await follower.host.run(follower.copy.session.refresh)
            await follower.sign_writes()

    async def _is_adopted(self, path: Path) -> bool:
        known = await self._find(path)
        return known is not None and not known.state.released

    async def while_closed(self, file: AdoptedFile | None, work: Callable[[], object]) -> None:
        """Run blocking work while the node has no connection to a file. None stands for one that is not adopted."""
        if file is None:
            await self._host().run(work)
            return
        follower = self._follower(file)
        async with self._changing, follower.lock:
            await follower.host.run(follower.close_file)
            await follower.host.run(work)

    def use_setup(self, path: Path, setup: Setup | None) -> None:
        """Have new connections to a file run this function, until the node closes."""
        application_setup.register(path, setup)
        self._runtime.cleanups.callback(application_setup.register, path, None)

    async def find_own(self, path: Path, schema: str | None) -> AdoptedFile | None:
        """Return the record of a program's own file, and follow it to `path` if it has moved. None if it is new."""
        storage, home = self._runtime.storage, self._runtime.home.path
        find = partial(storage.read, lambda tx: adopted_files.find(tx, home, path))
        async with self._changing:
            if known := await find():
                return known
            own = (each for each in await storage.read(adopted_files.read_all) if each.options.own)
            unopened = (each for each in own if self.shared[each.no].warned is None)
            candidates = [each for each in unopened if schema in (None, each.options.schema)]
            if moved := await asyncio.to_thread(moved_files.moved_to, path, candidates, home):
                await self._set_path(moved, path)
                await self._refresh()
            return await find()

    async def start(self) -> None:
        """Sign what was written while the node was stopped, before the clock observes a peer's events."""
        files, home = await self._runtime.storage.read(adopted_files.read_all), self._runtime.home.path
        # This comes first, or a copy of the home would write to the original's files.
        for file, path in await asyncio.to_thread(list, moved_files.moved_with_home(files, home)):
            await self._set_path(file, path)
        await self._refresh()
        # A file that the store has just left has no base yet, so a peer's edits would look like its own writes.
        just_moved = any(file.state.existing is Existing.CURRENT for file in files)
        if just_moved or not self._runtime.running:
            await self.flush(math.inf)
            return
        for file in files:  # the rest is done in the background
            follower = self._follower(file)
            if file.options.own:
                with follower.postpone_bulk_work():
                    await follower.sign_writes()
            else:
                await follower.settle(0)  # one round

    async def flush(self, seconds: float = FLUSH_S) -> dict[str, str]:
        """Bring the store and the files up to date with each other. Return why a file is not, by path."""
        deadline, reasons = time.monotonic() + seconds, {}
        for follower in list(self._followers.values()):
            step = await follower.settle(deadline)
            if reason := self._reason(step):
                reasons[str(follower.path)] = reason
        return reasons

    def begin_closing(self) -> None:
        for follower in self._followers.values():
            follower.is_closing = True

    async def unfinished(self) -> dict[str, str]:
        """Return why a file is not known to be current, by path. This runs no round, but may wait for one."""
        followers = list(self._followers.values())
        steps = await asyncio.gather(*(each.latest_step() for each in followers))
        reasons = {str(each.path): self._reason(step) for each, step in zip(followers, steps, strict=True)}
        return {path: reason for path, reason in reasons.items() if reason}

    def _reason(self, step: Step) -> str:
        """Return why a round has not left its file current, or ""."""
        if step.more or step.problem:
            return step.problem or "changes are still being signed or written to it"
        if step.expects_watermark and self._runtime.peers.linked:  # only a connected peer can end this wait
            return "restoring a deleted parent waits for the deleter's earlier changes"
        return "some rows wait for changes that have not arrived" if step.expects_rows else ""

    async def note_blob_writes(self) -> None:
        for follower in list(self._followers.values()):
            await follower.settle(time.monotonic() + FLUSH_S)
            await follower.note_blob_writes()

    async def flush_tables(self, tables: Iterable[tuple[str, str]]) -> None:
        """Sync the files with the store around a write to these tables, each given as its schema and name."""
        context = self._runtime.storage.engine.context if self._followers else None
        if context is None or all(_is_only_in_store(context, *each) for each in tables):
            return
        deadline = time.monotonic() + FLUSH_S
        for follower in list(self._followers.values()):
            await follower.settle(deadline, thorough=False)

    async def follow(self) -> None:
        """Keep every adopted file current until cancelled."""
        self._tasks = tasks = dict[int, BackgroundTasks]()
        try:
            await self._refresh()
            report_success()
            await asyncio.Event().wait()
        finally:
            self._tasks = None
            await asyncio.gather(*(each.stop() for each in tasks.values()))

    def follower_of(self, file_no: int) -> Follower | None:
        """Return a file's follower, or None if the file is not being synced. Any thread may call this."""
        return self._followers.get(file_no)

    @property
    def commits(self) -> Counter[str]:
        """By table, how often the applications' writes have been captured."""
        return sum((Counter(dict(each.copy.commits)) for each in self._followers.values()), Counter())

    @property
    def sessions(self) -> list[Session]:
        """The state of each adopted file, as of its last round."""
        return [follower.copy.session for follower in self._followers.values()]

    @asynccontextmanager
    async def suspended(self) -> AsyncIterator[None]:
        """Pause the node and run no rounds during the block, which may change the files' state in the store."""
        async with self._changing, self._paused(), AsyncExitStack() as stack:
            for follower in list(self._followers.values()):
                await stack.enter_async_context(follower.suspended())
            yield

    def refuses_edit(self, table_no: int, row: Mapping[str, object], cells: Mapping[str, object]) -> bool:
        """Return whether writing these cells would make a valid row break a NOT NULL or CHECK of its file."""
        tables = (table for follower in list(self._followers.values()) for table in follower.copy.session.tables)
        for checks in (RowChecks(each.app) for each in tables if each.no == table_no):  # a copy for this thread
            shown = {**checks.defaults, **row}
            return bool(checks.problem({**shown, **cells})) and not checks.problem(shown)
        return False

    def sibling_writes(self, context: Context, tx: Tx, changes: Sequence[LocalChange]) -> list[LocalChange]:
        """Return the writes to siblings and parents that must be signed with these changes, under `part_of`."""
        sessions = (each.copy.session for each in list(self._followers.values()))
        with_parts = (each.workspace(context, tx) for each in sessions if any(x.app.part_of for x in each.tables))
        return [change for each in with_parts for change in node_parts.sibling_writes(each, changes)]

    def dropped_columns(self, table_no: int, names: set[str]) -> set[str]:
        """Return those of a table's columns that its file lacks since a migration. The store keeps them."""
        bindings = (each.copy.session.bindings.get(table_no) for each in list(self._followers.values()))
        lacking = (names.difference(each.key, each.columns, each.local) for each in bindings if each)
        return {name for each in lacking for name in each if not is_internal(name)}

    async def run_for_table[T](
        self, table_no: int, job: Callable[[Workspace, Session], T], *, writes: bool = True
    ) -> T:
        """Run a job for the file that shows a table, between two rounds, and then write its changes to the file.

        Without `writes`, the job needs no new round, unless the file has had none. Raises BusyError if the file cannot
        be read or lacks the table now, and NotFoundError if no file syncs the table.
        """
        for follower in list(self._followers.values()):
            step = follower.last_step
            if writes or (not follower.copy.session.tables and not step.problem):
                step = await follower.settle(time.monotonic() + FLUSH_S)
            session = follower.copy.session
            if table_no in session.bindings:
                if not any(table.no == table_no for table in session.tables) or step.is_unread:
                    raise BusyError(f"{follower.path} cannot be used now: {step.problem or 'it lacks the table'}")
                async with follower.lock:
                    result = await follower.host.run(lambda: session.run(lambda workspace: job(workspace, session)))  # noqa: B023
                if writes:
                    await follower.settle(time.monotonic() + FLUSH_S)
                return result
        raise NotFoundError("no adopted file shows this table any more")

    # --- Adopting

    async def _adopt(self, path: Path, request: Request, *, dry_run: bool, is_chosen: bool) -> AdoptedView:
        host = self._adopting[path] = self._host()
        known, in_store = await self._find(path), self._is_store(path)
        if in_store:
            await self._runtime.storage.read(store_move.check_movable)
        if known and known.state.question is Question.NAME and request.schema not in (None, known.options.schema):
            if dry_run:
                request = replace(request, schema=None)
            else:
                known = await self._rename(known, path, request.schema or "")
        proposal = await host.run(lambda: lifecycle.propose(host, path, known, request, is_store=in_store))
        view = await host.run(lambda: preview.describe(host, path, proposal, dry_run=dry_run))
        if dry_run:
            return view
        if view.whole_recommended and not is_chosen:
            raise UsageError(f"{path} has no profile, and no other device is known to sync it. {_CHOOSE_MODE}")
        if proposal.is_new:
            backup = await host.run(lambda: backups.back_up(host, path, host.home, wall_ms()))
            view = replace(view, backup=str(backup))
        if in_store:
            await self._move_store_out()
        follower = await self._record(path, request)
        self._adopting[path], signed = follower.host, follower.copy.signed
        step = await follower.settle(math.inf)
        if step.is_error:
            raise StoreError(f"{path} is adopted, but cannot sync yet: {step.problem}")
        session = follower.copy.session
        unchecked = [] if proposal.options.check_versions else [_UNCHECKED]
        return replace(
            view,
            schema=session.options.schema,
            signed=follower.copy.signed - signed,
            backup=str(session.backup or view.backup),
            waiting=step.problem,
            warnings=[*view.warnings, *follower.copy.warnings, *unchecked],
            question=session.state.question.value,
            suspects=status.suspect_views(session.state),
        )

    async def _rename(self, file: AdoptedFile, path: Path, name: str) -> AdoptedFile | None:
        """Give a file the name with which the user has answered its question, and return its new record."""
        await self._stop_following(file.no)
        try:
            await self._runtime.storage.transact(partial(lifecycle.rename, path=path, file_no=file.no, name=name))
        finally:
            await self._refresh()
        return await self._find(path)

    async def _record(self, path: Path, request: Request) -> Follower:
        """Store the adoption. The file's rounds are stopped meanwhile, because they change the same record."""
        known, linked, host = await self._find(path), self._runtime.peers.linked, self._host()
        table_class = request.table_class
        if known is not None:
            await self._stop_following(known.no)
        try:
            known = await self._find(path)  # a last round may have changed it
            proposal = await host.run(lambda: lifecycle.propose(host, path, known, request, is_store=False))

            def job(context: Context, tx: Tx) -> AdoptedFile:
                for name in proposal.destinations:
                    if table_class is not None:
                        set_class(context, tx, context.tables.entry(tx, *name), table_class, linked=linked)
                return adopted_files.save(tx, known.path if known else str(path), proposal.options, proposal.state)

            file = await self._runtime.storage.transact(job)
        finally:
            await self._refresh()
        if table_class is not None:
            # The new class may replicate less or more than the old one, so assume both.
            await self._runtime.peers.policy_changed(PolicyChange(narrowed=True, widened=True))
        return self._follower(file)

    async def _move_store_out(self) -> None:
        """Move the node's own tables to a new file, so that the database which held them can be adopted."""
        home = self._runtime.home

        def move() -> DatabaseFile:
            store_move.move_store_out(home)
            return database_of(home)

        async with self._paused():
            await self._runtime.storage.relocate(move)
            await self.start()

    # --- Followers

    async def _refresh(self) -> None:
        self._runtime.files = self  # replaces the stub that other services call while no file is adopted
        for file in await self._runtime.storage.read(adopted_files.read_all):
            follower = self._follower(file)
            if self._tasks is not None and file.no not in self._tasks:
                self._tasks[file.no] = follower.start()

    def _follower(self, file: AdoptedFile) -> Follower:
        if file.no not in self._followers:
            path = self._runtime.home.path / file.path
            self._followers[file.no] = Follower(self._runtime, file.no, path, self._host(), self.shared[file.no])
        return self._followers[file.no]

    async def _set_path(self, file: AdoptedFile, path: Path) -> None:
        await self._stop_following(file.no)
        await self._runtime.storage.transact(lambda _, tx: adopted_files.set_path(tx, file.no, str(path)))

    async def _stop_following(self, file_no: int) -> None:
        follower = self._followers.pop(file_no, None)
        if self._tasks is not None and file_no in self._tasks:
            await self._tasks.pop(file_no).stop()
        if follower is not None:
            await follower.close()

    def _host(self) -> LoopHost:
        return LoopHost(self._runtime, self._caught_up)

    async def _find(self, path: Path) -> AdoptedFile | None:
        """Return the record of the file at this path, even if it was released, or None."""
        home = self._runtime.home.path
        return await self._runtime.storage.read(lambda tx: adopted_files.find(tx, home, path, released=True))

    async def _only_file(self) -> Path:
        files = await self._runtime.storage.read(adopted_files.read_all)
        if len(files) != 1:
            found = "several databases are" if files else "no database is"
            raise UsageError(f"{found} adopted; give the path of the database to release")
        return self._runtime.home.path / files[0].path

    def _is_store(self, path: Path) -> bool:
        return path.exists() and path.samefile(self._runtime.storage.file.path)


def _is_only_in_store(context: Context, schema: str, name: str) -> bool:
    """Return whether a table is known to be in no file. One that is not registered may just have been created there."""
    entry = context.tables.cached(schema, name)
    return entry is not None and entry.registered and entry.no not in context.adopted
