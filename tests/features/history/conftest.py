"""Stopped nodes on a clock that the test moves, which exchange events through bundles."""

from contextlib import AsyncExitStack
from itertools import count

import pytest

from meshnode.bench.homes import create_founder_home, create_member_homes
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


class Devices:
    def __init__(self, folder, stack):
        self._folder, self._stack, self._bundles = folder, stack, count()
        self._founder = None

    async def create(self, *names):
        self._founder = await create_founder_home(self._folder / names[0])
        homes = await create_member_homes(self._founder, [self._folder / name for name in names[1:]], "127.0.0.1:1")
        return [
            await self._stack.enter_async_context(open_local(home, writing=True)) for home in (self._founder, *homes)
        ]

    async def send(self, source, target):
        file = self._folder / f"{next(self._bundles)}.bundle"
        [_ async for _ in source.export_events(file)]
        [_ async for _ in target.import_events(file)]


@pytest.fixture
async def devices(tmp_path, clock):
    async with AsyncExitStack() as stack:
        yield Devices(tmp_path, stack)
