"""The statements decide whether a key that is inserted again still has the same row."""

import pytest
from support.working_copies import agreed, contested, listed, sync, with_profile

pytestmark = pytest.mark.slow

SCHEMA = """CREATE TABLE bill (id {0} PRIMARY KEY, memo, paid);
CREATE TABLE part (id INTEGER PRIMARY KEY, bill {0} REFERENCES bill, name, note)"""
ROWS = "INSERT INTO bill VALUES (1, 'Water', 0), (2, 'Invoice 0417', 0)"
BILLS = "SELECT memo, paid FROM bill ORDER BY id"
PAY = "UPDATE bill SET paid = 1 WHERE id = 2"
SAVES = {
    "reinsert": "DELETE FROM bill WHERE id = 2; INSERT INTO bill VALUES (2, '{}', 0)",
    "refill": "DELETE FROM bill; INSERT INTO bill VALUES (1, 'Water', 0), (2, '{}', 0)",
    "replace": "REPLACE INTO bill VALUES (2, '{}', 0)",
}
saves = pytest.mark.parametrize("save", SAVES.values(), ids=SAVES)
keys = pytest.mark.parametrize("key", ["INTEGER", "TEXT"])


def commit(device, statements):
    device.do(f"BEGIN; {statements}; COMMIT", foreign_keys=False)


@keys
@saves
def test_a_row_that_is_inserted_again_unchanged_is_not_signed(key, save, tmp_path):
    devices = a, b = with_profile(tmp_path, SCHEMA.format(key), None, ROWS)
    before = len(a.own_log())
    b.do(PAY)
    commit(a, save.format("Invoice 0417"))
    assert agreed(devices, BILLS) == [("Water", 0), ("Invoice 0417", 1)]
    assert (a.signed(before), listed(devices)) == ([], [])


@pytest.mark.parametrize("edits_first", [False, True])
@pytest.mark.parametrize("save", ["reinsert", "refill"])
def test_a_changed_numbered_row_is_new_however_alike(save, edits_first, tmp_path):
    devices = a, b = with_profile(tmp_path, SCHEMA.format("INTEGER"), None, ROWS)
    steps = [(b, PAY), (a, SAVES[save].format("Invoice 0418"))]
    for device, statements in steps if edits_first else reversed(steps):
        commit(device, statements)
    assert agreed(devices, BILLS) == [("Water", 0), ("Invoice 0418", 0)]
    assert [each.write.value["paid"] for each in listed(devices)] == [1]


@pytest.mark.parametrize("has_arrived", [False, True])
@pytest.mark.parametrize(("key", "save"), [("INTEGER", "replace"), ("TEXT", "replace"), ("TEXT", "reinsert")])
def test_a_row_that_keeps_its_key_conflicts_with_an_edit_of_any_cell(key, save, has_arrived, tmp_path):
    devices = a, b = with_profile(tmp_path, SCHEMA.format(key), None, ROWS)
    b.do(f"{PAY}; INSERT INTO part (bill) VALUES (2)")
    if has_arrived:
        b.settle()
        a.receive(b)
    commit(a, SAVES[save].format("Invoice 0418"))
    assert agreed(devices, "SELECT memo, paid FROM bill JOIN part ON bill = bill.id") == [("Invoice 0418", 0)]
    assert contested(devices) == {0, 1}


def test_replacing_a_row_does_not_overwrite_an_edit_that_a_rule_would_not_list(tmp_path):
    profile = 'tables.bill.merge.paid = "latest"'
    devices = a, b = with_profile(tmp_path, SCHEMA.format("INTEGER"), profile, ROWS)
    b.do(PAY)
    commit(a, SAVES["replace"].format("Gas"))
    assert (agreed(devices, BILLS), listed(devices)) == ([("Water", 0), ("Gas", 1)], [])


@saves
@pytest.mark.parametrize(
    ("key", "stated"),
    [
        ("INTEGER", 'identity = "key"'),
        ("TEXT", 'identity = "key"'),
        ("INTEGER", 'ids = "own"'),
        ("TEXT", 'key = ["id"]'),
    ],
)
def test_a_profile_makes_a_save_an_ordinary_edit(key, stated, save, tmp_path):
    devices = a, b = with_profile(tmp_path, SCHEMA.format(key), f"tables.bill.{stated}", ROWS)
    before = len(a.own_log())
    b.do(f"{PAY}; INSERT INTO part (bill) VALUES (2)")
    commit(a, save.format("Gas"))
    assert agreed(devices, "SELECT memo, paid FROM bill JOIN part ON bill = bill.id") == [("Gas", 1)]
    assert ([each[-1] for each in a.signed(before)], listed(devices)) == ([{"memo": "Gas"}], [])


def test_a_table_can_be_excepted_from_a_pattern(tmp_path):
    profile = 'tables."*".identity = "key"\ntables.bill.identity = "sql"'
    devices = a, b = with_profile(tmp_path, SCHEMA.format("INTEGER"), profile, ROWS)
    b.do(PAY)
    commit(a, SAVES["reinsert"].format("Gas"))
    assert agreed(devices, BILLS) == [("Water", 0), ("Gas", 0)]


FAMILY = """CREATE TABLE bill (id INTEGER PRIMARY KEY, memo, paid, zoom);
CREATE TABLE part (id INTEGER PRIMARY KEY, bill REFERENCES bill ON DELETE CASCADE, name);
CREATE TABLE line (bill REFERENCES bill ON DELETE CASCADE, no, name, PRIMARY KEY (bill, no));
CREATE TABLE scan (bill INTEGER PRIMARY KEY REFERENCES bill ON DELETE CASCADE, name);
CREATE TABLE tab (bill REFERENCES bill ON DELETE CASCADE, name)"""
LOCAL = 'tables.bill.local_columns = ["zoom"]\ntables.tab.local = true'
CHILDREN = "INSERT INTO part VALUES (1, 1, 'p'); INSERT INTO line VALUES (1, 1, 'l'); INSERT INTO scan VALUES (1, 's')"
REINSERT = "DELETE FROM bill; INSERT INTO bill (id, memo) VALUES (1, '{}')"


@pytest.mark.parametrize(
    "save",
    [
        REINSERT,
        f"DELETE FROM part; DELETE FROM line; DELETE FROM scan; {REINSERT}; {CHILDREN}",
        "REPLACE INTO bill (id, memo) VALUES (1, '{}')",
    ],
    ids=["reinsert", "with children", "replace"],
)
def test_devices_that_take_turns_keep_children_and_local_data_without_a_conflict(save, tmp_path):
    devices = a, b = with_profile(tmp_path, FAMILY, LOCAL, f"INSERT INTO bill (memo) VALUES ('Water'); {CHILDREN}")
    family = "SELECT memo, part.name, line.name, scan.name FROM bill, part, line, scan"
    for memo, writer, reader in (("Gas", a, b), ("Rent", b, a), ("Oil", b, a)):
        reader.do("UPDATE bill SET zoom = 7; DELETE FROM tab; INSERT INTO tab VALUES (1, 'open')")
        commit(writer, save.format(memo))
        assert agreed(devices, family) == [(memo, "p", "l", "s")]
        assert reader.query("SELECT zoom, name FROM bill JOIN tab ON bill = id") == [(7, "open")]
    b.do("UPDATE part SET name = 'P'; UPDATE line SET name = 'L'; UPDATE scan SET name = 'S'")
    assert agreed(devices, family) == [("Oil", "P", "L", "S")]
    assert (listed(devices), a.check(), b.check()) == ([], [], [])


@pytest.mark.parametrize("arrives_hidden", [False, True])
def test_local_data_follows_a_saved_row_that_has_lost_its_id(arrives_hidden, tmp_path):
    devices = a, b = with_profile(tmp_path, FAMILY, LOCAL)
    b.do("INSERT INTO bill VALUES (7, 'Water', NULL, 150); INSERT INTO tab VALUES (7, 'open')")
    b.settle()
    a.do("INSERT INTO bill (id, memo) VALUES (7, 'Gas')")
    assert agreed(devices, "SELECT memo FROM bill") == [("Water",)]
    # The new row is younger than the hidden one, which therefore gets the id.
    commit(a, "DELETE FROM bill; INSERT INTO bill (id, memo, paid) VALUES (7, 'Water', 1)")
    a.settle()
    if arrives_hidden:
        sync(a, b)
    (hidden,) = (each for each in a.listed() if each.active)
    a.resolve(hidden, first=True)
    assert agreed(devices, "SELECT memo FROM bill ORDER BY id") == [("Gas",), ("Water",)]
    assert b.query("SELECT memo, name FROM bill JOIN tab ON bill = id") == [("Water", "open")]
    assert b.query("SELECT zoom FROM bill WHERE id = 7") == [(None,)]
    b.do("DELETE FROM bill WHERE id = 7")  # in a window that still has the id
    b.settle()
    assert [each.detail.used_stale_id for each in b.listed()] == [True]


@pytest.mark.parametrize("child", ["part", "line", "scan"])
def test_an_equal_child_of_a_new_parent_is_another_row(child, tmp_path):
    devices = a, b = with_profile(tmp_path, FAMILY, LOCAL, f"INSERT INTO bill (memo) VALUES ('Water'); {CHILDREN}")
    b.do(f"UPDATE {child} SET name = 'of water'")
    a.do(f"BEGIN; {REINSERT.format('Gas')}; {CHILDREN}; COMMIT")
    shown = [name for (name,) in agreed(devices, f"SELECT name FROM {child}")]
    offered = [value["name"] for _, value in a.choices() if value]
    # Two lines with one key are both hidden, and listed whole.
    assert (shown, sorted(offered)) == (([], ["l", "of water"]) if child == "line" else ([child[0]], ["of water"]))


def test_the_equal_descendants_of_a_new_row_in_its_own_table_are_new_too(tmp_path):
    schema = "CREATE TABLE node (id INTEGER PRIMARY KEY, up REFERENCES node ON DELETE CASCADE, name, note)"
    tree = "INSERT INTO node (id, up, name) VALUES (1, NULL, '{}'), (2, 1, 'Drafts'), (3, 2, 'Old')".format
    devices = a, b = with_profile(tmp_path, schema, None, tree("Work"))
    b.do("UPDATE node SET note = 'of work' WHERE id = 3")
    a.do(f"BEGIN; DELETE FROM node WHERE id = 1; {tree('Home')}; COMMIT")
    assert agreed(devices, "SELECT note FROM node") == [(None,)] * 3


def test_a_row_that_replace_has_removed_is_not_the_next_one_with_its_id(tmp_path):
    schema = "CREATE TABLE bill (id INTEGER PRIMARY KEY, memo UNIQUE, paid)"
    devices = a, b = with_profile(tmp_path, schema, None, ROWS)
    commit(a, "REPLACE INTO bill VALUES (3, 'Invoice 0417', 0); INSERT INTO bill VALUES (2, 'Invoice 0418', 0)")
    b.do(PAY)
    assert agreed(devices, "SELECT paid FROM bill WHERE id = 2") == [(0,)]


def test_changing_a_key_conflicts_with_a_delete_that_the_file_has_yet_to_show(tmp_path):
    devices = a, b = with_profile(tmp_path, SCHEMA.format("TEXT"), None, ROWS)
    b.do("DELETE FROM bill WHERE id = 2")
    b.settle()
    a.receive(b)
    a.do("UPDATE bill SET id = 3 WHERE id = 2")
    sync(*devices)
    a.choose(None)
    assert agreed(devices, BILLS) == [("Water", 0)]
