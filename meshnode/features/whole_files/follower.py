"""Run the rounds of one file: when it has been quiet, when its versions change, and when a caller asks."""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

from msgspec.structs import replace

from meshnode.engine.apply.local_writes import may_write
from meshnode.engine.core.context import Context
from meshnode.errors import BusyError, ClosedError, CodecError, MeshError, StoreError, reason_of
from meshnode.features.adoption.file import access, app_file
from meshnode.features.whole_files import replacement, snapshots, state, status, version_table, writing
from meshnode.features.whole_files.snapshots import Progress
from meshnode.features.whole_files.state import Defect, FileState, Identity, Installation, Stamp, Step
from meshnode.features.whole_files.versions import Graph, Record, Version, successor
from meshnode.home.temp_folders import scratch_folder
from meshnode.model.blobs import Blob
from meshnode.model.hlc import Hlc
from meshnode.model.membership import Membership
from meshnode.runtime.runtime import Runtime
from meshnode.runtime.storage import CLOSED_MESSAGE, wall_ms
from meshnode.store.blobs import content as blobs
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import whole_files
from meshnode.store.tables.adopted_files import Wait
from meshnode.store.tables.whole_files import WholeFile
from meshnode.util.file_birth import birth_of
from meshnode.util.log_events import LogEvent, log_event
from meshnode.util.tasks import ChangeNotifier, run_in_thread_shielded
from meshnode.util.temp_files import TempFile

T = TypeVar("T")

LOG = logging.getLogger("meshnode.node")

POLL_S = 0.5
QUIET_S = access.Timing().quiet_s  # before a closed file is read, or a defect is believed
OPEN_QUIET_S = 3.0  # before an open file is read, since that can delay the application's commits
OPEN_POLL_S = 1.0  # between two looks at whether a program has the file open
_REST_FACTOR: Final = 10  # an open file must also be quiet for this many times as long as its last reading took
_REST_S: Final = 0.1  # between rounds, while the store keeps changing
_RETRY_S: Final = (5.0, 600.0)  # the first and the longest pause after an error
_PASSES: Final = 3  # reading a file can checkpoint its WAL, after which it must be read again


class Follower:
    """Syncs one file. `caught_up` says whether the store has all that one peer has."""

    def __init__(self, runtime: Runtime, file: WholeFile, caught_up: Callable[[], Awaitable[bool]]) -> None:
        self.file = file
        self.path = runtime.home.path / file.path
        self.lock = asyncio.Lock()  # held during a round
        self.published = 0  # the number of versions added so far
        self.phase, self.done, self.total = "", 0, 0
        self._runtime = runtime
        self._caught_up = caught_up
        self._state = FileState()  # as the store has it; valid during a round
        self._last_own: Version | None = None  # the end of this follower's branch
        self._requested: set[Blob] = set()
        self._reading_s = 0.0
        self._is_cancelled = False

    async def follow(self) -> None:
        """Keep the file current until cancelled. While nothing happens, this only looks at the file's stamp."""
        stamp, changed = None, asyncio.Event()
        quiet_since = retry_at = retry_s = 0.0
        while True:
            await asyncio.sleep(_REST_S)
            await ChangeNotifier.wait(changed, POLL_S)
            found, now = await asyncio.to_thread(snapshots.stamp_of, self.path), time.monotonic()
            if found != stamp:
                stamp, quiet_since, retry_at = found, now, now
                self._runtime.storage.changed.notify()  # the file's state has changed, although the store has not
            if (self._state.is_open or await asyncio.to_thread(self._has_wal)) and not retry_s:
                retry_at = min(retry_at, now + OPEN_POLL_S)  # a round notices that it was opened or closed
            if changed.is_set() and not retry_s:  # after an error, the pause holds whatever arrives
                retry_at = now
            changed = self._runtime.storage.changed.listen()
            if now < retry_at or (found != self._state.stamp and now - quiet_since < QUIET_S):
                continue
            await self.sync(only_if_closed=now - quiet_since < max(OPEN_QUIET_S, _REST_FACTOR * self._reading_s))
            has_failed = bool(self._state.error) and not self._state.wait
            retry_s = min(max(2 * retry_s, _RETRY_S[0]), _RETRY_S[1]) if has_failed else 0.0
            is_unfinished = self._state.error or self._state.stamp is None
            retry_at = time.monotonic() + retry_s if is_unfinished else math.inf

    async def sync(self, *, only_if_closed: bool = False) -> None:
        """Run a round. An error is stored for `status`, and not raised."""
        async with self.lock:
            error, wait = "", Wait.NONE
            try:
                if self.file not in await self._runtime.storage.read(whole_files.read_all):  # it has been released
                    return
                self._state = await self._runtime.storage.read(partial(state.load, file=self.file))
                await self._finish_installation()
                for _ in range(_PASSES):
                    if not await self._run_pass(only_if_closed=only_if_closed):
                        break
            except BusyError as failure:
                error, wait = str(failure), Wait.CLOSE if isinstance(failure, access.InUseError) else Wait.LOCK
            except (MeshError, OSError) as failure:
                error = reason_of(failure)
            finally:
                self.phase = ""
            if error and not wait and error != self._state.error:
                log_event(LOG, logging.WARNING, LogEvent.WORK_WAITS, work=f"syncing {self.path}", reason=error)
            try:
                await self._save(replace(self._state, error=error, wait=wait))
            except MeshError:  # the store cannot be written either, so only try again
                self._state = replace(self._state, error=error or "the store cannot be written", wait=Wait.NONE)

    def _has_wal(self) -> bool:
        return Path(f"{self.path.resolve()}-wal").exists()

    def _is_open(self, stamp: Stamp) -> bool:
        """Return whether a program has the file open. One without a sign of use is left alone. This blocks."""
        try:
            if self._state.is_open or stamp != self._state.stamp or self._has_wal():
                replacement.check_closed(self.path)
        except (MeshError, OSError) as error:
            return isinstance(error, access.InUseError)
        return False

    async def _run_pass(self, *, only_if_closed: bool) -> bool:
        """Read the file if need be, and take the next step. Return whether the file must be read again."""
        graph, is_writer = await self._read_table()
        stamp = await asyncio.to_thread(snapshots.stamp_of, self.path)
        await self._save(replace(self._state, is_open=await self._in_thread(partial(self._is_open, stamp))))
        if stamp != self._state.stamp or await self._has_content_to_store(graph, is_writer=is_writer):
            with ExitStack() as stack:
                folder = await asyncio.to_thread(stack.enter_context, scratch_folder(self._runtime.home.path))
                try:
                    await self._read_file(folder / "copy", only_if_closed=only_if_closed)
                    graph, is_writer = await self._read_table()
                    if await self._has_content_to_store(graph, is_writer=is_writer):
                        await self._publish(graph, folder / "copy")
                        graph, _ = await self._read_table()
                finally:
                    await run_in_thread_shielded(stack.close)  # deleting a large copy takes a while
        step = state.next_step(self._state, graph)
        if self._state.stamp is None:
            return not only_if_closed
        if step is Step.INSTALL and graph.current is not None:
            try:
                await self._install(graph, graph.current, self._state.stamp)
            except replacement.ChangedError:
                await self._save(replace(self._state, stamp=None))
                return True
        elif step is Step.AWAIT_CONTENT:
            await self._request_content(graph)
        return False

    async def _read_table(self) -> tuple[Graph, bool]:
        """Read the versions, and relate the last reading to them. Also return whether this device may add one."""
        runtime, schema = self._runtime, self.file.schema
        context = runtime.storage.engine.context
        table, mixed = await runtime.storage.read(
            lambda tx: (version_table.read(tx, schema), status.mixed_modes(tx, context.membership, schema))
        )
        if mixed or not table.is_usable:
            raise StoreError(mixed or table.problem)
        graph, base, is_writer = table.graph, self._state.base, may_write(context)
        if is_writer and context.site not in table.devices.values():
            await runtime.transact(partial(writing.add_device, schema=schema), rows_of=())
        is_revoked = base is not None and _is_revoked(base, context.membership) and bool(graph.heads)
        await self._save(FileState(gives_way=True) if is_revoked else state.recognized(self._state, graph))
        return graph, is_writer

    async def _has_content_to_store(self, graph: Graph, *, is_writer: bool) -> bool:
        step = state.next_step(self._state, graph)
        # Rows arrive in any order, so those that seem to be gone may be on their way.
        return is_writer and (step is Step.PUBLISH or (step is Step.STORE_AGAIN and await self._caught_up()))

    async def _read_file(self, copy: Path, *, only_if_closed: bool) -> None:
        """Copy the file, and record what it holds."""
        stamp = await asyncio.to_thread(snapshots.stamp_of, self.path)
        await asyncio.sleep(snapshots.settles_in_s(stamp))
        birth, begun = await asyncio.to_thread(birth_of, self.path), time.monotonic()
        take = partial(snapshots.take, self.path, copy, self._progress("copying"), only_if_closed=only_if_closed)
        reading = await self._in_thread(take)
        self._reading_s = time.monotonic() - begun
        is_new_defect = isinstance(reading, Defect) and self._state.base is not None and not self._state.is_suspect
        if is_new_defect:
            await asyncio.sleep(QUIET_S)  # the application may be in the middle of writing a new file
        is_unchanged = stamp == await asyncio.to_thread(snapshots.stamp_of, self.path)
        if not is_unchanged and (is_new_defect or birth != await asyncio.to_thread(birth_of, self.path)):
            raise replacement.ChangedError
        identity = Identity() if isinstance(reading, Defect) else snapshots.identity_of(copy, birth)
        await self._save(state.with_reading(self._state, reading, stamp if is_unchanged else None, identity))

    async def _publish(self, graph: Graph, copy: Path) -> None:
        """Add the copy as a child of the base, or store the base again if the copy equals it."""
        storage, base, content = self._runtime.storage, self._state.base, self._state.reading
        assert not isinstance(content, Defect)
        builds_on, delta = None, copy.with_name("delta")
        if base is not None and (chain := graph.chain_of(base, stored=True)):
            builds_on = await storage.read_isolated(lambda tx: writing.write_delta(tx, chain, copy, content, delta))
        blob = await writing.upload(storage, delta if builds_on else copy, self._progress("storing"))
        written_ms = min(await asyncio.to_thread(app_file.modified_ms, self.path.resolve()), wall_ms())

        def describe(context: Context) -> Record:
            if base is not None and base.digest == content.digest:
                return base.record
            parents, last = graph.parents_for(base), self._last_own
            extends = last is not None and any(each.name == last.name or each.descends_from(last) for each in parents)
            branch = last.record.branch if last is not None and extends else writing.new_id(context)
            name = self.path.name.encode(errors="replace").decode()  # a file's name need not be valid Unicode
            return replace(successor(parents, content, branch, max(written_ms, 0)), file_name=name)

        def add(context: Context, tx: Tx) -> FileState:
            record = replace(describe(context), builds_on=builds_on)
            published = state.at_version(self._state, writing.add_version(context, tx, self.file.schema, record, blob))
            state.save(tx, self.file, published)
            return published

        try:
            self._state = await self._runtime.transact(add, rows_of=())
        finally:  # a branch is extended only from a version that is known to be its last
            is_new = self._state.base is not base and (base is None or base.digest != content.digest)
            self._last_own = self._state.base if is_new else None
        self.published += 1

    async def _install(self, graph: Graph, target: Version, stamp: Stamp) -> None:
        """Replace the file with a version. Raises InUseError or ChangedError if that must wait."""
        await self._in_thread(partial(replacement.check_closed, self.path))
        if stamp.wal and not isinstance(self._state.reading, Defect):  # left by a crash, so reading checkpoints it
            raise replacement.ChangedError
        draft = await self._in_thread(lambda: TempFile(self.path.resolve().parent))
        copy = new_stamp = None
        try:
            await self._in_thread(partial(self._fill, draft, graph, target))
            if state.needs_copy(self._state, graph, target):
                home, progress = self._runtime.home.path, self._progress("copying")
                copy = await self._in_thread(partial(replacement.keep_copy, self.path, home, wall_ms(), progress))
            identity = snapshots.identity_of(draft.path, birth_of(draft.path))
            installation = Installation(target, str(draft.path), app_file.inode(draft.path), identity, str(copy or ""))
            await self._save(replace(self._state, installing=installation))
            new_stamp = await self._in_thread(partial(replacement.install, draft, self.path, stamp))
        finally:
            # The draft goes last, because its absence is part of the proof that it was renamed.
            await self._finish_installation(new_stamp)
            await run_in_thread_shielded(draft.discard)
            # Every failed attempt would leave a copy. That of a damaged file stays, since it may have the only WAL.
            if copy and self._state.copy != str(copy) and not isinstance(self._state.reading, Defect):
                await asyncio.to_thread(replacement.remove_database, copy)

    def _fill(self, draft: TempFile, graph: Graph, version: Version) -> None:
        """Write a version, whose content has arrived, into a draft. This blocks."""
        chain = graph.chain_of(version, stored=True)
        assert chain is not None
        with closing(self._runtime.storage.open_reader()) as reader, reader.snapshot() as tx:
            try:
                chunks = version_table.chunks_of(tx, chain)
                replacement.fill(draft, chunks, version.record.content, self._progress("writing"))
            except CodecError as error:
                raise StoreError(f"version {version.id} cannot be used, because {error}") from error

    async def _finish_installation(self, stamp: Stamp | None = None) -> None:
        """Record the outcome of an installation, which a crash may have interrupted."""
        installation = self._state.installing
        if installation is None:
            return
        is_done = stamp is not None or await asyncio.to_thread(replacement.has_happened, installation, self.path)
        finished = replace(self._state, installing=None, stamp=stamp)
        if is_done:
            # On macOS, backdating the draft has changed its birth time.
            birth = await asyncio.to_thread(birth_of, self.path) if stamp else installation.identity.birth
            identity = replace(installation.identity, birth=birth)
            finished = replace(finished, identity=identity)
            if installation.copy:
                warning = status.unrelated_warning(f"the earlier {self.path}", finished.reading, installation.version)
                finished = replace(finished, copy=installation.copy, warning=warning)
            finished = state.at_version(finished, installation.version)

        def record(context: Context, tx: Tx) -> None:
            state.save(tx, self.file, finished)
            if is_done and installation.copy:
                text = f"{self.path} was replaced with the mesh's version; its old content is kept in {finished.copy}"
                context.record_notice(tx, "replaced", None, "; ".join(filter(None, (finished.warning, text))))

        await self._runtime.storage.transact(record)
        self._state = finished
        await asyncio.to_thread(replacement.clean_up, installation)

    async def _request_content(self, graph: Graph) -> None:
        """Have the current version downloaded, even if its table's attachments are on demand."""
        chain = graph.chain_of(graph.current) if graph.current else None
        wanted = {each.blob for each in chain or () if each.blob is not None}

        def request(_context: Context, tx: Tx) -> None:
            for blob in wanted:
                blobs.request(tx, blob)

        if wanted - self._requested:
            await self._runtime.storage.transact(request)
            self._requested = wanted

    async def _save(self, changed: FileState) -> None:
        if changed != self._state:
            await self._runtime.storage.transact(lambda _context, tx: state.save(tx, self.file, changed))
            self._state = changed

    async def _in_thread(self, work: Callable[[], T]) -> T:
        """Run blocking work. If the caller is cancelled, the work fails at its next report of progress."""
        self._is_cancelled = False
        running = asyncio.ensure_future(asyncio.to_thread(work))
        try:
            await asyncio.wait({running})
        except asyncio.CancelledError:
            self._is_cancelled = True
            await asyncio.gather(running, return_exceptions=True)
            raise
        return running.result()

    def _progress(self, phase: str) -> Progress:
        def report(done: int, total: int) -> None:
            if self._is_cancelled:
                raise ClosedError(CLOSED_MESSAGE)
            self.phase, self.done, self.total = phase, done, total

        return report


def _is_revoked(version: Version, membership: Membership) -> bool:
    """Return whether a version's author has been retired as of an earlier time, which undoes the version."""
    has_cutoff = membership.retired(version.site) is not None
    return has_cutoff and membership.judge(version.site, Hlc(*version.hlc)) is not None
