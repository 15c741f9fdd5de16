"""`forget` erases a row from the copies that the node keeps aside, and leaves their other rows."""

import pytest
from support.verbs import call, done
from support.whole_files import execute, query

pytestmark = pytest.mark.slow

SECRET = "zebra7lantern"
NUMBERED = "CREATE TABLE t (id INTEGER PRIMARY KEY, site TEXT, password TEXT)"
NAMED = "CREATE TABLE t (site TEXT PRIMARY KEY, password TEXT)"
ROWS = f"INSERT INTO t (site, password) VALUES ('bank', '{SECRET}'), ('shop', 'kept')"
INDEXED = """CREATE VIRTUAL TABLE found USING fts5(password, content=t);
    CREATE TRIGGER removed AFTER DELETE ON t BEGIN
        INSERT INTO found (found, rowid, password) VALUES ('delete', old.rowid, old.password); END;
    INSERT INTO found (found) VALUES ('rebuild')"""


def holding_secret(folder):
    files = (each for each in folder.rglob("*") if each.is_file())
    return [each for each in files if b"7lantern" in each.read_bytes()]


def adopted(folder, script):
    """Return a home that has adopted a new file, and the copy that it has made."""
    home = folder / "home"
    done(home, "init")
    done(home, "adopt", str(execute(folder / "app.db", script)), "--rows")
    (copy,) = (home / "before-adopt").iterdir()
    return home, copy


def forget(home, key):
    return done(home, "forget", "t", key, "--output", "json").json


@pytest.mark.parametrize(("table", "key"), [(NAMED, "site=bank"), (NUMBERED, "id:=1")])
def test_the_row_and_its_words_leave_the_copy(tmp_path, table, key):
    home, copy = adopted(tmp_path, f"{table}; {ROWS}; {INDEXED}")
    assert copy in holding_secret(tmp_path)
    report = forget(home, key)
    assert (report["copies"], report["remnants"]) == ([], {})
    assert holding_secret(tmp_path) == []
    assert query(copy, "SELECT password FROM found WHERE found MATCH 'kept'") == [("kept",)]


def test_a_value_that_has_left_the_log_is_erased(tmp_path):
    home, _ = adopted(tmp_path, f"{NUMBERED}; {ROWS}")
    execute(tmp_path / "app.db", "UPDATE t SET password = 'new' WHERE id = 1")
    done(home, "compact")
    forget(home, "id:=1")
    assert holding_secret(tmp_path) == []


def test_a_row_is_found_under_another_id(tmp_path):
    home, copy = adopted(tmp_path, f"{NUMBERED}; {ROWS}")
    execute(copy, "UPDATE t SET id = 3 WHERE id = 1; UPDATE t SET id = 1 WHERE id = 2")
    assert forget(home, "id:=1")["copies"] == []
    assert holding_secret(tmp_path) == []
    assert query(copy, "SELECT id, site FROM t") == [(1, "shop")]


def test_another_row_with_the_id_stays_and_is_named(tmp_path):
    home, copy = adopted(tmp_path, f"{NUMBERED}; {ROWS}")
    execute(copy, "UPDATE t SET site = 'forum', password = 'only here' WHERE id = 1")
    assert forget(home, "id:=1")["copies"] == [str(copy)]
    assert query(copy, "SELECT count(*) FROM t") == [(2,)]


def test_the_copy_of_another_database_is_only_named(tmp_path):
    home, copy = adopted(tmp_path, f"{NAMED}; {ROWS}")
    other = execute(copy.with_name(copy.name.replace("app", "other")), f"{NAMED}; {ROWS}")
    assert forget(home, "site=bank")["copies"] == [str(other)]
    assert holding_secret(tmp_path) == [other]


def test_the_files_that_a_restore_has_replaced_lose_only_the_row(tmp_path, tmp_path_factory):
    home, _ = adopted(tmp_path, f"{NAMED}; {ROWS}")
    backup = tmp_path_factory.mktemp("stick") / "backup"
    done(home, "backup", str(backup))
    done(home, "put", "t", "site=forum", "password=after the backup")
    done(home, "restore", str(backup), "--force")
    assert forget(home, "site=bank")["copies"] == []
    assert holding_secret(tmp_path) == []
    (replaced,) = tmp_path.glob("before-restore-*/app.db")
    assert query(replaced, "SELECT site FROM t ORDER BY site") == [("forum",), ("shop",)]


def test_a_damaged_database_is_deleted_only_if_it_may_have_the_row(tmp_path):
    home = tmp_path / "home"
    done(home, "init")
    done(home, "table", "add", "t", "--key", "site:TEXT", "--column", "password:TEXT")
    done(home, "put", "t", "site=bank", f"password={SECRET}")
    with (home / "meshnode.db").open("r+b") as file:
        file.write(bytes(100))
    call(home, "check", "--repair")
    (damaged,) = home.glob("damaged-*")
    forget(home, "site=unknown")
    assert damaged.exists()
    forget(home, "site=bank")
    assert holding_secret(tmp_path) == []
