"""Stopped nodes on a clock that the test moves, which exchange events through bundles."""

from contextlib import AsyncExitStack
from itertools import count

import pytest

from meshnode.bench.homes import _admit, create_founder_home
from meshnode.node.local import open_local
from meshnode.runtime import storage


class Clock:
    def __init__(self):
        self.ms = storage.wall_ms() + 60_000

    def mark(self):
        """Return a time that is after every write so far, and before every later one."""
        self.ms += 2000
        return self.ms - 1000


@pytest.fixture
def clock(monkeypatch):
    clock = Clock()
    monkeypatch.setattr(storage, "wall_ms", lambda: clock.ms)
    return clock


class BundleMesh:
    def __init__(self, folder, stack):
        self._folder, self._stack, self._bundles = folder, stack, count()

    async def create(self, first, *others):
        self._first = await self._open(await create_founder_home(self._folder / first))
        return [self._first, *[await self.admit(name) for name in others]]

    async def admit(self, name):
        return await self._open(await _admit(self._first, self._folder / name, "127.0.0.1:1"))

    async def _open(self, home):
        return await self._stack.enter_async_context(open_local(home, writing=True))

    async def send(self, source, target):
        file = self._folder / f"{next(self._bundles)}.bundle"
        [_ async for _ in source.export_events(file)]
        [_ async for _ in target.import_events(file)]


@pytest.fixture
async def devices(tmp_path, clock):
    async with AsyncExitStack() as stack:
        yield BundleMesh(tmp_path, stack)
