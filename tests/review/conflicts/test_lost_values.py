"""A file's value that loses before it is signed reaches every device, and any of them can decide about it."""

import sqlite3
from contextlib import closing

import pytest
from support.working_copies import agreed, listed, sync, used_separately, with_profile

from meshnode.store.log import event_log, history_gaps
from meshnode.testing import LocalMesh

pytestmark = pytest.mark.slow

SCHEMA = "CREATE TABLE t (id TEXT PRIMARY KEY, v)"
VALUES = "SELECT v FROM t"


def choose_after_accident(members, device, value):
    """Choose a value in a conflict that offers it, and check that every device shows it."""
    conflict = next(each for each in listed(members) if value in (each.ours.value, each.theirs.value))
    device.resolve(conflict, first=conflict.ours.value == value)
    assert agreed(members, VALUES) == [(value,)]


def choose(members, device, value):
    """Choose a value in the only conflict, and check that this ends it everywhere."""
    (conflict,) = listed(members)
    device.resolve(conflict, first=conflict.ours.value == value)
    assert (agreed(members, VALUES), listed(members)) == ([(value,)], [])


@pytest.mark.parametrize("value", [None, "first"])
def test_a_value_that_is_cleared_or_set_back_in_a_file_without_a_base(tmp_path, value):
    a, b = members = with_profile(tmp_path, SCHEMA, None, "INSERT INTO t VALUES ('k', NULL)")
    for each in ("first", "second"):
        a.query("UPDATE t SET v = ?", each)
        sync(a, b)
    b.release_as_0_2_0()
    b.query("UPDATE t SET v = ?", value)
    b.adopt()
    assert agreed(members, VALUES) == [("second",)]
    if value is None:
        choose_after_accident(members, a, value)
    else:  # a value that the log has may only be outdated, so its own device alone lists it
        (conflict,) = b.conflicts()
        b.resolve(conflict, first=conflict.detail.first.value == value)
        assert agreed(members, VALUES) == [(value,)]


def test_a_value_that_was_replaced_while_its_file_was_released_is_not_signed(tmp_path):
    a, b = with_profile(tmp_path, SCHEMA, None, "INSERT INTO t VALUES ('k', 'first')")
    b.release()
    a.do("UPDATE t SET v = 'second'")
    a.settle()
    b.receive(a)
    b.adopt()
    assert (agreed([a, b], VALUES), b.own_log()) == ([("second",)], [])


@pytest.mark.parametrize("value", [None, "typed"])
def test_a_value_where_the_mesh_has_none(tmp_path, value):
    rows = "INSERT INTO t VALUES ('k', NULL)", "INSERT INTO t VALUES ('k', 'typed')"
    members = used_separately(tmp_path, SCHEMA, None, *rows)
    assert agreed(members, VALUES) == [(None,)]
    choose(members, members[0], value)


async def test_a_value_that_lost_to_a_null_reaches_a_device_that_joins_after_compaction(tmp_path):
    async def adopt(node, name, *values):
        with closing(sqlite3.connect(tmp_path / name, isolation_level=None)) as db:
            db.execute(SCHEMA)
            db.executemany("INSERT INTO t VALUES ('k', ?)", zip(values))
        await node.adopt_file(tmp_path / name, whole=False, existing="merge")
        await mesh.wait_synced()

    async with LocalMesh("a", "b") as mesh:
        a, b = mesh
        await adopt(a, "a.db", None)
        await adopt(b, "b.db", "typed")
        for node in mesh:
            await node.compact()
        late = await mesh.add("late")
        await adopt(late, "late.db")
        (conflict,) = await late.conflicts()
        assert (conflict.theirs.name, conflict.theirs.value, conflict.shown) == ("a", None, "theirs")
        assert (await late.check()).count == 0
        await late.resolve_conflict(conflict.id, prefer="b")
        await mesh.wait_synced()
        assert ((await a.get("t", {"id": "k"})).columns["v"], await b.conflicts()) == ("typed", [])


def write_during_release(folder, released, other, *, other_is_later):
    """Return two devices that have both written a cell while the second one's file is released."""
    a, b = with_profile(folder, SCHEMA, None, "INSERT INTO t VALUES ('k', 'first')")
    a.do("UPDATE t SET v = 'second'")
    sync(a, b)
    b.release()
    a.time.now_ms += 2000
    a.query("UPDATE t SET v = ?", other)
    a.settle()
    b.receive(a)
    b.time.now_ms += -1000 if other_is_later else 1000
    b.query("UPDATE t SET v = ?", released)
    return a, b


@pytest.mark.parametrize(("released", "other"), [(None, "edited"), ("first", "edited"), ("edited", None)])
def test_a_null_or_an_earlier_value_against_a_later_edit_during_a_release(tmp_path, released, other):
    a, b = members = write_during_release(tmp_path, released, other, other_is_later=other == "edited")
    b.adopt()
    assert agreed(members, VALUES) == [("edited",)]
    choose_after_accident(members, a, released if other == "edited" else other)


def test_a_released_files_null_is_kept_if_the_log_lacks_the_value_that_it_cleared(tmp_path):
    _, b = members = write_during_release(tmp_path, None, "edited", other_is_later=True)

    def drop_history(_, tx):
        event_log.remove(tx, [1, 2])
        history_gaps.record(tx, None, history_gaps.Gap(history_gaps.ARRIVING, b.time.now_ms))

    b.transact(drop_history)
    b.adopt()
    assert {None, "edited"} in [{each.ours.value, each.theirs.value} for each in listed(members)]
