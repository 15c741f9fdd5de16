"""Store the replication policy in effect and its generation number (protocol §8.7).

Streams were filtered by the stored policy, so comparing it with a new one shows what was widened or narrowed.
"""

from typing import Any, Final

from meshnode.codec import cbor
from meshnode.errors import REPAIR_ADVICE, CodecError, CorruptStateError, ProtocolError
from meshnode.model.policy import Policy, TableClass
from meshnode.model.scope import Scope
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Queryable, Tx

_POLICY: Final = "policy"


def read(tx: Queryable) -> Policy:
    row = tx.execute("SELECT value FROM meshnode_meta WHERE name = ?", (_POLICY,)).fetchone()
    if row is None:
        return Policy()
    try:
        kept: Any = cbor.decode_untrusted(row[0])
        scope, replicate, days = kept
        return Policy(Scope(tuple(scope)), bool(replicate), int(days))
    except (CodecError, ProtocolError, TypeError, ValueError) as error:
        raise CorruptStateError(
            f"the policy in the database cannot be read, so no changes are sent or applied: {REPAIR_ADVICE}"
        ) from error


def generation(tx: Tx) -> int:
    """Return the generation, which increases whenever the policy or a table's class changes."""
    return meta.read_counter(tx, meta.POLICY_GENERATION)


def write(tx: Tx, policy: Policy) -> None:
    value = [list(policy.scope.patterns), policy.replicate_raw_ingress, policy.replay_budget_days]
    meta.write(tx, _POLICY, cbor.encode(value))


def bump_generation(tx: Tx) -> int:
    number = generation(tx) + 1
    meta.write(tx, meta.POLICY_GENERATION, number)
    return number


def classes(tx: Queryable) -> dict[tuple[str, str], TableClass]:
    """Return the class of every raw or private table."""
    found = tx.execute("SELECT schema, name, class FROM meshnode_tables WHERE class <> 'shared'")
    return {(schema, name): TableClass(table_class) for schema, name, table_class in found}
