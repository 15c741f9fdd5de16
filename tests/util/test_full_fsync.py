"""On macOS only F_FULLFSYNC flushes the drive's cache. These tests mock that platform."""

import errno
import os
import sys
from types import SimpleNamespace

import pytest

from meshnode.errors import ConfigError
from meshnode.util.private_files import write_private

F_FULLFSYNC = 51


@pytest.fixture
def macos(monkeypatch):
    """Record the inodes that each call flushes. F_FULLFSYNC fails with `error` if it is set."""
    system = SimpleNamespace(full=[], plain=[], error=None)

    def fcntl(descriptor, command):
        assert command == F_FULLFSYNC
        if system.error:
            raise OSError(system.error, os.strerror(system.error))
        system.full.append(os.fstat(descriptor).st_ino)

    monkeypatch.setattr(sys, "platform", "darwin")
    monkeypatch.setitem(sys.modules, "fcntl", SimpleNamespace(fcntl=fcntl, F_FULLFSYNC=F_FULLFSYNC))
    monkeypatch.setattr(os, "fsync", lambda descriptor: system.plain.append(os.fstat(descriptor).st_ino))
    return system


def test_a_key_file_and_its_folder_are_fully_flushed(tmp_path, macos):
    write_private(tmp_path / "key", b"secret")
    assert (macos.full, macos.plain) == ([(tmp_path / "key").stat().st_ino, tmp_path.stat().st_ino], [])


@pytest.mark.parametrize("error", [errno.ENOTSUP, errno.ENOTTY, errno.EINVAL])
def test_fsync_is_used_where_the_file_system_refuses(tmp_path, macos, error):
    macos.error = error
    write_private(tmp_path / "key", b"secret")
    assert macos.plain == [(tmp_path / "key").stat().st_ino, tmp_path.stat().st_ino]


def test_a_disk_error_is_reported_and_keeps_the_old_file(tmp_path, macos):
    (tmp_path / "key").write_bytes(b"old")
    macos.error = errno.EIO
    with pytest.raises(ConfigError, match="cannot write"):
        write_private(tmp_path / "key", b"new")
    assert (tmp_path / "key").read_bytes() == b"old"
