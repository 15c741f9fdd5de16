"""Real `manage.py migrate` and real Alembic take three devices through three versions, at different times.

Version 2 adds `stock`, renames `name` to `title` and multiplies prices by 100. Version 3 renames the vendors' table,
adds reviews, makes `sku` unique and removes `note`. Both tools rebuild the products' table, so the column's rename
leaves no trace.
"""

import shutil

import django
import pytest
from support.orm_mesh import sync
from support.shop_mesh import ALEMBIC_PROJECT, run_tool, shop_mesh, sync_between

pytestmark = pytest.mark.slow

REVIEWS = "SELECT sku, text FROM shop_review JOIN shop_product p ON p.id = product_id ORDER BY text"


async def open_conflicts(*shops):
    """Return the kind, the column and both values of each open conflict on these devices."""
    return [
        (each.kind, each.column, each.ours.value, each.theirs.value)
        for shop in shops
        for each in await shop.node.conflicts()
    ]


def assert_converged(shops):
    first, *others = (shop.synced_rows() for shop in shops)
    assert others == [first] * len(others)


@pytest.mark.parametrize("tool", ["django", pytest.param("alembic", marks=pytest.mark.full("variants"))])
async def test_devices_that_upgrade_at_different_times_keep_every_edit(tmp_path, tool):
    async with shop_mesh(tmp_path, tool) as shops:
        a, b, c = shops
        await a.node.adopt_file(a.file, renames={"shop_product.name": "title"})  # the others learn it from a

        # a upgrades with its node running. Its changes wait on the others, and theirs still reach it.
        await a.upgrade(2)
        await sync(shops)
        a.edit("axe", "stock", 7)
        a.edit("axe", "price", 150)
        a.add_product("fan", "Fan", 650, "Acme", stock=3)
        b.edit("bag", "title", "Bag, by b")
        b.add_maker("Bolt")
        b.add_product("gum", "Gum", 7, "Bolt")
        c.edit("cup", "note", "removed in version 3")
        await sync(shops)
        assert b.products() == c.products()
        assert (b.products()["axe"], "fan" in b.products()) == (("Axe", 1, None, "Acme"), False)
        assert a.products()["gum"][::3] == ("Gum", "Bolt")

        # c goes offline, and keeps writing at version 1.
        await c.node.set_online(False)
        c.edit("cup", "title", "Cup, by c")
        c.edit("dye", "price", 44)
        c.add_maker("Core")
        c.add_product("hat", "Hat", 8, "Core")

        # b upgrades with its node stopped, and writes before and after the migration.
        await b.stop()
        b.edit("dye", "title", "Dye, by b")
        await b.upgrade(2)
        b.edit("bag", "stock", 9)
        b.add_product("ink", "Ink", 950, "Bolt", stock=4)
        a.edit("axe", "title", "Axe, by a")
        await b.start()
        await sync_between(a, b)
        expected = {
            "axe": ("Axe, by a", 150, 7, "Acme"),
            "bag": ("Bag, by b", 200, 9, "Acme"),
            "cup": ("Cup", 300, 1, "Acme"),
            "dye": ("Dye, by b", 400, 1, "Acme"),
            "egg": ("Egg", 500, 1, "Acme"),
            "fan": ("Fan", 650, 3, "Acme"),
            "gum": ("Gum", 700, 1, "Bolt"),
            "ink": ("Ink", 950, 4, "Bolt"),
        }
        assert [a.products(), b.products()] == [expected, expected]
        assert await open_conflicts(a, b) == []

        # c returns while the three devices have three versions.
        await a.upgrade(3)
        await sync_between(a, b)
        a.add_maker("Apex")
        a.add_product("jam", "Jam", 1050, "Apex", stock=5)
        a.add_review("gum", "by a")
        a.sql("DELETE FROM shop_product WHERE sku = 'egg'")
        b.edit("fan", "stock", 2)
        b.sql("UPDATE {makers} SET name = 'Bolt Ltd' WHERE name = 'Bolt'")
        await c.node.set_online(True)
        await sync(shops)
        assert [shop.products()["dye"][1] for shop in shops] == [400, 400, 44]

        # c skips version 2.
        await c.upgrade(3)
        await sync(shops)
        c.add_review("jam", "by c")
        c.edit("hat", "stock", 6)

        await b.stop()
        await b.upgrade(3)
        b.add_review("ink", "by b")
        b.add_maker("Best")
        await b.start()
        await sync(shops)

        assert_converged(shops)
        assert a.products() == {
            "axe": ("Axe, by a", 150, 7, "Acme"),
            "bag": ("Bag, by b", 200, 9, "Acme"),
            "cup": ("Cup, by c", 300, 1, "Acme"),
            "dye": ("Dye, by b", 4400, 1, "Acme"),
            "fan": ("Fan", 650, 2, "Acme"),
            "gum": ("Gum", 700, 1, "Bolt Ltd"),
            "hat": ("Hat", 800, 6, "Core"),
            "ink": ("Ink", 950, 4, "Bolt Ltd"),
            "jam": ("Jam", 1050, 5, "Apex"),
        }
        assert a.sql(REVIEWS) == [("gum", "by a"), ("ink", "by b"), ("jam", "by c")]
        makers = [name for (name,) in a.sql("SELECT name FROM {makers} ORDER BY name")]
        assert makers == ["Acme", "Apex", "Best", "Bolt Ltd", "Core"]
        # Under Alembic, c's stock of 1 is a default that no device had signed, and may be a copy of the dropped `note`.
        everywhere = {frozenset((400, 4400)), *([frozenset((1, 9))] if tool == "alembic" else [])}
        assert {frozenset(each[2:]) for each in await open_conflicts(a, c)} == everywhere
        # b's table was rebuilt while its node was stopped, so its user may have set back what c's upgrade has changed.
        on_b = {frozenset(each[2:]) for each in await open_conflicts(b)}
        assert on_b == {*everywhere, frozenset((8, 800)), frozenset(("Cup", "Cup, by c"))}
        if tool == "django":
            models = a.sql(
                "SELECT model, count(*) FROM django_content_type t JOIN auth_permission ON t.id = content_type_id"
                " WHERE app_label = 'shop' GROUP BY t.id ORDER BY model"
            )
            renamed = 4 if django.VERSION >= (6, 1) else 8  # older versions keep the permissions of the old name
            assert models == [("product", 4), ("review", 4), ("supplier", renamed)]


@pytest.mark.parametrize("tool", ["django", pytest.param("alembic", marks=pytest.mark.full("variants"))])
async def test_changes_under_a_name_that_went_without_a_trace_are_shown_or_listed(tmp_path, tool):
    async with shop_mesh(tmp_path, tool) as shops:
        a, b, c = shops
        for shop, edited, deleted, added in (a, "axe", "bag", "fan"), (c, "cup", "dye", "gum"):
            await shop.stop()
            shop.edit(edited, "title", "Edited")
            shop.sql("DELETE FROM shop_product WHERE sku = ?", deleted)
            shop.add_product(added, "New", 6, "Acme")

        # One editor upgrades before the device that has edited nothing, and one after it.
        for shop in shops:
            await shop.upgrade(2)
            if shop is not b:
                await shop.start()
        await sync(shops)

        assert_converged(shops)
        titles = {sku: title for sku, (title, *_) in a.products().items()}
        conflicts = [each for shop in shops for each in await shop.node.conflicts() if each.column == "title"]
        for sku in ("axe", "cup"):
            ((row_id,),) = a.sql("SELECT id FROM shop_product WHERE sku = ?", sku)
            listed = [x.value for each in conflicts if each.key["id"] == row_id for x in (each.ours, each.theirs)]
            assert {"Edited"} <= {titles.pop(sku), *listed} <= {"Edited", sku.title()}
        assert titles == {"egg": "Egg", "fan": "New", "gum": "New"}


@pytest.mark.parametrize("tool", ["alembic", pytest.param("django", marks=pytest.mark.full("variants"))])
async def test_values_that_cannot_be_shown_are_kept_in_conflicts(tmp_path, tool):
    async with shop_mesh(tmp_path, tool) as shops:
        a, b, c = shops
        await a.upgrade(2)
        await sync(shops)

        # A price from version 1 is in another unit, until its author has migrated.
        c.edit("axe", "price", 11)
        await sync(shops)
        assert [shop.products()["axe"][1] for shop in shops] == [100, 11, 11]
        assert any(11 in conflict[2:] for conflict in await open_conflicts(a))
        await c.upgrade(2)
        await sync(shops)
        assert [shop.products()["axe"][1] for shop in shops] == [1100, 11, 1100]
        assert {frozenset(each[2:]) for each in await open_conflicts(a, c)} == {frozenset((100, 1100))}

        # The node was stopped, but the same migration gave 200 elsewhere, so this price was typed.
        await b.stop()
        await b.upgrade(2)
        b.edit("bag", "price", 222)
        await b.start()
        await sync(shops)
        assert [shop.products()["bag"][1] for shop in shops] == [222, 222, 222]
        for conflict in await a.node.conflicts():
            await a.node.resolve_conflict(conflict.id, prefer=getattr(conflict, conflict.shown).site)
        await sync(shops)
        assert await open_conflicts(*shops) == []

        # Version 2 allows a SKU that version 3 refuses.
        await a.upgrade(3)
        await c.upgrade(3)
        a.add_product("fan", "Fan, by a", 600, "Acme", stock=1)
        await sync(shops)
        b.add_product("fan", "Fan, by b", 700, "Acme", stock=1)
        await sync(shops)
        await b.upgrade(3)
        await sync(shops)

        assert_converged(shops)
        assert [a.products()[sku][:2] for sku in ("axe", "bag", "fan")] == [
            ("Axe", 1100),
            ("Bag", 222),
            ("Fan, by a", 600),
        ]
        for shop in shops:
            ((kind, _, *rows),) = await open_conflicts(shop)
            assert kind == "unique"
            assert sorted((row["title"], row["price"]) for row in rows) == [("Fan, by a", 600), ("Fan, by b", 700)]


async def test_alembic_autogenerate_finds_nothing_to_change_with_the_documented_filter(tmp_path):
    project = shutil.copytree(ALEMBIC_PROJECT, tmp_path / "project")

    async def operations(file, **environment):
        command = ("-m", "alembic", "-c", project / "alembic.ini", "revision", "--autogenerate", "--rev-id", "next")
        await run_tool(file, *command, **environment)
        (script,) = (project / "versions").glob("next*.py")
        lines = [line.strip() for line in script.read_text().partition("def upgrade():")[2].splitlines()]
        script.unlink()
        return [line for line in lines if line and not line.startswith("#")]

    async with shop_mesh(tmp_path, "alembic") as shops:
        a = shops[0]
        await a.upgrade(3)
        await sync(shops)
        definitions = a.sql("SELECT sql FROM sqlite_master WHERE type = 'table' AND name LIKE 'shop%'")
        assert ["AUTOINCREMENT" in sql for (sql,) in definitions] == [True] * 3
        assert await operations(a.file) == ["pass"]
        assert "op.drop_table('meshnode_notes')" in await operations(a.file, UNFILTERED="1")
