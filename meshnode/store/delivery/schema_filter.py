"""Decide which schema records a peer may receive, and resend them when that changes (protocol §21)."""

from collections.abc import Callable, Container
from typing import Final

from meshnode.model.policy import Policy, TableClass
from meshnode.model.schema_records import PAUSES_TABLE, STATES_TABLE
from meshnode.model.tokens import plain_name
from meshnode.store.delivery import resend_queue
from meshnode.store.delivery.outbound_stream import Stream
from meshnode.store.log import schema_records
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Queryable, Tx

_FILTER: Final = "schema_filter_{}_{}"  # meta key, per stream: the filter under which its schema records were sent


def replicates(tx: Queryable, policy: Policy, schema: str, table: str, *, raw: bool) -> bool:
    """Return whether the policy replicates a table, both with its class here and with that at the record's signer.

    `raw` says that the signer's class is `raw`, not `shared`. A table that was removed here keeps its former class.
    """
    found = tx.execute(
        "SELECT coalesce(removed_class, class) FROM meshnode_tables WHERE schema = ? AND name IN (?, ?)",
        (schema, table, plain_name(table)),
    )
    classes = [TableClass(name) for (name,) in found.fetchall()]
    return all(policy.days(each) for each in (*classes, TableClass.RAW if raw else TableClass.SHARED))


class SchemaFilter:
    """Allows the version changes of `signers`, and their definitions of the tables that may be sent to the peer."""

    def __init__(
        self, tx: Queryable, policy: Policy, in_scope: Callable[[str, str], bool], signers: Container[bytes]
    ) -> None:
        self._tx = tx
        self._policy = policy
        self._in_scope = in_scope
        self._signers = signers

    def __call__(self, signer: bytes, schema: str | None, table: str | None, raw: int) -> bool:
        """Return whether the peer may receive a record. One without a table is not limited by scope or policy."""
        if signer not in self._signers:
            return False
        # A signer's pauses and database states are stored under pseudo tables, but concern every member.
        if schema is None or table is None or (schema, table) in (PAUSES_TABLE, STATES_TABLE):
            return True
        return self._in_scope(schema, table) and replicates(self._tx, self._policy, schema, table, raw=bool(raw))

    def positions(self) -> list[int]:
        return [row[0] for row in schema_records.subjects(self._tx) if self(*row[1:])]


def resend_if_changed(tx: Tx, stream: Stream, allowed: SchemaFilter, text: str, cursor: int) -> None:
    """Queue the allowed schema records up to `cursor` if the filter has changed, since it may have skipped some.

    `text` identifies the current filter, and is stored for the next comparison.
    """
    name = _FILTER.format(*stream.key)
    if meta.read(tx, name) != text:
        meta.write(tx, name, text)
        passed = [position for position in allowed.positions() if position <= cursor]
        resend_queue.add(tx, stream, resend_queue.RECORD, passed, waiting=False)
