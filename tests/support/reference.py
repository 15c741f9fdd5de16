"""The reference model: each row as a plain fold over a set of events, written from protocol §5 alone."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Protocol

Clock = tuple[int, int]
Rank = tuple[Any, ...]  # (physical, logical, site, event id); the empty tuple means none and sorts lowest
Key = tuple[tuple[str, str], ...]
Cells = tuple[Any, ...]


@dataclass(frozen=True)
class Fact:
    """One signed event, without its bytes; `columns` is None for a delete."""

    site: bytes
    event_id: bytes
    table: str
    key: Mapping[str, Any]
    columns: Mapping[str, Any] | None
    hlc: Clock

    @property
    def rank(self) -> Rank:
        return (*self.hlc, self.site, self.event_id)


class Table(Protocol):
    """The model's interface to a SQL table, implemented with SQLite in `support.sqlite_oracle`."""

    @property
    def columns(self) -> Iterable[str]: ...  # excluding key columns
    def resolves(self, key: Mapping[str, Any]) -> bool: ...  # has exactly the key columns; no value is converted
    def takes(self, column: str, value: Any) -> bool: ...  # False if a STRICT type rejects the value
    def shown(self, key: Mapping[str, Any], values: Mapping[str, Any]) -> Cells | None: ...  # None if rejected


@dataclass(frozen=True)
class Row:
    """A row's clocks and values. A deleted row has only a tombstone."""

    key: Mapping[str, Any]
    tombstone: Rank = ()
    upsert: Rank = ()  # rank of the newest upsert above the tombstone
    columns: Mapping[str, tuple[Rank, Any]] = field(default_factory=dict)  # winning writes above the tombstone

    def values(self, table: Table) -> dict[str, Any]:
        """A cleared column is null, an unmaterialized one is absent."""
        cleared = dict.fromkeys(table.columns) if self.tombstone else {}
        return {**cleared, **{name: value for name, (_, value) in self.columns.items()}}

    def cells(self, table: Table) -> Cells | None:
        """Return the expected SQL row, or None if the row does not exist or must be withheld."""
        return table.shown(self.key, self.values(table)) if self.upsert else None


def identity(key: Mapping[str, Any]) -> Key:
    """Keys of different types are different keys: 1 is not "1" and not b"1"."""
    return tuple(sorted((name, repr(value)) for name, value in key.items()))


def rows_of(facts: Iterable[Fact], name: str, table: Table, given: Mapping[Key, Row] = {}) -> dict[Key, Row]:
    """Compute every row from the delivered events, regardless of order, duplicates and batching.

    `given` contains the rows frozen by a horizon, whose events are no longer in `facts`.
    """
    by_row: dict[Key, list[Fact]] = {key: [] for key in given}
    for fact in {fact.event_id: fact for fact in facts}.values():
        if fact.table == name and table.resolves(fact.key):
            by_row.setdefault(identity(fact.key), []).append(fact)
    return {key: _fold(events, table, given.get(key)) for key, events in by_row.items()}


def _fold(events: list[Fact], table: Table, given: Row | None) -> Row:
    given = given or Row(events[0].key)
    upserts = [(event.rank, event.columns) for event in events if event.columns is not None]
    tombstone = max((event.rank for event in events if event.columns is None), default=())
    tombstone = max(tombstone, given.tombstone)
    upsert = max([given.upsert, *(rank for rank, _ in upserts)])
    columns: dict[str, tuple[Rank, Any]] = {}
    for name in table.columns:
        carried = [(rank, written[name]) for rank, written in upserts if name in written]
        taken = [(rank, value) for rank, value in carried if table.takes(name, value)]
        winner = max([given.columns.get(name, ((), None)), *taken], key=lambda each: each[0])
        if winner[0] > tombstone:
            columns[name] = winner
    return Row(given.key, tombstone, upsert if upsert > tombstone else (), columns)
