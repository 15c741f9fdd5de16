"""Large values in adopted files. The test decides when their content arrives."""

from support.blobs import data, stall, supply
from support.working_copies import adopted, open_conflicts, sync

SCHEMA = "CREATE TABLE t(id TEXT PRIMARY KEY, name, data); CREATE TABLE log(id TEXT PRIMARY KEY)"


def write(device, value, *statements):
    with device.app() as db:
        db.execute("BEGIN")
        for statement in statements:
            db.execute(statement, [value] * statement.count("?"))
        db.execute("COMMIT")


def test_a_transaction_appears_whole_once_its_content_has_arrived(tmp_path):
    a, b = adopted(tmp_path, SCHEMA, "INSERT INTO t VALUES('x', 'old', 'small')")
    text = "é" * 700_000
    write(a, text, "UPDATE t SET name = 'new', data = ?", "INSERT INTO log VALUES('same')")
    sync(a, b)
    a.do("INSERT INTO log VALUES('other')")
    sync(a, b)
    assert (b.query("SELECT * FROM t"), b.query("SELECT * FROM log")) == ([("x", "old", "small")], [("other",)])
    b.restart()
    supply(b.bench.engine, text)
    sync(a, b)
    assert (b.query("SELECT * FROM t"), b.query("SELECT count(*) FROM log")) == ([("x", "new", text)], [(2,)])
    assert b.signed() == open_conflicts(a, b) == []


def test_stalled_content_holds_back_only_its_own_row(tmp_path):
    a, b = adopted(
        tmp_path, "CREATE TABLE t(id TEXT PRIMARY KEY, one, two, data); CREATE TABLE log(id TEXT PRIMARY KEY)"
    )
    write(a, data(1), "INSERT INTO t VALUES('x', zeroblob(700000), zeroblob(700000), ?)", "INSERT INTO log VALUES('1')")
    a.settle()
    while b.receive(a, 1):
        b.settle()
    stall(b.bench.engine, data(1))
    sync(a, b)
    assert (b.query("SELECT id FROM t"), b.query("SELECT * FROM log")) == ([], [("1",)])
    supply(b.bench.engine, data(1))
    sync(a, b)
    assert b.query("SELECT * FROM t") == a.query("SELECT * FROM t")


def test_an_edit_beside_a_value_on_its_way_keeps_both(tmp_path):
    a, b = adopted(tmp_path, SCHEMA, "INSERT INTO t VALUES('x', 'old', 'small')")
    write(a, data(1), "UPDATE t SET data = ?")
    sync(a, b)
    b.do("UPDATE t SET name = 'edited'")
    sync(a, b)
    supply(b.bench.engine, data(1))
    sync(a, b)
    assert a.query("SELECT * FROM t") == b.query("SELECT * FROM t") == [("x", "edited", data(1))]
    assert a.conflicts() == b.conflicts() == []


def test_a_large_value_survives_a_renamed_column_and_a_rebuilt_table(tmp_path):
    a, b = adopted(tmp_path, SCHEMA)
    write(a, data(1), "INSERT INTO t VALUES('x', 'n', ?)")
    sync(a, b)
    for script in (
        "ALTER TABLE t RENAME data TO body",
        "CREATE TABLE n(id TEXT PRIMARY KEY, name, body, extra); INSERT INTO n SELECT *, NULL FROM t; DROP TABLE t;"
        "ALTER TABLE n RENAME TO t",
    ):
        for device in (a, b):
            device.do(f"BEGIN; {script}; COMMIT")
        sync(a, b)
    supply(b.bench.engine, data(1))
    sync(a, b)
    assert a.query("SELECT body FROM t") == b.query("SELECT body FROM t") == [(data(1),)]
