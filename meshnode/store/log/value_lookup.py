"""Look up column values in the log by rank, which identifies the event that wrote them (profile §5)."""

from __future__ import annotations

from collections.abc import Mapping

from meshnode.model.conflict import Side, WrittenValue
from meshnode.model.event import Scalar
from meshnode.model.hlc import Rank, hlc_of_rank
from meshnode.store.log import event_log
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import SiteNumbers

_CLOCK = slice(16, 32)
_EVENT_ID = slice(32, 64)


def lookup_values(tx: Tx, sites: SiteNumbers, ranks: Mapping[str, Rank]) -> dict[str, Scalar]:
    """Return the values written at these ranks, omitting those whose event is no longer in the log."""
    values: dict[str, Scalar] = {}
    columns_of: dict[Rank, Mapping[str, Scalar]] = {}
    for name, rank in ranks.items():
        if rank not in columns_of:
            columns_of[rank] = _columns(tx, sites, rank)
        if name in columns_of[rank]:
            values[name] = columns_of[rank][name]
    return values


def lookup_side(tx: Tx, sites: SiteNumbers, side: Side, column: str | None) -> Side:
    """Fill in a conflict side's value from the log, if the ledger did not keep it and the log still has it."""
    if side.kept:
        return side
    columns = _columns(tx, sites, side.rank)
    if not columns:
        return side
    value: WrittenValue = dict(columns) if column is None else columns.get(column)
    return Side(side.rank, value)


def _columns(tx: Tx, sites: SiteNumbers, rank: Rank) -> Mapping[str, Scalar]:
    site_no = sites.find(tx, rank[_CLOCK])
    if site_no is None:
        return {}
    for _, data in event_log.find(tx, site_no, hlc_of_rank(rank), rank[_EVENT_ID]):
        event = event_log.parse(data)
        if event.event_id == rank[_EVENT_ID]:
            return event.columns or {}
    return {}
