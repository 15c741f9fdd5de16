"""Run the rounds of one unit: when it has been quiet, when its versions change, and when a caller asks."""

import asyncio
import logging
import math
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import ExitStack, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from meshnode.app_files.sqlite import access
from meshnode.app_files.whole_files import (
    decisions,
    installer,
    name_check,
    retention,
    snapshots,
    state,
    status,
    version_table,
    writing,
)
from meshnode.app_files.whole_files.handles import ChangedError, is_open
from meshnode.app_files.whole_files.pages import Progress
from meshnode.app_files.whole_files.snapshots import Copy
from meshnode.app_files.whole_files.state import Defect, FileState, Stamp, Step
from meshnode.app_files.whole_files.unit import Unit
from meshnode.app_files.whole_files.version_table import VersionTable
from meshnode.app_files.whole_files.versions import Graph, Record, Version, successor
from meshnode.engine.apply.local_writes import may_write
from meshnode.engine.core.context import Context
from meshnode.errors import BusyError, MeshError, StoreError, reason_of
from meshnode.home.temp_folders import scratch_folder
from meshnode.mesh.retention.maintenance import collect_blobs
from meshnode.model.blobs import Blob
from meshnode.model.fingerprint import Fingerprint
from meshnode.model.hlc import Hlc
from meshnode.runtime.runtime import Runtime
from meshnode.runtime.storage import wall_ms
from meshnode.store.blobs import content as blobs
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import whole_files
from meshnode.store.tables.adopted_files import Wait
from meshnode.store.tables.whole_files import WholeFile
from meshnode.util.file_use import holder_of
from meshnode.util.log_events import LogEvent, log_event
from meshnode.util.paths import file_size
from meshnode.util.supervisor import describe, log_failure, report_success
from meshnode.util.tasks import ChangeNotifier, run_in_thread_shielded

LOG = logging.getLogger("meshnode.node")

POLL_S = 0.5
QUIET_S = access.Timing().quiet_s  # before a closed file is read, or a defect is believed
OPEN_QUIET_S = 3.0  # before an open file is read, since a commit meanwhile can spoil the copy
OPEN_POLL_S = 1.0  # between two looks at whether a program has the file open
OPEN_BYTES_PER_S = 250_000  # limits how often an open file is read, since each version copies it on every device
_OPEN_INTERVAL_S: Final = 3600.0  # the longest delay for that reason
_HOLDER_S: Final = 10.0  # between two searches for the program that keeps a file open, which visit every process
_REST_S: Final = 0.1  # between rounds, while the store keeps changing
_RETRY_S: Final = (5.0, 600.0)  # the first and the longest pause after an error
_WORK: Final = "syncing a file"
_PASSES: Final = 4  # a file is read again after reading has checkpointed its WAL, and after some installations


class _RenamedError(Exception):
    """The unit has taken another name in the mesh, under which it gets a new follower."""


class Follower:
    """Syncs one unit. `caught_up` says whether the store has all that one peer has."""

    def __init__(
        self, runtime: Runtime, file: WholeFile, caught_up: Callable[[], Awaitable[bool]], renamed: asyncio.Event
    ) -> None:
        self.unit = Unit(runtime, file)
        self.file = file
        self.path = runtime.home.path / file.path
        self.lock = asyncio.Lock()  # held during a round
        self.published = 0  # the number of versions added so far
        self._runtime = runtime
        self._caught_up = caught_up
        self._renamed = renamed
        self._forget()

    def _forget(self) -> None:
        """Continue as after a restart. Each round loads the rest from the store."""
        self._last_own: Version | None = None  # the end of this follower's branch
        self._requested: set[Blob] = set()
        self._next_reading_at = 0.0  # of an open file, unless a caller asks
        self._next_search_at = 0.0  # for the program that has the file open
        self._pinned_for: object = None  # the versions for which the pins were last chosen

    def start(self) -> asyncio.Task[None]:
        return self._runtime.supervisor.start(_WORK, self._follow, database=str(self.path))

    async def _follow(self) -> None:
        """Keep the file current until cancelled. While nothing happens, this only looks at the file's stamp."""
        unit = self.unit
        stamp, changed = None, asyncio.Event()
        quiet_since = retry_at = retry_s = 0.0
        while True:
            await asyncio.sleep(_REST_S)
            await ChangeNotifier.wait(changed, POLL_S)
            found, now = await asyncio.to_thread(snapshots.stamps_of, unit.paths), time.monotonic()
            if found != stamp:
                stamp, quiet_since, retry_at = found, now, now
                self._runtime.storage.changed.notify()  # the file's state has changed, although the store has not
            if (unit.state.is_open or await asyncio.to_thread(self._has_wal)) and not retry_s:
                retry_at = min(retry_at, now + OPEN_POLL_S)  # a round notices that it was opened or closed
            if changed.is_set() and not retry_s:  # after an error, the pause holds whatever arrives
                retry_at = now
            changed = self._runtime.storage.changed.listen()
            if now < retry_at or (found != unit.state.stamps and now - quiet_since < QUIET_S):
                continue
            await self._run_round(only_if_closed=now < max(quiet_since + OPEN_QUIET_S, self._next_reading_at))
            report_success()
            has_failed = bool(unit.state.error) and not unit.state.wait
            retry_s = min(max(2 * retry_s, _RETRY_S[0]), _RETRY_S[1]) if has_failed else 0.0
            is_unfinished = unit.state.error or unit.state.stamps is None
            if has_failed:  # rolling back a failed installation must not end the pause
                stamp = await asyncio.to_thread(snapshots.stamps_of, unit.paths)
            retry_at = time.monotonic() + retry_s if is_unfinished else math.inf

    async def sync(self, *, only_if_closed: bool = False) -> None:
        """Run a round for a caller. An error is stored for `status`, and not raised."""
        try:
            await self._run_round(only_if_closed=only_if_closed)
        except Exception as error:
            log_failure(_WORK, error, database=str(self.path))
            self._runtime.storage.changed.notify()  # so that the background task tries again

    @asynccontextmanager
    async def storing(self) -> AsyncIterator[Progress]:
        """Run a round, then hold off the next while the caller stores content. Yield the function for its progress."""
        await self.sync()
        async with self.lock:
            try:
                yield self.unit.progress("storing")
            finally:
                self.unit.phase = ""

    async def _run_round(self, *, only_if_closed: bool) -> None:
        """Run a round, and store its error for `status`. Only an unexpected one is also raised."""
        unit = self.unit
        async with self.lock:
            error, wait = "", Wait.NONE
            try:
                if self.file not in await self._runtime.storage.read(whole_files.read_all):  # released or renamed
                    return
                unit.state = await self._runtime.storage.read(partial(state.load, file=self.file))
                for _ in range(_PASSES):
                    if not await self._run_pass(only_if_closed=only_if_closed):
                        break
            except _RenamedError:
                self._renamed.set()
                return
            except BusyError as failure:
                error, wait = str(failure), Wait.CLOSE if isinstance(failure, access.InUseError) else Wait.LOCK
            except (MeshError, OSError) as failure:
                error = reason_of(failure)
            except Exception as failure:
                self._forget()
                unit.state = await self._runtime.storage.read(partial(state.load, file=self.file))
                await unit.save(replace(unit.state, error=describe(failure), wait=Wait.NONE))
                raise
            finally:
                unit.phase = ""
            if error and not wait and error != unit.state.error:
                log_event(LOG, logging.WARNING, LogEvent.WORK_WAITS, work=f"syncing {self.path}", reason=error)
            try:
                holder = await self._holder(is_held=unit.state.is_open or wait is Wait.CLOSE)
                await unit.save(replace(unit.state, error=error, wait=wait, holder=holder))
            except MeshError:  # the store cannot be written either, so only try again
                unit.state = replace(unit.state, error=error or "the store cannot be written", wait=Wait.NONE)

    async def _holder(self, *, is_held: bool) -> str:
        """Name the program that has one of the files open, or return ""."""
        if not is_held:
            self._next_search_at = 0.0
            return ""
        if time.monotonic() < self._next_search_at:
            return self.unit.state.holder
        self._next_search_at = time.monotonic() + _HOLDER_S
        return await asyncio.to_thread(lambda: next(filter(None, map(holder_of, self.unit.paths)), ""))

    def _has_wal(self) -> bool:
        return any(Path(f"{each.resolve()}-wal").exists() for each in self.unit.paths)

    def _is_open(self, stamps: tuple[Stamp, ...]) -> bool:
        """Return whether a program has the file open. One without a sign of use is left alone. This blocks."""
        with suppress(MeshError, OSError):
            known = self.unit.state
            may_be_open = known.is_open or known.may_need_repair or stamps != known.stamps or self._has_wal()
            return may_be_open and is_open(self.unit.paths)
        return False

    async def _run_pass(self, *, only_if_closed: bool) -> bool:
        """Read the file if need be, and take the next step. Return whether the file must be read again."""
        unit = self.unit
        graph, is_writer = await self._read_table()
        stamps = await asyncio.to_thread(snapshots.stamps_of, unit.paths)
        await unit.save(replace(unit.state, is_open=await unit.in_thread(partial(self._is_open, stamps))))
        must_read = stamps != unit.state.stamps or (unit.state.may_need_repair and not unit.state.is_open)
        if must_read or await self._has_content_to_store(graph, is_writer=is_writer):
            if only_if_closed and unit.state.is_open:
                raise access.InUseError
            with ExitStack() as stack:
                folder = await asyncio.to_thread(stack.enter_context, scratch_folder(self._runtime.home.path))
                try:
                    copy = await self._read_files(graph, folder)
                    graph, is_writer = await self._read_table()
                    if await self._has_content_to_store(graph, is_writer=is_writer):
                        await self._publish(graph, copy)
                        graph, _ = await self._read_table()
                    if copy.repaired and unit.state.stamps and not unit.state.is_open:
                        await installer.install_repairs(unit, copy)
                finally:
                    await run_in_thread_shielded(stack.close)  # deleting a large copy takes a while
        if unit.state.stamps is None:
            return not only_if_closed
        while is_writer and len(graph.sides) > 1 and await self._absorb_unchanged_side():
            graph, _ = await self._read_table()
        step = state.next_step(unit.state, graph)
        if step is Step.INSTALL:
            try:
                await installer.install(unit, graph, unit.state.stamps)
            except ChangedError:
                await unit.save(replace(unit.state, stamps=None))
        elif step is Step.AWAIT_CONTENT:
            await self._request_content(graph)
        return unit.state.stamps is None

    async def _read_table(self) -> tuple[Graph, bool]:
        """Read and pin the versions, and relate the last reading to them. Also return whether it may add one."""
        unit = self.unit
        runtime, schema = self._runtime, self.file.schema
        context = runtime.storage.engine.context
        table, mixed = await runtime.storage.read(
            lambda tx: (version_table.read(tx, schema), status.mixed_modes(tx, context.membership, schema))
        )
        await self._check_name(table, has_rows_file=bool(mixed))
        if mixed or not table.is_usable:
            raise StoreError(mixed or table.problem)
        graph, base, is_writer = table.graph, unit.state.base, may_write(context)
        if is_writer and context.site not in table.devices.values():
            await runtime.transact(partial(writing.add_device, schema=schema), rows_of=())
        is_revoked = base is not None and retention.is_revoked(base, context.membership) and bool(graph.heads)
        if base is not None and context.keeps(base.site, Hlc(*base.hlc)):
            is_revoked = False  # this device wrote it after its retirement
        await unit.save(FileState(gives_way=True) if is_revoked else state.recognized(unit.state, graph))
        in_use = unit.state.base, unit.state.installation.version if unit.state.installation else None
        if graph.heads and (inputs := (graph.rows, graph.blobs, in_use)) != self._pinned_for:
            await runtime.storage.transact(lambda at, tx: retention.pin(tx, schema, in_use, at.membership, wall_ms()))
            await collect_blobs(runtime.storage, 0)
            self._pinned_for = inputs
        return graph, is_writer

    async def _check_name(self, table: VersionTable, *, has_rows_file: bool) -> None:
        """Move the unit to another name if its own is another application's. Raises _RenamedError if so."""
        runtime, file = self._runtime, self.file
        if file.joins_at is None:
            return
        known = state.recognized(self.unit.state, table.graph)
        choose = partial(name_check.choose, file=file, known=known, table=table, has_rows_file=has_rows_file)
        name = await runtime.storage.read(lambda tx: choose(tx, runtime.membership(tx)))
        if name != file.schema:
            await runtime.write(lambda engine: engine.register_table(writing.spec(name), linked=runtime.peers.linked))
            await runtime.transact(partial(name_check.move, file=file, name=name), rows_of=())
            raise _RenamedError

    async def _absorb_unchanged_side(self) -> bool:
        """End one side of a conflict, if it has the rows of the common ancestor. Return whether there was one."""
        schema, home, progress = self.file.schema, self._runtime.home.path, self.unit.progress("")
        found = await self.unit.read_in_thread(lambda tx: decisions.unchanged_side(tx, schema, home, progress))
        return found is not None and await decisions.absorb(self._runtime, schema, *found)

    async def _has_content_to_store(self, graph: Graph, *, is_writer: bool) -> bool:
        step = state.next_step(self.unit.state, graph)
        # Rows arrive in any order, so those that seem to be gone may be on their way.
        return is_writer and (step is Step.PUBLISH or (step is Step.STORE_AGAIN and await self._caught_up()))

    async def _read_files(self, graph: Graph, folder: Path) -> Copy:
        """Copy the files, and record what they hold."""
        unit = self.unit
        like, begun = state.model_for(unit.state, graph, len(unit.paths)), time.monotonic()
        known = state.known_digests(unit.state, graph)
        take = partial(snapshots.take_unit, unit.paths, folder, like, known, unit.progress("copying"))
        try:
            copy = await unit.in_thread(take)
        finally:  # a copy that was spoiled has cost as much
            written = await asyncio.to_thread(lambda: sum(map(file_size, folder.iterdir())))
            self._next_reading_at = begun + min(written / OPEN_BYTES_PER_S, _OPEN_INTERVAL_S)
        if isinstance(copy.reading, Defect) and unit.state.base is not None and not unit.state.is_suspect:
            await asyncio.sleep(QUIET_S)  # the application may be in the middle of writing a new file
            if copy.stamps != await asyncio.to_thread(snapshots.stamps_of, unit.paths):
                raise ChangedError
        read = replace(unit.state, digests=copy.digests, stamps=copy.stamps, identities=copy.identities)
        read = replace(read, formats=copy.formats, may_need_repair=bool(copy.repaired))
        read = replace(read, fingerprint=copy.fingerprint or Fingerprint())
        if copy.repaired and state.is_only_repaired(unit.state, copy.identities):
            read = replace(read, is_suspect=False)
        if read.installation:
            await installer.recover(unit, read, copy.reading)
        else:
            await unit.save(state.with_reading(read, copy.reading))
        return copy

    async def _publish(self, graph: Graph, copy: Copy) -> None:
        """Add the copy as a child of the base, or store the base again if the copy equals it."""
        unit = self.unit
        storage, base, content = self._runtime.storage, unit.state.base, copy.reading
        assert not isinstance(content, Defect)
        copies = list(copy.files.values())
        builds_on, blob = await writing.store(storage, graph, base, copies, content, unit.progress("storing"))
        written_ms = min(await asyncio.to_thread(snapshots.written_ms, unit.paths, or_moved=bool(base)), wall_ms())
        if base is not None and written_ms < base.record.time_ms:  # on Windows, a rename changes none of a file's times
            written_ms = wall_ms()
        loss = await asyncio.to_thread(status.loss_notice, graph, base, content, copy.files)

        def describe(context: Context) -> Record:
            if base is not None and base.digest == content.digest:
                return base.record
            parents, last = graph.parents_for(base), self._last_own
            extends = last is not None and any(each.name == last.name or each.descends_from(last) for each in parents)
            branch = last.record.branch if last is not None and extends else writing.new_id(context)
            name = snapshots.name_of(self.path)
            record = successor(parents, content, branch, max(written_ms, 0))
            return replace(record, file_name=name, fingerprint=copy.fingerprint)

        def add(context: Context, tx: Tx) -> FileState:
            record = replace(describe(context), builds_on=builds_on)
            published = state.at_version(unit.state, writing.add_version(context, tx, self.file.schema, record, blob))
            if base is None or base.digest != content.digest:  # the application here can use what it has written
                published = replace(published, own_formats=())
            state.save(tx, self.file, published)
            if loss:
                context.record_notice(tx, status.ROWS_REMOVED, None, loss)
            return published

        try:
            unit.state = await self._runtime.transact(add, rows_of=())
        finally:  # a branch is extended only from a version that is known to be its last
            is_new = unit.state.base is not base and (base is None or base.digest != content.digest)
            self._last_own = unit.state.base if is_new else None
        self.published += 1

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
