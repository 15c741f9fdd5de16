"""Adopt and release whole files, and run their followers."""

import asyncio
import math
import os
import stat
from collections.abc import Awaitable, Callable, Sequence
from contextlib import nullcontext, suppress
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from meshnode.api import states
from meshnode.api.views.adoption import AdoptedView, ReleasedView
from meshnode.api.views.common import AdoptedFileView, ForgetReport
from meshnode.app_files.sqlite.nearby_files import sync_tool_warnings
from meshnode.app_files.whole_files import (
    handles,
    new_members,
    older_versions,
    pages,
    snapshots,
    state,
    status,
    version_table,
    writing,
)
from meshnode.app_files.whole_files.follower import POLL_S, Follower
from meshnode.app_files.whole_files.modes import RELEASE_FIRST
from meshnode.app_files.whole_files.snapshots import Copy
from meshnode.app_files.whole_files.state import Defect, FileState, Reading
from meshnode.app_files.whole_files.version_table import VersionTable
from meshnode.app_files.whole_files.versions import MAX_FILES, PAGE_SIZES, PLAIN_BYTES, Graph
from meshnode.engine.apply.local_writes import may_write
from meshnode.engine.core.context import Context
from meshnode.engine.schema import registry
from meshnode.engine.schema.registry import TableSpec
from meshnode.errors import BusyError, MeshError, NotFoundError, RegistrationError, StoreError, UsageError, reason_of
from meshnode.home.database_file import adopted_paths, is_encrypted
from meshnode.home.directory import state_files
from meshnode.home.output_file import database_files
from meshnode.home.temp_folders import scratch_folder
from meshnode.mesh.retention.maintenance import log_deferred
from meshnode.model.fingerprint import Fingerprint, Match
from meshnode.model.formatting import quoted
from meshnode.model.problems import Problem, Remedy
from meshnode.runtime.runtime import Runtime
from meshnode.store.delivery import policies
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files, whole_files
from meshnode.store.tables.whole_files import TABLE, WholeFile
from meshnode.tables.definitions import naming
from meshnode.tables.definitions.naming import Candidate
from meshnode.util.file_guard import SUFFIXES
from meshnode.util.paths import file_size
from meshnode.util.supervisor import report_success
from meshnode.util.tasks import cancel_and_wait

FREE_S = 2.0  # the least time between two looks for content to free
_FREE_AGAIN_S: Final = 600.0  # content stays for as long as a member is downloading it
_LEAST_WAIT_S: Final = 1.0  # what a round gets even from a caller without time to wait
_NEARBY_FILES: Final = 2000  # of a folder, among which other databases are looked for
_COPYING: Final = "its current version is being stored for a new device"
_COPYING_WORK: Final = "storing versions for a new device"
_GIVING_WAY: Final = ("replace", "copy")


class _NewFile(NamedTuple):
    schema: str
    joins_at: Match | None
    fingerprint: Fingerprint


class WholeFileService:
    """Owns the followers. `caught_up` says whether the store has all that one peer has."""

    def __init__(self, runtime: Runtime, caught_up: Callable[[], Awaitable[bool]]) -> None:
        self._runtime = runtime
        self._caught_up = caught_up
        self._followers: dict[WholeFile, Follower] = {}
        self._tasks: dict[WholeFile, asyncio.Task[None]] | None = None  # None while nothing runs in the background
        self._rounds: dict[WholeFile, asyncio.Task[None]] = {}  # those that callers have asked for
        self._copying: asyncio.Task[None] | None = None  # the one that a caller has asked for
        self._copying_lock = asyncio.Lock()  # held while versions are stored again for a new member
        self._renamed = asyncio.Event()  # set by a follower whose file has taken another name
        runtime.sync_whole_files = self.sync

    async def find(self, path: Path) -> WholeFile | None:
        home = self._runtime.home.path
        return await self._runtime.storage.read(lambda tx: whole_files.find(tx, home, path))

    async def describe(self, path: Path) -> Candidate:
        """Describe a file that is about to be adopted, so that it can be given a name."""
        await asyncio.to_thread(self._check_file, path, may_be_plain=False)
        copy = await asyncio.to_thread(_read, self._runtime.home.path, [path])
        return Candidate(file_name=snapshots.name_of(path), fingerprints=[_fingerprint_of(copy)], whole=True)

    async def adopt(
        self,
        path: Path,
        companions: Sequence[Path],
        schema: str | None,
        existing: str | None,
        *,
        dry_run: bool,
        joins_at: Match | None,
    ) -> AdoptedView:
        """Sync a file whole from now on. One that does already gains the companions, and `existing` ends its pause.

        `joins_at` is None if the user has chosen the name.
        """
        runtime, known = self._runtime, await self.find(path)
        if existing not in (None, "edited", *_GIVING_WAY):
            raise UsageError(f"a whole file cannot be merged: `existing` must be replace or edited, not {existing!r}")
        if known is not None and schema not in (None, known.schema):
            raise UsageError(f"{path} syncs as {quoted(known.schema)}: release it before giving it another name")
        spec = writing.spec(known.schema if known else schema or naming.DEFAULT)
        if known is None:
            await runtime.storage.read(partial(self._check_name, spec=spec, path=path))
        earlier = known.paths(runtime.home.path) if known else []
        added = await asyncio.to_thread(self._new_paths, earlier, [path, *companions])
        paths = [*earlier, *added]
        copy = await asyncio.to_thread(_read, runtime.home.path, paths) if existing or added else None
        reading, fingerprint = copy.reading if copy else None, _fingerprint_of(copy)
        if reading is Defect.DAMAGED and existing not in _GIVING_WAY:
            subject = "one of its files" if len(paths) > 1 else "it"
            raise StoreError(f"{path} cannot be adopted: {subject} is damaged (see `PRAGMA integrity_check`)")
        if known and existing == "edited" and isinstance(reading, Defect):
            raise StoreError(f"{path} cannot be sent, because {status.defect_problem(reading)}")
        graph = (await runtime.storage.read(partial(version_table.read, schema=spec.schema))).graph
        if added:
            await asyncio.to_thread(_check_unit, paths, reading, graph, existing)
        view = await asyncio.to_thread(_preview, paths, fingerprint, graph)
        new_files = await asyncio.to_thread(_missing, added)
        # Beside a mistyped path lies the file that was meant, which must not be suggested as a companion.
        nearby = await asyncio.to_thread(self._nearby_databases, paths) if added and path not in new_files else []
        view = replace(view, schema=spec.schema, nearby=nearby, new_files=list(map(str, new_files)))
        if dry_run:
            is_undecided = graph.heads and not (known or existing) and snapshots.stamp_of(path).database
            return replace(view, dry_run=True, question="existing" if is_undecided else "")
        for each in added:
            await asyncio.to_thread(each.parent.mkdir, parents=True, exist_ok=True)
        if known is None:
            await runtime.write(lambda engine: engine.register_table(spec, linked=runtime.peers.linked))
        async with (await self._follower(known)).lock if known else nullcontext():
            new = _NewFile(spec.schema, joins_at, fingerprint)
            file = await runtime.storage.transact(lambda _context, tx: _record(tx, known or new, paths, existing))
        await (await self._follower(file)).sync()
        now = next(each for each in await self.views() if each.database == str(runtime.home.path / file.path))
        waiting = now.problem if now.own_state != states.UP_TO_DATE else ""
        return replace(
            view,
            schema=now.schema,
            waiting=waiting,
            question=now.question,
            backup=now.backup if existing in _GIVING_WAY else "",
        )

    async def release(self, file: WholeFile) -> ReleasedView:
        """Take a last version if possible, and stop. The file is left as it is, and the mesh keeps its versions."""

        def forget(context: Context, tx: Tx) -> None:
            now = next((each for each in whole_files.read_all(tx) if each.no == file.no), file)  # it may be renamed
            whole_files.remove(tx, now)
            if may_write(context):
                writing.remove_device(context, tx, now.schema)

        follower = await self._follower(file)
        await follower.sync()
        async with follower.lock:
            await self._runtime.transact(forget, rows_of=())
        await self._refresh()
        return ReleasedView(database=str(follower.path), tables=[])

    async def views(self) -> list[AdoptedFileView]:
        """Describe the files, with the progress of any round that is copying one."""
        runtime = self._runtime
        views = await runtime.storage.read(lambda tx: status.file_views(tx, runtime.home.path, runtime.membership(tx)))
        busy = {str(each.path): each.unit for each in self._followers.values() if each.unit.phase}
        return [
            replace(view, phase=each.phase, done=each.done, total=each.total)
            if (each := busy.get(view.database))
            else view
            for view in views
        ]

    async def sync(self, seconds: float) -> dict[str, str]:
        """Run a round for each file, even if it is not quiet, and wait that long. Return why a file is not current."""
        await self._refresh()
        published = {each: each.published for each in self._followers.values()}
        for file, follower in self._followers.items():
            if file not in self._rounds or self._rounds[file].done():  # one that outlasts a caller serves the next
                self._rounds[file] = asyncio.create_task(follower.sync(), name="meshnode-whole-round")
        if self._copying is None or self._copying.done():
            self._copying = asyncio.create_task(self._try_copying(), name="meshnode-whole-copies")
        timeout = None if seconds == math.inf else max(seconds, _LEAST_WAIT_S)
        await asyncio.wait([*self._rounds.values(), self._copying], timeout=timeout)
        if not self._runtime.running:
            try:
                await self._free({})
            except MeshError as error:
                log_deferred("freeing old versions", error)
        reasons = {
            str(each.path): "its new version is being sent" for each in published if each.published > published[each]
        }
        reasons |= {each.text: _COPYING for each in await self._due_for_copies()}
        return reasons | {view.database: view.problem for view in await self.views() if view.problem}

    async def follow(self) -> None:
        """Keep the files current, and free the content of deleted versions, until cancelled."""
        self._tasks = tasks = dict[WholeFile, asyncio.Task[None]]()
        freeing = self._runtime.supervisor.start("freeing old versions", self._keep_freeing)
        watching = self._runtime.supervisor.start(_COPYING_WORK, self._keep_copying)
        try:
            while True:
                self._renamed.clear()
                await self._refresh()
                report_success()
                await self._renamed.wait()
        finally:
            self._tasks = None
            await cancel_and_wait(freeing, watching, *tasks.values(), *self._rounds.values())
            await cancel_and_wait(*filter(None, [self._copying]))

    async def forget(self, file: WholeFile) -> ForgetReport:
        """Drop all versions of a file but the current one, and the sides of a conflict."""
        async with (await self._follower(file)).storing() as progress:
            return await older_versions.forget(self._runtime, file, progress)

    async def _keep_copying(self) -> None:
        while True:
            changed = self._runtime.storage.changed.listen()
            await self._copy_for_new_members()
            report_success()
            await changed.wait()
            await asyncio.sleep(POLL_S)

    async def _try_copying(self) -> None:
        """Add the copies for a caller. After an error, the background task tries again and reports it."""
        try:
            await self._copy_for_new_members()
        except (MeshError, OSError) as error:
            log_deferred(_COPYING_WORK, reason_of(error))

    async def _copy_for_new_members(self) -> None:
        async with self._copying_lock:
            for table in await self._due_for_copies():
                # A round comes first, because the application may have erased something since the last version.
                follower = next((each for each in self._followers.values() if each.file.schema == table.schema), None)
                async with follower.storing() if follower else nullcontext(pages.no_progress) as progress:
                    await new_members.add_copies(self._runtime, table.schema, progress)

    async def _due_for_copies(self) -> list[VersionTable]:
        storage = self._runtime.storage
        tables = [] if storage.is_read_only else await storage.read(version_table.read_all)
        due = [each for each in tables if new_members.due(storage.engine.context, each.graph)]
        # A device that is behind would hand out a version that was replaced before the invitation.
        is_current = bool(due) and (new_members.is_inviter(storage.engine.context) or await self._caught_up())
        return due if is_current else []

    async def _keep_freeing(self) -> None:
        freed, clock = dict[str, int](), asyncio.get_running_loop().time
        forget_at = clock() + _FREE_AGAIN_S
        while True:
            changed = self._runtime.storage.changed.listen()
            if clock() > forget_at:
                freed, forget_at = {}, clock() + _FREE_AGAIN_S
            freed = await self._free(freed)
            report_success()
            await changed.wait()
            await asyncio.sleep(FREE_S)

    async def _free(self, left: dict[str, int]) -> dict[str, int]:
        """Free the content of deleted versions, unless only what was `left` the last time remains. Return the rest."""
        storage = self._runtime.storage
        deleted = await storage.read(writing.count_deleted)
        due = [schema for schema, count in deleted.items() if count != left.get(schema)]
        for schema in due:
            await writing.free_deleted(storage, schema)
        return await storage.read(writing.count_deleted) if due else deleted

    async def _refresh(self) -> None:
        """Give each file a follower, and a task if the node runs in the background. End those of released files."""
        files = await self._runtime.storage.read(whole_files.read_all)
        self._followers = {
            file: self._followers.get(file) or Follower(self._runtime, file, self._caught_up, self._renamed)
            for file in files
        }
        for file, follower in self._followers.items():
            if self._tasks is not None and file not in self._tasks:
                self._tasks[file] = follower.start()
        running = (self._tasks or {}, self._rounds)
        await cancel_and_wait(*(tasks.pop(file) for tasks in running for file in tasks.keys() - files))

    async def _follower(self, file: WholeFile) -> Follower:
        await self._refresh()
        return self._followers[file]

    def _check_name(self, tx: Tx, *, spec: TableSpec, path: Path) -> None:
        """Raise unless a file can start to sync whole under a schema name."""
        runtime, schema, membership = self._runtime, spec.schema, self._runtime.membership(tx)
        registry.check_spec(spec)
        if adopted_files.find(tx, runtime.home.path, path):
            raise UsageError(Problem("adopted", f"{path} syncs by rows", RELEASE_FIRST))
        taken = [each.path for each in whole_files.read_all(tx) if each.schema == schema]
        taken += [each.path for each in adopted_files.read_all(tx) if each.options.schema == schema]
        if taken:
            is_there = (runtime.home.path / taken[0]).exists()
            fix = ": choose another `--schema`" if is_there else ", and is missing: if it has moved, release it first"
            raise RegistrationError(f"{taken[0]} has the name {quoted(schema)} in the mesh{fix}")
        if mixed := status.mixed_modes(tx, membership, schema):
            raise RegistrationError(mixed)
        if not policies.read(tx).scope.contains(schema, TABLE):
            raise UsageError(f"the setting `scope` leaves out {schema}.{TABLE}, which holds the file's versions")
        # A device that has joined may not have received the mesh's versions yet.
        has_joined = membership.has_joined(meta.read_bytes(tx, meta.SITE))
        if not (path.exists() or has_joined or version_table.read(tx, schema).graph.heads):
            raise NotFoundError(f"there is no database {path}, and no other device has sent one: check the path")

    def _new_paths(self, earlier: Sequence[Path], given: Sequence[Path]) -> list[Path]:
        """Return the paths that a unit does not have yet. Raise if one cannot join it. This blocks."""
        paths, taken = list(earlier), adopted_paths(self._runtime.home)
        for path in given:
            if path.resolve() not in map(Path.resolve, paths):
                self._check_file(path, may_be_plain=bool(paths))
                if path.resolve() in taken:
                    raise UsageError(Problem("adopted", f"{path} is adopted already", RELEASE_FIRST))
                paths.append(path)
        if len(paths) > MAX_FILES:
            raise UsageError(f"at most {MAX_FILES} files can sync together, not {len(paths):,}")
        return paths[len(earlier) :]

    def _nearby_databases(self, paths: Sequence[Path]) -> list[str]:
        """Return the databases in a unit's folder that do not sync. This blocks."""
        home, found = self._runtime.home, []
        known = {*adopted_paths(home), *map(Path.resolve, (*paths, home.database_path))}
        for path in islice(paths[0].parent.glob("[!.]*"), _NEARBY_FILES):
            has_pages = file_size(path) and not file_size(path) % PAGE_SIZES[0]
            if has_pages and not path.name.endswith(SUFFIXES[1:]) and path.resolve() not in known:
                found += [str(path)] if _is_database(path) else []
        return sorted(found)

    def _check_file(self, path: Path, *, may_be_plain: bool) -> None:
        """Raise if a path cannot sync whole. This blocks."""
        home = self._runtime.home
        if self._runtime.storage.file.key is not None:
            raise UsageError("a node whose own database is encrypted cannot adopt a file, since it keeps plain copies")
        own = [*state_files(home), *database_files(self._runtime.storage.file.path), home.lock_path]
        if path.resolve() in map(Path.resolve, own):
            raise UsageError(f"{path} is one of the node's own files, and cannot sync whole")
        if may_be_plain and path.name.endswith(SUFFIXES[1:]):
            raise UsageError(f"{path} is part of a database, and syncs with it anyway")
        if not path.exists():
            return
        if not path.is_file():
            raise UsageError(f"{path} is not a file: only single files can sync, and no folders")
        if may_be_plain and file_size(path) > PLAIN_BYTES and not _is_database(path):
            raise UsageError(f"{path} is not a database, and so can have at most {PLAIN_BYTES:,} bytes")
        if not may_be_plain and not _is_database(path) and is_encrypted(path):
            raise UsageError(f"{path} is encrypted or is not a database, and cannot be adopted")
        if not os.access(path.resolve().parent, os.W_OK):
            raise StoreError(f"{path} cannot be adopted: its folder is read-only")


def _is_database(path: Path) -> bool:
    with suppress(MeshError, OSError), handles.open_all([path]) as opened:
        return any(pages.page_size_of(each.header()) for each in opened.values())
    return False


def _missing(paths: Sequence[Path]) -> list[Path]:
    return [each for each in paths if not each.exists()]


def _check_unit(paths: Sequence[Path], reading: Reading | None, graph: Graph, existing: str | None) -> None:
    """Raise if a file of the mesh's version has not been named, or one has been named that nobody has."""
    if len(paths) <= len(graph.companions) and existing != "edited":
        text = f"{quoted(graph.file_name)} syncs together with {', '.join(map(quoted, graph.companions))}"
        raise UsageError(Problem("other-files", text, Remedy("adopt", after="with `--with FILE` for each")))
    may_arrive = existing in _GIVING_WAY or len(paths) == 1 + len(graph.companions)
    if reading is Defect.INCOMPLETE and not may_arrive and (missing := _missing(paths)):
        raise NotFoundError(f"there is no file {missing[0]}: to get another device's files, add `--existing replace`")


def _read(home: Path, paths: Sequence[Path]) -> Copy | None:
    """Describe what a file holds, or return None if it is locked. Then a later round checks it."""
    with scratch_folder(home) as folder, suppress(BusyError):
        return snapshots.take_unit(paths, folder, None, (), pages.no_progress)
    return None


def _fingerprint_of(copy: Copy | None) -> Fingerprint:
    return copy.fingerprint if copy and copy.fingerprint else Fingerprint()


def _preview(paths: Sequence[Path], fingerprint: Fingerprint, graph: Graph) -> AdoptedView:
    path, *companions = paths
    advice = "correct the path, or choose another name with `--schema`"
    warnings = [
        text for head in graph.heads[:1] if (text := status.foreign_warning(str(path), fingerprint, head, advice))
    ]
    warnings += sync_tool_warnings(path)
    is_exposed = os.name == "posix" and path.exists() and bool(path.stat().st_mode & (stat.S_IRGRP | stat.S_IROTH))
    return AdoptedView(
        database=str(path),
        tables=[],
        signed=0,
        whole=True,
        companions=list(map(str, companions)),
        warnings=warnings,
        readable_by_others=is_exposed,
        mesh_file_name=graph.file_name,
    )


def _record(tx: Tx, file: WholeFile | _NewFile, paths: Sequence[Path], existing: str | None) -> WholeFile:
    """Store what the user has said about a file."""
    if isinstance(file, _NewFile):
        first = FileState(fingerprint=file.fingerprint)
        file = whole_files.add(tx, file.schema, str(paths[0]), file.joins_at)
        state.save(tx, file, first)
    elif existing is not None:  # the user has seen its name, and wants to go on under it
        file = replace(file, joins_at=None)
        whole_files.update(tx, file)
    known, companions = state.load(tx, file), paths[1:]
    if len(companions) > len(file.companions):
        if known.installation and existing is None:
            raise BusyError(f"{file.path} is in the middle of an update: see `meshnode status`")
        file = replace(file, companions=tuple(map(str, companions)))
        whole_files.update(tx, file)
    if existing in _GIVING_WAY:
        state.save(tx, file, FileState(gives_way=True, fingerprint=known.fingerprint))
    elif existing == "edited":
        state.save(tx, file, replace(known, gives_way=False, stamps=None, installation=None, is_confirmed=True))
    return file
