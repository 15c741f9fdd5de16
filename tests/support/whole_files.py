"""Devices that sync one file whole, and an application that keeps notes in it."""

import os
import sqlite3
import subprocess
import sys
from contextlib import closing

from meshnode.errors import NotFoundError
from support.nodes import PATIENCE_S
from support.waiting import eventually

SCHEMA = "CREATE TABLE note(body); CREATE TABLE setting(value); INSERT INTO setting VALUES ('default')"
BALLAST = """CREATE TABLE photo(data);
WITH n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n WHERE i < {}) INSERT INTO photo SELECT randomblob(4000) FROM n"""


def execute(path, script):
    with closing(sqlite3.connect(path, timeout=20, isolation_level=None)) as db:
        db.executescript(script)
    return path


def query(path, sql):
    with closing(sqlite3.connect(f"file:{path}?mode=rw", uri=True, timeout=20)) as db:
        return db.execute(sql).fetchall()


def notes(path):
    return [body for (body,) in query(path, "SELECT body FROM note ORDER BY rowid")]


def preallocate(path, size=1 << 20):
    """Pad a file, as SQLite does at a checkpoint if the application has set a chunk size."""
    os.truncate(path, path.stat().st_size + -path.stat().st_size % size)


def crash(path, script):
    """Run a script in a process that ends without closing the file."""
    code = "import os, sqlite3, sys; db = sqlite3.connect(sys.argv[1]); db.executescript(sys.argv[2]); os._exit(0)"
    subprocess.run([sys.executable, "-IS", "-c", code, path, script], check=True)


class WholeFile:
    def __init__(self, node, path):
        self.node, self.path = node, path
        path.parent.mkdir(exist_ok=True)

    def do(self, script):
        execute(self.path, script)

    def add(self, body):
        self.do(f"INSERT INTO note VALUES ('{body}')")

    @property
    def notes(self):
        return notes(self.path)

    @property
    def copies(self):
        return sorted((self.node.home.path / "before-adopt").glob("*.db"))

    async def adopt(self, **options):
        return await self.node.adopt_file(self.path, whole=True, **options)

    async def round(self):
        """Sync the file with this device's store, without waiting for the file to be quiet."""
        await self.node._runtime.sync_whole_files(PATIENCE_S)

    def between_rounds(self):
        """Return a context in which the node leaves the file alone."""
        (follower,) = self.node._services.whole_files._followers.values()
        return follower.lock

    async def write(self, body):
        """Add a note, as one version."""
        self.add(body)
        await self.round()

    async def file(self):
        (file,) = (await self.node.status()).files
        return file

    async def reaches(self, state):
        async def holds():
            await self.round()
            return file if (file := await self.file()).state == state else None

        return await eventually(holds)

    async def is_advised(self, start):
        """Wait until the advice begins with this text, and return the file."""

        async def holds():
            return file if (file := await self.file()).advice.startswith(start) else None

        return await eventually(holds)

    async def conflict(self, sides=2):
        """Wait for the one conflict, with the content of all its sides, and return its card."""

        async def holds():
            listed = await self.node.conflicts()
            try:
                cards = await self.node.explain_conflicts([each.id for each in listed])
            except NotFoundError:  # a side has arrived in between, which gives the conflict another id
                return []
            return [each for each in cards if [choice.unavailable for choice in each.choices] == [""] * sides]

        (card,) = await eventually(holds)
        return card

    async def versions(self):
        return [each.id for each in (await self.node.activity(limit=1000)).transactions]


async def sync(*devices):
    """Wait until these devices, which are connected, have the same version in their files."""
    for device in devices:
        await device.round()

    async def agree():
        for device in devices:
            await device.round()
        files = [await device.file() for device in devices]
        return {each.state for each in files} == {"up to date"} and len({each.version for each in files}) == 1

    await eventually(agree)


async def sharing(mesh, folder, script=SCHEMA):
    """Create a file on the first node of a mesh, and return the devices once all have it."""
    devices = [WholeFile(node, folder / f"files{at}" / "app.db") for at, node in enumerate(mesh)]
    devices[0].do(script)
    for device in devices:
        await device.adopt()
    await sync(*devices)
    return devices


def contents(paths):
    return [each.read_text().split() if each.suffix == ".txt" else notes(each) for each in paths]


class Unit(WholeFile):
    """A device whose application writes each note to several files."""

    def __init__(self, node, folder, names=("app.db", "data.db", "list.txt")):
        super().__init__(node, folder / names[0])
        self.paths = [folder / each for each in names]

    def create(self, script=SCHEMA):
        for path in self.paths:
            path.touch() if path.suffix == ".txt" else execute(path, script)

    def add(self, body):
        for path in self.paths:
            if path.suffix == ".txt":
                path.write_text(f"{path.read_text()}{body}\n")
            else:
                execute(path, f"INSERT INTO note VALUES ('{body}')")

    async def adopt(self, **options):
        return await super().adopt(companions=self.paths[1:], **options)


async def sharing_unit(mesh, folder, script=SCHEMA, files=3):
    devices = [
        Unit(node, folder / f"files{at}", ("app.db", "data.db", "list.txt")[:files]) for at, node in enumerate(mesh)
    ]
    devices[0].create(script)
    for device in devices:
        await device.adopt()
    await sync(*devices)
    return devices
