"""A device migrates or writes its file after it has received an event, but before the file shows it."""

import pytest
from support.blobs import data, stall, supply
from support.engines import members
from support.working_copies import adopted, agreed, contested, listed, migrate, open_conflicts, sync, with_profile

from meshnode.engine.apply.rematerialize import Rematerializer, RowUpdate
from meshnode.model.blobs import LargeValue
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.store.blobs import content
from meshnode.store.tables import row_states

pytestmark = pytest.mark.slow

SCHEMA = "CREATE TABLE t (id {} PRIMARY KEY, price, data); CREATE TABLE log (id TEXT PRIMARY KEY)"
CENTS = "UPDATE t SET price = price * 100"
DERIVE = "ALTER TABLE t ADD cents; UPDATE t SET cents = price * 100; ALTER TABLE t DROP price"
PRICES = "SELECT price FROM t ORDER BY id"
LARGE = data(1)
DELAYS = pytest.mark.parametrize("delay", ["offline", "changeset", "content", "stalled"])


def shop(folder, key="TEXT"):
    rows = "INSERT INTO t VALUES (1, 1, 'x'), (2, 2, 'x'), (3, 3, 'x'), (4, 4, 'x')"
    return adopted(folder, SCHEMA.format(key), rows)


def write_unshown(author, receiver, delay, *statements):
    """Commit statements, in which `?` is a large value, and keep them from the receiver's file."""
    before = receiver.query("SELECT * FROM t")
    with author.app() as db:
        for statement in ("BEGIN", *statements):
            db.execute(statement, [LARGE] * statement.count("?"))
        author.time.now_ms += 10
        db.executescript("INSERT INTO log VALUES ('last')")
    author.settle()
    if delay == "changeset":
        supply(receiver.bench.engine, LARGE)
        receiver.receive(author, len(author.own_log(receiver.received[author.number])) - 1)
    elif delay != "offline":
        receiver.receive(author)
    if delay == "stalled":
        stall(receiver.bench.engine, LARGE)
    receiver.settle()
    assert receiver.query("SELECT * FROM t") == before


def deliver(*devices):
    for device in devices:
        supply(device.bench.engine, LARGE)
    sync(*devices)


@DELAYS
@pytest.mark.parametrize("key", ["INTEGER", "TEXT"])
@pytest.mark.parametrize("arrives_first", [False, True])
def test_an_unshown_edit_is_converted_by_its_author(delay, key, arrives_first, tmp_path):
    a, b = shop(tmp_path, key)
    write_unshown(a, b, delay, "UPDATE t SET price = 5, data = ? WHERE id = 1")
    migrate(b, CENTS)
    b.restart()
    if arrives_first:
        deliver(a, b)
        assert b.query(PRICES) == [(100,), (200,), (300,), (400,)]
    elif delay != "offline":
        a.receive(b)
    migrate(a, CENTS)
    deliver(a, b)
    assert agreed([a, b], PRICES) == [(500,), (200,), (300,), (400,)]
    assert agreed([a, b], "SELECT data FROM t WHERE id = 1") == [(LARGE,)]
    assert 100 in contested([a, b])


@DELAYS
def test_an_unshown_edit_survives_a_migration_that_the_node_did_not_see(delay, tmp_path):
    a, b = shop(tmp_path)
    write_unshown(a, b, delay, "UPDATE t SET price = 5, data = ? WHERE id = 1")
    migrate(b, CENTS, stopped=True)
    a.receive(b)
    migrate(a, CENTS)
    deliver(a, b)
    assert agreed([a, b], PRICES)[0] == (500,)


@DELAYS
def test_a_migration_does_not_overwrite_an_unshown_edit_from_its_own_version(delay, tmp_path):
    a, b = shop(tmp_path)
    migrate(a, CENTS)
    sync(a, b)
    a.time.now_ms += 5000
    write_unshown(a, b, delay, "UPDATE t SET price = 900, data = ? WHERE id = 1")
    migrate(b, CENTS)
    deliver(a, b)
    assert (agreed([a, b], PRICES)[0], open_conflicts(a, b)) == ((900,), [])


@DELAYS
def test_a_migration_does_not_overwrite_an_unshown_large_value(delay, tmp_path):
    a, b = shop(tmp_path)
    write_unshown(a, b, delay, "UPDATE t SET data = ? WHERE id = 1")
    migrate(b, "UPDATE t SET data = length(data)")
    a.receive(b)
    migrate(a, "UPDATE t SET data = length(data)")
    deliver(a, b)
    assert agreed([a, b], "SELECT data FROM t WHERE id = 1") == [(len(LARGE),)]


@DELAYS
def test_a_filler_does_not_overwrite_an_unshown_value_in_the_new_column(delay, tmp_path):
    a, b = shop(tmp_path)
    add = "ALTER TABLE t ADD extra; UPDATE t SET extra = 'filler'"
    migrate(a, add)
    sync(a, b)
    a.time.now_ms += 5000
    write_unshown(a, b, delay, "UPDATE t SET extra = ? WHERE id = 1")
    migrate(b, add)
    a.receive(b)
    deliver(a, b)
    assert (agreed([a, b], "SELECT extra FROM t WHERE id = 1"), open_conflicts(a, b)) == ([(LARGE,)], [])


@pytest.mark.parametrize("delay", ["changeset", "content", "stalled"])
def test_a_row_that_a_migration_inserts_does_not_overwrite_its_unshown_version(delay, tmp_path):
    a, b = shop(tmp_path)
    seed = "INSERT INTO t VALUES (9, 0, 'seed')"
    migrate(a, "SELECT 1")
    write_unshown(a, b, delay, "INSERT INTO t VALUES (9, 7, ?)")
    migrate(b, seed)
    deliver(a, b)
    assert agreed([a, b], "SELECT price, data FROM t WHERE id = 9") == [(7, LARGE)]


@DELAYS
def test_a_renamed_column_gets_an_unshown_edit(delay, tmp_path):
    a, b = shop(tmp_path)
    write_unshown(a, b, delay, "UPDATE t SET price = 5, data = ? WHERE id = 1")
    migrate(b, "ALTER TABLE t RENAME price TO cost")
    a.receive(b)
    migrate(a, "ALTER TABLE t RENAME price TO cost")
    deliver(a, b)
    assert agreed([a, b], "SELECT cost FROM t ORDER BY id") == [(5,), (2,), (3,), (4,)]


@DELAYS
@pytest.mark.parametrize("arrives_first", [False, True])
def test_a_derived_column_follows_unshown_edits_of_its_source(delay, arrives_first, tmp_path):
    a, b = shop(tmp_path)
    write_unshown(a, b, delay, "UPDATE t SET price = price + 4, data = ? WHERE id < 4")
    migrate(b, DERIVE)
    if arrives_first:
        deliver(a, b)
        assert b.query("SELECT cents FROM t ORDER BY id") == [(100,), (200,), (300,), (400,)]
    a.receive(b)
    migrate(a, DERIVE)
    deliver(a, b)
    assert agreed([a, b], "SELECT cents FROM t ORDER BY id") == [(500,), (600,), (700,), (400,)]


@pytest.mark.parametrize("delay", ["changeset", "content"])
@pytest.mark.parametrize(("before", "after", "cents"), [("NULL", 5, 500), (1, "NULL", None)])
def test_a_derived_column_follows_an_unshown_edit_from_or_to_null(delay, before, after, cents, tmp_path):
    a, b = adopted(tmp_path, SCHEMA.format("TEXT"), f"INSERT INTO t VALUES (1, {before}, 'x'), (2, 2, 'x')")
    derive = DERIVE.replace("price * 100", "price * 100" if cents is None else "coalesce(price, 3) * 100")
    write_unshown(a, b, delay, f"UPDATE t SET price = {after}, data = ? WHERE id = 1")
    for device in (b, a):
        migrate(device, derive)
        deliver(a, b)
    assert agreed([a, b], "SELECT cents FROM t WHERE id = 1") == [(cents,)]


def test_a_derived_value_that_may_have_been_typed_is_kept_as_a_conflict(tmp_path):
    a, b = shop(tmp_path)
    write_unshown(a, b, "changeset", "UPDATE t SET price = 5 WHERE id = 1")
    migrate(b, DERIVE, stopped=True, then="UPDATE t SET cents = 123 WHERE id = 1")
    sync(a, b)
    migrate(a, DERIVE)
    assert agreed([a, b], "SELECT cents FROM t WHERE id = 1") == [(500,)]
    assert contested([a, b]) == {123, 500}


def test_other_cells_of_a_waiting_row_keep_syncing(tmp_path):
    a, b = shop(tmp_path)
    write_unshown(a, b, "stalled", "UPDATE t SET data = ? WHERE id = 1")
    migrate(b, CENTS)
    assert ("t", "1", {"price": 100}) in b.signed()


def test_a_postponed_value_is_signed_if_the_waiting_event_stops_counting(tmp_path):
    a, b = shop(tmp_path)
    cutoffs = {a.bench.key.site: a.bench.engine.context.clock}
    write_unshown(a, b, "stalled", "UPDATE t SET price = 5, data = ? WHERE id = 1")
    migrate(b, CENTS)
    assert ("t", "1", {"price": 100}) not in b.signed()
    b.bench.membership = members((each.bench.key.public_key for each in (a, b)), cutoffs=cutoffs)
    b.restart()
    while b.bench.engine.follow_schema():
        pass
    b.settle()
    assert (b.signed()[-1], b.query(PRICES)[0]) == (("t", "1", {"price": 100}), (100,))


def test_a_value_typed_over_a_postponed_one_is_signed_at_once(tmp_path):
    a, b = shop(tmp_path)
    write_unshown(a, b, "stalled", "UPDATE t SET price = 5, data = ? WHERE id = 1")
    migrate(b, CENTS)
    b.time.now_ms += 5000
    b.do("UPDATE t SET price = 150 WHERE id = 1")
    b.settle()
    assert [each for each in b.signed() if each[1] == "1"] == [("t", "1", {"price": 150})]
    deliver(a, b)
    assert open_conflicts(b)


def withhold(device):
    """Lose the first row from the store, and rebuild it while its large value is damaged."""
    context = device.bench.engine.context

    def job(tx):
        content.drop_chunks(tx, content.find(tx, LargeValue.of(LARGE).blob), [0])
        tx.execute("DELETE FROM t WHERE id = '1'")
        entry = context.tables.named(tx, "main", "t")
        ((key, state, reason),) = row_states.page(tx, entry.no, b"", 1)
        rows = Rematerializer(context, tx, entry, context.destination(tx, entry))
        rows.write([RowUpdate(key, ("1",), state, reason, state)])
        assert row_states.withheld(tx, entry.no) == [key]

    context.transact(job)


@pytest.mark.parametrize("version", [0, 1], ids=["edit", "migration"])
def test_a_change_to_a_withheld_row_keeps_the_values_that_the_file_has_not_shown(version, tmp_path):
    a, b = shop(tmp_path)
    write_unshown(a, b, "changeset", "UPDATE t SET data = ? WHERE id = 1")
    withhold(b)
    migrate(b, CENTS, version)
    deliver(a, b)
    migrate(a, CENTS if version else "SELECT 1", version)
    assert agreed([a, b], "SELECT price, data FROM t WHERE id = 1") == [(100, LARGE)]
    assert a.conflicts() == b.conflicts() == []


@pytest.mark.parametrize("write", ["UPDATE note SET body = 'third'", "DELETE FROM note"])
def test_a_write_does_not_include_a_lost_value_whose_winner_has_yet_to_arrive(write, tmp_path):
    schema = "CREATE TABLE note (id TEXT PRIMARY KEY, body)"
    a, b, c = adopted(tmp_path, schema, "INSERT INTO note (id) VALUES ('k')", count=3)
    a.do("UPDATE note SET body = 'lost'")
    b.do("UPDATE note SET body = 'winner'")
    b.settle()
    a.receive(b)
    a.settle()
    c.receive(a)
    c.settle()
    c.do(write)
    c.settle()
    sync(a, b, c)
    authors = c.bench.sql("SELECT theirs FROM meshnode_conflicts WHERE status = 'open' AND detail IS NULL")
    assert {rank[SITE_OF_RANK] for (rank,) in authors} == {a.bench.key.site, b.bench.key.site}


def test_every_device_lists_an_edit_that_brings_back_a_deleted_row(tmp_path):
    a, b = shop(tmp_path)
    write_unshown(a, b, "changeset", "DELETE FROM t WHERE id = '1'")
    b.do("UPDATE t SET price = 9 WHERE id = '1'")
    b.settle()
    assert agreed([a, b], "SELECT price, data FROM t WHERE id = '1'") == [(9, "x")]
    ids = "SELECT id FROM meshnode_conflicts WHERE status = 'open' AND detail IS NULL"
    assert a.bench.sql(ids) == b.bench.sql(ids)
    assert len(open_conflicts(a)) == len(open_conflicts(b)) == 1


def edited_and_deleted(folder):
    """Return three devices that list an edit of row 1 against its delete."""
    schema = SCHEMA.format("TEXT").replace("data)", "data UNIQUE, parent TEXT REFERENCES t)")
    devices = a, b, c = with_profile(folder, schema, None, "INSERT INTO t VALUES (1, 1, 'x', NULL)", 3)
    a.do("DELETE FROM t")
    a.settle()
    b.time.now_ms += 1000
    b.do("UPDATE t SET price = 2")
    b.receive(a)  # its later edit brings the row back
    c.do("INSERT INTO log VALUES ('first')")
    assert agreed(devices, PRICES) == [(2,)]
    return devices


@pytest.mark.parametrize(("delay", "column"), [("upgrade", "data"), ("upgrade", "note"), ("changeset", "data")])
@pytest.mark.parametrize("row", [1, 2], ids=["itself", "child"])
def test_choosing_a_delete_keeps_an_unshown_edit_as_a_conflict(delay, column, row, tmp_path):
    devices = a, b, c = edited_and_deleted(tmp_path)
    b.do("INSERT INTO t VALUES (2, 1, 'y', 1)")
    sync(*devices)
    if delay == "upgrade":
        migrate(c, "ALTER TABLE t ADD note")
        sync(*devices)
    write_unshown(c, b, delay, f"UPDATE t SET {column} = 'unshown' WHERE id = {row}")
    (conflict,) = listed([b])
    b.resolve(conflict, first=conflict.sides[0] is conflict.delete, cascades=True)
    for device in (a, b) if delay == "upgrade" else ():
        migrate(device, "ALTER TABLE t ADD note")
    assert [each.write.value for each in listed(devices)] == [{column: "unshown"}]


def test_choosing_a_delete_ignores_dropped_columns(tmp_path):
    devices = _, b, _ = edited_and_deleted(tmp_path)
    for device in devices:
        migrate(device, "ALTER TABLE t ADD note")
    b.do("UPDATE t SET note = 'dropped'")
    sync(*devices)
    for device in devices:
        migrate(device, "ALTER TABLE t DROP note", 2)
    (conflict,) = listed(devices)
    b.resolve(conflict, first=conflict.sides[0] is conflict.delete)
    assert listed(devices) == []


def test_choosing_to_delete_a_hidden_row_keeps_its_unlisted_edit_as_a_conflict(tmp_path):
    devices = a, b, c = edited_and_deleted(tmp_path)
    a.do("INSERT INTO t VALUES (2, 5, 'taken', NULL)")
    a.settle()
    c.time.now_ms += 1000
    c.do("UPDATE t SET data = 'taken'")
    assert agreed(devices, PRICES) == [(5,)]
    (conflict,) = (each for each in listed(devices) if each.between_events)
    assert conflict.write.value == {"price": 2}
    b.resolve(conflict, first=conflict.sides[0] is conflict.delete)
    (conflict,) = listed(devices)
    assert conflict.write.value == {"data": "taken"}
    b.resolve(conflict, first=conflict.sides[0] is conflict.delete)
    assert listed(devices) == []
