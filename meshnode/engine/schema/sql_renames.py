"""Find the columns that SQL has renamed, among other schema changes or by rebuilding the table.

The schema shows only that some columns have gone and others have come. A pair of them is a rename if the new column has
the old one's logged value in every row. Where that fits several pairs, none of them counts.
"""

from collections import Counter
from collections.abc import Iterator
from itertools import product

from meshnode.engine.apply.rebuild import key_values
from meshnode.engine.apply.rematerialize import Rematerializer, Shown, is_filled, stores_as
from meshnode.engine.core.context import Context
from meshnode.limits import BATCH_EVENTS
from meshnode.merge.rows import RowState
from meshnode.model.event import Cell
from meshnode.model.hlc import Rank
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import row_states
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.store.tables.renames import Rename, with_current_names
from meshnode.store.tables.shapes import Shape
from meshnode.store.tables.value_lookup import lookup_event


def by_values(context: Context, tx: Tx, entry: TableEntry, table: ReplicatedTable, before: Shape) -> list[Rename]:
    """Return the renames that the table's values prove. `before` is its last known shape."""
    gone = before.columns.keys() - table.columns.keys()
    added = table.columns.keys() - before.columns.keys()
    possible = {Rename(old, new) for old, new in product(gone, added)}
    proven: set[Rename] = set()  # nulls and defaults prove nothing, because a column that was just added has them
    for state, shown in _rows(context, tx, entry, table) if possible else ():
        for pair in list(possible):
            if pair.old not in state.columns:
                fits = not is_filled(shown, pair.new)
            elif (logged := _logged(context, tx, state.columns[pair.old], before)) and pair.old in logged:
                fits = stores_as(table.columns[pair.new], logged[pair.old], shown[pair.new][0])
            else:
                continue  # the event has been evicted
            if not fits:
                possible.remove(pair)
            elif is_filled(shown, pair.new):
                proven.add(pair)
        if not possible:
            break
    found = proven & possible
    uses = Counter(name for pair in found for name in pair)
    return sorted(pair for pair in found if uses[pair.old] == uses[pair.new] == 1)


def _rows(context: Context, tx: Tx, entry: TableEntry, table: ReplicatedTable) -> Iterator[tuple[RowState, Shown]]:
    """Yield the state and the values of each row that both the log and the table have."""
    rematerializer = Rematerializer(context, tx, entry, table)
    after = b""
    while page := row_states.page(tx, table.no, after, BATCH_EVENTS):
        for key_bytes, state, _ in page:
            key = key_values(table, key_bytes)
            if key is not None and state.exists and (shown := rematerializer.shown(key)):
                yield state, shown
        after = page[-1][0]


def _logged(context: Context, tx: Tx, rank: Rank, before: Shape) -> dict[str, Cell]:
    """Return an event's values under the names that the table had, or none if the log lacks it."""
    event = lookup_event(tx, context.sites, rank)
    return dict(with_current_names(event.written_or_lost, dict(before.aliases))) if event else {}
