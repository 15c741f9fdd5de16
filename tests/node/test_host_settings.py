"""The process-wide settings of the program that embeds a node do not reach the node."""

import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

import meshnode
from meshnode.util import own_connections

PROTOCOL = sqlite3.PrepareProtocol


@pytest.mark.slow
@pytest.mark.parametrize("when", ["before", "after"])
def test_nodes_pair_and_sync_whatever_was_set_before_or_after_they_opened(tmp_path, when):
    command = sys.executable, Path(__file__).with_name("host_program.py"), tmp_path, when
    result = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert (result.returncode, result.stderr) == (0, "")


@pytest.fixture
def db():
    with closing(own_connections.connect(":memory:", sqlite3)) as db:
        db.execute("CREATE TABLE t (value)")
        yield db


def test_an_adapter_is_ignored_with_named_parameters_and_many_rows(db, monkeypatch):
    monkeypatch.setitem(sqlite3.adapters, (bool, PROTOCOL), str)
    db.execute("INSERT INTO t VALUES (:value)", {"value": True})
    db.executemany("INSERT INTO t VALUES (?)", [(False,), ("text",)])
    assert db.execute("SELECT value FROM t").fetchall() == [(1,), (0,), ("text",)]


def test_a_statement_fails_if_an_adapter_is_registered_while_it_runs(db, monkeypatch):
    def rows():
        yield (True,)
        monkeypatch.setitem(sqlite3.adapters, (bool, PROTOCOL), str)
        yield (True,)

    with pytest.raises(sqlite3.OperationalError, match="adapter"):
        db.executemany("INSERT INTO t VALUES (?)", rows())


def test_only_connections_for_the_application_are_opened_directly():
    package = Path(meshnode.__file__).parent
    sources = {each.relative_to(package).as_posix(): each.read_text("utf-8") for each in package.rglob("*.py")}
    direct = {name for name, text in sources.items() if "sqlite3.connect(" in text or "sqlite.connect(" in text}
    assert {name for name in direct if not name.startswith(("bench/", "cli/"))} == {
        "control/attached/app.py",
        "node/database/database.py",
        "util/own_connections.py",
    }
