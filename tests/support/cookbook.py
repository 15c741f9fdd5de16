"""A small application, and the concurrent writes that give it a conflict of each kind."""

import sqlite3
from contextlib import asynccontextmanager, closing

from meshnode.testing import LocalMesh
from support.waiting import moment

SCHEMA = """
CREATE TABLE folders (id INTEGER PRIMARY KEY, name TEXT, parent_id INTEGER REFERENCES folders);
CREATE TABLE recipes (
    id INTEGER PRIMARY KEY, title TEXT NOT NULL, servings INTEGER CHECK (servings > 0), method TEXT, oven TEXT
);
CREATE TABLE ingredients (id INTEGER PRIMARY KEY, recipe_id INTEGER REFERENCES recipes ON DELETE CASCADE, name TEXT);
CREATE TABLE tags (id INTEGER PRIMARY KEY, name TEXT UNIQUE, color TEXT);
CREATE TABLE products (id INTEGER PRIMARY KEY, name TEXT);
"""
ROWS = """
INSERT INTO folders VALUES (1, 'Baking', NULL), (2, 'Desserts', NULL), (3, 'Drinks', NULL), (4, 'Teas', 3);
INSERT INTO recipes (id, title, servings) VALUES (1, 'Bread', 8), (2, 'Soup', 4), (3, 'Salad', 2), (4, 'Curry', 4);
INSERT INTO recipes VALUES (5, 'Pancakes', 4, 'Whisk the eggs and milk. Rest for 10 minutes. Fry in butter.', NULL);
INSERT INTO recipes VALUES (6, 'Pizza', 2, NULL, '{"degrees":220,"fan":false,"minutes":12}');
INSERT INTO ingredients VALUES (1, 1, 'flour'), (2, 1, 'yeast'), (3, 3, 'lettuce');
"""

# For the name on each card: what desk does, and then what lap does without having seen it.
CLASHES = {
    "Soup": ("UPDATE recipes SET servings = 6 WHERE id = 2", "UPDATE recipes SET servings = 3 WHERE id = 2"),
    "Pancakes": (
        "UPDATE recipes SET method = replace(method, '10', '30') WHERE id = 5",
        "UPDATE recipes SET method = replace(method, 'butter', 'olive oil') WHERE id = 5",
    ),
    "Pizza": (
        "UPDATE recipes SET oven = replace(oven, '220', '250') WHERE id = 6",
        "UPDATE recipes SET oven = replace(oven, 'false', 'true') WHERE id = 6",
    ),
    "Bread": (
        "DELETE FROM recipes WHERE id = 1",
        "UPDATE recipes SET servings = 10 WHERE id = 1; INSERT INTO ingredients VALUES (NULL, 1, 'salt')",
    ),
    "Salad": ("DELETE FROM recipes WHERE id = 3", "INSERT INTO ingredients VALUES (NULL, 3, 'olives')"),
    "Drinks": ("DELETE FROM folders WHERE id IN (3, 4)", "INSERT INTO folders VALUES (NULL, 'Juices', 3)"),
    "quick": ("INSERT INTO tags VALUES (NULL, 'quick', 'green')", "INSERT INTO tags VALUES (NULL, 'quick', 'red')"),
    "Rice": ("INSERT INTO products VALUES (4711, 'Honey')", "INSERT INTO products VALUES (4711, 'Rice')"),
    "Desserts": ("UPDATE folders SET parent_id = 2 WHERE id = 1", "UPDATE folders SET parent_id = 1 WHERE id = 2"),
}


def execute(path, *statements):
    with closing(sqlite3.connect(path, isolation_level=None, timeout=30)) as db:
        db.executescript(f"PRAGMA foreign_keys = ON; BEGIN IMMEDIATE; {';'.join(statements)}; COMMIT")


def column(path, sql):
    """Return the first column of a query, sorted."""
    with closing(sqlite3.connect(path, timeout=30)) as db:
        return sorted(row[0] for row in db.execute(sql))


class Kitchen:
    """Devices with one adopted file each. The second one, lap, decides."""

    def __init__(self, mesh, paths):
        self.mesh, self.paths = mesh, paths
        self.desk, self.lap, *_ = mesh

    async def apart(self, *clashes, order=1):
        """Run each device's part of each clash as a transaction of its own."""
        await self.mesh.partition()
        for node, path, *statements in list(zip(self.mesh, self.paths, *clashes, strict=True))[::order]:
            for statement in filter(None, statements):
                execute(path, statement)
                await moment()
                await node.wait(timeout_s=0)  # captures the file
        await self.mesh.heal()
        await self.sync()

    async def sync(self):
        for _ in range(2):  # a repair is a write too
            await self.mesh.wait_synced()

    async def ids(self):
        return [each.id for each in await self.lap.conflicts()]

    async def card(self, name):
        (card,) = (each for each in await self.lap.explain_conflicts(await self.ids()) if name in each.title)
        assert "meshnode-" not in repr(card)
        assert len({each.label for each in card.choices}) == len(card.choices)
        return card

    async def choose(self, name, label, **value):
        card = await self.card(name)
        (choice,) = (each for each in card.choices if each.label == label)
        assert not choice.unavailable
        (receipt,) = await self.lap.settle_conflicts(card.conflicts[-1:], choice=choice.name, **value)
        assert receipt.settled, receipt.text
        return choice.effect

    async def assert_settled(self):
        await self.sync()
        assert [each.summary for node in self.mesh for each in await node.conflicts()] == []

    def agreed(self, sql):
        first, *others = (column(path, sql) for path in self.paths)
        assert others == [first] * len(others)
        return first


@asynccontextmanager
async def kitchen(folder, schema=SCHEMA, rows=ROWS, names=("desk", "lap")):
    async with LocalMesh(*names) as mesh:
        paths = [folder / f"{name}.db" for name in names]
        for node, path in zip(mesh, paths, strict=True):
            execute(path, schema, rows if path is paths[0] else "")
            await node.adopt_file(path, whole=False)
            await mesh.wait_synced()
        yield Kitchen(mesh, paths)
