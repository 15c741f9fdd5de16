"""Merge a table's events in bulk if they are *uniform*, as those of an import, a bulk update or most catch-ups are.

Uniform events are upserts of the same columns, and each wins either all of its cells or none. A row's winning event is
then its whole change, so one statement and one state layout serve every row. The database ends up exactly as if
`materialize.py` had merged each row by itself.
"""

from collections.abc import Mapping
from operator import itemgetter
from typing import Final

import msgspec

from meshnode.engine.apply.merge_gate import Ranked
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.store.tables.row_states import Loaded
from meshnode.store.tables.table_writer import Upsert

FEWEST_ROWS: Final = 4  # fewer gain nothing


class UniformUpserts(msgspec.Struct):
    names: tuple[str, ...]  # the columns that every event sets
    winners: list[Upsert]  # in the order of the batch; a row whose events all lose has none


def find_uniform(table: ReplicatedTable, events: Mapping[bytes, Ranked], states: Loaded) -> UniformUpserts | None:
    """Return the winners among each row's events, given the stored states. Return None unless they are uniform."""
    if len(events) < FEWEST_ROWS or table.has_triggers:
        return None
    names = tuple(next(iter(events.values()))[0][1].columns or ())
    if not names or not table.columns.keys() >= set(names):
        return None
    key_names, winners = [column.name for column in table.key], []
    for key_bytes, ranked in events.items():
        for _, event in ranked:
            columns = event.columns or {}
            if tuple(columns) != names or event.referring or (table.strict and table.accepted(columns) != columns):
                return None
        rank, event = ranked[0] if len(ranked) == 1 else max(ranked, key=itemgetter(0))
        before, reason = states.get(key_bytes, (None, None))
        if before and (before.tombstone or reason is not None):  # the row was once deleted, or is withheld
            return None
        if not before or (before.upsert and rank > before.upsert):
            winners.append(Upsert(key_bytes, tuple(map((event.key or {}).get, key_names)), rank, event, before))
        elif any(rank > before.columns.get(name, b"") for name in names):  # it wins some of its cells
            return None
    return UniformUpserts(names, winners)
