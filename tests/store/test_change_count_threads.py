"""The event loop polls the writer's count of changed rows, and must never wait for a statement."""

import subprocess
import sys

import pytest

PROGRAM = """
import importlib, sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from meshnode.store.sqlite.database import Database
database = Database(Path(sys.argv[1]), sqlite=importlib.import_module(sys.argv[2]))
read_elsewhere = lambda: ThreadPoolExecutor().submit(lambda: database.total_changes).result()
database._connection.create_function("read_elsewhere", 0, read_elsewhere)
with database.transaction() as tx:
    tx.execute("CREATE TABLE counts (n)")
    tx.execute("INSERT INTO counts VALUES (read_elsewhere())")
print(database.total_changes)
database.close()
"""


@pytest.mark.slow
@pytest.mark.parametrize("module", ["sqlite3", pytest.param("sqlcipher3", marks=pytest.mark.needs("sqlcipher3"))])
def test_reading_it_during_a_callback_does_not_deadlock(tmp_path, module):
    """In another process, because a deadlock holds the GIL."""
    line = [sys.executable, "-c", PROGRAM, tmp_path / "a.db", module]
    assert subprocess.run(line, capture_output=True, text=True, timeout=20, check=True).stdout == "1\n"
