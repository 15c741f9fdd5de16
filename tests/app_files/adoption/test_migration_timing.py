"""A value that is typed near a migration is shown or kept in a conflict."""

import pytest
from support.working_copies import agreed, contested, devices, migrate, open_conflicts, sync, with_profile

from meshnode.codec import cbor
from meshnode.engine.members.history_cuts import announce_cut

pytestmark = pytest.mark.slow

CENTS = "UPDATE t SET price = price * 100"
PRICES = "SELECT price FROM t ORDER BY id"
COLOURS = "SELECT colour FROM t ORDER BY id"


@pytest.fixture
def pair(tmp_path):
    members = devices(tmp_path)
    for device in members:
        device.do("CREATE TABLE t (id TEXT PRIMARY KEY, price)")
        device.adopt()
    members[0].do("INSERT INTO t VALUES (1, 1), (2, 2), (3, 3)")
    sync(*members)
    return members


@pytest.mark.parametrize("online", [False, True])
def test_values_typed_into_a_row_that_the_migration_skips(pair, online):
    for device in pair:
        migrate(device, f"{CENTS} WHERE id < 3", then=f"UPDATE t SET price = {device.number}1 WHERE id = 3")
        if online:
            sync(*pair)
    assert contested(pair) == {11, 21}


@pytest.mark.parametrize("value", ["'{}' || id", "'{}1'"], ids=["distinct", "equal"])
def test_values_typed_into_every_row_of_a_new_column(pair, value):
    for device, name in zip(pair, "ab", strict=True):
        device.do("ALTER TABLE t ADD colour; PRAGMA user_version = 1")
        for key in "123":
            device.do(f"UPDATE t SET colour = {value.format(name)} WHERE id = {key}")
        sync(*pair)
    assert contested(pair) >= {"a1", "b1"}


def test_the_most_common_value_of_a_new_column_may_be_typed(pair):
    a, b = pair
    migrate(a, "ALTER TABLE t ADD colour", then="UPDATE t SET colour = 'red' WHERE id < 3")
    migrate(b, "ALTER TABLE t ADD colour")
    b.do("UPDATE t SET colour = 'blue' WHERE id = 1")
    assert contested(pair) == {"red", "blue"}


def test_a_default_that_is_chosen_during_a_later_migration_is_an_edit(pair):
    a, b = pair
    for device in pair:
        migrate(device, "ALTER TABLE t ADD colour DEFAULT 'none'")
    a.do("UPDATE t SET colour = 'red'")
    sync(a, b)
    b.do("UPDATE t SET colour = 'blue' WHERE id = 1")
    migrate(a, "SELECT 1", 2, stopped=True, then="UPDATE t SET colour = 'none' WHERE id = 1")
    migrate(b, "SELECT 1", 2)
    assert contested(pair) == {"none", "blue"}


def test_a_converted_edit_wins_over_a_migration_that_missed_it(pair):
    a, b = pair
    a.do("UPDATE t SET price = 7 WHERE id = 1")
    a.settle()
    migrate(b, CENTS, stopped=True)
    a.receive(b)
    migrate(a, CENTS)
    assert agreed(pair, PRICES)[0] == (700,)


def test_a_converted_edit_is_still_an_edit(pair):
    a, b = pair
    migrate(b, CENTS)
    sync(a, b)
    a.do("UPDATE t SET price = 7 WHERE id = 1")
    migrate(a, CENTS)
    b.receive(a)
    b.do("UPDATE t SET price = 900 WHERE id = 1")
    assert contested(pair) >= {700, 900}


@pytest.mark.parametrize("online", [False, True])
def test_an_edit_replaces_a_result_that_both_migrations_had(pair, online):
    a, b = pair
    migrate(a, f"{CENTS} WHERE id < 3")
    a.do("UPDATE t SET price = 900 WHERE id = 1")
    sync(*pair[: 1 + online])
    b.do("INSERT INTO t VALUES (4, 4)")  # this dates its migration after the edit
    migrate(b, f"{CENTS} WHERE id < 3")
    assert (agreed(pair, PRICES)[0], contested(pair)) == ((900,), set() if online else {100, 900})


def delete_a_converted_row(a, b):
    migrate(b, CENTS)
    a.do("DELETE FROM t WHERE id = 1")
    migrate(a, CENTS)


def publish_cut(device):
    (table,) = device.copy.session.tables
    device.transact(lambda context, tx: announce_cut(context, tx, context.tables.numbered(tx, table.no)))


def test_a_cut_that_leaves_out_an_edit_keeps_the_conflict_open(pair):
    a, b = pair
    b.do("UPDATE t SET price = 7 WHERE id = 1")
    delete_a_converted_row(a, b)
    publish_cut(b)
    a.receive_records(b)
    a.bench.deliver([event for _, event in b.own_log()[1:]], author_stream=False)
    a.settle()
    assert open_conflicts(a) == [(cbor.encode(None), cbor.encode({"price": 700}))]


@pytest.mark.parametrize("pause_ms", [0, 4000])
def test_a_version_that_is_recorded_late_keeps_the_values_that_were_converted_once(pair, pause_ms):
    for device, pause in zip(pair, (600_000, pause_ms), strict=True):
        device.do(CENTS)
        if pause:
            sync(*pair)
        device.time.now_ms += pause
        device.do("PRAGMA user_version = 1")
        sync(*pair)
    assert contested(pair) == {100, 200, 300, 10_000, 20_000, 30_000}


@pytest.mark.parametrize(
    ("batches", "pause_ms", "kept"),
    [
        (["1", "2"], 0, set()),
        (["1, 2"], 0, {11, 12, 111, 112}),
        (["1", "2", "3"], 20_000, set()),
        (["1", "2", "3"], 0, {11, 12, 13, 111, 112, 113}),
    ],
)
def test_single_edits_in_turn_before_an_upgrade_are_not_taken_for_a_late_migration(pair, batches, pause_ms, kept):
    pair[0].do("INSERT INTO t VALUES (4, 4), (5, 5)")
    sync(*pair)
    for device, step in zip(pair, (10, 100), strict=True):
        for ids in batches:
            device.do(f"UPDATE t SET price = price + {step} WHERE id IN ({ids})")
            sync(*pair)
            for each in pair:
                each.time.now_ms += pause_ms
    assert contested(pair) == set()
    for device in pair:
        device.time.now_ms += 60_000
        device.do("PRAGMA user_version = 1")
        sync(*pair)
    assert contested(pair) == kept


@pytest.mark.parametrize(
    ("typing", "kept"), [("", set()), ("UPDATE t SET colour = 'blue' WHERE id = 1", {"red", "blue"})]
)
def test_a_column_that_a_released_file_gains_replaces_no_typed_value(pair, typing, kept):
    a, b = pair
    add = "ALTER TABLE t ADD colour DEFAULT 'none'"
    migrate(b, add)
    b.do("UPDATE t SET colour = 'red' WHERE id = 1")
    sync(a, b)
    a.release()
    a.do(f"{add}; PRAGMA user_version = 1; {typing}")
    a.adopt()
    assert agreed(pair, COLOURS) == [("red",), ("none",), ("none",)]
    assert contested(pair) >= kept


def test_a_conversion_that_arrives_before_the_edit_that_it_converted_is_kept(tmp_path):
    schema, rows = "CREATE TABLE t (id TEXT PRIMARY KEY, price)", "INSERT INTO t VALUES (1, 1), (2, 2), (3, 3)"
    absent, editor, converter = members = with_profile(tmp_path, schema, None, rows, count=3)
    editor.do("UPDATE t SET price = 7 WHERE id = 1")
    sync(editor, converter)
    migrate(converter, CENTS)
    migrate(absent, CENTS)
    absent.do("UPDATE t SET price = 900 WHERE id = 1")
    sync(absent, converter)
    assert contested(members) >= {700, 900}


def test_a_row_that_waits_through_two_migrations_follows_its_deleted_parent(tmp_path):
    schema = "CREATE TABLE t (id TEXT PRIMARY KEY, price, parent REFERENCES t ON DELETE SET NULL)"
    a, b = members = with_profile(tmp_path, schema, None, "INSERT INTO t VALUES ('p', NULL, NULL), ('c', 2, NULL)")
    b.do("UPDATE t SET parent = 'p' WHERE id = 'c'")
    b.settle()
    a.do("DELETE FROM t WHERE id = 'p'")
    migrate(a, CENTS)
    migrate(a, CENTS, 2)
    b.receive(a)
    migrate(b, CENTS, stopped=True)
    migrate(b, CENTS, 2)
    assert agreed(members, "SELECT * FROM t") == [("c", 20_000, None)]


def test_restoring_an_edit_that_lost_to_a_migration_keeps_an_earlier_loser(pair):
    a, b = pair
    for mine, theirs, then in [(11, 21, ""), (12, 22, "PRAGMA user_version = 1")]:
        b.do(f"UPDATE t SET price = {mine} WHERE id = 1")
        b.settle()
        a.time.now_ms += 60_000
        a.do(f"UPDATE t SET price = {theirs} WHERE id = 1")
        a.settle()
        a.do(then)
        sync(a, b)
    migrate(b, "SELECT 1")
    assert contested(pair) >= {11, 12, 22}
