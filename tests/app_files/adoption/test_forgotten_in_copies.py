"""`forget` names the copies in `before-adopt` that still hold the row."""

import json
import sqlite3
from contextlib import closing

import pytest
from support.verbs import done

pytestmark = pytest.mark.slow


def test_only_a_copy_with_the_row_is_named(tmp_path):
    home, app = tmp_path / "home", tmp_path / "app.db"
    with closing(sqlite3.connect(app)) as connection:
        connection.executescript("CREATE TABLE t (id INTEGER PRIMARY KEY, v); INSERT INTO t VALUES (1, 'old')")
    done(home, "init")
    done(home, "adopt", str(app), "--rows")
    done(home, "put", "t", "id:=2", "v=new")
    (copy,) = (home / "before-adopt").iterdir()
    for key, copies in (("id:=1", [str(copy)]), ("id:=2", [])):
        assert json.loads(done(home, "forget", "t", key, "--output", "json").out)["copies"] == copies
