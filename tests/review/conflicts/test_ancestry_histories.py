"""Conflicts from ancestry, compared with a record of what each writer saw. Events arrive in any order."""

import random
from contextlib import ExitStack, closing
from itertools import count

import pytest
from support.ancestry import KEY, AncestryBench
from support.engines import PLAIN, members
from support.mesh_context import TestTime
from support.records import site_key

from meshnode.engine.apply.local_changes import CURRENT, EVERYTHING, LocalChange, View
from meshnode.engine.core import ancestry_periods
from meshnode.engine.core.schema_signing import sign_and_store
from meshnode.engine.delivery.incarnation import resume
from meshnode.engine.schema.registry import TableSpec
from meshnode.limits import PAYLOAD_COLUMNS
from meshnode.mesh.retention import eviction
from meshnode.model import ancestry
from meshnode.model.ancestry import NODE_FILE
from meshnode.model.event import ANCESTRY_CELL
from meshnode.model.hlc import ZERO, Hlc
from meshnode.model.schema_records import VersionChange
from meshnode.model.tokens import parent_name


@pytest.fixture
def devices(tmp_path):
    time, membership = TestTime(), members(site_key(number).public_key for number in (1, 2, 3, 4))
    made = [AncestryBench(tmp_path, own=no, name=f"{no}.db", time=time, membership=membership) for no in (1, 2, 3, 4)]
    with ExitStack() as stack:
        for each in made:
            stack.enter_context(closing(each.engine))
            each.engine.register_table(PLAIN)
            each.run(ancestry_periods.announce)
        for one, other in zip(made * 2, (made * 2)[1:], strict=False):
            other.learn(one)
        yield made


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_every_device_lists_exactly_the_values_that_nobody_replaced(devices, seed):
    *writers, newcomer = devices
    chance, numbers, written, replaced = random.Random(seed), count(1), set(), set()
    for _ in range(40):
        device, action = chance.choice(writers), chance.choices(["write", "delete", "take", "compact"], [5, 1, 5, 1])[0]
        before = device.shown()
        if action == "write":
            cells = {name: next(numbers) for name in chance.sample("abc", chance.randint(1, 3))}
            unseen = [name for name in cells if chance.random() < 0.1]
            device.write(cells, View(EVERYTHING, dict.fromkeys(unseen)))
            written.update(cells.values())
            replaced.update(before[name] for name in cells.keys() & before.keys() if name not in unseen)
        elif action == "delete" and before:
            device.write(None, CURRENT)
            replaced.update(before.values())
        elif action == "take":
            device.take(chance.choice(writers).log())
        elif action == "compact":
            device.compact()
    for device in writers * 2:
        for other in writers:
            device.take(other.log())
    if seed % 2:
        writers[0].compact()
    events = writers[0].log()
    for event in chance.sample(events, len(events)):
        newcomer.take([event])

    for device in devices:
        assert device.losers() == written - replaced - set(device.shown().values())
        assert {each.id for each in device.conflicts()} == {each.id for each in writers[0].conflicts()}


def test_the_writes_of_one_author_carry_no_cell(devices):
    a = devices[0]
    for columns in ({"a": 1}, {"a": 2, "b": 3}, None, {"a": 4}):
        a.write(columns)
    assert [ANCESTRY_CELL.encode() in each for each in a.log()] == [False] * 4


@pytest.mark.parametrize(
    "cell", [b"", b"\0\xff", b"\0\x81\x83\xf6\x82\x20\0\x80", b"\0" + b"\x81" * 5000, bytes(70_000)], ids=len
)
def test_an_invalid_cell_includes_nothing(devices, cell):
    a = devices[0]
    a.write({"a": 1})
    a.take([a.event(2, 50, KEY, {"a": 2, ANCESTRY_CELL: cell})])
    assert (a.shown(), a.losers(), a.notices()) == ({"a": 2}, {1}, {})


def test_a_write_of_the_most_columns_has_ancestry_too(devices):
    a, b, *_ = devices
    names = [f"c{no}" for no in range(PAYLOAD_COLUMNS)]
    for each in (a, b):
        each.engine.register_table(TableSpec("main", "wide", {"id": ""}, dict.fromkeys(names, "")))
        each.take(a.log())
        each.engine.write([LocalChange("main", "wide", KEY, dict.fromkeys(names, each.key.site))])
    assert (set(b.get(KEY, "wide").values()), b.conflicts()) == ({b.key.site}, [])


def test_a_member_whose_period_another_has_ended_begins_a_new_one(devices):
    a, downgraded, *_ = devices
    period = downgraded.run(ancestry_periods.periods).latest[downgraded.key.site]
    ends = downgraded.key.site, period.issued
    a.run(sign_and_store, VersionChange(NODE_FILE, None, ZERO, migrated=False, ends=ends), "")
    downgraded.learn(a)
    assert downgraded.key.site not in a.run(ancestry_periods.periods).latest

    (event,) = downgraded.write({"a": 1})
    a.learn(downgraded)
    assert a.run(ancestry_periods.periods).start(event.rank) is not None


def test_a_lost_value_is_listed_once_the_table_has_its_column(devices):
    a, b, *_ = devices
    a.sql("ALTER TABLE t ADD d")
    a.write({"a": 1})
    a.engine.write([LocalChange("main", "t", KEY, None, view=View(EVERYTHING, {"d": None}), lost={"d": 2})])
    b.take(a.log())
    b.sql("ALTER TABLE t ADD d")
    b.take([])
    assert a.losers() == b.losers() == {2}


def test_the_change_feed_has_no_ancestry(devices):
    a, b, *_ = devices
    b.take(a.write({"a": 1}))
    b.write({"a": 2})
    b.write(None)
    assert [each.change.values for each in b.changes()] == [{"a": 1}, {"a": 2}, {}]


def test_a_resumed_copy_does_not_replace_the_writes_of_the_other_copy(devices):
    a = devices[0]
    a.write({"a": 1})
    a.time.now_ms += 100
    resume(a.engine.context, bytes(16))
    a.write({"a": 3})
    a.take([a.event(1, 50, KEY, {"a": 2})])
    assert a.shown() == {"a": 3}
    assert 2 in a.losers()


def test_a_write_stays_replaced_if_its_successor_is_included_without_its_ancestry(devices):
    a, b, *_ = devices
    b.take(a.write({"a": 1, "b": 9}))
    a.take(b.write({"a": 2}))
    only_own_writes = ancestry.encode({None: ancestry.Claim(1)})  # as a restored device may claim for one that it lost
    for at, value in ((50, 3), (51, 4)):
        a.take([a.event(2, at, KEY, {"a": value, ANCESTRY_CELL: only_own_writes})])
        assert (a.shown(), a.losers()) == ({"a": value, "b": 9}, set())


def test_a_delete_includes_an_evicted_write_that_set_no_column(devices):
    a, b, *_ = devices
    b.take([*a.write({"a": 1}), *a.write({})])
    b.time.now_ms += 10
    sweep = eviction.evict(b.engine.context, "main", "t", Hlc(b.time.now_ms - 1, 0), everything=True)
    while sweep.step():
        pass
    sweep.finish()
    b.write(None)
    a.take(b.log())
    assert (a.get(KEY), a.conflicts()) == (None, [])


@pytest.mark.parametrize(("cells", "conflicts"), [({parent_name(["a"]): b"1"}, 0), ({}, 1)])
def test_a_write_of_only_internal_cells_does_not_conflict_with_a_later_delete(devices, cells, conflicts):
    writer, deleter, *_ = devices
    for device in (writer, deleter):
        device.sql(f'ALTER TABLE t ADD "{parent_name(["a"])}"')
    writer.write({"a": 1})
    deleter.take(writer.log())
    writer.write(cells)
    deleter.write(None, CURRENT)
    writer.take(deleter.log())
    deleter.take(writer.log())
    assert [len(each.conflicts()) for each in (writer, deleter)] == [conflicts] * 2
