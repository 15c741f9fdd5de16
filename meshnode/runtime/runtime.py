"""The state that all services of a node share: its home, its storage and its peers."""

import asyncio
import os
from collections.abc import Awaitable, Callable, Collection
from contextlib import ExitStack
from functools import partial
from typing import TYPE_CHECKING

from meshnode.engine.members.membership import stored_membership
from meshnode.errors import BusyError, ClosedError, IdentityError, NotFoundError, UsageError
from meshnode.home.directory import Home
from meshnode.home.lock import unreachable_node, unreachable_text
from meshnode.model.membership import Membership
from meshnode.runtime.files import Files, NoFiles
from meshnode.runtime.peers import Offline, Peers
from meshnode.runtime.storage import CLOSED_MESSAGE, Storage
from meshnode.store.sqlite.database import Tx
from meshnode.util.supervisor import Supervisor
from meshnode.util.tasks import shielded

if TYPE_CHECKING:  # read-only commands do not load the engine
    from meshnode.engine.core.context import Context
    from meshnode.runtime.engine import Engine


POLL_S = 0.2  # polling interval for a database that another process may write
NOT_RUNNING = "the node is not running: start it with `meshnode up`"


class Runtime:
    """A node's shared state. A repair replaces `storage` and going offline replaces `peers`, so do not cache them."""

    def __init__(self, home: Home, storage: Storage | None = None, *, running: bool = False) -> None:
        self.home = home
        self.opened_storage = storage
        self.peers: Peers = Offline()
        self.files: Files = NoFiles()
        # Waits until merge rules have combined concurrent edits. `Services` replaces this no-op.
        self.finish_merges: Callable[[], Awaitable[None]] = partial(asyncio.sleep, 0)
        # Syncs the whole files for up to some seconds, and returns why one is not current. Their service replaces this.
        self.sync_whole_files: Callable[[float], Awaitable[dict[str, str]]] = lambda _seconds: asyncio.sleep(0, {})
        # Tells the members the states of this device's databases. `Services` replaces this no-op.
        self.publish_states: Callable[[], Awaitable[None]] = partial(asyncio.sleep, 0)
        self.running = running  # False when a command opens the home of a stopped node
        self.started_ms = 0
        self.poll_s = None if running else POLL_S
        self.loop: asyncio.AbstractEventLoop | None = None  # the only loop that may use a running node
        self.closing = asyncio.Event()
        self.cleanups = ExitStack()  # they run once the node has stopped
        self._process = os.getpid()

    @property
    def storage(self) -> Storage:
        """The database. Raises ClosedError before startup or after a fork, and UsageError on another event loop."""
        if self._process != os.getpid():
            raise ClosedError(
                f"this node belongs to process {self._process} and cannot be used in a fork: open the node after "
                "forking, in one process only"
            )
        if self.opened_storage is None:
            raise ClosedError("enter the node first: `async with Node.open(…) as node:`")
        if self.loop is not None and asyncio._get_running_loop() not in (None, self.loop):
            raise UsageError(
                "this node belongs to another event loop: call it from that loop, or use a BlockingNode, which "
                "any thread may call"
            )
        return self.opened_storage

    @property
    def supervisor(self) -> Supervisor:
        """Runs the background tasks, and notifies `storage.changed` when one fails or recovers."""
        return self.storage.supervisor

    @property
    def closed(self) -> bool:
        return self.closing.is_set()

    def check_open(self) -> None:
        """Raise the errors of `storage`, or ClosedError if the node is closed."""
        _ = self.storage
        if self.closed:
            raise ClosedError(CLOSED_MESSAGE)

    def check_running(self) -> None:
        """Raise the errors of `check_open`, or NotFoundError for a stopped node."""
        self.check_open()
        if not self.running:
            raise NotFoundError(self.not_running_reason())

    def not_running_reason(self) -> str:
        """Explain why this process has no running node: none runs, or it is out of reach in an application."""
        holder = unreachable_node(self.home.lock_path)
        return NOT_RUNNING if holder is None else unreachable_text(self.home.lock_path, holder)

    def membership(self, tx: Tx) -> Membership:
        """Return the current membership, which a running node keeps in memory."""
        if self.running:
            return self.storage.engine.context.membership
        return stored_membership(tx)

    def incarnation(self) -> bytes | None:
        """Return the random id that ties the home to its database (protocol §8.8), or None if it cannot be read."""
        try:
            return self.home.incarnation()
        except IdentityError:
            return None  # `meshnode up` reports the problem

    async def write[T](self, job: Callable[[Engine], T], *, rows_of: Collection[tuple[str, str]] | None = None) -> T:
        """Run a job that may sign events, and offer them to peers.

        Adopted files are captured first, so that the job follows earlier SQL writes, and show its events afterwards.
        A job that only writes rows, in one transaction, names their schemas and tables in `rows_of`. It may then share
        a group commit, and does not wait for files that lack those tables.
        """
        joinable = rows_of is not None
        flush = self.files.flush if rows_of is None else partial(self.files.flush_tables, rows_of)
        await flush()
        if self.peers.recovering:
            raise BusyError(
                "this device was restored from an older copy and is fetching its own history from another: try again "
                "in 30 seconds"
            )
        # If the job runs next, notify peers first, so that their frames are staged in the same transaction.
        is_next = joinable and self.storage.is_free
        pending = self.storage.engine.context.pending
        stale_edits = pending.stale_edits  # counts edits whose base was outdated, in columns with a merge rule
        written = self.storage.submit(job, joinable=joinable)
        if is_next:
            self.peers.log_grew()
        else:
            written.add_done_callback(self._on_written)
        result = await (written if is_next else shielded(written))  # a cancelled caller's write must still be sent
        await asyncio.sleep(0)  # let sessions take the staged frames before the caller continues
        if pending.stale_edits != stale_edits:  # the caller must not read its edit back without the one that it missed
            await self.finish_merges()
        await flush()
        return result

    def transact[T](
        self, job: Callable[[Context, Tx], T], *, rows_of: Collection[tuple[str, str]] | None = None
    ) -> Awaitable[T]:
        """Run a job like `write`, inside one transaction."""
        return self.write(lambda engine: engine.context.transact(partial(job, engine.context)), rows_of=rows_of)

    async def write_membership[T](self, job: Callable[[Engine], T]) -> T:
        """Run a job that signs membership records, and apply them to open connections."""
        result = await self.write(job)
        await self.peers.membership_changed()
        self.peers.log_grew()
        return result

    def _on_written[T](self, done: asyncio.Future[T]) -> None:
        if done.exception() is None:  # retrieving the exception also stops asyncio from logging it
            self.peers.log_grew()
