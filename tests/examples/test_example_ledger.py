"""The ledger example: its data on two devices, and two of its windows."""

import importlib
import os
import queue
import sqlite3
import subprocess
import sys
from contextlib import ExitStack, closing
from datetime import date
from pathlib import Path

import pytest
from support.nodes import PATIENCE_S

from meshnode.errors import UsageError
from meshnode.testing import BlockingLocalMesh

pytestmark = pytest.mark.slow

HERE = Path(__file__).parent
EXAMPLES = HERE.parents[1] / "examples"
DAY = date(2026, 5, 1)
VERSION_1 = """
    BEGIN;
    CREATE TABLE account (id INTEGER NOT NULL, name VARCHAR NOT NULL, PRIMARY KEY (id), UNIQUE (name));
    CREATE TABLE transfer (id VARCHAR NOT NULL, day DATE NOT NULL, memo VARCHAR NOT NULL, PRIMARY KEY (id));
    CREATE TABLE leg (
        id INTEGER NOT NULL, transfer_id VARCHAR NOT NULL, account_id INTEGER NOT NULL, cents INTEGER NOT NULL,
        PRIMARY KEY (id),
        FOREIGN KEY(transfer_id) REFERENCES transfer (id) ON DELETE CASCADE,
        FOREIGN KEY(account_id) REFERENCES account (id)
    );
    CREATE INDEX ix_leg_transfer_id ON leg (transfer_id);
    CREATE INDEX ix_leg_account_id ON leg (account_id);
    PRAGMA user_version = 1;
    COMMIT;
"""
RENT_IN_VERSION_1 = """
    BEGIN;
    INSERT INTO account VALUES (1, 'Bank'), (2, 'Rent');
    INSERT INTO transfer VALUES ('may', '2026-05-01', 'May');
    INSERT INTO leg VALUES (1, 'may', 1, -500), (2, 'may', 2, 500);
    COMMIT;
"""


@pytest.fixture
def example(monkeypatch):
    monkeypatch.syspath_prepend(EXAMPLES)
    return importlib.import_module("ledger")


@pytest.fixture
def mesh():
    with BlockingLocalMesh("desk", "lap") as mesh:
        yield mesh


@pytest.fixture
def open_ledger(example, mesh):
    with ExitStack() as stack:
        yield lambda node: stack.enter_context(closing(example.Ledger(node)))


def balances(example, ledger):
    return {row["name"]: row["cents"] for row in ledger.db.query(example.BALANCES)}


def reported(subscribe, condition):
    """Return the first value that a subscription reports and that meets the condition."""
    values = queue.Queue()
    subscribe(values.put)
    while not condition(value := values.get(timeout=PATIENCE_S)):
        pass
    return value


def drive(script, folder):
    pytest.importorskip("PySide6.QtWidgets", exc_type=ImportError)  # it needs system libraries
    path = os.pathsep.join(map(str, (EXAMPLES.parent, EXAMPLES, HERE.parent)))
    environment = os.environ | {"QT_QPA_PLATFORM": "offscreen", "PYTHONPATH": path}
    command = [sys.executable, str(HERE / script), str(folder)]
    result = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=300)
    assert result.returncode == 0, result.stderr
    assert "Traceback" not in result.stderr


def test_the_window_recovers_from_moving_unpairing_removal_reinstalling_deleting_and_a_kill(tmp_path):
    drive("drive_ledger_accidents.py", tmp_path)


def test_two_windows_pair_late_undo_and_resolve_conflicts(tmp_path):
    drive("drive_ledger_qt.py", tmp_path)
    screenshots = {path.stem for path in tmp_path.glob("*.png")}
    assert screenshots == {"first-launch", "transfer", "pairing", "window", "conflict", "deleted"}


def test_a_device_on_version_1_gets_the_newer_changes_once_it_is_upgraded(example, mesh, open_ledger):
    desk, lap = mesh
    new, old = open_ledger(desk), lap.database(lap.home.path / "ledger.db")
    with closing(old.connect()) as sql:
        sql.executescript(VERSION_1)
        sql.executescript(RENT_IN_VERSION_1)
    lap.wait_synced("desk")
    expected = [example.Line("may", DAY, "May", "Bank", "Rent", 500, False)]
    reported(lambda show: new.db.on_live(show, example.LINES, row=example.Line), expected.__eq__)
    new.set_cleared("may", True)
    new.add_transfer(DAY, "Refund", "Rent", "Bank", 20)
    assert (
        reported(lap.on_status, lambda status: status.text.startswith("Update this application")).state
        == "needs attention"
    )
    assert old.query("SELECT cents FROM leg ORDER BY cents") == [{"cents": -500}, {"cents": 500}]

    upgraded = open_ledger(lap)
    mesh.wait_synced()
    for ledger in new, upgraded:
        lines = ledger.db.query(example.LINES, row=example.Line)
        assert [(line.memo, line.cents, line.cleared) for line in lines] == [("May", 500, True), ("Refund", 20, False)]
    assert desk.conflicts() == lap.conflicts() == []


def test_a_file_of_a_later_version_is_refused(example, mesh, open_ledger):
    desk, _ = mesh
    with closing(sqlite3.connect(desk.home.path / "ledger.db")) as sql:
        sql.execute("PRAGMA user_version = 3")
    with pytest.raises(example.LedgerError, match="newer version"):
        open_ledger(desk)


def test_an_account_that_another_device_has_used_survives_an_undo(example, mesh, open_ledger):
    desk, lap = map(open_ledger, mesh)
    desk.add_account("Bank")
    desk.add_account("Rent")
    mesh.wait_synced()
    lap.add_transfer(DAY, "May", "Bank", "Rent", 500)
    mesh.wait_synced()
    with pytest.raises(UsageError, match="cannot be undone"):
        desk.db.undo()
    mesh.wait_synced()
    assert balances(example, desk) == balances(example, lap) == {"Bank": -500, "Rent": 500}
