"""Calls that behave differently on Windows or macOS are made in one module each."""

import re
from pathlib import Path

import pytest

PACKAGE = Path(__file__).parents[2] / "meshnode"


@pytest.mark.parametrize(
    ("call", "modules"),
    [
        (r"os\.(fsync|fdatasync)\b", {"util/disk_sync.py"}),
        (r"os\.(replace|rename)\b|\.(replace|rename)\([\w.]+\)", {"util/disk_sync.py"}),
        (r"\.as_uri\(|\?mode=", {"util/sqlite_uri.py", "cli/commands/dashboard.py"}),  # the latter: a web page
        (r"O_EXCL", {"util/private_files.py"}),
        (r"create_subprocess_", {"util/child_processes.py"}),
    ],
    ids=["sync_to_disk", "replace_file", "sqlite_uri", "create_private_file", "start_process"],
)
def test_other_modules_use_the_portable_function(call, modules):
    found = (path for path in PACKAGE.rglob("*.py") if re.search(call, path.read_text(encoding="utf-8")))
    assert {path.relative_to(PACKAGE).as_posix() for path in found} == modules
