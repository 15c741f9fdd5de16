"""A thread may ask about a connection while another runs a statement on it, as aiosqlite and migration blocks do."""

import subprocess
import sys

import pytest

PROGRAM = """
import sys, threading, time
from meshnode import BlockingNode

def pause():
    is_running.set()
    time.sleep(0.2)  # lets the other thread take the GIL

with BlockingNode.open(sys.argv[1] + "/home", listen="127.0.0.1", mdns_enabled=False) as node:
    connection = node.database(sys.argv[1] + "/a.db").connect()
    connection.create_function("pause", 0, pause)
    for name in ("in_transaction", "total_changes", "total_changes"):  # the first read starts the counting
        is_running = threading.Event()
        thread = threading.Thread(target=lambda: connection.execute("SELECT pause()").fetchall())
        thread.start()
        is_running.wait()
        print(getattr(connection, name))
        thread.join()
    connection.close()
"""


@pytest.mark.slow
def test_asking_during_a_callback_does_not_deadlock(tmp_path):
    """In another process, because a deadlock holds the GIL."""
    result = subprocess.run([sys.executable, "-c", PROGRAM, tmp_path], capture_output=True, text=True, timeout=30)
    assert result.stdout.split() == ["False", "0", "0"], result.stderr
