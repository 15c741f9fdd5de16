"""A write is not dropped because its value happens to equal one that its author has not seen."""

import pytest
from support.working_copies import agreed, contested, listed, migrate, sync, with_profile

SCHEMA = "CREATE TABLE t (id TEXT PRIMARY KEY, price, data)"
ONE_ROW = "INSERT INTO t VALUES (1, 1, 'x')"
ROWS = ONE_ROW + ", (2, 2, 'x'), (3, 3, 'x'), (4, 4, 'x')"
PRICES = "SELECT price FROM t ORDER BY id"
CENTS = "UPDATE t SET price = price * 100"
ADD_NOTE = "ALTER TABLE t ADD note"


def shop(folder, rows=ROWS, profile='name = "app"'):
    return with_profile(folder, SCHEMA, profile, rows)


def write(device, sql, *, captured=True):
    device.time.now_ms += 60_000  # so that it is not taken for a part of a migration
    device.do(sql)
    if captured:
        device.settle()


def test_an_edit_that_equals_an_unshown_one_conflicts_with_what_replaces_that(tmp_path):
    devices = a, b = shop(tmp_path, ONE_ROW)
    write(a, "UPDATE t SET price = 2")
    b.receive(a)
    write(b, "UPDATE t SET price = 2", captured=False)
    b.settle()
    a.do("UPDATE t SET price = NULL")
    (conflict,) = listed(devices)
    assert {conflict.ours.value, conflict.theirs.value} == {2, None}


def test_an_edit_that_equals_an_unshown_one_is_a_conflict_only_in_a_number(tmp_path):
    devices = a, b = shop(tmp_path, ONE_ROW)
    write(a, "UPDATE t SET price = 2, data = 'y'")
    b.receive(a)
    write(b, "UPDATE t SET price = 2, data = 'y'", captured=False)
    b.settle()
    assert (agreed(devices, PRICES), [each.column for each in listed(devices)]) == ([(2,)], ["price"])
    a.do("UPDATE t SET data = 'z'")
    assert (agreed(devices, "SELECT data FROM t"), [each.column for each in listed(devices)]) == ([("z",)], ["price"])


def test_an_edit_that_equals_an_unshown_one_does_not_split_its_group(tmp_path):
    schema = "CREATE TABLE stock (id INTEGER PRIMARY KEY, name TEXT, amount INTEGER, unit TEXT)"
    profile = '[tables.stock]\ntogether = [["amount", "unit"]]\n'
    devices = a, b, c = with_profile(tmp_path, schema, profile, "INSERT INTO stock VALUES (1, 'flour', 500, 'g')", 3)
    write(b, "UPDATE stock SET amount = 750", captured=False)
    write(a, "UPDATE stock SET amount = 750")
    write(c, "UPDATE stock SET amount = 2, unit = 'kg'")
    write(a, "UPDATE stock SET name = 'rye'")  # moves b's clock past c's edit
    b.receive(a)
    b.settle()
    assert agreed(devices, "SELECT amount, unit FROM stock") in ([(2, "kg")], [(750, "g")])


def test_the_latest_edit_wins_although_it_equals_an_unshown_one(tmp_path):
    devices = a, b = shop(tmp_path, ONE_ROW, '[tables.t]\nmerge = { price = "latest" }')
    write(a, "UPDATE t SET price = 2")
    write(a, "UPDATE t SET price = 3")
    write(b, "UPDATE t SET price = 2", captured=False)
    assert b.receive(a, 1) == 1
    b.settle()
    assert agreed(devices, "SELECT price FROM t") == [(2,)]


# --- Around a migration


def test_an_edit_just_before_a_migration_that_equals_an_unshown_one_is_kept(tmp_path):
    devices = a, b = shop(tmp_path, ONE_ROW)
    migrate(a, "ALTER TABLE t ADD note")
    write(a, "UPDATE t SET price = 2")
    b.receive(a)
    b.settle()
    migrate(b, "UPDATE t SET price = 2; ALTER TABLE t ADD note", stopped=True)
    a.do("UPDATE t SET price = NULL")
    assert contested(devices) == {2, None}


def test_an_insert_just_before_a_migration_that_equals_an_unshown_one_is_kept(tmp_path):
    devices = a, b = shop(tmp_path)
    insert = "INSERT INTO t (id, price, data) VALUES (9, 5, 'typed')"
    migrate(a, ADD_NOTE)
    write(a, insert)
    b.receive(a)
    b.settle()
    assert b.query("SELECT * FROM t WHERE id = 9") == []
    write(b, insert, captured=False)
    migrate(b, ADD_NOTE, stopped=True)
    write(a, "DELETE FROM t WHERE id = 9")
    assert agreed(devices, "SELECT data FROM t WHERE id = 9") or listed(devices)


@pytest.mark.parametrize("has_arrived", [False, True])
def test_a_migration_does_not_replace_an_equal_number_in_the_new_unit(has_arrived, tmp_path):
    devices = a, b = shop(tmp_path)
    migrate(a, CENTS)
    write(a, "UPDATE t SET price = 77 WHERE id = 1")
    if has_arrived:
        b.receive(a)
        b.settle()
    b.do("UPDATE t SET price = 77 WHERE id = 1")
    sync(*devices)
    b.time.now_ms += 60_000
    migrate(b, CENTS)
    assert contested(devices) == {77, 7700}
    assert len(listed(devices)) == 1


def test_a_migration_does_not_replace_a_later_result_that_equals_its_input(tmp_path):
    devices = a, b = shop(tmp_path)
    write(b, "UPDATE t SET price = 700 WHERE id = 1")
    write(a, "UPDATE t SET data = 'y' WHERE id = 2")  # so that a's results rank above b's edit
    write(a, "UPDATE t SET price = 7 WHERE id = 1", captured=False)
    migrate(a, CENTS, stopped=True)
    sync(*devices)
    migrate(b, CENTS)
    assert contested(devices) == {700, 70000}


def test_an_equal_number_in_the_new_unit_is_kept_if_the_migration_follows_the_edit_at_once(tmp_path):
    devices = a, b = shop(tmp_path)
    migrate(a, CENTS)
    for device in devices:
        write(device, "UPDATE t SET price = 77 WHERE id = 1")
    sync(*devices)
    b.do(f"BEGIN; {CENTS}; PRAGMA user_version = 1; COMMIT")
    b.time.now_ms += 1000
    assert contested(devices) == {77, 7700}


def test_an_equal_number_in_the_new_unit_is_kept_if_its_event_has_won_another_column(tmp_path):
    devices = a, b = shop(tmp_path)
    migrate(a, CENTS)
    write(a, "UPDATE t SET price = 77, data = 'y' WHERE id = 1")
    write(b, "UPDATE t SET price = 77 WHERE id = 1")
    sync(*devices)
    migrate(b, CENTS)
    assert contested(devices) == {77, 7700}


def equal_numbers_in_two_units(folder):
    """Return devices on which a's 77 cents and b's later 77 euros are concurrent."""
    devices = a, _ = shop(folder)
    migrate(a, CENTS)
    for device in devices:
        write(device, "UPDATE t SET price = 77 WHERE id = 1")
    sync(*devices)
    return devices


def test_an_edit_in_the_old_unit_does_not_replace_an_equal_number_in_the_new_unit(tmp_path):
    devices = _, b = equal_numbers_in_two_units(tmp_path)
    write(b, "UPDATE t SET price = 80 WHERE id = 1")
    migrate(b, CENTS)
    assert 77 in contested(devices)


def test_a_delete_at_the_old_version_conflicts_with_an_equal_number_in_the_new_unit(tmp_path):
    devices = _, b = equal_numbers_in_two_units(tmp_path)
    write(b, "DELETE FROM t WHERE id = 1")
    migrate(b, CENTS)
    assert [each.write.value for each in listed(devices)] == [{"price": 77}]


def migrate_and_edit_while_stopped(device, assignment, migration=CENTS):
    write(device, f"BEGIN; {migration}; PRAGMA user_version = 1; COMMIT", captured=False)
    write(device, f"UPDATE t SET {assignment} WHERE id = 1", captured=False)
    device.restart()
    device.settle()


@pytest.mark.parametrize("has_results", [False, True])
@pytest.mark.parametrize(("edit", "expected"), [("price = 1", {1, 100}), ("data = 'y'", set())])
def test_a_value_that_is_set_back_after_an_unwatched_migration_is_kept(edit, expected, has_results, tmp_path):
    devices = a, b = shop(tmp_path)
    migrate(a, CENTS)
    if has_results:
        b.receive(a)
        b.settle()
    migrate_and_edit_while_stopped(b, edit)
    assert contested(devices) == expected
    assert agreed(devices, PRICES)[1:] == [(200,), (300,), (400,)]


def test_a_set_back_value_conflicts_with_an_edit_of_the_converted_one(tmp_path):
    devices = a, b = shop(tmp_path)
    migrate(a, CENTS)
    write(a, "UPDATE t SET price = 150 WHERE id = 1")
    migrate_and_edit_while_stopped(b, "price = 1")
    assert 1 in contested(devices)


@pytest.mark.parametrize("rows", [ONE_ROW, ONE_ROW + ", (2, 2, 'x')"])
def test_a_set_back_value_is_kept_in_a_table_too_small_to_show_the_rewrite(rows, tmp_path):
    devices = a, b = shop(tmp_path, rows)
    migrate(a, CENTS)
    migrate_and_edit_while_stopped(b, "price = 1")
    assert contested(devices) == {1, 100}


@pytest.mark.parametrize(("edit", "expected"), [("price = 1", {1, 100}), ("price = 100", set())])
def test_a_set_back_value_is_kept_if_the_migration_has_changed_only_its_row(edit, expected, tmp_path):
    devices = a, b = shop(tmp_path)
    migrate(a, f"{CENTS} WHERE id = 1")
    migrate_and_edit_while_stopped(b, edit, f"{CENTS} WHERE id = 1")
    assert contested(devices) == expected


def rebuild(price):
    copy = f"{SCHEMA.replace(' t ', ' new ')}; INSERT INTO new SELECT id, {price}, data FROM t"
    return f"{copy}; DROP TABLE t; ALTER TABLE new RENAME TO t"


@pytest.mark.parametrize(("edit", "expected"), [("price = 1", {1, 100}), ("data = 'y'", set())])
def test_a_set_back_value_is_kept_if_the_migration_has_rebuilt_the_table(edit, expected, tmp_path):
    devices = a, b = shop(tmp_path)
    migrate(a, rebuild("price * 100"))
    migrate_and_edit_while_stopped(b, edit, rebuild("price * 100"))
    assert contested(devices) == expected


@pytest.mark.parametrize(("rows", "converted"), [(ONE_ROW, 1), (ROWS, 1), (ROWS, 2)])
def test_a_set_back_value_is_kept_however_few_rows_a_rebuild_has_converted(rows, converted, tmp_path):
    devices = a, b = shop(tmp_path, rows)
    migration = rebuild(f"iif(id <= {converted}, price * 100, price)")
    migrate(a, migration)
    migrate_and_edit_while_stopped(b, "price = 1", migration)
    assert contested(devices) == {1, 100}


@pytest.mark.parametrize(("migration", "expected"), [(ADD_NOTE, set()), (rebuild("price"), {1, 7})])
def test_an_edit_around_a_migration_conflicts_with_an_untouched_row_only_after_a_rebuild(migration, expected, tmp_path):
    devices = a, b = shop(tmp_path)
    write(b, "UPDATE t SET data = 'y'", captured=False)  # these skipped versions are no part of a migration
    write(b, "UPDATE t SET data = 'z'")
    sync(*devices)
    migrate_and_edit_while_stopped(a, "price = 7", migration)
    migrate_and_edit_while_stopped(b, "price = 1", migration)
    assert contested(devices) == expected
    assert agreed(devices, PRICES)[0] == (7,)


def test_a_rebuild_casts_no_doubt_on_the_next_migration(tmp_path):
    devices = a, b = shop(tmp_path)
    migrate(a, rebuild("price"))
    migrate_and_edit_while_stopped(b, "price = 1", rebuild("price"))
    sync(*devices)
    write(a, f"BEGIN; {ADD_NOTE}; UPDATE t SET price = 7 WHERE id = 2; PRAGMA user_version = 2; COMMIT")
    write(b, f"BEGIN; {ADD_NOTE}; PRAGMA user_version = 2; COMMIT")
    assert contested(devices) == set()
    assert agreed(devices, PRICES)[1] == (7,)


def test_a_row_that_arrives_after_a_rebuild_is_converted_without_a_conflict(tmp_path):
    devices = a, b = shop(tmp_path)
    write(a, "INSERT INTO t VALUES (5, 5, 'x')")
    migrate_and_edit_while_stopped(b, "data = 'y'", rebuild("price * 100"))
    sync(*devices, strict=False)
    migrate(a, rebuild("price * 100"))
    assert contested(devices) == set()
    assert agreed(devices, PRICES)[-1] == (500,)


def test_a_new_columns_first_value_does_not_pass_for_one_that_was_set_back(tmp_path):
    devices = a, b = shop(tmp_path)
    migration = f"{CENTS}; {ADD_NOTE} DEFAULT 'grey'"
    migrate_and_edit_while_stopped(a, "note = 'red'", migration)
    migrate_and_edit_while_stopped(b, "price = 150", migration)
    assert "grey" not in contested(devices)


def test_a_value_that_is_set_back_to_null_is_kept(tmp_path):
    devices = a, b = shop(tmp_path, ROWS.replace("(1, 1,", "(1, NULL,"))
    fill = "UPDATE t SET price = coalesce(price, 5) * 100"
    migrate(a, fill)
    migrate_and_edit_while_stopped(b, "price = NULL", fill)
    assert contested(devices) == {None, 500}


def test_a_set_back_value_is_kept_after_a_further_migration(tmp_path):
    devices = a, b = shop(tmp_path)
    migrate(a, CENTS)
    migrate_and_edit_while_stopped(b, "price = 1")
    for device in devices:
        migrate(device, ADD_NOTE, 2)
    assert contested(devices) == {1, 100}


def test_a_value_that_a_peer_wrote_just_before_its_migration_can_be_set_back(tmp_path):
    devices = a, b = shop(tmp_path)
    write(a, "UPDATE t SET price = 7 WHERE id = 1")
    sync(*devices)
    a.do(f"BEGIN; {CENTS}; PRAGMA user_version = 1; COMMIT")
    a.settle()
    migrate_and_edit_while_stopped(b, "price = 7")
    assert contested(devices) == {7, 700}


def rebuild_with_cents(value):
    copy = f"CREATE TABLE new (id TEXT PRIMARY KEY, cents, data); INSERT INTO new SELECT id, {value}, data FROM t"
    return f"{copy}; DROP TABLE t; ALTER TABLE new RENAME TO t"


@pytest.mark.parametrize("has_arrived", [False, True])
@pytest.mark.parametrize(("edit", "other"), [("", 100), ("UPDATE t SET cents = 7 WHERE id = 1", 7)])
@pytest.mark.parametrize(("literal", "cleared"), [("NULL", None), ("0", 0)])
def test_a_value_that_is_cleared_before_its_column_is_replaced(literal, cleared, edit, other, has_arrived, tmp_path):
    devices = a, b = shop(tmp_path)
    migration = rebuild_with_cents("price * 100").replace("cents", "cents DEFAULT 0" if cleared == 0 else "cents")
    migrate(a, migration)
    write(a, edit)
    if has_arrived:
        sync(*devices, strict=False)
    write(b, f"UPDATE t SET price = {literal} WHERE id = 1")
    migrate(b, migration)
    assert contested(devices) == {cleared, other}
    assert agreed(devices, "SELECT cents FROM t WHERE id = 1") == [(7 if edit else cleared,)]


def test_an_edit_of_a_dropped_column_does_not_conflict_with_a_value_typed_into_a_new_one(tmp_path):
    devices = a, b = shop(tmp_path)
    write(b, "UPDATE t SET data = NULL WHERE id = 1")
    sync(*devices)
    migrate(a, f"{ADD_NOTE}; ALTER TABLE t DROP data")
    write(a, "UPDATE t SET note = 'typed' WHERE id = 1")
    sync(*devices, strict=False)
    migrate(b, f"{ADD_NOTE}; ALTER TABLE t DROP data")
    assert (agreed(devices, "SELECT note FROM t WHERE id = 1"), listed(devices)) == ([("typed",)], [])


@pytest.mark.parametrize("order", ["first", "apart", "last"])
@pytest.mark.parametrize(
    ("migration", "cleared"),
    [
        pytest.param(rebuild_with_cents("price * 100"), None, id="replaced"),
        pytest.param(rebuild_with_cents("price"), None, id="copied"),
        pytest.param("ALTER TABLE t RENAME price TO cents", None, id="renamed"),
        pytest.param("ALTER TABLE t ADD cents; UPDATE t SET cents = price * 100", None, id="derived"),
        pytest.param("ALTER TABLE t ADD cents DEFAULT 0; UPDATE t SET cents = price * 100", 0, id="default"),
    ],
)
@pytest.mark.parametrize("others", ["", ", (2, 2002, 'x'), (3, 3003, 'x')"], ids=["one-row", "three-rows"])
def test_a_new_column_that_is_cleared_after_an_unwatched_migration_is_kept(others, migration, cleared, order, tmp_path):
    devices = a, b = shop(tmp_path, f"INSERT INTO t VALUES (1, 1001, 'x'){others}")
    if order != "first":
        migrate(a, migration)
    if order == "last":
        sync(*devices, strict=False)
    migrate_and_edit_while_stopped(b, f"cents = {'NULL' if cleared is None else cleared}", migration)
    if order == "first":
        sync(*devices, strict=False)
        migrate(a, migration)
    ((shown,),) = agreed(devices, "SELECT cents FROM t WHERE id = 1")
    assert cleared in {shown, *contested(devices)}
