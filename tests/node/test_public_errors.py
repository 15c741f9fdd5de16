"""Public calls raise only meshnode's errors, and the application's own exceptions stay its own."""

import sqlite3
from contextlib import closing
from dataclasses import dataclass

import pytest

from meshnode import InternalError
from meshnode.admin.status.service import StatusService
from meshnode.store.sqlite.database import Tx
from meshnode.testing import BlockingLocalMesh

pytestmark = pytest.mark.slow


class OwnError(Exception):
    pass


def refuse(*_):
    raise OwnError


@dataclass
class Strict:
    id: str
    body: str

    def __post_init__(self):
        refuse()


@dataclass
class Misfit:
    id: int


@pytest.fixture
def node():
    with BlockingLocalMesh("desk") as mesh:
        (node,) = mesh
        node.add_table("notes", {"id": "TEXT"}, {"body": "TEXT"})
        node.put("notes", {"id": "a"}, {"body": "x"})
        yield node


CALLS = {
    "operation": lambda node: node.status(),
    "write": lambda node: node.put("notes", {"id": "b"}, {"body": "x"}),
    "stream": lambda node: next(node.changes(since=0)),
    "query": lambda node: node.query("SELECT * FROM notes"),
    "live": lambda node: next(node.live("SELECT * FROM notes")),
    "get": lambda node: node.table("notes").get("a"),
    "rows": lambda node: list(node.table("notes").rows()),
    "upsert": lambda node: node.table("notes").upsert({"id": "b", "body": "x"}),
    "attachment": lambda node: node.add_attachment(b"x"),
    "database": lambda node: node.database(node.home.path / "own.db"),
    "wait": lambda node: node.wait_synced(),
    "check": lambda node: node.check(),
}


def test_unexpected_exception_becomes_an_internal_error(node, monkeypatch, caplog):
    def execute(*_):
        raise MemoryError

    for name, call in CALLS.items():
        with monkeypatch.context() as patch:
            patch.setattr(Tx, "execute", execute)
            with pytest.raises(InternalError, match="not enough memory") as caught:
                call(node)
        assert isinstance(caught.value.__cause__, MemoryError), name
    assert "MemoryError" in caplog.text


def test_status_indicator_outlasts_an_unexpected_exception(node, monkeypatch):
    with node.follow_status() as statuses:
        with monkeypatch.context() as patch:
            patch.setattr(StatusService, "status", refuse)
            assert [each.code for each in next(statuses).problems] == ["task-failed"]
        assert next(statuses).state == "up to date"


def test_exceptions_of_the_application_stay_its_own(node, tmp_path):
    for call in (
        lambda: node.until("SELECT 1", when=refuse),
        lambda: node.query("SELECT id FROM notes", row=Misfit, misfit=refuse),
        lambda: list(node.table("notes", Strict).rows()),
        lambda: node.add_attachment(b"x", progress=refuse),
        lambda: node.add_attachment(map(refuse, "x")),
        lambda: node.backup(tmp_path / "backup", progress=refuse),
        lambda: node.run(refuse),
    ):
        with pytest.raises(OwnError):
            call()
    for call in (lambda: node.status(unknown=1), lambda: node.set_online(), lambda: node.query()):
        with pytest.raises(TypeError):
            call()


def test_save_raises_the_errors_of_sqlite(node, tmp_path):
    db = node.database(tmp_path / "own.db")
    with db.migration(), closing(db.connect()) as connection:
        connection.executescript(
            "CREATE TABLE t (id INTEGER PRIMARY KEY, n CHECK (n > 0)); INSERT INTO t VALUES (1, 1)"
        )
    with pytest.raises(sqlite3.IntegrityError):
        db.save("t", {"id": 1, "n": 0}, base={"id": 1, "n": 1})
