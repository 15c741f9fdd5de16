"""Check that all live nodes converge on the same events and rows (protocol §5)."""

from collections.abc import Iterable, Iterator
from typing import Any

from support.reference import Fact, identity, rows_of

from meshnode.model.event import Event
from sim.books import name_of, names_a_row, needed_of
from sim.node import Node
from sim.tables import NOTES, SHAPES
from sim.watch import Checker

Rows = dict[str, dict[Any, tuple[Any, ...]]]


class Convergence(Checker):
    """All live nodes end with the same events and records, and with the rows that protocol §5 derives from them.

    Only the redundant events of a table may be missing, if it was compacted, or was excluded and later requested.
    """

    def open_ends(self) -> list[str]:
        nodes = self.world.live()
        for node in nodes:
            self.world.watch.books.reread(node)
        return self._records(nodes) or self._events_and_rows(nodes)

    def _records(self, nodes: list[Node]) -> list[str]:
        kept = [set(node.query("SELECT record FROM meshnode_records WHERE verified = 1")) for node in nodes]
        every = set[Any]().union(*kept)
        return [
            f"node {node.number} lacks {len(every - records)} records"
            for node, records in zip(nodes, kept, strict=True)
            if every - records
        ]

    def _events_and_rows(self, nodes: list[Node]) -> list[str]:
        books = self.world.watch.books
        every = {data: books.events[data] for node in nodes for data in books.held[node.number].events}
        counting = [event for event in every.values() if names_a_row(event)]
        thinned = books.thinned | ({NOTES.name} if self.world.plan.compacts else set())
        needed = needed_of(event for event in counting if event.table in thinned)
        expected = {event.data for event in counting if event.table not in thinned or event.data in needed}
        found = []
        for node in nodes:
            missing = expected - books.held[node.number].events.keys()
            if missing:
                first = min(map(books.events.__getitem__, missing), key=lambda event: event.rank)
                found.append(f"node {node.number} lacks {len(missing)} events, first {name_of(first)}")
        return found or list(self._rows(nodes, every.values()))

    def _rows(self, nodes: list[Node], events: Iterable[Event]) -> Iterator[str]:
        expected = _expected_rows(events)
        for node in nodes:
            for name, rows in expected.items():
                sql = f"SELECT id, {', '.join(SHAPES[name].columns)} FROM {name}"
                shown = {identity({"id": row[0]}): row[1:] for row in node.query(sql)}
                for key in sorted(shown.keys() | rows.keys()):
                    if shown.get(key) != rows.get(key):
                        wanted = f"{shown.get(key)}, not {rows.get(key)}"
                        yield f"row {key} of {name} at node {node.number} is {wanted}"


def _expected_rows(events: Iterable[Event]) -> Rows:
    """Return the rows that the reference model derives from these events."""
    facts = [
        Fact(event.site, event.event_id, event.table, event.key or {}, event.columns, (*event.hlc,)) for event in events
    ]
    return {
        name: {
            key: cells for key, row in rows_of(facts, name, table).items() if (cells := row.cells(table)) is not None
        }
        for name, table in SHAPES.items()
    }
