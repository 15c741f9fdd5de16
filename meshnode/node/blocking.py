"""`BlockingNode`: a node on its own thread, for GUI toolkits and plain scripts."""

import os
import sqlite3
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Self, Unpack

from meshnode.api.views.common import ChangeView, NoticeView, Values
from meshnode.api.views.conflicts import ConflictView
from meshnode.api.views.pairing import PairingState
from meshnode.api.views.replication import SyncStatus
from meshnode.errors import ClosedError
from meshnode.home.directory import Home
from meshnode.home.lock import LOCK_WAIT_S
from meshnode.node.blocking_table import BlockingTables
from meshnode.node.callbacks import Deliver, ErrorCallback, Subscription
from meshnode.node.database.blocking import BlockingDatabase
from meshnode.node.everyday import everyday_dir
from meshnode.node.node import Node
from meshnode.node.open_options import Settings
from meshnode.node.pairing import Pairing
from meshnode.node.threaded import BlockingIterator, blocking, blocking_stream
from meshnode.runtime.storage import Storage
from meshnode.util.loop_thread import LoopThread


class BlockingNode(BlockingTables[Node]):
    """A running node with a synchronous API: `with BlockingNode.open(folder) as node:`.

    Most applications need only `database` or `table` for rows, `pairing` for devices, `on_status` and `wait_synced` for
    the state of sync, and `conflicts`, `explain_conflicts` and `settle_conflicts`. `dir(node)` lists the everyday
    members, and `dir(BlockingNode)` lists all.

    It has every method of `Node`, and any thread or callback may call them. Streams are plain iterators, and the `on_*`
    methods deliver them to callbacks. Methods raise ClosedError after `close` and in a forked process, and UsageError
    if the call would deadlock.
    """

    def __dir__(self) -> list[str]:
        return everyday_dir(self, BlockingNode)

    @classmethod
    def open(
        cls,
        home: Home | str | os.PathLike[str] | None = None,
        *,
        app: str | None = None,
        database: str | os.PathLike[str] | None = None,
        invite: str = "",
        control: bool = False,
        patience_s: float = LOCK_WAIT_S,
        freeze: bool = True,
        deliver: Deliver | None = None,
        **settings: Unpack[Settings],
    ) -> Self:
        """Start a node with the arguments of `Node.open`, and return once it is running.

        `deliver` runs the callbacks: an executor, or a function that schedules a call, such as `CallQueue.put`. By
        default they run in order on a dedicated thread. A node that is still open is closed when the program exits,
        after its threads and exit handlers have finished.
        """
        node = Node.open(
            home,
            app=app,
            database=database,
            invite=invite,
            control=control,
            patience_s=patience_s,
            freeze=freeze,
            **settings,
        )
        return start_blocking(cls, node, deliver)

    @property
    def home(self) -> Home:
        """The directory that holds the node's keys and settings."""
        return self._node.home

    @property
    def storage(self) -> Storage:
        """The open database. Its coroutines must be called through `run`."""
        return self._node.storage

    def wait_closed(self) -> None:
        """Wait until the node is closed, or the main thread has ended."""
        with suppress(ClosedError):
            self._loop.wait_for_result(self._loop.begin(self._node.wait_closed), is_endless=True)

    def refuse_ended(self) -> None:
        """Raise ClosedError unless the node is open."""
        self._loop.check_open()

    def refuse_in_transaction(self) -> None:
        """Raise UsageError if the current thread is inside a transaction."""
        self._check_no_transaction()

    @contextmanager
    def collecting(self) -> Iterator[None]:
        """Reject direct writes by the current thread for the duration of a block, as `transaction` does."""
        self._check_no_transaction()
        self._threads_in_transaction.add(threading.get_ident())
        try:
            yield
        finally:
            self._threads_in_transaction.discard(threading.get_ident())

    def changes(self, *, since: int | None = None, table: str | None = None) -> BlockingIterator[ChangeView]:
        """Iterate over the changes after the sequence number `since`, or from now on, waiting for each."""
        since = self.beginning(since)
        return self.follow(lambda node: node.changes(since=since, table=table), endless=True)

    def on_changes(
        self,
        callback: Callable[[ChangeView], object],
        *,
        since: int | None = None,
        table: str | None = None,
        failed: ErrorCallback | None = None,
    ) -> Subscription[ChangeView]:
        """Call `callback` with each change, until cancelled or closed. `failed` receives any terminating error."""
        since = self.beginning(since)
        return self.subscribe(lambda node: node.changes(since=since, table=table), callback, failed)

    def database(
        self,
        file: str | os.PathLike[str],
        *,
        name: str | None = None,
        local: Iterable[str] = (),
        synced: Iterable[str] = (),
        merge: Mapping[str, str] | None = None,
        profile: str | os.PathLike[str] | None = None,
        setup: Callable[[sqlite3.Connection], object] | None = None,
        id_block: int | None = None,
    ) -> BlockingDatabase:
        """Create or adopt the application's own SQLite file, as `Node.database` does."""
        opened = self.run(
            lambda node: node.database(
                file,
                name=name,
                local=local,
                synced=synced,
                merge=merge,
                profile=profile,
                setup=setup,
                id_block=id_block,
            )
        )
        return BlockingDatabase(self, opened)

    def on_status(
        self, callback: Callable[[SyncStatus], object], *, failed: ErrorCallback | None = None
    ) -> Subscription[SyncStatus]:
        """Call `callback` with the state of sync, now and whenever it changes."""
        return self.subscribe(lambda node: node.follow_status(), callback, failed)

    def on_unsynced(
        self, callback: Callable[[list[Values]], object], table: str, *, failed: ErrorCallback | None = None
    ) -> Subscription[list[Values]]:
        """Call `callback` with the keys of a table's rows that no other device has, now and whenever they change."""
        return self.subscribe(lambda node: node.follow_unsynced(table), callback, failed)

    def pairing(self, callback: Callable[[PairingState], object]) -> Pairing:
        """Return an object that pairs this device with another, and calls `callback` with each state."""
        self.refuse_ended()
        return Pairing(self._node, self._node._runtime, self._deliver, callback)

    def on_notices(
        self, callback: Callable[[NoticeView], object], *, kind: str | None = None, failed: ErrorCallback | None = None
    ) -> Subscription[NoticeView]:
        """Call `callback` with each existing notice, then with each new or recurring one."""
        return self.subscribe(lambda node: node.follow_notices(kind=kind), callback, failed)

    def on_conflicts(
        self,
        callback: Callable[[ConflictView], object],
        *,
        since: int | None = None,
        failed: ErrorCallback | None = None,
    ) -> Subscription[ConflictView]:
        """Call `callback` whenever a conflict is recorded or updated."""
        return self.subscribe(lambda node: node.conflict_changes(since=since), callback, failed)

    # Generated by `python tests/node/generate_blocking.py`.
    acknowledge = blocking(Node.acknowledge)
    acknowledge_conflict = blocking(Node.acknowledge_conflict)
    activity = blocking(Node.activity)
    add_attachment = blocking(Node.add_attachment)
    add_table = blocking(Node.add_table)
    adopt = blocking(Node.adopt)
    adopt_file = blocking(Node.adopt_file)
    adopted_files = blocking(Node.adopted_files)
    alter_table = blocking(Node.alter_table)
    apply_config = blocking(Node.apply_config)
    backup = blocking(Node.backup)
    change_pages = blocking_stream(Node.change_pages)
    check = blocking(Node.check)
    classify = blocking(Node.classify)
    clock = blocking(Node.clock)
    compact = blocking(Node.compact)
    config = blocking(Node.config)
    conflict_changes = blocking_stream(Node.conflict_changes)
    conflicts = blocking(Node.conflicts)
    decide = blocking(Node.decide)
    digest = blocking(Node.digest)
    discover = blocking(Node.discover)
    doctor = blocking(Node.doctor)
    draft_profile = blocking(Node.draft_profile)
    events = blocking(Node.events)
    evict = blocking(Node.evict)
    explain = blocking(Node.explain)
    explain_conflicts = blocking(Node.explain_conflicts)
    explain_version = blocking(Node.explain_version)
    export_attachment = blocking_stream(Node.export_attachment)
    export_events = blocking_stream(Node.export_events)
    export_table = blocking_stream(Node.export_table)
    export_text = blocking_stream(Node.export_text)
    fetch_attachment = blocking_stream(Node.fetch_attachment)
    find_rows = blocking_stream(Node.find_rows)
    follow_notices = blocking_stream(Node.follow_notices)
    follow_query = blocking_stream(Node.follow_query)
    follow_status = blocking_stream(Node.follow_status)
    follow_unsynced = blocking_stream(Node.follow_unsynced)
    forget = blocking(Node.forget)
    forget_versions = blocking(Node.forget_versions)
    frontier = blocking(Node.frontier)
    get = blocking(Node.get)
    history = blocking(Node.history)
    import_attachment = blocking_stream(Node.import_attachment)
    import_events = blocking_stream(Node.import_events)
    import_rows = blocking(Node.import_rows)
    import_table = blocking_stream(Node.import_table)
    invite = blocking(Node.invite)
    invited = blocking(Node.invited)
    invites = blocking(Node.invites)
    join = blocking(Node.join)
    join_status = blocking(Node.join_status)
    leave = blocking(Node.leave)
    members = blocking(Node.members)
    metrics = blocking(Node.metrics)
    move_to_new_mesh = blocking(Node.move_to_new_mesh)
    nearby = blocking(Node.nearby)
    nearby_answer = blocking(Node.nearby_answer)
    nearby_close = blocking(Node.nearby_close)
    nearby_open = blocking(Node.nearby_open)
    notices = blocking(Node.notices)
    pair = blocking(Node.pair)
    pair_answer = blocking(Node.pair_answer)
    peers = blocking(Node.peers)
    policy = blocking(Node.policy)
    preview_retirement = blocking(Node.preview_retirement)
    preview_revert = blocking(Node.preview_revert)
    project = blocking_stream(Node.project)
    put = blocking(Node.put)
    read_attachment = blocking_stream(Node.read_attachment)
    rehydrate = blocking(Node.rehydrate)
    release_file = blocking(Node.release_file)
    reload = blocking(Node.reload)
    remove = blocking(Node.remove)
    remove_table = blocking(Node.remove_table)
    repair_clock = blocking(Node.repair_clock)
    request_sync = blocking(Node.request_sync)
    resolve_conflict = blocking(Node.resolve_conflict)
    resume = blocking(Node.resume)
    retire = blocking(Node.retire)
    revert = blocking(Node.revert)
    rows = blocking(Node.rows)
    run_query = blocking(Node.run_query)
    save_version = blocking(Node.save_version)
    set_config = blocking(Node.set_config)
    set_indexes = blocking(Node.set_indexes)
    set_online = blocking(Node.set_online)
    set_policy = blocking(Node.set_policy)
    set_role = blocking(Node.set_role)
    settle_conflicts = blocking(Node.settle_conflicts)
    show_table = blocking(Node.show_table)
    status = blocking(Node.status)
    sync_state = blocking(Node.sync_state)
    tables = blocking(Node.tables)
    unsynced = blocking(Node.unsynced)
    verify = blocking(Node.verify)
    versions = blocking(Node.versions)
    vouch = blocking(Node.vouch)
    wait = blocking(Node.wait)
    wait_synced = blocking(Node.wait_synced)
    watch_settings = blocking(Node.watch_settings)
    withdraw_invite = blocking(Node.withdraw_invite)
    write_rows = blocking(Node.write_rows)
    write_schema = blocking(Node.write_schema)
    # End of generated methods.


def start_blocking[B: BlockingNode](kind: type[B], node: Node, deliver: Deliver | None) -> B:
    """Start a node on a new thread, which closes it on exit, and return its blocking interface."""
    loop = LoopThread("meshnode-node")
    loop.on_close = node.close
    try:
        loop.call(node.__aenter__)
    except BaseException:
        loop.close()
        raise
    return kind(node, loop, deliver)
