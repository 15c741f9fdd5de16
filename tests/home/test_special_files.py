"""A pipe or device in place of a file gives an error instead of blocking."""

import os
from pathlib import Path

import pytest

from meshnode.errors import ConfigError, IdentityError, StoreError, UsageError
from meshnode.home.config_file import load_config
from meshnode.home.database_file import is_encrypted, open_input
from meshnode.util.file_watch import stamp_of
from meshnode.util.private_files import open_file, read_private


@pytest.fixture
def pipe(tmp_path: Path) -> Path:
    path = tmp_path / "pipe"
    os.mkfifo(path, 0o600)
    return path


def test_a_pipe_is_rejected(pipe: Path) -> None:
    """A node with a thread blocked on a pipe could not even be stopped."""
    with pytest.raises(UsageError, match="not a regular file"):
        open_input(pipe)
    with pytest.raises(ConfigError, match="not a regular file"):
        load_config(pipe)
    with pytest.raises(IdentityError, match="not a regular file"):
        read_private(pipe, 9)
    with pytest.raises(StoreError, match="not a regular file"):
        is_encrypted(pipe)
    assert "not a regular file" in str(stamp_of(pipe))


@pytest.mark.needs("posix")
def test_a_device_or_folder_is_rejected(tmp_path: Path) -> None:
    before = os.listdir("/dev/fd")
    for path in (Path("/dev/null"), Path("/dev/zero"), tmp_path):
        with pytest.raises(OSError, match=r"not a regular file|directory"):
            open_file(path)
    assert len(os.listdir("/dev/fd")) == len(before)
