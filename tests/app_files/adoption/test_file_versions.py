"""Devices run the same data migration at different times, and keep writing in between."""

from unittest.mock import patch

import pytest
from support import working_copies
from support.working_copies import adopted, agreed, contested, devices, open_conflicts, sync, with_profile

from meshnode.app_files.adoption import status
from meshnode.app_files.adoption.state import member_versions

pytestmark = pytest.mark.slow

KEYS = pytest.mark.parametrize("key", ["INTEGER", "TEXT"])
CENTS = "UPDATE t SET price = price * 100"
PRICES = "SELECT price FROM t ORDER BY id"
LEDGERS = {
    "user_version": ("", "PRAGMA user_version = {}"),
    "django": (
        "CREATE TABLE django_migrations (id INTEGER PRIMARY KEY, app, name, applied)",
        "INSERT INTO django_migrations (app, name, applied) VALUES ('shop', '000{}', random())",
    ),
    "alembic": (
        "CREATE TABLE alembic_version (version_num PRIMARY KEY); INSERT INTO alembic_version VALUES ('zz')",
        "UPDATE alembic_version SET version_num = 'r{}'",
    ),
}


def shop(folder, key="TEXT", ledger="user_version", count=2, **request):
    schema = f"CREATE TABLE t (id {key} PRIMARY KEY, price, title); {LEDGERS[ledger][0]}"
    return adopted(folder, schema, "INSERT INTO t VALUES (1, 5, 'one'), (2, 6, 'two')", count, **request)


def migrate(device, sql, version=1, ledger="user_version", **options):
    working_copies.migrate(device, sql, version, record=LEDGERS[ledger][1], **options)


def reports(device):
    membership = device.bench.engine.context.membership  # its store has no records
    with patch.object(member_versions, "stored_membership", lambda *_: membership):
        return device.bench.read(lambda tx: status.file_views(tx, device.path.parent))[0].versions


@KEYS
@pytest.mark.parametrize("ledger", LEDGERS)
@pytest.mark.parametrize("stopped", [False, True])
def test_a_data_migration_counts_once(key, ledger, stopped, tmp_path):
    a, b = shop(tmp_path, key, ledger)
    migrate(a, CENTS, ledger=ledger, stopped=stopped)
    sync(a, b)
    assert b.query(PRICES) == [(5,), (6,)]
    assert "its changes wait until the application is upgraded on this device" in reports(b)[0]
    assert "is upgraded there" in reports(a)[0]
    migrate(b, CENTS, ledger=ledger, stopped=stopped)
    assert agreed([a, b], PRICES) == [(500,), (600,)]
    assert (b.signed(), open_conflicts(a, b), reports(a), reports(b)) == ([], [], [], [])


def test_later_writes_wait_and_then_appear(tmp_path):
    a, b = shop(tmp_path)
    migrate(a, CENTS)
    a.do("UPDATE t SET price = 900 WHERE id = 1; DELETE FROM t WHERE id = 2; INSERT INTO t VALUES (3, 300, 'three')")
    sync(a, b)
    b.restart()
    assert (b.settle(), b.query(PRICES)) == ("", [(5,), (6,)])
    migrate(b, CENTS)
    assert agreed([a, b], PRICES) == [(900,), (300,)]
    assert open_conflicts(a, b) == []


def test_the_old_version_keeps_sending_what_the_migration_did_not_touch(tmp_path):
    a, b = shop(tmp_path)
    migrate(a, CENTS)
    sync(a, b)
    b.do("UPDATE t SET title = 'typed' WHERE id = 1; INSERT INTO t VALUES (3, 7, 'three')")
    sync(a, b)
    assert a.query("SELECT title FROM t ORDER BY id") == [("typed",), ("two",), ("three",)]
    migrate(b, CENTS)
    assert agreed([a, b], PRICES) == [(500,), (600,), (700,)]


@KEYS
@pytest.mark.parametrize("when", ["before", "after, offline", "after, online"])
def test_an_edit_from_the_old_version_appears_once_its_author_has_migrated(key, when, tmp_path):
    a, b = shop(tmp_path, key)
    edit = "UPDATE t SET price = 7 WHERE id = 1"
    if when == "before":
        b.do(edit)
        b.settle()
    migrate(a, CENTS)
    if when == "after, online":
        sync(a, b)
    if when != "before":
        b.do(edit)
    sync(a, b)
    assert (a.query(PRICES), b.query(PRICES)) == ([(500,), (600,)], [(7,), (6,)])
    assert open_conflicts(a)
    migrate(b, CENTS)
    assert agreed([a, b], PRICES) == [(700,), (600,)]
    assert contested([a, b]) >= {500, 700}


def test_an_old_edit_appears_once_its_author_has_migrated_without_changing_it(tmp_path):
    a, b = shop(tmp_path)
    migrate(a, CENTS)
    b.do("UPDATE t SET price = 0 WHERE id = 1")
    sync(a, b)
    migrate(b, CENTS)
    assert agreed([a, b], PRICES) == [(0,), (600,)]
    assert a.conflicts() == []


@pytest.mark.parametrize(("first", "price"), [(True, 7), (False, 500)])
def test_the_user_can_decide_about_an_old_edit(first, price, tmp_path):
    a, b = shop(tmp_path)
    migrate(a, CENTS)
    b.do("UPDATE t SET price = 7 WHERE id = 1")
    sync(a, b)
    a.resolve(a.conflicts()[0], first=first)
    assert (a.query(PRICES), a.conflicts()) == ([(price,), (600,)], [])


@pytest.mark.parametrize("typist_is_first", [False, True])
def test_a_value_typed_while_the_node_was_stopped_beats_the_result_of_a_migration(typist_is_first, tmp_path):
    a, b = shop(tmp_path)
    for device in (b, a) if typist_is_first else (a, b):
        typing = "UPDATE t SET price = 123, title = 'typed' WHERE id = 1" if device is b else ""
        migrate(device, CENTS, stopped=device is b, then=typing)
        sync(a, b)
    assert agreed([a, b], "SELECT price, title FROM t WHERE id = 1") == [(123, "typed")]
    assert contested([a, b]) >= {123, 500}


def test_waiting_rows_are_not_written_until_the_tool_has_finished(tmp_path):
    a, b = shop(tmp_path)
    after = "INSERT INTO t VALUES (3, 0, 'permission')"
    migrate(a, CENTS)
    a.do(after)
    sync(a, b)
    pauses = []
    b.pause = lambda seconds: pauses.append(seconds) or (len(pauses) == 4 and b.do(after))
    migrate(b, CENTS)
    assert (len(pauses) > 4, agreed([a, b], PRICES)) == (True, [(500,), (600,), (0,)])


def test_a_migration_made_offline_does_not_overwrite_an_edit_or_a_delete(tmp_path):
    a, b = shop(tmp_path)
    migrate(a, CENTS)
    a.do("UPDATE t SET price = 900 WHERE id = 1; DELETE FROM t WHERE id = 2")
    a.settle()
    migrate(b, CENTS)
    assert agreed([a, b], PRICES) == [(900,)]
    assert contested([a, b]) == {500, 900}


def test_devices_with_the_old_version_keep_syncing_rows_that_a_migration_has_touched(tmp_path):
    a, b, c = shop(tmp_path, count=3)
    migrate(a, f"{CENTS}; ALTER TABLE t ADD extra; UPDATE t SET extra = id")
    sync(a, b, c)
    c.do("UPDATE t SET title = 'typed' WHERE id = 1")
    sync(a, b, c)
    assert b.query("SELECT price, title FROM t ORDER BY id") == [(5, "typed"), (6, "two")]


def test_a_value_that_missed_one_migration_is_left_to_its_author_in_the_next(tmp_path):
    a, b = shop(tmp_path)
    migrate(a, CENTS)
    b.do("INSERT INTO t VALUES (3, 9, 'nine')")
    sync(a, b)
    migrate(a, "UPDATE t SET price = price + 1", 2)
    sync(a, b)
    migrate(b, f"{CENTS}; UPDATE t SET price = price + 1", 2)
    assert agreed([a, b], PRICES) == [(501,), (601,), (901,)]


def test_a_derived_column_follows_a_later_edit_of_its_source(tmp_path):
    a, b = shop(tmp_path)
    derive = "ALTER TABLE t ADD cents; UPDATE t SET cents = price * 100; ALTER TABLE t DROP price"
    migrate(a, derive)
    b.do("UPDATE t SET price = 11 WHERE id = 1")
    sync(a, b)
    migrate(b, derive)
    assert agreed([a, b], "SELECT cents FROM t ORDER BY id") == [(1100,), (600,)]


def test_a_column_that_is_dropped_and_added_again_starts_empty(tmp_path):
    a, b = shop(tmp_path)
    migrate(a, "ALTER TABLE t DROP title", 1)
    migrate(a, "ALTER TABLE t ADD title", 2)
    a.do("UPDATE t SET title = 'new' WHERE id = 1")
    sync(a, b)
    migrate(b, "ALTER TABLE t DROP title; ALTER TABLE t ADD title", 2)
    assert agreed([a, b], "SELECT title FROM t ORDER BY id") == [("new",), (None,)]


@pytest.mark.parametrize("editor", [0, 1])
def test_of_two_offline_migrations_the_one_that_saw_the_last_edit_wins(editor, tmp_path):
    members = shop(tmp_path)
    members[editor].do("UPDATE t SET price = 11 WHERE id = 1")
    members[editor].settle()
    members[1 - editor].do("UPDATE t SET title = 'later'")
    for device in members:
        migrate(device, CENTS)
    assert agreed(members, PRICES) == [(1100,), (600,)]


def test_a_row_that_a_migration_inserted_is_recognized_after_an_edit(tmp_path):
    a, b = shop(tmp_path, "INTEGER")
    seeds = "INSERT INTO t (title) VALUES ('edited'), ('deleted')"
    migrate(a, seeds)
    a.do("UPDATE t SET price = 1 WHERE title = 'edited'; DELETE FROM t WHERE title = 'deleted'")
    sync(a, b)
    migrate(b, seeds)
    assert (agreed([a, b], PRICES), b.conflicts()) == ([(5,), (6,), (1,)], [])


def test_the_first_random_values_in_a_new_column_stay(tmp_path):
    a, b = shop(tmp_path)
    a.do("INSERT INTO t (id) VALUES (3), (4)")
    for device in (a, b):
        sync(a, b)
        migrate(device, "ALTER TABLE t ADD uuid; UPDATE t SET uuid = randomblob(16)")
        first = a.query("SELECT uuid FROM t ORDER BY id")
    assert agreed([a, b], "SELECT uuid FROM t ORDER BY id") == first


@pytest.mark.parametrize("rows", ["1", "id = 1"], ids=["bulk", "one-row"])
def test_the_node_waits_for_a_tool_that_commits_the_version_separately(rows, tmp_path):
    a, b = shop(tmp_path, ledger="django")
    migrate(a, f"{CENTS} WHERE {rows}", ledger="django")
    a.do("UPDATE t SET price = 900 WHERE id = 1")
    sync(a, b)
    b.do(f"{CENTS} WHERE {rows}")
    remaining = [LEDGERS["django"][1].format(1)]
    b.pause = lambda _seconds: remaining and b.do(remaining.pop())
    assert (agreed([a, b], PRICES)[0], remaining) == ((900,), [])


def test_a_migration_does_not_end_an_undecided_conflict(tmp_path):
    a, b = shop(tmp_path)
    for device, price in ((a, 7), (b, 8)):
        device.do(f"UPDATE t SET price = {price} WHERE id = 1")
    sync(a, b)
    migrate(a, CENTS)
    assert a.choices() == [("price", 7), ("price", 8)]


def test_a_stale_price_that_is_converted_loses(tmp_path):
    a, b = shop(tmp_path)
    a.do("UPDATE t SET price = 8 WHERE id = 1")
    migrate(a, CENTS)
    sync(a, b)
    migrate(b, CENTS)
    assert (agreed([a, b], PRICES), contested([a, b])) == ([(800,), (600,)], {500, 800})


@pytest.mark.parametrize("ledger", LEDGERS)
def test_three_devices_pass_through_three_versions(ledger, tmp_path):
    a, b, c = members = shop(tmp_path, "INTEGER", ledger, count=3)
    migrate(a, CENTS, 1, ledger)
    migrate(a, "UPDATE t SET price = price + 1", 2, ledger)
    sync(*members)
    migrate(b, CENTS, 1, ledger)
    b.do("UPDATE t SET price = 800 WHERE id = 2")
    sync(*members)
    assert [each.query(PRICES) for each in members] == [[(501,), (601,)], [(500,), (800,)], [(5,), (6,)]]
    migrate(b, "UPDATE t SET price = price + 1", 2, ledger)
    sync(*members)
    migrate(c, f"{CENTS}; {LEDGERS[ledger][1].format(1)}; UPDATE t SET price = price + 1", 2, ledger)
    assert agreed(members, PRICES) == [(501,), (801,)]


def test_a_migration_that_records_its_version_a_moment_later_counts_once(tmp_path):
    a, b = shop(tmp_path)
    a.time.now_ms += 60_000
    for statement in (CENTS, "PRAGMA user_version = 1"):
        a.do(statement)
        sync(a, b)
    migrate(b, CENTS)
    assert agreed([a, b], PRICES) == [(500,), (600,)]


def test_a_migration_may_change_a_type_or_write_null(tmp_path):
    a, b = adopted(
        tmp_path, "CREATE TABLE t (id TEXT PRIMARY KEY, price TEXT, title)", "INSERT INTO t VALUES (1, 5, 'x')"
    )
    rebuild = (
        "CREATE TABLE n (id TEXT PRIMARY KEY, price INTEGER, title); INSERT INTO n SELECT id, price * 100, NULL FROM t;"
        "DROP TABLE t; ALTER TABLE n RENAME TO t"
    )
    for device in (a, b):
        migrate(device, rebuild)
        sync(a, b)
    assert (agreed([a, b], "SELECT price, title FROM t"), open_conflicts(a, b)) == ([(500, None)], [])


@KEYS
def test_a_row_that_a_migration_inserts_exists_once(key, tmp_path):
    a, b = shop(tmp_path, key)
    seed = f"INSERT INTO t VALUES ({'NULL' if key == 'INTEGER' else 9}, 0, 'seed')"
    for device in (a, b):
        migrate(device, seed)
        sync(a, b)
    assert [row[2] for row in agreed([a, b], "SELECT * FROM t ORDER BY id")] == ["one", "two", "seed"]


def test_a_migration_that_empties_and_refills_a_table_keeps_its_rows(tmp_path):
    a, b = shop(tmp_path, "INTEGER")
    refill = "CREATE TEMP TABLE x AS SELECT * FROM t; DELETE FROM t; INSERT INTO t SELECT id, price * 100, title FROM x"
    for device in (a, b):
        migrate(device, refill)
        sync(a, b)
    assert (agreed([a, b], PRICES), open_conflicts(a, b)) == ([(500,), (600,)], [])


def test_a_backup_from_before_the_migration_undoes_nothing(tmp_path):
    a, b = shop(tmp_path)
    backup = b.back_up()
    for device in (a, b):
        migrate(device, CENTS)
    a.do("UPDATE t SET price = 900 WHERE id = 1")
    sync(a, b)
    b.put_back(backup)
    sync(a, b)
    assert (a.query(PRICES), b.query(PRICES)) == ([(900,), (600,)], [(5,), (6,)])
    migrate(b, CENTS)
    assert agreed([a, b], PRICES) == [(900,), (600,)]


def test_versions_that_cannot_be_ordered_are_reported_and_can_be_ignored(tmp_path):
    a, b = shop(tmp_path, ledger="alembic")
    migrate(a, "SELECT 1", 1, "alembic")
    migrate(b, "SELECT 1", 2, "alembic")
    a.do("UPDATE t SET price = 9")
    sync(a, b)
    assert b.query(PRICES) == [(5,), (6,)]
    assert "version r1 and this file has r2, and neither is known to follow the other" in reports(b)[0]
    b.adopt(check_versions=False)
    assert (agreed([a, b], PRICES), reports(a), reports(b)) == ([(9,), (9,)], [], [])


@pytest.mark.parametrize(("table", "is_ledger"), [("app_migrations", True), ("page_versions", False)])
def test_an_excluded_table_is_a_ledger_only_if_it_is_named_like_one(table, is_ledger, tmp_path):
    a, b = devices(tmp_path)
    for device in (a, b):
        device.do(f"CREATE TABLE t (id TEXT PRIMARY KEY); CREATE TABLE {table} (name PRIMARY KEY)")
        device.adopt(local=[table])
    a.do(f"INSERT INTO {table} VALUES ('first'); INSERT INTO t VALUES ('x')")
    sync(a, b)
    assert (b.query("SELECT * FROM t") == []) == is_ledger


def test_a_migrated_reference_follows_its_parent_although_a_later_version_has_written_it(tmp_path):
    both = a, b = with_profile(tmp_path, "CREATE TABLE page (id TEXT PRIMARY KEY, image)", None)
    for device, name in ((a, "cat"), (b, "dog")):  # so each file numbers the pictures in another order
        device.do(f"INSERT INTO page VALUES ('{name}', '{name}.png')")
    sync(*both)
    derive = """CREATE TABLE picture (id INTEGER PRIMARY KEY, name); INSERT INTO picture (name) SELECT image FROM page;
    ALTER TABLE page ADD picture REFERENCES picture;
    UPDATE page SET picture = (SELECT id FROM picture WHERE name = image)"""
    pictures = "SELECT page.id, name FROM page LEFT JOIN picture ON picture.id = picture ORDER BY 1"
    working_copies.migrate(a, derive)
    working_copies.migrate(a, "ALTER TABLE page ADD color", 2)
    a.time.now_ms += 60_000
    a.do("UPDATE page SET picture = NULL WHERE id = 'dog'")
    sync(*both)
    working_copies.migrate(b, derive)
    assert b.query(pictures) == [("cat", "cat.png"), ("dog", "dog.png")]
    working_copies.migrate(b, "ALTER TABLE page ADD color", 2)
    assert agreed(both, pictures) == [("cat", "cat.png"), ("dog", None)]


def test_a_row_that_waits_for_a_later_version_follows_its_renumbered_parent(tmp_path):
    schema = """CREATE TABLE shelf (id INTEGER PRIMARY KEY, name);
    CREATE TABLE t (id TEXT PRIMARY KEY, price, shelf REFERENCES shelf)"""
    rows = "INSERT INTO t (id, price) VALUES ('lamp', 5), ('mug', 2)"
    a, b, c = everyone = with_profile(tmp_path, schema, None, rows, count=3)
    shelves = "SELECT price, name FROM t JOIN shelf ON shelf.id = shelf"
    c.do("INSERT INTO shelf VALUES (1, 'cellar')")
    c.settle()
    b.time.now_ms = a.time.now_ms = c.time.now_ms + 60_000
    b.do("INSERT INTO shelf VALUES (1, 'attic'), (2, 'hall'); UPDATE t SET shelf = 1 WHERE id = 'lamp'")
    sync(a, b)
    working_copies.migrate(a, CENTS)
    working_copies.migrate(a, "ALTER TABLE t ADD color", 2)
    a.time.now_ms += 60_000
    a.do("UPDATE t SET price = 600 WHERE id = 'lamp'")
    sync(a, b)
    working_copies.migrate(b, CENTS)
    sync(*everyone)
    assert b.query(shelves) == [(500, "attic")]
    working_copies.migrate(c, CENTS)
    for device in (b, c):
        working_copies.migrate(device, "ALTER TABLE t ADD color", 2)
    assert agreed(everyone, shelves) == [(600, "attic")]
