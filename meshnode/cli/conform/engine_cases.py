"""Run `merge.json` and `events.json`, each case on a fresh engine with an in-memory database (protocol §4 to §6)."""

import itertools
import random
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from meshnode.cli.conform.report import CaseFailedError, VectorReport, decode_hlc, decode_value, expect, same_value
from meshnode.codec import cbor, cose
from meshnode.codec.digest import blake3_256, derive_key
from meshnode.engine.apply.commit import commit_events
from meshnode.engine.core.environment import Environment
from meshnode.engine.schema.registry import TableSpec
from meshnode.model.event import CONTENT_TYPE
from meshnode.model.hlc import Hlc
from meshnode.model.membership import Member, Membership
from meshnode.model.scope import Scope, parse_scope_untrusted
from meshnode.model.site import SiteKey, site_id_of
from meshnode.model.verdict import ValidationResult, Verdict
from meshnode.runtime.engine import Engine
from meshnode.store.sqlite.database import Database
from meshnode.store.tables import row_states
from meshnode.store.tables.definition import quote

_BEFORE_ALL = Hlc(-1, 0)  # below every HLC, so a role that starts here always applies
_OWN_SEED = blake3_256(b"meshnode conform: this node")
_FOUNDER = SiteKey.from_seed(blake3_256(b"meshnode conform: founder"))
_PEER = bytes(16)  # the sender of every batch
_ORDERS_WHOLE = 3  # try every permutation of up to this many events
_ORDERS_DRAWN = 8  # additional random orders, with some events repeated
_TABLE = "t"
_SCOPE = ("main.*", "!main.secrets")  # as the file's `about` says


@contextmanager
def fresh_engine(vectors: dict[str, Any]) -> Iterator[Engine]:
    """Create an engine with the file's mesh, clock and keyring, and no tables."""
    membership = _membership(vectors["keyring"])
    draws = itertools.count()
    env = Environment(
        wall_ms=lambda: int(vectors["now"]),
        random_bytes=lambda length: derive_key("meshnode conform", next(draws).to_bytes(8, "big"), length),
        sqlite=sqlite3,
    )
    engine = Engine.create(
        Database(Path(":memory:"), sqlite=sqlite3),
        env,
        key=SiteKey.from_seed(_OWN_SEED),
        mesh_id=bytes.fromhex(vectors["mesh_id"]),
        founder_public_key=_FOUNDER.public_key,
        incarnation=bytes(16),
        load=lambda _tx, _founder: membership,
    )
    try:
        yield engine
    finally:
        engine.close()


def deliver(engine: Engine, events: Sequence[bytes], scope: Scope) -> list[ValidationResult]:
    """Verify and commit events as a batch from a peer."""
    checked = engine.verify(events)
    context = engine.context
    return context.transact(
        lambda tx: commit_events(context, tx, checked, author_stream=False, scope=scope, peer=_PEER)
    )


def _membership(keyring: list[dict[str, Any]]) -> Membership:
    """Build the membership directly from the file's roles and cutoffs, without signed records."""
    members = [_member(entry) for entry in keyring]
    return Membership(_FOUNDER.site, _FOUNDER.public_key, frozenset(), {member.site: member for member in members})


def _member(entry: dict[str, Any]) -> Member:
    """Build a member that has always had the entry's role. Record ids are placeholders, since there are no records."""
    public_key = bytes.fromhex(entry["public_key"])
    retired = entry.get("retired")
    return Member(
        site=site_id_of(public_key),
        public_key=public_key,
        name="",
        admitted=bytes(32),
        vouched_by=_FOUNDER.site,
        vouched_at=Hlc(0, 0),
        role_starts=(_BEFORE_ALL,),
        roles=(entry["role"],),
        role_ids=(bytes(32),),
        cutoff=None if retired is None else decode_hlc(retired),
    )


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
    """Return whether a column has a value, was cleared by a delete, or was never written (protocol §5)."""
    if name in state.columns:
        return "value"
    return "cleared" if state.tombstone is not None else "unmaterialized"


def run_events(vectors: dict[str, Any], report: VectorReport) -> None:
    scope = parse_scope_untrusted(list(_SCOPE))
    for case in vectors["cases"]:
        with report.case(case["name"]), fresh_engine(vectors) as engine:
            data = bytes.fromhex(case["hex"]) if case["hex"] is not None else _built(case, vectors)
            expect("the event id", blake3_256(data).hex(), case["event_id"])
            # `given` sets up the engine, including the events that this one arrives `after`.
            given = case.get("given", {})
            _prepare(engine, vectors["table"], given)
            for earlier in given.get("after", []):
                expect("the earlier event", deliver(engine, [bytes.fromhex(earlier)], scope)[0].text(), "applied")
            _evict_and_forget(engine, vectors["table"], given.get("horizon_after"), given.get("forgotten_after"))
            judgement = deliver(engine, [data], scope)[0]
            rejected = judgement.verdict is Verdict.REJECTED  # the file names no reason for these
            expect("the verdict", judgement.verdict.value if rejected else judgement.text(), case["verdict"])


def _prepare(engine: Engine, table: dict[str, Any], given: dict[str, Any]) -> None:
    key = dict.fromkeys(table["key"], "TEXT")
    engine.register_table(TableSpec(table["schema"], table["name"], key, dict.fromkeys(table["columns"], "")))
    _evict_and_forget(engine, table, given.get("horizon"), given.get("forgotten"))


def _evict_and_forget(engine: Engine, table: dict[str, Any], horizon: Any, forgotten: Any) -> None:
    """Set the table's `horizon` and forget the row with the key `forgotten`, if the case gives them."""
    if horizon is not None:
        engine.set_horizon(table["schema"], table["name"], decode_hlc(horizon))
    if forgotten is not None:
        engine.forget_row(table["schema"], table["name"], dict(forgotten))


def _built(case: dict[str, Any], vectors: dict[str, Any]) -> bytes:
    """Build an event from the file's description. It may exceed the size limit."""
    build = case["build"]
    key = SiteKey.from_seed(bytes.fromhex(build["signer_seed"]))
    payload = {
        "table_schema": build["table_schema"],
        "table_name": build["table_name"],
        "row_key": {"id": build["row_key_id"]},
        "operation": build["operation"],
        "payload": {"title": build["title_letter"] * build["title_length"]},
        "hlc_physical_ms": build["hlc"][0],
        "hlc_logical": build["hlc"][1],
    }
    mesh_id = bytes.fromhex(vectors["mesh_id"])
    data = cose.seal(CONTENT_TYPE, key.site, cbor.encode(payload), external_aad=mesh_id, sign=key.sign)
    expect("the size", len(data), case["size"])
    return data
