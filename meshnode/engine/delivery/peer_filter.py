"""Filter outgoing events by the peer's scope and this node's policy (protocol §8.7)."""

from typing import TYPE_CHECKING, Final

import msgspec

from meshnode.model.policy import DAY_MS, NEVER, Policy, TableClass
from meshnode.model.scope import Scope
from meshnode.store.delivery import policies
from meshnode.store.sqlite.database import Tx, fetch_cached
from meshnode.store.sqlite.u64 import from_sql
from meshnode.wire.frames import NO_HISTORY, Hello

if TYPE_CHECKING:  # read-only commands must not load the engine
    from meshnode.engine.core.context import Context

_FOR_EVER: Final = 0


class PeerFilter(msgspec.Struct, frozen=True):
    """What a peer wants on one connection. The local policy is read afresh each time frames are sent."""

    scope: Scope = msgspec.field(default_factory=Scope)
    history: bool = True  # whether it wants the history in a catch-up

    @classmethod
    def of(cls, hello: Hello, scope: Scope) -> PeerFilter:
        return cls(scope, NO_HISTORY not in hello.features)


class TableFilter:
    """A peer's filter combined with the policy, for one transaction. `text` identifies it in staged frames."""

    __slots__ = ("_budget_ms", "_expires_ms", "_now_ms", "_offered", "_oldest", "_policy", "_tx", "text")

    def __init__(self, tx: Tx, offered: PeerFilter, policy: Policy, generation: int, now_ms: int) -> None:
        self.text = f"{generation}{list(offered.scope.patterns)!r}"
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
        return cls(tx, offered, context.policy, context.policy_generation, context.env.wall_ms())

    @classmethod
    def read(cls, tx: Tx, offered: PeerFilter, now_ms: int) -> TableFilter:
        """Build the filter from the stored policy."""
        return cls(tx, offered, policies.read(tx), policies.generation(tx), now_ms)

    def __call__(self, table_no: int, physical: int | bytes) -> bool:
        """Return whether an event may be sent, given its table and its physical time as stored in SQLite.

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
