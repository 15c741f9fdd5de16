"""Look up column values in the log by rank, which identifies the event that wrote them (protocol §5)."""

from collections.abc import Mapping

from meshnode.model.conflict import EVENT_ID_OF_RANK, SITE_OF_RANK, Side, WrittenValue
from meshnode.model.event import Cell, Event
from meshnode.model.hlc import Rank, hlc_of_rank
from meshnode.model.tokens import is_reference_of, with_lost_values
from meshnode.store.blobs import large_values, waiting_rows
from meshnode.store.log import event_log
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import SiteNumbers, TableNumbers
from meshnode.store.tables import renames


def lookup_values(tx: Tx, sites: SiteNumbers, ranks: Mapping[str, Rank]) -> dict[str, Cell]:
    """Return the values written at these ranks, omitting those whose event is no longer in the log."""
    values: dict[str, Cell] = {}
    events = {rank: lookup_event(tx, sites, rank) for rank in set(ranks.values())}
    for name, rank in ranks.items():
        event = events[rank]
        if event is not None and event.columns:
            # A name that the event lacks has been renamed since, or the event carries it as a conflict's losing value.
            columns = event.columns if name in event.columns else _current_columns(tx, event)
            if name in columns:
                values[name] = columns[name]
    return values


def lookup_reference_cells(tx: Tx, sites: SiteNumbers, ranks: Mapping[str, Rank]) -> dict[str, Cell]:
    """Return the cells that say which rows the foreign keys written at these ranks meant (protocol §5.10)."""
    cells: dict[str, Cell] = {}
    for rank in sorted(set(ranks.values())):
        if event := lookup_event(tx, sites, rank):
            columns = {name for name in ranks if ranks[name] == rank}
            written = with_lost_values(event.columns or {})
            cells |= {name: value for name, value in written.items() if is_reference_of(name, columns)}
    return cells


def lookup_side(tx: Tx, sites: SiteNumbers, side: Side, column: str | None) -> Side:
    """Fill in a conflict side's value from the log, if the conflict store did not keep it and the log still has it.

    `column` is None for a conflict about a whole row, where the value is a map of columns.
    """
    if side.kept:
        return side
    if side.cells is not None:  # several writes against a delete, with a rank for each cell
        cells = lookup_values(tx, sites, side.cells)
        return Side(side.rank, cells, cells=side.cells) if len(cells) == len(side.cells) else side
    event = lookup_event(tx, sites, side.rank)
    if event is None or not event.columns:
        return side
    columns = _current_columns(tx, event)
    value: WrittenValue = dict(columns) if column is None else columns.get(column)
    return Side(side.rank, value)


def load_side(tx: Tx, sites: SiteNumbers, side: Side, column: str | None) -> Side:
    """Return a conflict side with its value from the log, large ones loaded. It has none if content is missing."""
    found = lookup_side(tx, sites, side, column)
    if not found.has_large_value:
        return found
    if isinstance(found.value, dict):
        found = Side(side.rank, {name: large_values.load(tx, cell) for name, cell in found.value.items()})
    else:
        found = Side(side.rank, large_values.load(tx, found.value))
    # A reference remains only where its content is missing.
    return Side(side.rank, None, kept=False) if found.has_large_value else found


def _current_columns(tx: Tx, event: Event) -> Mapping[str, Cell]:
    """Return an event's columns under the names that its table has now."""
    entry = TableNumbers().entry(tx, event.schema, event.table)
    table_renames = renames.read(tx, entry.no)
    columns = event.written_or_lost
    if not table_renames:
        return columns
    names = {name for (name,) in tx.execute("SELECT name FROM pragma_table_info(?, 'main')", (entry.text,))}
    return renames.with_current_names(columns, renames.aliases(table_renames, names))


def waiting_events(tx: Tx, sites: SiteNumbers, table_no: int, key: bytes) -> list[Event]:
    """Return a row's logged events that wait for a large value, in the order of their arrival."""
    return [event for rank in waiting_rows.ranks(tx, table_no, key) if (event := lookup_event(tx, sites, rank))]


def lookup_event(tx: Tx, sites: SiteNumbers, rank: Rank) -> Event | None:
    found = lookup_logged(tx, sites, rank)
    return found[1] if found else None


def lookup_logged(tx: Tx, sites: SiteNumbers, rank: Rank) -> tuple[int, Event] | None:
    """Return the log position and the event with this rank, or None if it is not in the log."""
    site_no = sites.find(tx, rank[SITE_OF_RANK])
    if site_no is None:
        return None
    # The log indexes only a prefix of each id.
    for position, data in event_log.find(tx, site_no, hlc_of_rank(rank), rank[EVENT_ID_OF_RANK]):
        event = event_log.parse(data)
        if event.event_id == rank[EVENT_ID_OF_RANK]:
            return position, event
    return None
