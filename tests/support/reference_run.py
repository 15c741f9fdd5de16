"""Run a plan on an engine and compare the results with the reference model.

The model knows only the events, the SQLite table definitions and the horizons. The run predicts each verdict, compares
rows through both the API and SQL, and runs the node's consistency check.
"""

import sqlite3
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import lru_cache
from typing import Any

import cbor2
from blake3 import blake3

from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.schema.registry import TableSpec
from meshnode.errors import MeshError
from meshnode.model.event import Event
from meshnode.model.hlc import Hlc
from meshnode.recovery.integrity.check import check_store
from meshnode.store.sqlite.database import GUARD_PREFIX, Tx, no_fault
from meshnode.store.tables import queries
from support.engines import MemoryBench
from support.mesh_context import START_MS
from support.plans import SCHEMAS, TABLES, Plan, Schema, Step, Stop, Write, batches, keys_of
from support.records import site_key
from support.reference import Clock, Fact, Key, Rank, Row, identity, rows_of
from support.sqlite_oracle import SqliteOracle, oracle_for

OWN_MS = 6  # the node's wall clock in ms after the test start time, within the range of the peers' clocks
_SIGNED: dict[str, Event] = {}


class StoppedError(BaseException):
    """Raised by the fault hook. It is a BaseException so that the node does not catch it."""


def split(table: str) -> tuple[str, str]:
    schema, dot, name = table.rpartition(".")
    return (schema if dot else "main"), name


@lru_cache(1024)
def _keys(schemas: tuple[Schema, Schema]) -> tuple[tuple[Mapping[str, Any], ...], ...]:
    return tuple(keys_of(schema) for schema in schemas)


class Run:
    """The node under test and the model's state."""

    def __init__(self, plan: Plan) -> None:
        self.plan = plan
        self.bench = MemoryBench()
        self.bench.time.now_ms = START_MS + OWN_MS
        self.events: dict[bytes, Event] = {}  # everything that was ever delivered or written
        self.facts: dict[bytes, Fact] = {}  # the events that the node retained
        self.tables: dict[str, SqliteOracle | None] = {}  # registered tables; None while missing or unusable
        self.horizons: dict[str, Clock] = dict.fromkeys(TABLES, (0, 0))
        self.given: dict[str, dict[Key, Row]] = {table: {} for table in TABLES}
        self.forgotten: set[tuple[str, Key]] = set()
        self.cutoff: Clock | None = None  # retirement cutoff of site 3
        self.log_is_whole = True  # no events have been removed
        self._batches: list[list[Event]] = []
        self.stop: Stop | None = None  # fault to inject into the next job
        for table, at in plan.horizons.items():
            self.horizons[table] = (START_MS + at, 0)
            self.bench.engine.set_horizon(*split(table), Hlc(START_MS + at, 0))

    # --- steps

    def go(self, steps: tuple[Step, ...], migrate: Callable[[Step], None]) -> None:
        """Run the steps, then create any missing tables."""
        for writes, step in batches(steps):
            if writes:
                self.deliver([self._event(write) for write in writes])
            match step:
                case None | ("cut",):
                    pass
                case ("again", number):
                    self.deliver(self._batches[number % len(self._batches)] if self._batches else [])
                case ("restart",):
                    self.attempt(self.bench.reopen)
                case ("follow",):
                    self.attempt(self.bench.engine.follow_schema)
                case ("stop", number, stays):
                    self.stop = number, stays
                case ("create", table):
                    self.create(table)
                case ("own", table, row, columns):
                    self._write(table, self.key(table, 0, row), columns)
                case _:
                    migrate(step)
        for table in TABLES:
            self.create(table)
        self.settle()

    def attempt[T](self, work: Callable[[], T]) -> T:
        """Run `work`. If a fault is scheduled, abort the job or crash the node at that statement, then retry."""
        if self.stop is None:
            return work()
        left, stays = self.stop
        self.stop = None

        def fault(point: str) -> None:
            nonlocal left
            if left == 0:
                raise StoppedError(point)
            left -= 1

        self.bench.fault = fault
        try:
            return work()
        except StoppedError:
            self.bench.fault = no_fault
            if not stays:
                self.bench.reopen()
            self.settle()
            self.check()
            return work()
        finally:
            self.bench.fault = no_fault

    def settle(self) -> None:
        """Process all pending schema changes."""
        while self.attempt(self.bench.engine.follow_schema):
            pass

    # --- events

    def key(self, table: str, clock: int, row: int) -> Mapping[str, Any]:
        """Pick a key for the table's initial schema or for its migration target."""
        keys = _keys(self.plan.schemas[table])[clock % 2]
        return keys[row % len(keys)]

    def _event(self, write: Write) -> Event:
        key = self.key(write.table, write.clock, write.row)
        spelled = repr((write, key))
        if spelled not in _SIGNED:
            schema, name = split(write.table)
            _SIGNED[spelled] = self.bench.event(write.site, write.clock, key, write.columns, table=name, schema=schema)
        return _SIGNED[spelled]

    def deliver(self, events: list[Event]) -> None:
        """Deliver a batch from a peer and check each verdict against the model."""
        self._batches.append(events)
        self.events.update((event.event_id, event) for event in events)
        found = self.attempt(lambda: self.bench.deliver_verified(events))
        for event, verdict in zip(events, found, strict=True):
            assert verdict in self._verdicts(event), (verdict, event)

    def deliver_all_again(self) -> None:
        self.deliver(list(self.events.values()))

    def _verdicts(self, event: Event) -> tuple[str, ...]:
        """Return the allowed verdicts for an event (protocol §6), and record it as a fact if it is retained."""
        table = event.table if event.schema == "main" else f"{event.schema}.{event.table}"
        judge, key, known = self.tables.get(table), event.key or {}, event.event_id in self.facts
        if not self.stands(event.site, (*event.hlc,)):
            return ("dropped:retired-signer",)
        if self.is_forgotten(table, key):
            return ("dropped:forgotten",)
        if known and self.log_is_whole:
            return ("duplicate",)
        maybe = ("duplicate",) if known else ()
        if event.hlc < self.horizons[table]:
            return (*maybe, "below-horizon")
        if judge is not None and not judge.resolves(key):
            return (*maybe, "dropped:unresolved-key")
        self._keep(event, table)
        return (*maybe, "held" if judge is None else "applied")

    def stands(self, site: bytes, hlc: Clock) -> bool:
        """Return whether the site's events at this HLC are valid. Site 3 may have been retired."""
        return self.cutoff is None or site != site_key(3).site or hlc <= self.cutoff

    def is_forgotten(self, table: str, key: Mapping[str, Any]) -> bool:
        return (table, identity(key)) in self.forgotten

    def _keep(self, event: Event, table: str) -> None:
        fact = Fact(event.site, event.event_id, table, event.key or {}, event.columns, (*event.hlc,))
        self.facts[event.event_id] = fact

    def _write(self, table: str, key: Mapping[str, Any], columns: Mapping[str, Any] | None) -> None:
        """Attempt a local write. If it is accepted, its HLC must exceed all that the node has seen."""
        newest = max((fact.hlc for fact in self.facts.values()), default=(0, 0))
        with suppress(MeshError):
            change = LocalChange(*split(table), key, columns)
            for event in self.attempt(lambda: self.bench.engine.write([change])):
                assert event.hlc > newest
                self.events[event.event_id] = event
                self._keep(event, table)

    # --- tables

    def create(self, table: str) -> None:
        """Ensure that the table exists, is usable and is registered."""
        if self.bench.sql("SELECT 1 FROM sqlite_master WHERE name = ?", f"{table}_away"):
            self.bench.sql(f'ALTER TABLE "{table}_away" RENAME TO "{table}"')
            self.look(table)
        if self.tables.get(table) is None:
            self.make(table, next(each for each in (*self.plan.schemas[table], *SCHEMAS) if each.usable))
            spec = TableSpec(*split(table), own_numbers=True)
            self.attempt(lambda: self.bench.engine.register_table(spec))
            self.look(table)

    def make(self, table: str, schema: Schema) -> None:
        """Drop the table and any renamed copy, then create it from `schema`."""
        for name in (table, f"{table}_away"):
            self.bench.sql(f'DROP TABLE IF EXISTS "{name}"')
        for statement in schema.statements(table):
            self.bench.sql(statement)

    def look(self, table: str) -> None:
        """Reload the table's definition from SQLite."""
        sql = "SELECT sql FROM sqlite_master WHERE tbl_name = ? AND type IN ('table', 'trigger') ORDER BY type"
        # The guards refuse only other programs' writes, so they are no part of what the node's writes must satisfy.
        statements = tuple(each for (each,) in self.bench.sql(sql, table) if GUARD_PREFIX not in each)
        judge = oracle_for(table, statements) if statements else None
        self.tables[table] = judge if judge is not None and judge.usable else None

    # --- invariants

    def rows(self, table: str) -> dict[Key, Row]:
        """Return the rows that the model expects."""
        judge = self.tables[table]
        assert judge is not None
        facts = [fact for fact in self.facts.values() if fact.hlc >= self.horizons[table]]
        return rows_of(facts, table, judge, self.given[table])

    def compare(self) -> None:
        """Compare every table with the model, through both the API and SQL."""
        self.settle()
        for table, judge in self.tables.items():
            assert judge is not None
            expected = {key: row for key, row in self.rows(table).items() if row.upsert}
            cells = {key: row.cells(judge) for key, row in expected.items()}
            shown = {key: row for key, row in expected.items() if cells[key] is not None}
            found, counted, digest = self.bench.read(_look, *split(table))
            assert found == {key: _typed(_stored(row, judge)) for key, row in shown.items()}
            assert counted == (len(shown), len(expected) - len(shown))
            assert digest == _digest_of(shown.values(), judge)
            listed = ", ".join(f'"{name}"' for name in (*judge.key, *judge.columns))
            in_sql = self.bench.sql(f'SELECT {listed} FROM "{table}"')
            assert sorted(map(repr, in_sql)) == sorted(repr(row) for row in cells.values() if row is not None)

    def check(self) -> None:
        """Check the node against its own log, without verifying signatures."""
        found = self.bench.read(check_store, sqlite3, lambda _site: None).differences
        away = [(table, "table") for table, judge in self.tables.items() if judge is None]
        assert [each for each in found if (each.table, each.where) not in away] == []


def _look(tx: Tx, schema: str, name: str) -> tuple[dict[Key, list[tuple[str, str]]], tuple[int, int], bytes]:
    """Return a table's rows, row counts and digest as the API reports them."""
    table = queries.Table(tx, schema, name)
    rows = {identity(row.key): _typed(row.columns) for row in table.rows()}
    return rows, queries.row_counts(tx, table.destination), table.digest()[0]


def _digest_of(rows: Iterable[Row], judge: SqliteOracle) -> bytes:
    """Compute the table digest (protocol §5.8) independently with cbor2, whose key order matches §2."""
    pairs = {cbor2.dumps(row.key, canonical=True): [row.key, _stored(row, judge)] for row in rows}
    return blake3(cbor2.dumps([pairs[key] for key in sorted(pairs)], canonical=True)).digest()


def _stored(row: Row, judge: SqliteOracle) -> dict[str, Any]:
    return {name: judge.stored(name, value) for name, value in row.values(judge).items()}


def _typed(columns: Mapping[str, Any]) -> list[tuple[str, str]]:
    """Use reprs so that 1, 1.0 and True compare unequal."""
    return sorted((name, repr(value)) for name, value in columns.items())


def below(rows: Iterable[Row], horizon: Clock, stays: Callable[[bytes, Clock], bool]) -> dict[Key, Row]:
    """Return the row state frozen by a horizon: the clocks below it, excluding those of revoked events.

    A row whose newest upsert was revoked still exists as long as one of its values remains.
    """

    def frozen(rank: Rank) -> bool:
        return rank != () and rank[:2] < horizon and stays(rank[2], rank[:2])

    found = {}
    for row in rows:
        columns = {name: won for name, won in row.columns.items() if frozen(won[0])}
        upsert = row.upsert if frozen(row.upsert) else max((rank for rank, _ in columns.values()), default=())
        tombstone = row.tombstone if frozen(row.tombstone) else ()
        found[identity(row.key)] = Row(row.key, tombstone, upsert, columns)
    return found
