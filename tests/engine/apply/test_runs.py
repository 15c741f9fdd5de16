"""Deciding once for a run of events has the same result as deciding for each event."""

import random
from collections import Counter
from contextlib import closing
from unittest.mock import patch

import pytest
from msgspec.structs import replace
from support.engines import PLAIN, MemoryBench
from support.mesh_context import START_MS
from support.records import site_key

from meshnode.engine.apply.validation import EventValidator
from meshnode.engine.schema.registry import TableSpec
from meshnode.limits import SKEW_MS
from meshnode.model.hlc import U64_MAX, ZERO, Hlc, Stride
from meshnode.model.record import Void
from meshnode.store.log import held

pytestmark = pytest.mark.slow

OWNED = TableSpec("main", "owned", {"id": "", "meshnode_origin": "TEXT"}, {"a": ""})


def restrict(bench, chooser):
    """Give site 2 a role, cutoff or void that begins before or among its events, or forget a row."""
    context, site, at = bench.engine.context, site_key(2).site, Hlc(START_MS + chooser.randrange(40), 0)
    membership, member = context.membership, context.membership.by_site[site]
    match chooser.randrange(10):
        case 0:
            member = replace(member, role_starts=(at, Hlc(at.physical + 3, 0)), roles=("reader", "member"))
        case 1:
            member = replace(member, cutoff=at)
        case 2:
            membership = replace(membership, voids={site: (Void(at.physical, at.physical + 1, 0, ZERO),)})
        case 3:
            member = replace(member, role_starts=(ZERO,), roles=("reader",))
        case 4:
            with context.transaction() as tx:
                entry = context.tables.entry(tx, "main", "t")
                held.forget(tx, entry.no, bench.event(2, 0, {"id": 3}, None).key_bytes)
                entry.forgotten = True
    context.set_membership(replace(membership, by_site={**membership.by_site, site: member}))


def batches(bench, chooser):
    """Yield runs that are mostly valid, with an odd clock, key or duplicate at any place."""
    now, sent = 0, []
    for _ in range(8):
        site, table = chooser.choice((1, 2, 2, 2)), chooser.choice(("owned", "missing", *["t"] * 6))
        run = []
        for _ in range(chooser.randrange(1, 7)):
            now += chooser.choice((0, -3, *[1] * 30))
            key = {"id": chooser.randrange(8)}
            if table == "owned":
                key["meshnode_origin"] = site_key(chooser.choice((3, site, site))).site.hex()
            key = chooser.choice((None, {}, {"other": 1}, *[key] * 40))
            run.append(bench.event(site, now, key, chooser.choice((None, {"a": now}, {"a": now})), table=table))
        if chooser.random() < 0.1:
            run.append(bench.event(site, SKEW_MS + 100, {"id": 1}, {"a": 1}, table=table))
        sent += run
        if chooser.random() < 0.3:  # the other author's event ends the run, and the batch goes on
            run += [bench.event(3, now, {"id": 1}, {"b": now}), chooser.choice(sent)]
        yield run


def outcome(seed):
    chooser = random.Random(seed)
    with closing(MemoryBench()) as bench:
        for table in (PLAIN, OWNED):
            bench.engine.register_table(table)
        restrict(bench, chooser)
        verdicts = [bench.deliver(each) for each in batches(bench, chooser)]
        tables = bench.sql("SELECT name FROM sqlite_master WHERE type = 'table'")
        return verdicts, {name: bench.sql(f"SELECT * FROM {name}") for (name,) in tables}


def test_validating_runs_leaves_the_same_database():
    retain_run, taken = EventValidator.retain_run, Counter()

    def counted(self, events, *state):
        is_taken = retain_run(self, events, *state)
        taken[is_taken] += len(events) > 1
        return is_taken

    for seed in range(30):
        with patch.object(EventValidator, "retain_run", counted):
            in_runs = outcome(seed)
        with patch.object(EventValidator, "retain_run", return_value=False):
            assert outcome(seed) == in_runs, seed
    assert min(taken[True], taken[False]) > 30


@pytest.mark.parametrize("count", [0, 1, 5])
@pytest.mark.parametrize(
    ("start", "step", "is_voided"),
    [
        (Hlc(START_MS - 1, 7), 0, False),
        (Hlc(START_MS + 1, 7), 1000, False),
        (Hlc(START_MS, U64_MAX - 2), 0, False),
        (Hlc(START_MS, 0), 0, True),
    ],
)
def test_a_run_of_clocks_equals_single_ticks(start, step, is_voided, count):
    with closing(MemoryBench()) as bench:
        context = bench.engine.context
        context.counters.stride = Stride(step)
        if is_voided:
            context.set_membership(replace(context.membership, voids={context.site: (Void(0, START_MS, 2, ZERO),)}))
        context.clock = start
        singly = [context.tick(START_MS) for _ in range(count)], context.clock
        context.clock = start
        assert (context.ticks(START_MS, count), context.clock) == singly
