"""Apply a change to the replication policy or a table's class, in one transaction (protocol §8.7).

Narrowing discards staged frames. Widening durably requests the newly accepted tables from peers, and resends the newly
shared tables on streams that skipped them.
"""

from collections.abc import Collection, Sequence
from typing import Final

import msgspec

from meshnode.engine.core.context import Context
from meshnode.engine.core.missed_events import cancel_table_request, request_tables_again, resend_table
from meshnode.engine.delivery.outbox import reopen
from meshnode.engine.members.history_cuts import announce_cut
from meshnode.errors import CorruptStateError, NotFoundError
from meshnode.model.policy import Policy, TableClass
from meshnode.model.scope import added_patterns
from meshnode.store.delivery import outbound_stream, policies
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry

NO_PEERS: Final[frozenset[bytes]] = frozenset()


class PolicyChange(msgspec.Struct, frozen=True):
    """The effects of a policy change on open connections."""

    narrowed: bool = False  # staged frames may no longer be allowed
    widened: bool = False  # skipped events are now being resent or requested
    scope: bool = False  # the scope changed, which needs a new hello and so a reconnect (protocol §8)

    @property
    def any(self) -> bool:
        """Whether the sessions must be notified."""
        return self.narrowed or self.widened or self.scope


def apply_policy(context: Context, policy: Policy, *, linked: Collection[bytes] = NO_PEERS) -> PolicyChange:
    """Store and apply a policy. `linked` lists the connected peers, whose sessions restage their own frames."""
    with context.transaction() as tx:
        before = context.policy
        if policy == before:
            return PolicyChange()
        policies.write(tx, policy)
        context.policy = policy
        known = context.tables.known(tx)
        spans = [(each, before.days(each.table_class), policy.days(each.table_class)) for each in known]
        return _take_effect(context, tx, spans, added_patterns(before.scope, policy.scope), linked, before)


def classify(
    context: Context, schema: str, name: str, table_class: TableClass, *, linked: Collection[bytes] = NO_PEERS
) -> PolicyChange:
    """Make a table shared, raw or private. Raises NotFoundError if it is unknown. `linked` lists connected peers."""
    with context.transaction() as tx:
        entry = context.tables.named(tx, schema, name)
        if entry.no is None:
            raise NotFoundError(f"unknown table {entry.text!r}: add it first")
        return set_class(context, tx, entry, table_class, linked=linked)


def set_class(
    context: Context, tx: Tx, entry: TableEntry, table_class: TableClass, *, linked: Collection[bytes] = NO_PEERS
) -> PolicyChange:
    """Make a table shared, raw or private within the caller's transaction. `linked` lists the connected peers."""
    before = entry.table_class
    if table_class is before:
        return PolicyChange()
    context.tables.set_class(tx, entry, table_class)
    spans = [(entry, context.policy.days(before), context.policy.days(table_class))]
    return _take_effect(context, tx, spans, [], linked, context.policy)


def _take_effect(
    context: Context,
    tx: Tx,
    spans: Sequence[tuple[TableEntry, float, float]],
    scope_gains: list[tuple[str, str]],
    linked: Collection[bytes],
    before: Policy,
) -> PolicyChange:
    """Apply a change. `spans` gives the days of history that each table replicates, before and after.

    `scope_gains` has the (schema, table) patterns that the scope newly accepts, and `linked` the connected peers.
    """
    # The new number shows that frames and bundles which were prepared under the old policy are outdated.
    context.policy_generation = policies.bump_generation(tx)
    narrower = [entry for entry, old, new in spans if new < old]
    wider = [entry for entry, old, new in spans if new > old]
    for entry in narrower:
        if not context.policy.days(entry.table_class):  # the table no longer replicates at all
            cancel_table_request(tx, entry.schema, entry.name)  # a request would reveal the table's name
    if narrower:
        _discard_staged(context, tx, linked)
    resent = [entry for entry in wider if resend_table(context, tx, entry.schema, entry.name)]
    for entry in resent:  # the resend omits superseded events; say so now, before new events can overtake it
        if entry.no is not None:
            announce_cut(context, tx, entry)
    accepts = context.policy.takes
    to_request = [(each.schema, each.name) for each in wider if accepts(each.schema, each.name, each.table_class)]
    classes = policies.classes(tx)
    to_request += [pair for pair in scope_gains if context.policy.days(classes.get(pair, TableClass.SHARED))]
    peers_asked = request_tables_again(context, tx, list(dict.fromkeys(to_request)), covering=True)
    return PolicyChange(
        narrowed=bool(narrower),
        widened=bool(resent) or peers_asked > 0,
        scope=before.scope.patterns != context.policy.scope.patterns,
    )


def _discard_staged(context: Context, tx: Tx, linked: Collection[bytes]) -> None:
    """Discard the frames staged for disconnected peers, so that they are restaged under the new policy."""
    for stream in outbound_stream.streams(tx, "meshnode_staged"):
        if stream.peer not in linked:
            try:
                reopen(context, tx, stream)
            except CorruptStateError:
                continue  # the stream is stalled; once it is readable, the filter check discards its frames
