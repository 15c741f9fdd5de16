"""The examples that adopt a database end with the same rows on both devices."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

OUTPUT = {
    "adopt_existing.py": (
        "on the desk: [(1, 'Milk', 1)]\non the laptop: [(1, 'Milk', 1)]\nleft on the desk: [('tasks',)]\n"
    ),
    "django_users.py": "{'ann': ['auth.delete_user'], 'bob': ['auth.view_group']}\n" * 2,
}


@pytest.mark.parametrize("name", OUTPUT)
def test_output(name):
    example = Path(__file__).parents[2] / "examples" / name
    result = subprocess.run([sys.executable, example], capture_output=True, text=True, timeout=120)
    assert (result.returncode, result.stderr, result.stdout) == (0, "", OUTPUT[name])
