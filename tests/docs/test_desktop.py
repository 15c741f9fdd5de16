"""The application of docs/desktop.md, in real windows."""

import os
import re
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest
from support.manual import ROOT, blocks
from support.screen import screen

APPLICATION = blocks("docs/desktop.md", "python")[0]


def test_the_application_has_at_most_ten_lines_about_sync():
    assert 5 < sum(bool(re.search(r"\b(meshnode|node|db|qt)\b", line)) for line in APPLICATION.splitlines()) <= 10


@pytest.mark.needs("Xvfb")
def test_two_devices_pair_undo_attach_resolve_a_conflict_and_save_at_exit(tmp_path):
    pytest.importorskip("PySide6.QtWidgets", exc_type=ImportError)  # it needs system libraries
    command = [sys.executable, ROOT / "tests/docs/drive_desktop.py", tmp_path]
    with screen() as display:
        environment = os.environ | {"DISPLAY": display, "QT_QPA_PLATFORM": "xcb", "PYTHONPATH": str(ROOT / "tests")}
        result = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=200)
    assert (result.returncode, "Traceback" in result.stderr) == (0, False), result.stderr
    with closing(sqlite3.connect(tmp_path / "desk" / "notes.db")) as db:
        assert ("Call Ada",) in db.execute("SELECT body FROM notes").fetchall()
