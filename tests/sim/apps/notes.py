"""A table with merge rules, the edits to it, and what they must add up to.

Lines and tags are unique, and increments are small so that equal values meet.
"""

import asyncio
import itertools
import json
import sqlite3
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from meshnode import open_database
from meshnode.errors import NotFoundError
from sim.apps.device import Device
from sim.apps.sandbox import PAYLOAD_BYTES
from sim.chance import Chance

if TYPE_CHECKING:
    from sim.apps.mesh import Mesh

TABLE = "notes"
COLUMNS = {"views": "INTEGER", "body": "TEXT", "tags": "TEXT", "modified": "INTEGER", "title": "TEXT"}
RULES = {"views": "sum", "body": "text", "tags": "set", "modified": "latest"}
KEPT = "kept"  # the key of a row that is never deleted


@dataclass
class Expected:
    """What the users have done to one row."""

    views: int = 0
    added: defaultdict[str, set] = field(default_factory=lambda: defaultdict(set))  # lines and tags, by column
    removed: set[str] = field(default_factory=set)
    optional: set[str] = field(default_factory=set)  # their removal was undone, but another may have removed them too
    was_deleted: bool = False
    ends_deleted: bool = False  # no edit is later than the delete

    def undo(self, before: dict, after: dict) -> None:
        """Take back the edit between two versions of the row."""
        self.views -= after["views"] - before["views"]
        for column in ("body", "tags"):
            old, new = (set(_items(column, each[column])) for each in (before, after))
            self.removed |= new - old
            self.optional |= old - new


class Notes:
    """Users write with SQL in an adopted file, or else through the API."""

    def __init__(self, mesh: Mesh, *, by_sql: bool) -> None:
        self.expected = defaultdict(Expected)
        self._mesh, self._by_sql = mesh, by_sql
        self._editors = {}  # the row that each device's editor has open, by device and key
        self._numbers = itertools.count(1)

    async def create(self, rules=RULES, constraint="") -> None:
        """Create the table on every device."""
        columns = ", ".join(map(" ".join, COLUMNS.items()))
        sql = f"CREATE TABLE {TABLE} (id TEXT PRIMARY KEY, {columns} {constraint})"
        for device in self._mesh.members:
            self._mesh.cut(device)  # or it would get the table without the constraint
            if self._by_sql:
                await self.sql(device, sql)
                await device.adopt()
            else:
                with closing(open_database(device.home)) as db:
                    db.execute(sql)
                await device.node.add_table(TABLE, {}, {})
        if rules:
            await self._mesh.members[0].node.alter_table(TABLE, merge=rules)

    async def add_to(self, device: Device) -> None:
        """Create the table and a first row on one device, from which the others get both."""
        await device.node.add_table(TABLE, {"id": "TEXT"}, COLUMNS, merge=RULES)
        await self.begin(device, KEPT)

    async def begin(self, device: Device, key: str) -> None:
        lines = [*(f"first{number}" for number in range(6)), "x" * (PAYLOAD_BYTES if self._mesh.has("large") else 1)]
        await self.insert(device, key, views=0, body="\n".join(lines), tags="[]", modified=0, title="")
        self.expected[key].added["body"].update(lines)

    async def sql(self, device: Device, script: str) -> None:
        await device.until_unlocked()
        with device.connect() as db:
            db.executescript(script)

    async def rows(self, device: Device) -> dict[str, dict]:
        """Return the rows that a device shows. A `save` that follows at once changes these very rows of a file."""
        if not self._by_sql:
            await device.start()
            with suppress(NotFoundError):  # a device that has just joined
                return {row.pop("id"): row async for row in device.node.table(TABLE, dict).rows()}
            return {}
        await device.until_unlocked()
        with device.connect() as db:
            db.row_factory = sqlite3.Row
            return {row.pop("id"): row for row in map(dict, db.execute(f"SELECT * FROM {TABLE}"))}

    async def save(self, device: Device, key: str, *versions: dict) -> None:
        """Change a row from each version to the next, in one transaction."""
        if self._by_sql:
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
        if self._by_sql:
            await device.until_unlocked()
            with device.connect() as db:
                marks = ", ?" * len(cells)
                db.execute(f"INSERT INTO {TABLE} (id, {', '.join(cells)}) VALUES (?{marks})", (key, *cells.values()))
        else:
            await device.node.put(TABLE, {"id": key}, cells)
        await asyncio.sleep(1)

    async def edit(self, device: Device, chance: Chance, key: str = KEPT) -> tuple[dict, dict] | None:
        """Make a random edit, and return the row before and after it."""
        mesh, row, expected = self._mesh, (await self.rows(device)).get(key), self.expected[key]
        if row is None or None in row.values() or (expected.was_deleted and chance.hit(0.8)):
            return None
        if mesh.has("stale") and not self._by_sql and chance.hit(0.5):
            row = self._editors.get((device, key), row)
        versions = [row]
        for _ in range(chance.between(1, 3) if mesh.has("transactions") else 1):
            versions.append(self._edited(expected, versions[-1], chance))
        with suppress(*[NotFoundError] if expected.was_deleted else []):
            await self.save(device, key, *versions)
            self._editors[device, key], expected.ends_deleted = versions[-1], False
            mesh.did(device, "edits", f"{key}: {' -> '.join(map(summary, versions))}")
        return versions[0], versions[-1]

    def _edited(self, expected: Expected, row: dict, chance: Chance) -> dict:
        """Return a row after one edit, and record the edit."""
        number = next(self._numbers)
        row = {**row, "modified": number}
        if chance.hit(0.7):
            step = chance.pick((1, 1, 2, 5, -1))
            row["views"] += step
            expected.views += step
        if chance.hit(0.1):
            row["title"] = f"title{number}"
        for column in chance.some(("body", "tags"), 0.5):
            found = _items(column, row[column])
            if len(found) > 1 and chance.hit(0.25):
                expected.removed.add(found.pop(chance.between(0, len(found) - 2)))
            else:
                found.insert(chance.between(0, len(found)), f"{column}{number}")
                expected.added[column].add(f"{column}{number}")
            row[column] = json.dumps(found) if column == "tags" else "\n".join(found)
        return row

    # --- What must hold after a sync, given one device's rows and open conflicts

    def wrong_sums(self, rows, conflicts) -> Iterator[str]:
        for key, expected in self._undeleted():
            views, listed = rows[key]["views"], _about(conflicts, key, "views")
            if views != expected.views or listed:
                yield f"{key} has {views} views of {expected.views}, and {len(listed)} conflicts about them"

    def lost_items(self, rows, conflicts) -> Iterator[str]:
        for key, expected in self._undeleted():
            for column, added in expected.added.items():
                sides = (side.value for each in _about(conflicts, key, column) for side in (each.ours, each.theirs))
                kept = {item for value in (rows[key][column], *sides) for item in _items(column, value)}
                yield from (f"{key} has lost {item[:20]}" for item in sorted(added - expected.removed - kept))

    def extra_items(self, rows, conflicts) -> Iterator[str]:
        for key, expected in self._undeleted():
            for column in expected.added:
                for item, count in Counter(_items(column, rows[key][column])).items():
                    if count > 1 or (
                        item in expected.removed - expected.optional and not _about(conflicts, key, column)
                    ):
                        yield f"{key} has {item[:20]} {count} times"

    def _undeleted(self):
        return [(key, expected) for key, expected in self.expected.items() if not expected.was_deleted]


def summary(row) -> str:
    return str(list(row.values())).replace("x" * PAYLOAD_BYTES, "x").replace("\\n", " ")


def _items(column: str, value: str | None) -> list[str]:
    """Return the lines of a body, or the tags."""
    return json.loads(value or "[]") if column == "tags" else (value or "").splitlines()


def _about(conflicts, key, column):
    return [each for each in conflicts if (each.table, each.key.get("id"), each.column) == (TABLE, key, column)]
