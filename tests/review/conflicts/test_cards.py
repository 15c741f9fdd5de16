"""Conflict cards: each choice says what it will do, and does it on every device."""

import asyncio

import pytest
from support.cookbook import CLASHES, Kitchen, column, execute, kitchen
from support.waiting import moment

from meshnode import UsageError
from meshnode.runtime.storage import wall_ms
from meshnode.store.tables import row_family
from meshnode.testing import LocalMesh

pytestmark = pytest.mark.slow

INGREDIENTS = "SELECT title || ': ' || name FROM ingredients JOIN recipes ON recipes.id = recipe_id"
FOLDERS = "SELECT a.name || coalesce(' in ' || b.name, '') FROM folders a LEFT JOIN folders b ON b.id = a.parent_id"
TAGS = "SELECT name || ' ' || color FROM tags"


@pytest.mark.parametrize("order", [1, -1], ids=["deleted first", "edited first"])
async def test_one_choice_brings_back_a_parent_with_its_children(tmp_path, order):
    async with kitchen(tmp_path) as k:
        execute(k.paths[0], "INSERT INTO ingredients VALUES (9, 1, 'sugar')")
        await k.sync()
        execute(k.paths[0], "DELETE FROM ingredients WHERE id = 9")  # by itself, so it stays deleted
        await k.sync()
        edited_child = ("", "UPDATE ingredients SET name = 'rye' WHERE id = 1")
        await k.apart(CLASHES["Bread"], edited_child, CLASHES["Salad"], CLASHES["Drinks"], order=order)
        assert len({each.group for each in await k.lap.conflicts()}) == 3
        assert (await k.card("Bread")).summary.startswith("desk deleted the recipe “Bread” while lap edited it.")

        assert "deleted with it: the ingredient “yeast”." in await k.choose("Bread", "Keep this recipe")
        assert "deleted with it: the ingredient “lettuce”." in await k.choose("Salad", "Keep this recipe")
        assert "deleted with it: the folder “Teas”." in await k.choose("Drinks", "Keep this folder")
        await k.assert_settled()
        assert k.agreed(INGREDIENTS) == ["Bread: rye", "Bread: salt", "Bread: yeast", "Salad: lettuce", "Salad: olives"]
        assert k.agreed("SELECT servings FROM recipes WHERE id = 1") == [10]
        assert k.agreed(FOLDERS)[2:] == ["Drinks", "Juices in Drinks", "Teas in Drinks"]


async def test_row_that_refers_to_itself_is_not_named_as_its_missing_parent(tmp_path):
    schema = """
        CREATE TABLE cameras (id INTEGER PRIMARY KEY, name);
        CREATE TABLE photos (
            id INTEGER PRIMARY KEY, name, camera REFERENCES cameras ON DELETE CASCADE, leader REFERENCES photos)"""
    async with kitchen(tmp_path, schema, "INSERT INTO cameras VALUES (1, 'D700')") as k:
        await k.apart(("DELETE FROM cameras", "INSERT INTO photos VALUES (7, 'Dawn', 1, 7)"))
        (conflict,) = await k.lap.conflicts()
        assert conflict.summary.endswith("which belongs to the camera “D700” that desk deleted.")


async def test_preferring_an_edit_restores_the_children_even_after_eviction(tmp_path, monkeypatch):
    async with kitchen(tmp_path) as k:
        await k.apart((CLASHES["Bread"][0], "UPDATE recipes SET servings = 10 WHERE id = 1"))
        for node in k.mesh:
            await node.evict("ingredients", before_ms=wall_ms())
        monkeypatch.setattr(row_family, "_QUICK_EVENTS", 1)
        assert "Also restores the rows that belong to it" in (await k.card("Bread")).choices[0].effect
        await k.lap.resolve_conflict(*await k.ids(), prefer="lap")
        await k.assert_settled()
        assert k.agreed(INGREDIENTS) == ["Bread: flour", "Bread: yeast", "Salad: lettuce"]


async def test_one_device_is_preferred_in_every_kind_at_once(tmp_path):
    async with kitchen(tmp_path) as k:
        await k.apart(*CLASHES.values())
        assert "Also deletes what belongs to it: the folder “Juices”" in (await k.card("Drinks")).choices[1].effect
        receipts = await k.lap.settle_conflicts(await k.ids(), prefer="desk")
        assert [each.settled for each in receipts] == [True] * len(CLASHES)
        await k.assert_settled()
        assert k.agreed("SELECT title || servings FROM recipes") == ["Curry4", "Pancakes4", "Pizza2", "Soup6"]
        assert k.agreed("SELECT name FROM ingredients") == []
        assert k.agreed(FOLDERS) == ["Baking in Desserts", "Desserts"]
        assert k.agreed(TAGS) == ["quick green"]
        assert k.agreed("SELECT name FROM products") == ["Honey", "Rice"]


async def test_keeping_what_is_shown_changes_no_file_and_a_wrong_choice_changes_nothing(tmp_path):
    async with kitchen(tmp_path) as k:
        await k.apart(*CLASHES.values())
        queries = (INGREDIENTS, FOLDERS, TAGS, "SELECT title || servings FROM recipes", "SELECT name FROM products")
        ids, before, events = await k.ids(), list(map(k.agreed, queries)), (await k.lap.status()).events
        for wrong in ({}, {"choice": "keep", "prefer": "lap"}, {"choice": "value"}, {"choice": "value", "value": 1}):
            with pytest.raises(UsageError):
                await k.lap.settle_conflicts(ids, **wrong)
        assert all("has no choice 'kep'" in each.text for each in await k.lap.settle_conflicts(ids, choice="kep"))
        await k.lap.explain_conflicts(ids)
        assert (await k.ids(), (await k.lap.status()).events) == (ids, events)

        await k.lap.settle_conflicts(ids, choice="current")
        await k.sync()
        assert (await k.ids(), list(map(k.agreed, queries))) == ([], before)
        assert await k.lap.explain_conflicts(ids)  # closed ones can still be read


async def test_both_rows_of_a_unique_clash_are_kept_with_their_children(tmp_path):
    schema = """
        CREATE TABLE tags (id TEXT PRIMARY KEY, name TEXT, color TEXT);
        CREATE UNIQUE INDEX folded ON tags (lower(name));
        CREATE TABLE notes (id TEXT PRIMARY KEY, tag TEXT REFERENCES tags)"""
    async with kitchen(tmp_path, schema, "INSERT INTO tags VALUES ('0', 'quick (2)', 'blue')") as k:
        await k.apart(
            (
                "INSERT INTO tags VALUES ('1', 'quick', 'green'), ('2', 'hot', 'green'), ('3', 'raw', 'green')",
                "INSERT INTO tags VALUES ('4', 'Quick', 'red'), ('5', 'hot', 'red'), ('6', 'raw', 'red')",
            ),
            ("", "INSERT INTO notes VALUES ('toast', '4')"),
        )
        card = await k.card("Quick")
        assert [each.column for each in card.sides[0].fields if each.clashes] == ["name"]
        assert "name “Quick (3)”, and shows it with the note “toast”" in await k.choose("Quick", "Keep both")
        (refused,) = await k.lap.settle_conflicts((await k.card("hot")).conflicts, choice="value", value="RAW")
        assert (refused.settled, refused.text) == (False, "the tag “raw” has this value already: choose another")
        await k.choose("hot", "Keep both, and choose the name", value="spicy")
        await k.choose("raw", "Show only lap's tag")
        await k.assert_settled()
        assert k.agreed(TAGS) == ["Quick (3) red", "hot green", "quick (2) blue", "quick green", "raw red", "spicy red"]
        assert k.agreed("SELECT tag FROM notes") == ["4"]


async def test_three_values_of_one_cell_are_one_card(tmp_path):
    async with kitchen(tmp_path, names=("desk", "lap", "nas")) as k:
        await k.apart(*([f"UPDATE recipes SET servings = {n} WHERE id = {row}" for n in (5, 6, 7)] for row in (1, 2)))
        sides = (await k.card("Soup")).sides
        assert [(each.fields[0].parts[0].text, each.shown) for each in sides] == [("5", 0), ("6", 0), ("7", 1)]
        await k.choose("Soup", "Use lap's version")
        execute(k.paths[1], "UPDATE recipes SET servings = 9 WHERE id = 1")
        await k.sync()
        await k.choose("Bread", "Keep lap's second version")
        await k.assert_settled()
        assert k.agreed("SELECT servings FROM recipes WHERE id < 3") == [6, 9]


async def test_a_choice_that_would_fail_says_why_instead(tmp_path):
    async with kitchen(tmp_path) as k:
        await k.apart(CLASHES["Bread"], CLASHES["Soup"], CLASHES["Pizza"])
        await k.lap.put("recipes", {"id": 50}, {"title": "Air", "servings": 0})
        await k.lap.put("ingredients", {"id": 50}, {"name": "mint", "recipe_id": 99})
        assert [each.name for each in (await k.card("Air")).choices] == ["value", "delete", "dismiss"]
        assert (await k.card("mint")).choices[0].unavailable == (
            "cannot find the row that this one refers to in 'recipes': undo its delete with `meshnode revert`, or "
            "create it again"
        )
        await k.choose("Air", "Correct the servings", value=1)
        await k.choose("mint", "Delete it")
        assert column(k.paths[1], "SELECT servings FROM recipes WHERE id = 50") == [1]

        k.paths[1].rename(tmp_path / "moved.db")
        await k.lap.wait(timeout_s=0)
        choices = (await k.card("Bread")).choices
        assert ["cannot be used now" in each.unavailable for each in choices] == [True, True, False]
        await k.choose("Soup", "Use desk's version")
        await k.choose("Pizza", "Keep lap's version")


async def test_cards_for_a_table_without_a_file():
    async with LocalMesh("desk", "lap") as mesh:
        k = Kitchen(mesh, [])
        for node in mesh:
            await node.add_table("notes", key={"id": "TEXT"}, columns={"title": "TEXT", "body": "TEXT"})
        for title in ("Milk", "Tea", "Jam"):
            await k.desk.put("notes", {"id": title[0]}, {"title": title, "body": ""})
        await k.sync()
        await mesh.partition()
        await k.desk.put("notes", {"id": "J"}, {"body": "one"})
        for key in "MT":
            await k.desk.remove("notes", {"id": key})
        for key in "MTJ":
            await k.lap.put("notes", {"id": key}, {"body": "two"})
        await mesh.heal()
        await k.sync()
        await k.choose("Milk", "Keep this note")
        await k.choose("Tea", "Delete it")
        await k.choose("Jam", "Write another value", value="three")
        await k.assert_settled()
        rows = [await k.desk.get("notes", {"id": key}) for key in "MTJ"]
        expected = [{"title": "Milk", "body": "two"}, None, {"title": "Jam", "body": "three"}]
        assert [each and each.columns for each in rows] == expected


@pytest.mark.parametrize(("owner", "color"), [("desk", "green"), ("lap", "red")])
async def test_a_merged_row_is_decided_before_its_author_has_synced(tmp_path, owner, color):
    (profile := tmp_path / "p.toml").write_text('tables.tags.unique = [{ columns = ["name"], on_clash = "merge" }]')
    async with kitchen(tmp_path) as k:
        await k.desk.adopt_file(k.paths[0], profile=profile)
        await k.sync()
        await k.mesh.partition()
        for path, statement in list(zip(k.paths, CLASHES["quick"], strict=True))[::-1]:
            execute(path, statement)
            await asyncio.sleep(0.003)  # for a later millisecond
        await k.sync()
        [_ async for _ in k.desk.export_events(tmp_path / "one-way.bundle")]
        [_ async for _ in k.lap.import_events(tmp_path / "one-way.bundle")]
        await k.lap.run_query("SELECT 1")  # checks the rows out
        await k.choose("quick", f"Use {owner}'s version")
        await k.mesh.heal()
        await k.assert_settled()
        assert k.agreed(TAGS) == [f"quick {color}"]


async def test_a_row_missing_from_a_released_file_is_not_called_edited(tmp_path):
    async with kitchen(tmp_path) as k:
        await k.lap.release_file(k.paths[1])
        drop_base = "DELETE FROM meshnode_meta WHERE name GLOB 'kept_binding_*'"  # as 0.2.0, which kept none
        await k.lap._runtime.storage.transact(lambda _context, tx: tx.execute(drop_base))
        execute(k.paths[1], "DELETE FROM ingredients WHERE name = 'yeast'")
        await k.lap.adopt_file(k.paths[1], whole=False)
        await k.sync()
        card = await k.card("yeast")
        assert "lap's file lacked the ingredient “yeast”." in card.summary
        assert "edit" not in repr(card)


async def test_a_parent_is_not_deleted_while_that_would_hide_its_children(tmp_path):
    schema = """
        CREATE TABLE lists (id INTEGER PRIMARY KEY, name TEXT);
        CREATE TABLE tasks (
            id INTEGER PRIMARY KEY, name TEXT,
            with_default DEFAULT 1 REFERENCES lists ON DELETE SET DEFAULT,
            required NOT NULL REFERENCES lists ON DELETE SET NULL,
            optional REFERENCES lists ON DELETE SET NULL
        )
    """
    async with kitchen(tmp_path, schema, "INSERT INTO lists VALUES (1, 'Inbox'), (2, 'Work')") as k:
        await k.apart(("DELETE FROM lists WHERE id = 2", "UPDATE lists SET name = 'Job' WHERE id = 2"))
        execute(k.paths[1], "INSERT INTO tasks VALUES (1, 'Call', 2, 1, 1), (2, 'Pay', 1, 2, 1), (3, 'Read', 1, 1, 2)")
        await k.sync()
        for name in ("Call", "Pay"):
            (refused,) = await k.lap.settle_conflicts(await k.ids(), choice="delete")
            assert f"would leave the task “{name}”" in refused.text
            execute(k.paths[1], f"UPDATE tasks SET with_default = 1, required = 1 WHERE name = '{name}'")
            await k.sync()
        assert "clears the reference to a deleted or hidden row in the task “Read”" in await k.choose(
            "Job", "Delete it"
        )
        await k.assert_settled()
        assert k.agreed("SELECT name FROM tasks") == ["Call", "Pay", "Read"]


async def test_edit_of_a_deleted_row_is_marked_in_a_column_that_was_null(tmp_path):
    schema = "CREATE TABLE tasks (id INTEGER PRIMARY KEY, title, due, done)"
    async with kitchen(tmp_path, schema, "INSERT INTO tasks VALUES (1, 'Dentist', NULL, 0)") as k:
        await k.apart(("DELETE FROM tasks", "UPDATE tasks SET due = 'Monday'"))
        _, edit = (await k.card("Dentist")).sides
        assert [each.column for each in edit.fields if each.clashes] == ["due"]


@pytest.mark.parametrize("is_adopted", [False, True], ids=["own table", "adopted"])
@pytest.mark.parametrize("order", [1, -1], ids=["edited first", "edited last"])
@pytest.mark.parametrize(("prefer", "color"), [("a", None), ("b", "red")])
async def test_preferring_a_deleter_keeps_the_row_that_it_inserted_again(tmp_path, is_adopted, order, prefer, color):
    async def write(node, **cells):
        await (node.put("tags", {"id": "k"}, cells) if cells else node.remove("tags", {"id": "k"}))
        await moment()  # so that the writes rank in this order

    async with LocalMesh() as mesh:
        a, b = mesh
        for node, path in ((a, tmp_path / "a.db"), (b, tmp_path / "b.db")):
            if is_adopted:
                execute(path, "CREATE TABLE tags (id TEXT PRIMARY KEY, name TEXT, color TEXT)")
                await node.adopt_file(path, whole=False)
            else:
                await node.add_table("tags", {"id": "TEXT"}, {"name": "TEXT", "color": "TEXT"})
        await write(a, name="old", color="blue")
        await mesh.wait_synced()
        await mesh.partition()
        for node, writes in ((b, [{"name": "edited", "color": "red"}]), (a, [{}, {"name": "new"}]))[::order]:
            for cells in writes:
                await write(node, **cells)
        await mesh.heal()
        await mesh.wait_synced()

        (card,) = await a.explain_conflicts([each.id for each in await a.conflicts() if each.column is None])
        assert all("which was created again" in each.effect for each in card.choices[:2])
        for column_name, device in ((None, prefer), ("name", "a")):  # the name is a conflict with the new row's
            (conflict,) = (each for each in await a.conflicts() if each.column == column_name)
            await a.resolve_conflict(conflict.id, prefer=device)
            await mesh.wait_synced()
            assert await a.query("SELECT id FROM tags WHERE name NOT NULL") == [{"id": "k"}]
        for node in mesh:
            assert await node.query("SELECT name, color FROM tags") == [{"name": "new", "color": color}]
            assert await node.conflicts() == []
