"""Devices that each run a real node on loopback and an ORM application in a process of its own."""

import asyncio
import json
import os
import sqlite3
from contextlib import AsyncExitStack, asynccontextmanager, closing
from pathlib import Path

from meshnode import Node, join
from support.forks import fork
from support.nodes import PATIENCE_S, free_port, loopback

CONSOLE = Path(__file__).parents[1] / "app_files" / "adoption" / "orm_apps" / "console.py"

# Importing these takes longer than anything that the applications do with them.
ORM_MODULES = (
    *("alembic.config", "alembic.autogenerate", "sqlalchemy.dialects.sqlite", "sqlalchemy.orm", "peewee"),
    *("django.core.management", "django.db.backends.sqlite3.base", "django.db.migrations", "django.urls"),
)
RUN_AS_PYTHON = """
import os, runpy, sys
del sys.argv[0]
if sys.argv[0] == "-m":
    del sys.argv[0]
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
else:
    sys.path.insert(0, os.path.dirname(sys.argv[0]))
    runpy.run_path(sys.argv[0], run_name="__main__")
"""


async def start_python(arguments, file, environment, **streams):
    """Start a script, or `-m MODULE`, on a database, in a process that has already imported the ORMs."""
    environment = {**os.environ, "DATABASE": str(file), **environment}
    return await fork([*map(str, arguments)], environment, code=RUN_AS_PYTHON, preload=ORM_MODULES, **streams)


class OrmInstallation:
    """A node and an application. `await device.app("add_author", ...)` calls a function of the application."""

    def __init__(self, name, node, file, process):
        self.name, self.node, self.file = name, node, file
        self._process = process

    async def app(self, function, *arguments):
        self._process.stdin.write(json.dumps([function, *arguments]).encode() + b"\n")
        line = await asyncio.wait_for(self._process.stdout.readline(), PATIENCE_S)
        assert line, f"{function} failed on {self.name}: see the captured stderr"
        return json.loads(line)

    def sql(self, statement):
        with closing(sqlite3.connect(self.file)) as connection:
            return connection.execute(statement).fetchall()


@asynccontextmanager
async def application(module, file, environment):
    process = await start_python((CONSOLE, module), file, environment, stderr=2)
    try:
        yield process
    finally:
        await process.communicate()


@asynccontextmanager
async def orm_mesh(folder, module, environments=None):
    """Yield the devices a, b and c. Each application has created its own database, which is not adopted yet."""
    ports = {name: free_port() for name in "abc"}
    devices = []
    async with AsyncExitStack() as stack:
        for name, port in ports.items():
            file = folder / f"{name}.db"
            process = await stack.enter_async_context(application(module, file, (environments or {}).get(name, {})))
            if devices:
                await join(folder / name, (await devices[0].node.invite()).invite, name=name)
            config = loopback(*(other for other in ports.values() if other != port), port=port, name=name)
            devices.append(
                OrmInstallation(
                    name, await stack.enter_async_context(Node(folder / name, config=config)), file, process
                )
            )
        await asyncio.gather(*(device.app("create_schema") for device in devices))
        yield devices


async def adopt(devices, **options):
    """Adopt each device's database in turn."""
    for device in devices:
        await device.node.adopt_file(device.file, whole=False, **options)
        await sync(devices)


async def sync(devices):
    """Wait until every file is current, and check its constraints."""
    for _ in range(2):  # a device may answer what it received with a repair
        for device in devices:
            await device.node.wait_synced(timeout_s=PATIENCE_S)
    for device in devices:
        assert device.sql("PRAGMA integrity_check") == [("ok",)]
        assert device.sql("PRAGMA foreign_key_check") == []


@asynccontextmanager
async def offline(devices):
    """Disconnect the devices during the block, and sync them afterwards."""
    await asyncio.gather(*(device.node.set_online(False) for device in devices))
    yield
    for device in devices:
        await device.node.set_online(True)
    await sync(devices)


async def agreed(devices, function):
    """Return the result of a function of the application, which must be the same on every device."""
    first, *others = [await device.app(function) for device in devices]
    assert others == [first] * len(others)
    return first
