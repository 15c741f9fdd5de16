"""A transaction that creates a table appears in another file only together with that table."""

import pytest
from support.working_copies import adopted, agreed, devices, sync

pytestmark = pytest.mark.slow

SCHEMA = """CREATE TABLE field (id INTEGER PRIMARY KEY, label TEXT); CREATE TABLE note (id INTEGER PRIMARY KEY, body);
CREATE TABLE layout (id INTEGER PRIMARY KEY, field REFERENCES field)"""
LABELS = "SELECT label FROM field ORDER BY 1"
EXTRA = "CREATE TABLE extra (id INTEGER PRIMARY KEY, value)"


def with_new_field(folder, table=EXTRA):
    a, b = adopted(folder, SCHEMA)
    a.do(f"BEGIN; INSERT INTO field (label) VALUES ('room'); {table}; COMMIT")
    sync(a, b, strict=False)
    return a, b


@pytest.mark.parametrize(
    "table",
    [EXTRA, EXTRA + "; INSERT INTO extra VALUES (1, 'attic')", "CREATE TABLE extra (value)"],
    ids=["empty", "with rows", "unable to sync"],
)
def test_the_rows_wait_until_the_file_has_the_table(table, tmp_path):
    a, b = with_new_field(tmp_path, table)
    b.restart()
    assert "wait until this file has the table 'extra'" in b.settle(strict=False)
    assert b.query(LABELS) == []
    b.do(table.partition(";")[0])
    assert agreed([a, b], LABELS) == [("room",)]
    assert b.query("SELECT * FROM extra") == a.query("SELECT * FROM extra")


def test_later_transactions_wait_only_if_they_depend_on_it(tmp_path):
    a, b = with_new_field(tmp_path)
    for sql in ("INSERT INTO note VALUES (1, 'unrelated')", "INSERT INTO layout SELECT 1, id FROM field"):
        a.time.now_ms += 1000
        a.do(sql)
        a.settle()
    sync(a, b, strict=False)
    assert (b.query("SELECT body FROM note"), b.query("SELECT * FROM layout"), b.conflicts()) == (
        [("unrelated",)],
        [],
        [],
    )


def test_the_rows_stop_waiting_if_the_table_is_dropped(tmp_path):
    a, b = with_new_field(tmp_path)
    a.do("DROP TABLE extra")
    sync(a, b, strict=False)
    assert agreed([a, b], LABELS) == [("room",)]


def test_the_user_can_take_the_rows_without_the_table(tmp_path):
    a, b = with_new_field(tmp_path)
    b.adopt(local=["extra"])
    assert agreed([a, b], LABELS) == [("room",)]


def test_a_table_that_is_created_by_itself_delays_nothing(tmp_path):
    a, b = adopted(tmp_path, SCHEMA)
    a.do(EXTRA)
    a.settle()
    a.do("INSERT INTO field (label) VALUES ('room')")
    assert agreed([a, b], LABELS) == [("room",)]


@pytest.mark.parametrize("name", ["field_7", "field_room", "room"])
@pytest.mark.parametrize("existing", [None, "replace"])
def test_a_row_that_names_a_table_from_before_adoption_waits_for_it(name, existing, tmp_path):
    a, b = devices(tmp_path)
    table = f"CREATE TABLE {name} (id INTEGER PRIMARY KEY, value)"
    a.do(f"{SCHEMA}; {table}; INSERT INTO field VALUES (7, 'room'), (8, 'plain'); INSERT INTO note VALUES (7, 'x')")
    b.do(SCHEMA)
    a.adopt(), b.adopt(existing=existing)
    sync(a, b, strict=False)
    assert name in b.settle(strict=False)
    assert (b.query(LABELS), b.query("SELECT id FROM note")) == ([("plain",)], [(7,)])
    b.do(table)
    assert agreed([a, b], LABELS) == [("plain",), ("room",)]
