"""Writes to a database are detected with inotify and by polling."""

import asyncio
import os

import pytest

from meshnode.limits import CAPTURE_POLL_S
from meshnode.util import file_watch
from meshnode.util.file_watch import DatabaseWatch


@pytest.mark.needs("/proc")
async def test_a_write_calls_back_and_leaves_no_descriptor_open(tmp_path):
    written = asyncio.Event()
    before = len(os.listdir("/proc/self/fd"))
    with DatabaseWatch(tmp_path / "app.db", written.set) as watch:
        assert watch.poll_s > CAPTURE_POLL_S
        (tmp_path / "app.db-wal").write_bytes(b"1")
        await asyncio.wait_for(written.wait(), 5)
    assert len(os.listdir("/proc/self/fd")) == before


async def test_the_stamp_follows_both_files_without_inotify(tmp_path, monkeypatch):
    monkeypatch.setattr(file_watch, "_inotify", lambda _folder: -1)
    with DatabaseWatch(tmp_path / "app.db", lambda: None) as watch:
        assert (watch.poll_s, watch.has_wal()) == (CAPTURE_POLL_S, False)
        stamps = [watch.stamp()]
        for name, content in (("app.db", b"1"), ("app.db-wal", b"1"), ("app.db-wal", b"12")):
            (tmp_path / name).write_bytes(content)
            stamps.append(watch.stamp())
        assert len(set(stamps)) == 4
        assert (watch.stamp(), watch.has_wal()) == (stamps[-1], True)


async def test_a_missing_folder_is_polled(tmp_path):
    with DatabaseWatch(tmp_path / "absent" / "app.db", lambda: None) as watch:
        assert watch.poll_s == CAPTURE_POLL_S
