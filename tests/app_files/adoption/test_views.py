"""A write replaces only the values that its author has seen. Each test gives a device an edit that it cannot show."""

import pytest
from support.working_copies import agreed, listed, migrate, with_profile

from meshnode.model.conflict import Kind

pytestmark = pytest.mark.slow

LOG = "CREATE TABLE log (id TEXT PRIMARY KEY)"


def write_unshown(author, receiver, statement):
    """Commit a statement, and deliver it without the end of its transaction, so that the file does not show it."""
    before = receiver.query("SELECT * FROM t")
    with author.app() as db:
        db.execute("BEGIN")
        db.execute(statement)
        author.time.now_ms += 10
        db.execute("INSERT INTO log VALUES ('last')")
        db.execute("COMMIT")
    author.settle()
    receiver.receive(author, len(author.own_log(receiver.received.get(author.number, 0))) - 1)
    receiver.settle()
    assert receiver.query("SELECT * FROM t") == before


def kept(devices):
    """Sync, and return the values that the files show or the devices list in a conflict."""
    sides = [side.value for each in listed(devices) for side in each.sides]
    rows = [*agreed(devices, "SELECT * FROM t"), *(x.values() if isinstance(x, dict) else [x] for x in sides)]
    return {value for row in rows for value in row}


@pytest.mark.parametrize("cells", [{"title": "new"}, None], ids=["write", "delete"])
@pytest.mark.parametrize("author", [0, 1], ids=["own", "other"])
@pytest.mark.parametrize("read", [None, ["title"]], ids=["silent", "read"])
def test_a_change_conflicts_with_the_values_that_it_has_not_read(cells, author, read, tmp_path):
    devices = with_profile(
        tmp_path, "CREATE TABLE t (id TEXT PRIMARY KEY, title)", None, "INSERT INTO t VALUES (1, 'old')"
    )

    def write(workspace):
        (table,) = workspace.tables.values()
        workspace.sign([table.change({"id": "1"}, cells, *filter(None, [read]))])

    devices[author].copy.session.run(write)
    assert ("old" in kept(devices)) is (read is None)


@pytest.mark.parametrize("statement", ["UPDATE t SET note = 'ours'", "DELETE FROM t"])
def test_a_write_keeps_an_unshown_edit_of_a_hidden_duplicate(statement, tmp_path):
    devices = a, b = with_profile(tmp_path, f"CREATE TABLE t (id TEXT PRIMARY KEY, name UNIQUE, note); {LOG}", None)
    for device in devices:
        device.do(f"INSERT INTO t VALUES ({device.number}, 'tea', 'first')")
        device.settle()
    a.receive(b)
    a.settle()
    write_unshown(b, a, "UPDATE t SET note = 'unshown'")
    a.do(statement)
    a.settle()
    assert "unshown" in kept(devices)


@pytest.mark.parametrize("first", [False, True])
def test_making_a_row_valid_keeps_an_unshown_edit(first, tmp_path):
    schema = f"CREATE TABLE t (id TEXT PRIMARY KEY, low, high, CHECK (low <= high)); {LOG}"
    devices = a, b, c = with_profile(tmp_path, schema, None, "INSERT INTO t VALUES (1, 1, 9)", 3)
    a.do("UPDATE t SET low = 6")
    a.settle()
    b.do("UPDATE t SET high = 4")
    b.settle()
    a.receive(b)  # the repair is b's task, and b is offline
    a.settle()
    write_unshown(c, a, "UPDATE t SET high = 3")
    (conflict,) = (each for each in a.conflicts() if each.kind is Kind.INVALID)
    a.resolve(conflict, first=first)
    assert 3 in kept(devices)


def test_renumbering_keeps_a_value_in_a_column_that_the_device_lacks(tmp_path):
    schema = "CREATE TABLE t (id INTEGER PRIMARY KEY, title)"
    devices = a, b, c = with_profile(tmp_path, schema, None, "INSERT INTO t VALUES (1, 'first')", 3)
    a.do("INSERT INTO t VALUES (2, 'older')")
    a.settle()
    b.do("INSERT INTO t VALUES (2, 'newer')")
    b.settle()
    c.receive(b)
    migrate(c, "ALTER TABLE t ADD note")
    c.do("UPDATE t SET note = 'unshown' WHERE id = 2")
    c.settle()
    b.receive(c)
    b.receive(a)
    b.settle()
    assert len(b.query("SELECT * FROM t")) == 3
    for device in (a, b):
        migrate(device, "ALTER TABLE t ADD note")
    assert "unshown" in kept(devices)
