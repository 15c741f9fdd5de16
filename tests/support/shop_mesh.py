"""Devices that each run a real node on loopback, and upgrade a shop's database with Django or Alembic."""

import shutil
import sqlite3
from contextlib import AsyncExitStack, asynccontextmanager, closing
from itertools import permutations

from meshnode import Node, join
from support.command import ended
from support.nodes import PATIENCE_S, free_port, loopback
from support.orm_mesh import CONSOLE, adopt, start_python

ALEMBIC_PROJECT = CONSOLE.parent / "alembic_shop"
_MANAGE = CONSOLE.parent / "django_shop" / "manage.py"
# Each tool's command, and its names for versions 1 to 3. Alembic's do not sort in that order.
UPGRADES = {
    "django": ((_MANAGE, "migrate", "shop"), ("0001", "0002", "0003")),
    "alembic": (("-m", "alembic", "-c", ALEMBIC_PROJECT / "alembic.ini", "upgrade"), ("f3a1", "07bc", "9d42")),
}


async def run_tool(file, *arguments, **environment):
    """Run Python with these arguments on a database. It must succeed."""
    result = await ended(await start_python(arguments, file, environment))
    assert result.code == 0, result.out + result.err


async def migrate(tool, file, version):
    command, names = UPGRADES[tool]
    await run_tool(file, *command, names[version - 1])


class Shop:
    """A node and a database. Writes use the table and column names of the database's version."""

    def __init__(self, tool, home, config):
        self.name, self.file, self.version, self.node = home.name, home.with_suffix(".db"), 1, None
        self._tool, self._home, self._config, self._running = tool, home, config, AsyncExitStack()

    async def start(self):
        self.node = await self._running.enter_async_context(Node(self._home, config=self._config))

    async def stop(self):
        await self._running.aclose()

    async def upgrade(self, version):
        await migrate(self._tool, self.file, version)
        self.version = version

    def sql(self, statement, *values):
        names = {
            "title": "title" if self.version > 1 else "name",
            "makers": "shop_supplier" if self.version > 2 else "shop_vendor",
        }
        with closing(sqlite3.connect(self.file, timeout=PATIENCE_S, isolation_level=None)) as connection:
            connection.execute("PRAGMA foreign_keys = ON")
            return connection.execute(statement.format(**names), values).fetchall()

    def add_maker(self, name):
        self.sql("INSERT INTO {makers} (name) VALUES (?)", name)

    def add_product(self, sku, title, price, maker, stock=None):
        column, value = ("", "") if stock is None else (", stock", f", {stock}")
        insert = f"INSERT INTO shop_product (sku, {{title}}, price, maker_id{column})"
        select = f"SELECT ?, ?, ?, id{value} FROM {{makers}} WHERE name = ?"
        assert len(self.sql(f"{insert} {select} RETURNING id", sku, title, price, maker)) == 1

    def add_review(self, sku, text):
        insert = "INSERT INTO shop_review (text, product_id) SELECT ?, id FROM shop_product WHERE sku = ? RETURNING id"
        assert len(self.sql(insert, text, sku)) == 1

    def edit(self, sku, column, value):
        column = "{title}" if column == "title" else column
        assert len(self.sql(f"UPDATE shop_product SET {column} = ? WHERE sku = ? RETURNING id", value, sku)) == 1

    def products(self):
        """Return the title, price, stock and maker of each SKU. The stock is None at version 1."""
        stock = "stock" if self.version > 1 else "NULL"
        rows = self.sql(
            f"SELECT sku, p.{{title}}, price, {stock}, m.name FROM shop_product p JOIN {{makers}} m ON m.id = maker_id"
        )
        found = {row[0]: row[1:] for row in rows}
        assert len(found) == len(rows)
        return found

    def synced_rows(self):
        """Return every row of the tables that sync, with its id."""
        tables = self.sql("SELECT name FROM sqlite_master WHERE type = 'table'")
        synced = [name for (name,) in tables if name.startswith(("shop_", "auth_", "django_content_type"))]
        return {name: self.sql(f"SELECT * FROM {name} ORDER BY id") for name in synced}


@asynccontextmanager
async def shop_mesh(folder, tool):
    """Yield three devices with adopted, synced databases at version 1, which have one maker and five products."""
    ports = {name: free_port() for name in "abc"}
    await migrate(tool, folder / "new.db", 1)
    shops = []
    async with AsyncExitStack() as stack:
        for name, port in ports.items():
            if shops:
                await join(folder / name, (await shops[0].node.invite()).invite, name=name)
            config = loopback(*(other for other in ports.values() if other != port), port=port, name=name)
            shops.append(shop := Shop(tool, folder / name, config))
            shutil.copy(folder / "new.db", shop.file)
            stack.push_async_callback(shop.stop)
            await shop.start()
        shops[0].add_maker("Acme")
        for price, sku in enumerate(("axe", "bag", "cup", "dye", "egg"), 1):
            shops[0].add_product(sku, sku.title(), price, "Acme")
        await adopt(shops)
        yield shops


async def sync_between(*shops):
    """Wait until these devices have each other's changes, while the others may be offline."""
    for _ in range(2):  # a device may answer what it received with a repair
        for shop, peer in permutations(shops, 2):
            await shop.node.wait_synced(peer.name, timeout_s=PATIENCE_S)
