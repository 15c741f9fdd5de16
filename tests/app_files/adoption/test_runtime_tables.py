"""The tables of a profile's `create` come and go on every device."""

from contextlib import suppress
from itertools import count

import pytest
from support.engines import members
from support.records import site_key
from support.working_copies import Killed, adopted, agreed, devices, migrate, open_conflicts, sync

from meshnode.errors import MalformedError
from meshnode.model import schema_records
from meshnode.model.schema_records import MAX_ORIGINS, MAX_SQL_BYTES, Creation, FileTable, SchemaObject
from meshnode.store.tables.adopted_files import Existing

pytestmark = pytest.mark.slow

PROFILE = 'create = ["field_*"]'
SCHEMA = "CREATE TABLE fields (id INTEGER PRIMARY KEY, label TEXT)"
OBJECTS = "SELECT name FROM sqlite_master WHERE name GLOB '*field_[0-9]' ORDER BY 1"
VALUES = "SELECT value FROM field_1 ORDER BY 1"
LABELS = "SELECT label FROM fields ORDER BY 1"
REMOVE = "BEGIN; DROP VIEW all_field_1; DROP TABLE field_1; DELETE FROM fields; COMMIT"


def add_field(label, value, kind="TEXT"):
    return f"""
        INSERT INTO fields VALUES (1, '{label}');
        CREATE TABLE field_1 (id INTEGER PRIMARY KEY, value {kind} UNIQUE CHECK (length(value) > 0));
        CREATE INDEX by_field_1 ON field_1 (lower(value));
        CREATE TRIGGER tidy_field_1 AFTER INSERT ON field_1 BEGIN DELETE FROM field_1 WHERE value = 'junk'; END;
        CREATE VIEW all_field_1 AS SELECT own_function(value) FROM field_1;
        INSERT INTO field_1 (value) VALUES ('{value}');
    """


@pytest.fixture
def pair(tmp_path):
    a, b = adopted(tmp_path, SCHEMA, profile=PROFILE)
    a.do(add_field("shelf", "top"))
    sync(a, b)
    return a, b


def notices(device):
    return [text for (text,) in device.bench.sql("SELECT sample FROM meshnode_notices WHERE kind = 'runtime-table'")]


def test_a_table_arrives_with_its_index_trigger_and_view(pair):
    a, b = pair
    assert agreed(pair, OBJECTS) == [("all_field_1",), ("by_field_1",), ("field_1",), ("tidy_field_1",)]
    b.do("INSERT INTO field_1 (value) VALUES ('junk'), ('low')")
    assert agreed(pair, VALUES) == [("low",), ("top",)]
    a.release(), b.release()
    assert b.query("SELECT sql FROM sqlite_master ORDER BY 1") == a.query("SELECT sql FROM sqlite_master ORDER BY 1")


def test_a_later_index_arrives_but_one_that_was_dropped_does_not_return(pair):
    a, b = pair
    a.do("DROP INDEX by_field_1; CREATE INDEX new_field_1 ON field_1 (value, id)")
    sync(a, b)
    assert set(b.query(OBJECTS)) ^ set(a.query(OBJECTS)) == {("by_field_1",)}


@pytest.mark.parametrize("existing", [None, Existing.NEW, Existing.MERGE])
def test_a_device_that_joins_later_gets_a_table_from_before_adoption(tmp_path, existing):
    a, b = devices(tmp_path)
    a.do(f"{SCHEMA}; {add_field('shelf', 'top')}"), b.do(SCHEMA)
    a.adopt(PROFILE)
    b.receive(a)
    b.adopt(existing=existing)
    assert (agreed([a, b], VALUES), b.query(LABELS)) == ([("top",)], [("shelf",)])


def test_copies_from_before_the_profile_are_one_table(tmp_path):
    a, b = adopted(tmp_path, f"{SCHEMA}; CREATE TABLE field_1 (value TEXT PRIMARY KEY)")
    a.adopt(PROFILE), b.adopt(PROFILE)
    a.do("INSERT INTO field_1 VALUES ('top')")
    assert agreed([a, b], VALUES) == [("top",)]


def test_no_sql_runs_until_this_devices_user_has_accepted_the_patterns(tmp_path):
    a, b = adopted(tmp_path, SCHEMA)
    a.adopt(PROFILE)
    a.do(add_field("shelf", "top"))
    sync(a, b, strict=False)
    b.adopt(tables=["fields"])
    assert "`meshnode adopt FILE` to accept" in b.settle(strict=False)
    assert (b.query(OBJECTS), b.query(LABELS)) == ([], [])
    b.adopt()
    assert agreed([a, b], VALUES) == [("top",)]


def test_a_readers_tables_are_neither_created_nor_dropped_elsewhere(pair):
    a, b = pair
    keys = [site_key(number).public_key for number in (1, 2, 3)]
    for device in pair:
        device.bench.engine.context.set_membership(members(keys, {b.bench.key.site: "reader"}))
    before = a.query(OBJECTS)
    b.do(f"{REMOVE}; CREATE TABLE field_2 (name TEXT PRIMARY KEY)")
    sync(a, b)
    assert (a.query(OBJECTS), a.query(VALUES)) == (before, [("top",)])


@pytest.mark.parametrize(
    "creation",
    [
        Creation(origins=(b"short",)),
        Creation(dropped=(bytes(8),) * (MAX_ORIGINS + 1)),
        Creation(objects=(SchemaObject("other", "CREATE TABLE other (x)"),)),
        Creation(objects=(SchemaObject("field_1", " " * MAX_SQL_BYTES),)),
    ],
)
def test_a_record_beyond_the_limits_is_malformed(creation):
    with pytest.raises(MalformedError):
        schema_records._check_file(FileTable(1, "field_1", creation=creation))


def test_a_refused_table_leaves_nothing_and_its_rows_wait(tmp_path):
    a, b = adopted(tmp_path, SCHEMA, profile=PROFILE)
    a.do(add_field("shelf", "top") + "CREATE TRIGGER wipe AFTER DELETE ON field_1 BEGIN DELETE FROM fields; END")
    sync(a, b, strict=False)
    assert "trigger 'wipe' writes to 'fields'" in b.settle(strict=False)
    assert (b.query(OBJECTS), b.query(LABELS)) == ([], [])
    a.do("DROP TRIGGER wipe")
    sync(a, b, strict=False)
    assert agreed([a, b], VALUES) == [("top",)]


def test_each_device_runs_its_own_migrations(pair):
    a, b = pair
    change = "CREATE TABLE field_2 (value TEXT PRIMARY KEY); DROP VIEW all_field_1; DROP TABLE field_1"
    migrate(a, change)
    sync(a, b)
    assert b.query(VALUES) == [("top",)]
    migrate(b, change)
    assert agreed(pair, OBJECTS) == [("field_2",)]


def test_a_renamed_table_keeps_its_rows_and_is_not_created_again(pair):
    a, b = pair
    a.do("DROP VIEW all_field_1; ALTER TABLE field_1 RENAME TO field_2")
    sync(a, b)
    assert ("field_1",) not in a.query(OBJECTS)
    assert ("field_2",) not in b.query(OBJECTS)
    assert a.query("SELECT value FROM field_2") == b.query(VALUES) == [("top",)]


def test_a_dropped_table_goes_everywhere_and_its_name_can_be_used_again(pair):
    a, b = pair
    a.do(REMOVE)
    assert agreed(pair, OBJECTS) == []
    b.do(add_field("pages", 300, "INT"))
    assert agreed(pair, VALUES) == [(300,)]
    assert open_conflicts(a, b) == notices(a) == notices(b) == []


def test_a_device_that_missed_the_drop_gets_the_new_table(pair):
    a, b = pair
    a.do(REMOVE)
    a.settle()
    a.do(add_field("pages", 300, "INT"))
    assert agreed(pair, VALUES) == [(300,)]
    assert "replaced" in notices(b)[0]


@pytest.mark.parametrize("has_arrived", [False, True])
@pytest.mark.parametrize("write", ["INSERT INTO field_1 (value) VALUES ('low')", "UPDATE field_1 SET value = 'low'"])
def test_a_drop_keeps_the_writes_that_it_did_not_see(pair, write, has_arrived):
    a, b = pair
    b.do(write)
    b.settle()
    if has_arrived:
        a.receive(b)
    a.do(REMOVE)
    sync(a, b)
    assert a.query(OBJECTS) == []
    assert b.query(VALUES) == [("low",)] or "low" in repr(open_conflicts(b))
    assert "has dropped" in notices(b)[0]


def test_a_rebuild_that_the_node_sees_halfway_loses_no_row(pair):
    a, b = pair
    a.do("CREATE TABLE field_2 (id INTEGER PRIMARY KEY, parent REFERENCES field_1); INSERT INTO field_2 VALUES (1, 1)")
    sync(a, b)
    a.do("DROP VIEW all_field_1; DROP TABLE field_1", foreign_keys=False)
    sync(a, b)
    a.do("CREATE TABLE field_1 (id INTEGER PRIMARY KEY, value); INSERT INTO field_1 VALUES (1, 'top')")
    assert agreed(pair, "SELECT value FROM field_2 JOIN field_1 ON field_1.id = parent") == [("top",)]
    assert agreed(pair, VALUES) == [("top",)]


def test_a_restored_file_gets_the_table_back(tmp_path):
    a, b = adopted(tmp_path, SCHEMA, profile=PROFILE)
    backup = a.back_up()
    a.do(add_field("shelf", "top"))
    sync(a, b)
    a.put_back(backup)
    assert agreed([a, b], VALUES) == [("top",)]


def test_a_restored_file_gets_back_a_table_that_came_without_any_row(tmp_path):
    a, b = adopted(tmp_path, SCHEMA, profile=PROFILE)
    backup = a.back_up()
    a.do("CREATE TABLE field_1 (value TEXT PRIMARY KEY); INSERT INTO field_1 VALUES ('top')")
    sync(a, b)
    a.put_back(backup)
    assert agreed([a, b], VALUES) == [("top",)]


@pytest.fixture(params=["apart", "merge"])
def clashing(tmp_path, request):
    if request.param == "apart":
        a, b = adopted(tmp_path, SCHEMA, profile=PROFILE)
        a.do(add_field("shelf", "top")), b.do(add_field("mood", "sad"))
    else:
        a, b = devices(tmp_path)
        a.do(f"{SCHEMA}; {add_field('shelf', 'top')}"), b.do(f"{SCHEMA}; {add_field('mood', 'sad')}")
        a.adopt(PROFILE)
        b.receive(a)
        b.adopt(existing=Existing.MERGE)
    sync(a, b, strict=False)
    assert b.copy.session.state.question == "table"
    assert (a.query(VALUES), b.query(VALUES)) == ([("top",)], [("sad",)])
    return a, b


@pytest.mark.parametrize(
    ("clashing", "dropper", "label", "value"),
    [("apart", 0, "mood", "sad"), ("apart", 1, "shelf", "top"), ("merge", 1, "shelf", "top")],
    indirect=["clashing"],
)
def test_two_tables_with_one_name_stay_apart_until_one_is_dropped(clashing, dropper, label, value):
    clashing[dropper].do(REMOVE)
    sync(*clashing, strict=False)
    assert (agreed(clashing, VALUES), agreed(clashing, "SELECT * FROM fields")) == ([(value,)], [(1, label)])


@pytest.mark.parametrize("clashing", ["apart"], indirect=True)
def test_news_of_the_drop_does_not_let_in_rows_whose_deletes_are_on_their_way(clashing):
    a, b = clashing
    a.do(REMOVE)
    a.settle()
    b.receive_records(a)
    b.is_caught_up = False
    b.settle()
    assert (b.query(VALUES), b.query(LABELS)) == ([("sad",)], [("mood",)])
    b.receive(a)
    b.is_caught_up = True
    assert agreed(clashing, "SELECT * FROM fields") == [(1, "mood")]


def test_one_user_can_say_that_they_are_the_same_table(clashing):
    clashing[1].adopt(tables=["field_1"])
    sync(*clashing, strict=False)
    for conflict in clashing[1].conflicts():  # rows that were written with their tables have the same ids
        clashing[1].resolve(conflict, first=True)
    assert agreed(clashing, VALUES) == [("sad",), ("top",)]


@pytest.mark.parametrize("clashing", ["merge"], indirect=True)
def test_a_merge_does_not_renumber_the_row_that_a_table_is_named_after(clashing):
    a, b = clashing
    a.do(REMOVE)
    sync(a, b, strict=False)
    assert "'field_1' seems to be named after a row of 'fields'" in b.settle(strict=False)
    assert b.query("SELECT * FROM fields") == [(1, "mood")]
    b.do(REMOVE)
    assert agreed(clashing, OBJECTS) == []


@pytest.mark.parametrize("kind", ["TEXT", "BLOB"])
def test_tables_with_a_meaningful_name_are_one_if_their_definitions_agree(tmp_path, kind):
    a, b = adopted(tmp_path, SCHEMA, profile=PROFILE)
    a.do("CREATE TABLE field_may (value TEXT PRIMARY KEY); INSERT INTO field_may VALUES ('a')")
    b.do(f"CREATE TABLE field_may (value {kind} PRIMARY KEY); INSERT INTO field_may VALUES ('b')")
    sync(a, b, strict=False)
    found = (len(b.query("SELECT * FROM field_may")), len(notices(b)), b.copy.session.state.question)
    assert found == ((2, 1, "") if kind == "TEXT" else (1, 0, "table"))


def test_a_node_may_die_while_it_replaces_a_table(pair):
    a, b = pair
    for fuse in count(1, 6):
        a.do(REMOVE)
        a.settle()
        a.do(add_field("pages", fuse, "INT"))
        a.settle()
        b.receive(a)
        b.fuse = fuse
        with suppress(Killed):
            b.settle()
        has_survived, b.fuse = b.fuse is not None, None
        b.restart()
        assert agreed(pair, VALUES) == [(fuse,)]
        if has_survived:
            break
