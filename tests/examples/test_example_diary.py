"""The Qt example: two windows are used separately, pair, sync and resolve a conflict."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

HERE = Path(__file__).parent


def test_two_diaries_pair_later_and_resolve_a_conflict(tmp_path: Path) -> None:
    pytest.importorskip("PySide6.QtWidgets", exc_type=ImportError)  # it needs system libraries
    path = os.pathsep.join(map(str, (HERE.parents[1], HERE.parents[1] / "examples")))
    environment = os.environ | {"QT_QPA_PLATFORM": "offscreen", "PYTHONPATH": path}
    command = [sys.executable, str(HERE / "drive_diary_qt.py"), str(tmp_path)]
    result = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=300)
    assert result.returncode == 0, result.stderr
    assert {path.stem for path in tmp_path.glob("*.png")} == {"first-launch", "pairing", "window", "conflict"}
