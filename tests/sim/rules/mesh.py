"""Devices that share a table with merge rules, and the record of their users' edits."""

from __future__ import annotations

import asyncio
import itertools
import sqlite3
from collections import defaultdict
from contextlib import closing
from dataclasses import dataclass, field

from meshnode import open_database
from sim.apps.device import Device
from sim.apps.mesh import WAIT_S, Mesh

TABLE = "notes"
COLUMNS = {"views": "INTEGER", "body": "TEXT", "tags": "TEXT", "modified": "INTEGER", "title": "TEXT"}
RULES = {"views": "sum", "body": "text", "tags": "set", "modified": "latest"}


class Unsynced(Exception):
    """`wait` has timed out."""


@dataclass
class Expected:
    """What the users have done to one row."""

    views: int = 0
    added: defaultdict[str, set] = field(default_factory=lambda: defaultdict(set))  # lines and tags, by column
    removed: set[str] = field(default_factory=set)
    was_deleted: bool = False
    ends_deleted: bool = False  # no edit is later than the delete


class RuleMesh(Mesh):
    """With the feature `adopted`, users write with SQL. Otherwise they use the API."""

    def __init__(self, *args):
        super().__init__(*args)
        self.expected = defaultdict(Expected)
        self.editors = {}  # the row that each device's editor has open, by device and key
        self.numbers = itertools.count(1)

    async def join(self, device: Device) -> None:
        device.configure([each for each in self.devices if each is not device and self._are_neighbors(device, each)])
        await device.start((await self.members[0].node.invite()).invite if self.members else "")
        self.members.append(device)

    async def create(self, rules=RULES, constraint="") -> None:
        """Create the table on every device."""
        columns = ", ".join(map(" ".join, COLUMNS.items()))
        sql = f"CREATE TABLE {TABLE} (id TEXT PRIMARY KEY, {columns} {constraint})"
        for device in self.members:
            self.cut(device)  # or it would get the table without the constraint
            if self.has("adopted"):
                await self.sql(device, sql)
                await device.adopt()
            else:
                with closing(open_database(device.home)) as db:
                    db.execute(sql)
                await device.node.add_table(TABLE, {}, {})
        if rules:
            await self.members[0].node.alter_table(TABLE, merge=rules)

    async def sql(self, device: Device, script: str) -> None:
        await device.until_unlocked()
        with device.connect() as db:
            db.executescript(script)

    async def notes(self, device: Device) -> dict[str, dict]:
        """Return the rows that a device shows. A `save` that follows at once changes these very rows of a file."""
        if not self.has("adopted"):
            await device.start()
            return {row.pop("id"): row for row in await device.node.query(f"SELECT * FROM {TABLE}")}
        await device.until_unlocked()
        with device.connect() as db:
            db.row_factory = sqlite3.Row
            return {row.pop("id"): row for row in map(dict, db.execute(f"SELECT * FROM {TABLE}"))}

    async def save(self, device: Device, key: str, *versions: dict) -> None:
        """Change a row from each version to the next, in one transaction."""
        if self.has("adopted"):
            with device.connect() as db:
                db.execute("BEGIN")
                for old, new in itertools.pairwise(versions):
                    for name in (name for name in new if new[name] != old[name]):
                        db.execute(f"UPDATE {TABLE} SET {name} = ? WHERE id = ?", (new[name], key))
                db.execute("COMMIT")
        else:
            async with device.node.transaction() as rows:
                for old, new in itertools.pairwise(versions):
                    rows.patch(device.node.table(TABLE, dict), key, base={"id": key, **old}, **new)

    async def insert(self, device: Device, key: str, **cells) -> None:
        if self.has("adopted"):
            await device.until_unlocked()
            with device.connect() as db:
                marks = ", ?" * len(cells)
                db.execute(f"INSERT INTO {TABLE} (id, {', '.join(cells)}) VALUES (?{marks})", (key, *cells.values()))
        else:
            await device.node.put(TABLE, {"id": key}, cells)
        await asyncio.sleep(1)

    async def wait_on(self, device: Device) -> None:
        result = await device.node.wait(timeout_s=WAIT_S)
        if not result.complete:
            raise Unsynced(f"wait on {device.name} timed out: {result.reason} {result.behind}")

    async def sync(self) -> None:
        """Connect all devices, and run `wait` once on each."""
        await self.connect(self.members)
        for device in self.members:
            await self.wait_on(device)
