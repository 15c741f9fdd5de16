"""Runs `merge.json`: any order or repetition of a scenario's events must give the same rows (profile §5)."""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterator
from typing import Any

from meshnode.cli.conform.node import deliver, fresh_engine
from meshnode.cli.conform.report import CaseFailedError, VectorReport, decode_hlc, decode_value, expect, same_value
from meshnode.codec import cbor
from meshnode.engine.schema.registry import TableSpec
from meshnode.model.scope import parse_scope_untrusted
from meshnode.runtime.engine import Engine
from meshnode.store.tables import row_states
from meshnode.store.tables.definition import quote

_ORDERS_WHOLE = 3  # try every permutation of up to this many events
_ORDERS_DRAWN = 8  # additional random orders, with some events repeated
_TABLE = "t"


def run_merge(vectors: dict[str, Any], report: VectorReport) -> None:
    """Run each order on a fresh engine, alternating between one batch and single events."""
    for scenario in vectors["scenarios"]:
        with report.case(scenario["name"]):
            for number, order in enumerate(_orders(scenario)):
                with fresh_engine(vectors) as engine:
                    _apply(engine, scenario, order, as_one=number % 2 == 0)
                    _check(engine, scenario)


def _orders(scenario: dict[str, Any]) -> Iterator[list[bytes]]:
    """Yield every permutation of a short scenario, and for any scenario some random orders that repeat events."""
    events = [bytes.fromhex(text) for text in scenario["events"]]
    if len(events) <= _ORDERS_WHOLE:
        yield from (list(order) for order in itertools.permutations(events))
    draw = random.Random(scenario["name"])  # noqa: S311  # an order, not a secret
    for _ in range(_ORDERS_DRAWN):
        order = events + draw.choices(events, k=draw.randrange(len(events) + 1))
        draw.shuffle(order)
        yield order


def _apply(engine: Engine, scenario: dict[str, Any], order: list[bytes], *, as_one: bool) -> None:
    """Create the scenario's table with untyped columns, and deliver the events, in one batch if `as_one`."""
    columns = dict.fromkeys(scenario["columns"], "")
    engine.register_table(TableSpec("main", _TABLE, dict.fromkeys(scenario["key"], ""), columns))
    if scenario["horizon"] is not None:
        engine.set_horizon("main", _TABLE, decode_hlc(scenario["horizon"]))
    # An empty list of patterns covers every table.
    scope = parse_scope_untrusted([])
    for batch in [order] if as_one else [[event] for event in order]:
        deliver(engine, batch, scope)


def _check(engine: Engine, scenario: dict[str, Any]) -> None:
    """Check the SQL rows, their values, and the state of each column."""
    names = [*scenario["key"], *scenario["columns"]]
    selected = ", ".join(quote(name) for name in names)
    context = engine.context
    with context.transaction() as tx:
        unmatched_rows = [dict(zip(names, row, strict=True)) for row in tx.execute(f"SELECT {selected} FROM {_TABLE}")]  # noqa: S608
        table_no = context.tables.number(tx, context.tables.entry(tx, "main", _TABLE))
        for row in scenario["rows"]:
            key = {name: decode_value(value) for name, value in row["key"]}
            key_bytes = cbor.encode(key)
            stored = row_states.load(tx, table_no, [key_bytes]).get(key_bytes)
            if stored is None:
                raise CaseFailedError(f"no state is stored for row {key}")
            states = {name: _state(stored[0], name) for name in scenario["columns"]}
            expect(f"the states of {key}", states, {name: each["state"] for name, each in row["columns"].items()})
            matching = [values for values in unmatched_rows if all(same_value(values[name], key[name]) for name in key)]
            expect(f"the SQL rows of {key}", len(matching), int(row["exists"]))
            for values in matching:
                unmatched_rows.remove(values)
                _check_values(values, row["columns"])
    expect("the other SQL rows", unmatched_rows, [])


def _check_values(values: dict[str, Any], columns: dict[str, Any]) -> None:
    """Compare a SQL row's `values` with the vector's `columns`. SQLite stores a boolean as an integer."""
    for name, column in columns.items():
        value = None if column["value"] is None else decode_value(column["value"])
        wanted = int(value) if isinstance(value, bool) else value
        if not same_value(values[name], wanted):
            raise CaseFailedError(f"column {name} is {values[name]!r} in SQL, not {wanted!r}")


def _state(state: Any, name: str) -> str:
    """Return whether a column has a value, was cleared by a delete, or was never written (profile §5)."""
    if name in state.columns:
        return "value"
    return "cleared" if state.tombstone is not None else "unmaterialized"
