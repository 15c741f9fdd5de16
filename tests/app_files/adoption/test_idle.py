"""An idle node leaves an adopted file closed, because opening it would create its WAL."""

import asyncio

import pytest
from support.blobs import eventually
from support.damage import execute
from support.folder import LOOPBACK

from meshnode import Node
from meshnode.app_files.adoption.rounds import follower
from meshnode.app_files.adoption.rounds.working_copy import WorkingCopy

pytestmark = pytest.mark.slow


async def test_rounds_end_until_something_is_written(tmp_path, monkeypatch):
    rounds, step = [], WorkingCopy.step
    monkeypatch.setattr(WorkingCopy, "step", lambda self, **options: rounds.append(1) or step(self, **options))
    monkeypatch.setattr(follower, "_IDLE_S", 0.05)
    monkeypatch.setattr(follower, "_SETTLED_S", 0.01)
    execute(path := tmp_path / "app.db", "PRAGMA journal_mode = WAL; CREATE TABLE t (id TEXT PRIMARY KEY)")

    async def is_quiet():
        before = len(rounds)
        await asyncio.sleep(0.5)
        return len(rounds) == before

    async with Node.open(tmp_path / "home", **LOOPBACK) as node:
        await node.adopt_file(path, whole=False)
        await eventually(is_quiet)
        execute(path, "INSERT INTO t VALUES ('new')")
        assert not await is_quiet()
        await eventually(is_quiet)
