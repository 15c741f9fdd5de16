"""The transactions and shared state of the jobs on the writer thread.

The state mirrors the database. It is reloaded after a failed transaction, so that memory never gets ahead of the disk
(protocol §8).

In a *group commit*, queued jobs join the transaction that is about to commit, so that one fsync serves them all. A
write thus becomes durable together with the frames that carry it to each peer. No job completes before the commit
(protocol §8.3 to §8.5). If anything fails after a second job has joined, the transaction rolls back and each job reruns
alone. A joinable job must therefore be a single transaction with no other side effects.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any, cast

import msgspec

from meshnode.engine.core.environment import Environment
from meshnode.engine.core.writer_state import (
    Cache,
    Counters,
    LoadMembership,
    MembershipState,
    NewestClocks,
    Outcomes,
    PendingWork,
    SchemaState,
    Snapshot,
)
from meshnode.model.hlc import U64_MAX, Hlc, tick
from meshnode.model.membership import Membership
from meshnode.model.site import SiteKey
from meshnode.store.blobs import references, waiting_rows
from meshnode.store.delivery import policies
from meshnode.store.log import event_log, gaps, history_gaps, notices
from meshnode.store.log.notices import NoticeBuffer, StoredNotice
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Database, Tx
from meshnode.store.sqlite.id_maps import SiteNumbers, TableEntry, TableNumbers
from meshnode.store.sqlite.writer import Job
from meshnode.store.tables import pending_rows
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.store.tables.eligibility import open_replicated_table
from meshnode.store.tables.manifest import Manifest, ManifestKeeper
from meshnode.store.tables.table_writer import TransactionLostError


class Hooks(msgspec.Struct, frozen=True):
    """The steps that higher layers add to transactions. The defaults add none, as a salvage requires."""

    on_schema_change: Callable[[Context, Tx], None] = lambda _context, _tx: None
    keep_manifest: bool = False


class Context:
    """The writer's view of the node. Other threads may read `snapshot` and `last_change`."""

    def __init__(
        self,
        db: Database,
        env: Environment,
        key: SiteKey | None,
        load_membership: LoadMembership,
        hooks: Hooks | None = None,
    ) -> None:
        self.db = db
        self.env = env
        self.key = key
        self.counters = Counters()
        self.newest = NewestClocks()
        self.schema = SchemaState()
        self.pending = PendingWork()
        self.outcomes = Outcomes()
        self.on_definitions: Callable[[Context, Tx], None] = lambda _context, _tx: None  # see `tables.definitions`
        self.commits = 0  # transactions committed since the store was opened
        self.schema_records_added = 0  # from peers; adopted files watch it
        self.blob_changes = 0  # transactions that changed the blobs to download or to serve
        self.file_changes = 0  # transactions that may have given an adopted file something new to show
        self.status_changes = 0  # transactions that may have changed the status other than through rows
        self.last_change = 0  # the last committed sequence number of the change feed
        self.user_writes: dict[int, Hlc] = {}  # by table, the clock after the last write or decision through the API
        self._members = MembershipState(load_membership)
        self._caches: dict[type[Cache], Cache] = {}
        self._hooks = hooks or Hooks()
        self._manifest: ManifestKeeper | None = None
        self._join: Callable[[], None] | None = None  # runs the queued jobs that may share the next commit
        self._joined: Tx | None = None  # the host transaction, while joined jobs run
        self._stale = True  # the mirrored state must be loaded again
        self._restartable = False  # inside `transact`, which can retry the job
        with self.transaction():  # loads the state
            pass
        self.opened_at = tick(self.clock, env.wall_ms())  # above every event that an earlier process has signed
        if self._hooks.keep_manifest and key is not None and env.manifests is not None:
            empty = Manifest(mesh_id=self.mesh_id, founder=self.founder)
            self._manifest = ManifestKeeper(db, env.sqlite, key, env.manifests, empty, self.clock.physical)

    # --- Transactions

    @contextmanager
    def transaction(self) -> Iterator[Tx]:
        """Run one durable transaction. Raises StoreError if the database fails."""
        if self._joined is not None:  # a group commit: share the open transaction of another job
            yield self._joined
            return
        try:
            with self.db.transaction() as tx:
                self._begin(tx)
                yield tx
                self._run_joined(tx)
                stored_notices = self._save(tx)
            self.commits += 1
            self.file_changes += tx.files_touched
            self.status_changes += tx.status_touched or tx.manifest_touched
            if tx.blobs_touched:
                self.blob_changes += 1
                self.pending.waiting_rows = True  # rows that waited for a blob may be ready
            self.last_change = self.counters.next_change - 1
            self._members.commit()
            self.schema.commit()
            self.outcomes.commit(stored_notices)
        except BaseException:
            self._stale = True
            self.outcomes.uncommitted_verdicts.clear()
            self._members.rollback()
            raise
        if self._manifest is not None:
            self._manifest.committed(tx, self.clock.physical, self.schema.version)

    def transact[T](self, work: Callable[[Tx], T]) -> T:
        """Run `work` in a transaction, retrying if an application trigger aborts it with RAISE(ROLLBACK).

        The retry withholds the offending row. Code that commits events must use this instead of `transaction`.
        """
        if self._joined is not None:  # a group commit: share the open transaction of another job
            return work(self._joined)
        self._restartable = True
        try:
            while True:
                try:
                    with self.transaction() as tx:
                        return work(tx)
                except TransactionLostError as lost:
                    self.pending.bar(lost)  # the retry skips that row, or its table after too many rollbacks
        finally:
            self._restartable = False
            if not self.pending.is_rewriting:  # a rewrite restarts after a rollback, and would hit the same row again
                self.pending.barred.clear()

    def run_sharing_commit[T](self, first: Callable[[], T], join: Callable[[], None]) -> T:
        """Call `first`, and if it is safe call `join` inside its transaction, so that both share one fsync."""
        self._join = join
        try:
            return first()
        finally:
            self._join = None

    def _run_joined(self, tx: Tx) -> None:
        """Run the queued jobs of a group commit inside this transaction, just before it commits."""
        join, self._join = self._join, None
        if join is None or self.schema.changed or self.pending.barred:
            return  # a joined job must see the same state as it would in its own transaction
        self._joined = tx
        try:
            join()
        finally:
            self._joined = None

    def _begin(self, tx: Tx) -> None:
        """Prepare a transaction: reload the state after a failure, and handle a change to the SQLite schema."""
        if self._stale:
            self._load(tx)
        tx.adopted = self.adopted  # writes to these tables must be queued for their adopted files
        self.schema.check(tx)
        if self.schema.changed and self._restartable:  # the handler writes rows, so it needs a job that can be retried
            self.schema.changed = False
            self._hooks.on_schema_change(self, tx)

    def _load(self, tx: Tx) -> None:
        """Read the mirrored state from the database, and drop all that was derived from it."""
        for cache in self._caches.values():
            cache.discard(tx)
        self._caches.clear()
        self.mesh_id = meta.read_bytes(tx, meta.MESH_ID)
        self.founder = meta.read_bytes(tx, meta.FOUNDER)
        self.site = meta.read_bytes(tx, meta.SITE)
        self.incarnation: bytes = meta.read(tx, meta.INCARNATION) or b""
        self.sites = SiteNumbers()
        self.tables = TableNumbers()
        self.notices = NoticeBuffer()
        self.newest.clear()
        self.schema.reset()
        self.pending.jobs.clear()
        self.adopted = pending_rows.adopted_tables(tx)
        self.pending.purge = bool(gaps.pending_purges(tx))
        # Waiting rows may be ready, and so may those withheld for lack of a large value.
        self.pending.waiting_rows = self.pending.waiting_rows or references.exist(tx) or waiting_rows.exist(tx)
        self.counters.load_sequences(tx)
        self.policy = policies.read(tx)
        self.policy_generation = policies.generation(tx)
        self.counters.load_clock(tx)
        if self._members.dirty:  # not loaded yet, or changed by the failed transaction
            self.set_membership(self._members.load(tx, self.founder))
        self._stale = False

    def _save(self, tx: Tx) -> list[StoredNotice]:
        """Write the buffered notices and counters just before the commit, and return the notices."""
        now_ms = self.env.wall_ms()
        stored_notices = self.notices.flush(tx, now_ms)
        self.counters.save(tx, now_ms, lambda limit: self.newest_known(tx, limit))
        if tx.log_touched:
            for cache in self._caches.values():
                cache.log_changed()
        return stored_notices

    def cache[C: Cache](self, kind: type[C]) -> C:
        """Return the cache of this type, which is created on first use and dropped after a rollback."""
        if kind not in self._caches:
            self._caches[kind] = kind()
        return cast("C", self._caches[kind])

    def record_notice(self, tx: Tx, kind: str, site: bytes | None, sample: str, *, table: str = "") -> None:
        """Record a notice, to be stored with this transaction (protocol §6)."""
        self.notices.add(kind, site or b"", table, sample)

    # --- Membership

    @property
    def snapshot(self) -> Snapshot:
        assert self._members.current is not None
        return self._members.current

    @property
    def membership(self) -> Membership:
        return self.snapshot.membership

    @property
    def generation(self) -> int:
        """A number that increases with every membership change."""
        return self.snapshot.generation

    def keeps(self, site: bytes, hlc: Hlc) -> bool:
        """Return whether an event counts here: the mesh accepts it, or this device wrote it after it was removed."""
        membership = self.membership
        return membership.judge(site, hlc) is None or (site == self.site and membership.is_kept_by_author(site, hlc))

    def set_membership(self, membership: Membership) -> None:
        """Replace the membership. Events verified under an older generation are verified again at commit."""
        self._members.set(self.mesh_id, membership)
        self.pending.waiting_rows |= self.pending.has_waiting_rows  # they may wait for a member that is now retired

    # --- Tables

    def destination(self, tx: Tx, entry: TableEntry) -> ReplicatedTable | None:
        """Return a registered table's definition, or None if the table is missing or cannot be replicated.

        The first lookup also records or ends the table's `table-unusable` notice.
        """
        if entry.no is None or not entry.registered:
            return None
        if entry.no not in self.schema.definitions:
            opened = open_replicated_table(tx, entry)
            if isinstance(opened, str):  # the reason why it is unusable
                self.record_notice(tx, "table-unusable", None, opened, table=entry.text)
                self.schema.definitions[entry.no] = None
            else:
                notices.end(tx, "table-unusable", table=entry.text)
                self.schema.definitions[entry.no] = opened
        return self.schema.definitions[entry.no]

    # --- Log position and clock

    @property
    def next_position(self) -> int:
        return self.counters.next_position

    @property
    def clock(self) -> Hlc:
        return self.counters.clock

    @clock.setter
    def clock(self, hlc: Hlc) -> None:
        self.counters.clock = hlc

    def newest_known(self, tx: Tx, limit: Hlc) -> Hlc:
        """Return the highest clock up to `limit` of any event, or of a record that admits a member or sets its role."""
        issued = (hlc for each in self.membership.by_site.values() for hlc in (each.vouched_at, *each.role_starts))
        return max([event_log.newest_of_all(tx, up_to=limit), *(hlc for hlc in issued if hlc <= limit)])

    def next_hlc(self, now_ms: int) -> Hlc:
        """Return the HLC that the next local event would get.

        It avoids readings that may have been used before a restore (`stride`), and cancelled ones (*voids*).
        """
        return self.membership.skip_voids(self.site, self.counters.stride.tick(self.clock, now_ms))

    def tick(self, now_ms: int) -> Hlc:
        self.clock = self.next_hlc(now_ms)
        return self.clock

    def ticks(self, now_ms: int, count: int) -> list[Hlc]:
        """Return the readings of `count` calls of `tick`. Usually they only count up from the first."""
        physical, first = self.next_hlc(now_ms)  # a void that spares this counter spares the higher ones
        if not count or self.counters.stride.step or first + count > U64_MAX:
            return [self.tick(now_ms) for _ in range(count)]
        self.clock = Hlc(physical, first + count - 1)
        return [Hlc(physical, logical) for logical in range(first, first + count)]


class _SumsCache(Cache):
    def __init__(self) -> None:
        self.sums = history_gaps.LogSums()

    def log_changed(self) -> None:
        self.sums = history_gaps.LogSums()


def log_sums(context: Context, tx: Tx) -> history_gaps.LogSums:
    """Return the writer's cached checksums of the log, or new ones if this transaction has invalidated them."""
    return history_gaps.LogSums() if tx.log_touched else context.cache(_SumsCache).sums


class _JoinedJobError(Exception):
    """Wraps a joined job's error, so that the host job cannot mistake it for its own."""


def commit_group(context: Context, first: Job, waiting: Iterable[Job]) -> None:
    """Run `first` and any jobs taken from `waiting`, and complete their futures."""
    joined: list[Job] = []
    results: list[Any] = []

    def join() -> None:
        for job in waiting:
            joined.append(job)
            try:
                results.append(job.work())
            except Exception as error:
                raise _JoinedJobError from error

    commits_before = context.commits
    # `join` runs inside the first job's transaction, if that is safe. `attempt` returns a callback that completes the
    # job's future, which must wait until the commit is known to have succeeded.
    complete_first = context.run_sharing_commit(first.attempt, join)
    if joined and context.commits == commits_before:  # the shared transaction was rolled back
        for job in (first, *joined):
            job.run()
        return
    complete_first()
    for job, result in zip(joined, results, strict=True):
        job.future.set_result(result)
