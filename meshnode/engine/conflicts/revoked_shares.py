"""Name the rows whose merged values may still hold a revoked edit (protocol §27.6).

A purge removes a revoked edit, but not its *share* in the valid writes that built on it. The retiring device takes that
out with an inverse (`engine/members/corrections.py`). Until one arrives, a notice lists the row. None comes if the edit
cannot be taken out, or if that device lacked the valid write.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, Final

from meshnode.codec import cbor
from meshnode.engine.core.context import Context
from meshnode.merge.rows import RowState
from meshnode.model.ancestry import NOTHING, Claim
from meshnode.model.event import Event
from meshnode.model.formatting import key_text, pluralize
from meshnode.model.hlc import Rank
from meshnode.store.log import notices
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import queries, row_states
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.store.tables.row_heads import HeadReader

KIND: Final = "revoked-edit-merged"
_LISTED: Final = "revoked_shares_{}"  # meta key, per table number

type Share = tuple[bytes, str, bytes]
"""A row's key, a column, and the clock of a revoked write."""


def check_events(
    context: Context,
    tx: Tx,
    table: ReplicatedTable,
    reader: HeadReader,
    events: Mapping[bytes, Sequence[tuple[Rank, Event]]],
) -> None:
    """Update the notice for new events, which may build on a revoked write or correct one."""
    suspects: list[Share] = []
    for key, ranked in events.items():
        for write in (reader.write_of(event) for _, event in ranked if event.ancestry is not None):
            if context.membership.is_revoked(write.rank):
                continue  # this device wrote it after its retirement
            for name in (each for each in write.cells if each in table.merged_columns or write.is_write_back(each)):
                parents = claim.parents if (claim := write.claim(name)) else None
                suspects += [(key, name, clock) for clock in parents or () if context.membership.is_revoked(clock)]
    update(context, tx, table, reader, suspects, events)


def repeated(claim: Claim) -> tuple[bytes, ...]:
    """Return the edits that a write repeats in a column without a merge rule (protocol §27.10)."""
    return (claim.parents or ()) if claim.is_write_back else ()


def update(
    context: Context,
    tx: Tx,
    table: ReplicatedTable,
    reader: HeadReader,
    suspects: Iterable[Share],
    written: Collection[bytes] = (),
) -> None:
    """List the `suspects` that no inverse has undone, and check those in the `written` rows again."""
    stored: Any = meta.read(tx, _LISTED.format(table.no))
    listed: set[Share] = set(map(tuple, cbor.decode_untrusted(stored))) if stored else set()  # type: ignore[arg-type]
    to_check = {*suspects, *(each for each in listed if each[0] in written)}
    remaining = {each for each in to_check if _remains(tx, table, reader, each)}
    if remaining == listed & to_check:
        return
    earlier = notices.latest(tx, -1, kind=KIND, everything=True)
    if any(each.table == table.text and each.acknowledged for each in earlier):  # the user has dealt with those rows
        listed, remaining = set(), remaining - listed
    notices.end(tx, KIND, table=table.text)
    shares = sorted((listed - to_check) | remaining)
    meta.write(tx, _LISTED.format(table.no), cbor.encode([list(each) for each in shares]))
    if shares:
        context.record_notice(tx, KIND, None, _text(shares), table=table.text)
    else:
        context.notices.discard(KIND, table.text)


def _remains(tx: Tx, table: ReplicatedTable, reader: HeadReader, share: Share) -> bool:
    """Return whether a head of the cell includes the revoked write, and no inverse has undone that."""
    key, column, clock = share
    heads = reader.of_history(key, row_states.get(tx, table.no, key) or RowState())
    if any(clock in (each.undoes(column) or NOTHING) for each in heads.history(column)):
        return False
    holders = [each for each in heads.heads(column) if column in each.cells and clock in each.included(column)]
    # Without a merge rule, any other write replaces the whole value.
    return any(column in table.merged_columns or each.is_write_back(column) for each in holders)


def _text(shares: Collection[Share]) -> str:
    cells = dict.fromkeys(f"{column} of {key_text(queries.key_of(key))}" for key, column, _ in shares)
    return (
        f"{pluralize(len(cells), 'merged value')} may still hold a revoked edit; check and correct by hand: "
        + "; ".join(cells)
    )
