"""Filter outgoing events by the peer's scope and admission, and by this node's policy (protocol §8.7, §8.14)."""

from collections.abc import Callable
from functools import cached_property, partial
from typing import TYPE_CHECKING, Final

import msgspec

from meshnode.engine.members.membership import stored_membership
from meshnode.model.hlc import ZERO, Hlc
from meshnode.model.membership import Member, Membership
from meshnode.model.policy import DAY_MS, NEVER, Policy, TableClass
from meshnode.model.scope import Scope
from meshnode.store.blobs import references
from meshnode.store.delivery import peers, policies
from meshnode.store.log import event_log
from meshnode.store.sqlite.database import Tx, fetch_cached
from meshnode.store.sqlite.u64 import from_sql, to_sql
from meshnode.store.tables.earlier_deletes import EarlierDeletes
from meshnode.wire.frames import NO_HISTORY, Hello

if TYPE_CHECKING:  # read-only commands must not load the engine
    from meshnode.engine.core.context import Context

_FOR_EVER: Final = 0


class PeerFilter(msgspec.Struct, frozen=True):
    """What a peer wants on one connection. The local policy is read afresh each time frames are sent."""

    scope: Scope = msgspec.field(default_factory=Scope)
    history: bool = True  # whether it wants the history in a catch-up
    sites: tuple[bytes, ...] = ()  # the peer, or every device that can read a bundle

    @classmethod
    def of(cls, hello: Hello, scope: Scope) -> PeerFilter:
        return cls(scope, NO_HISTORY not in hello.features, (hello.site,))

    @classmethod
    def stored(cls, tx: Tx, peer: bytes) -> PeerFilter:
        """Build the filter from the scope that a peer last stated."""
        return cls(peers.scope_of(tx, peer), sites=(peer,))


class TableFilter:
    """A peer's filter combined with the policy, for one transaction."""

    def __init__(
        self,
        tx: Tx,
        offered: PeerFilter,
        policy: Policy,
        generation: int,
        now_ms: int,
        membership: Callable[[], Membership],
    ) -> None:
        self._generation = generation
        self._membership = membership
        self._tx = tx
        self._offered = offered
        self._policy = policy
        self._now_ms = now_ms
        self._budget_ms = policy.replay_budget_days * DAY_MS
        self._oldest: dict[int, int] = {}  # results of `_oldest_of`, by table number
        self._expires_ms = _FOR_EVER

    @classmethod
    def now(cls, context: Context, tx: Tx, offered: PeerFilter) -> TableFilter:
        """Build the filter from the writer's cached policy."""
        return cls(
            tx, offered, context.policy, context.policy_generation, context.env.wall_ms(), lambda: context.membership
        )

    @classmethod
    def read(cls, tx: Tx, offered: PeerFilter, now_ms: int) -> TableFilter:
        """Build the filter from the stored policy."""
        return cls(tx, offered, policies.read(tx), policies.generation(tx), now_ms, partial(stored_membership, tx))

    @cached_property
    def text(self) -> str:
        """Identifies the filter in staged frames and cached batches."""
        text = f"{self._generation}{list(self._offered.scope.patterns)!r}"
        return text if self._reader_admitted_at == ZERO else f"{text}{list(self._reader_admitted_at)}"

    @cached_property
    def earlier_deletes(self) -> EarlierDeletes:
        """The deletes whose values the peer does not get. There are none unless it is a reader."""
        return EarlierDeletes(self._tx, self._reader_admitted_at)

    def allows_event(self, table_no: int, physical: int | bytes, position: int) -> bool:
        """Return whether the event at a log position may be sent."""
        if not self(table_no, physical):
            return False
        if from_sql(physical) > self._reader_admitted_at.physical:  # saves reading it
            return True
        event = event_log.read_row(self._tx, position)
        return event is not None and not self.earlier_deletes.erases(table_no, event)

    def allows_content(self, table_no: int, hlc: Hlc, position: int) -> bool:
        """Return whether a blob may be sent for the sake of one event that refers to it."""
        is_earlier = any(hlc <= each.admitted_at for each in self._recipients)
        if is_earlier and references.is_version_table(self._tx, table_no):
            return False  # it may hold what the application has erased since
        return self.allows_event(table_no, to_sql(hlc.physical), position)

    @cached_property
    def _recipients(self) -> list[Member]:
        members = self._membership().by_site
        return [members[site] for site in self._offered.sites if site in members]

    @cached_property
    def _reader_admitted_at(self) -> Hlc:
        return max((each.admitted_at for each in self._recipients if each.is_invited_reader), default=ZERO)

    def __call__(self, table_no: int, physical: int | bytes) -> bool:
        """Return whether scope and policy allow an event, given its table and its physical time as stored in SQLite.

        An accepted event may bring forward the expiry of the frame that is being built.
        """
        oldest = self._oldest.get(table_no)
        if oldest is None:
            oldest = self._oldest[table_no] = self._oldest_of(table_no)
        if not oldest:  # the table's whole history replicates
            return True
        written = from_sql(physical)
        if written < oldest:
            return False
        # A frame may only be resent until its oldest event leaves the replay budget.
        expires = written + self._budget_ms
        self._expires_ms = min(self._expires_ms, expires) if self._expires_ms else expires
        return True

    @property
    def expires(self) -> bool:
        """Whether any event allowed since the last `take_expiry` is subject to the replay budget."""
        return self._expires_ms != _FOR_EVER

    def take_expiry(self) -> int:
        """Return the earliest expiry of the events allowed since the last call, or 0 if none expires."""
        expires, self._expires_ms = self._expires_ms, _FOR_EVER
        return expires

    def _oldest_of(self, table_no: int) -> int:
        """Return the time of the oldest event of a table that may be sent: 0 for all, or NEVER for none."""
        rows = fetch_cached(self._tx, "SELECT schema, name, class FROM meshnode_tables WHERE no = ?", (table_no,))
        if not rows or not self._offered.scope.contains(*rows[0][:2]):
            return NEVER
        return self._policy.oldest_ms(TableClass(rows[0][2]), self._now_ms)
