"""A file joins only the database of its own application, by rows or whole, and whenever that becomes known."""

import pytest
from support.whole_files import eventually, execute, query

from meshnode import RegistrationError, UsageError

pytestmark = pytest.mark.slow

TODO = "CREATE TABLE items (id {key} PRIMARY KEY, name TEXT, done INTEGER)"
BUDGET = (
    "CREATE TABLE accounts (id {key} PRIMARY KEY, name TEXT);"
    "CREATE TABLE items (id {key} PRIMARY KEY, name TEXT, cents INTEGER)"
)
STOCK = "CREATE TABLE items (id {key} PRIMARY KEY, name TEXT, shelf TEXT)"  # it may be a version of the to-do list
FEEDS = "CREATE TABLE items (id {key} PRIMARY KEY, name TEXT, url); CREATE TABLE feeds (id {key} PRIMARY KEY, url)"

both_modes = pytest.mark.parametrize("whole", [False, True], ids=["rows", "whole"])
both_keys = pytest.mark.parametrize("key", ["INTEGER", "TEXT"])


class App:
    """An application's file on one device."""

    def __init__(self, node, folder, file_name, schema="", *names, key="INTEGER"):
        self.node, self.path = node, folder / str(id(node)) / file_name
        self.path.parent.mkdir(exist_ok=True)
        if schema:
            execute(self.path, schema.format(key=key))
        self._key = key
        for name in names:
            self.add(name)

    def add(self, name):
        row_id = "NULL" if self._key == "INTEGER" else f"'{name}'"
        execute(self.path, f"INSERT INTO items (id, name) VALUES ({row_id}, '{name}')")

    @property
    def names(self):
        return sorted(name for (name,) in query(self.path, "SELECT name FROM items"))

    async def adopt(self, whole=False, **options):
        return await self.node.adopt_file(self.path, whole=whole, **options)

    async def file(self):
        return next(each for each in await self.node.adopted_files() if each.database == str(self.path))

    async def has(self, **fields):
        async def holds():
            file = await self.file()
            return file if all(getattr(file, name) == value for name, value in fields.items()) else None

        return await eventually(holds)


async def settled(mesh, *expected):
    """Wait until the mesh has synced without a conflict, and each file has exactly these names."""
    await mesh.wait_synced()
    assert [app.names for app, _ in expected] == [names.split() for _, names in expected]
    assert [await node.conflicts() for node in mesh] == [[] for _ in mesh]


@both_modes
async def test_another_application_gets_its_own_name_and_finds_it_on_a_further_device(mesh, tmp_path, whole):
    a, b = mesh
    todo, budget = App(a, tmp_path, "todo.db", TODO, "milk"), App(b, tmp_path, "My Budget.db", BUDGET, "rent")
    await todo.adopt(whole)
    await mesh.wait_synced()

    preview = await budget.adopt(whole, dry_run=True)
    assert (preview.schema, preview.question) == ("my-budget", "")
    assert (await budget.adopt(whole, existing=None if whole else "merge")).schema == "my-budget"
    await mesh.wait_synced()
    further = App(a, tmp_path, "money.db", f"{BUDGET}; ALTER TABLE accounts ADD COLUMN bank")
    view = await further.adopt(None, existing="replace" if whole else None)

    assert (view.schema, view.whole) == ("my-budget", whole)
    await settled(mesh, (todo, "milk"), (budget, "rent"), (further, "rent"))


@both_modes
@pytest.mark.parametrize("first_whole", [False, True], ids=["after rows", "after whole"])
async def test_a_second_file_on_one_device(mesh, tmp_path, whole, first_whole):
    a, b = mesh
    await mesh.partition(b)
    files = [App(b, tmp_path, f"{name}.db", schema, name) for name, schema in (("todo", TODO), ("stock", STOCK))]
    views = [await files[0].adopt(first_whole), await files[1].adopt(whole)]
    assert [each.schema for each in views] == ["main", "stock"]
    with pytest.raises(RegistrationError, match="--schema"):
        await App(b, tmp_path, "second todo.db", TODO).adopt(first_whole)
    await mesh.heal()
    await mesh.wait_synced()

    empty = App(a, tmp_path, "stock.db")
    empty.path.touch()
    assert (await empty.adopt(whole)).schema == "stock"
    await settled(mesh, (files[0], "todo"), (files[1], "stock"), (empty, "stock"))


@both_modes
async def test_a_similar_database_needs_the_users_choice(mesh, tmp_path, whole):
    a, b = mesh
    todo, stock = App(a, tmp_path, "todo.db", TODO, "milk"), App(b, tmp_path, "stock.db", STOCK, "nails")
    await todo.adopt(whole)
    await mesh.wait_synced()
    before = stock.path.read_bytes()

    preview = await stock.adopt(whole, dry_run=True)
    assert (preview.question, preview.similar, preview.schema) == ("name", "main", "stock")
    with pytest.raises(UsageError, match=r"`--schema main`.*`--schema stock`"):
        await stock.adopt(whole, existing="edited" if whole else "merge")
    assert (stock.path.read_bytes(), await b.adopted_files()) == (before, [])

    await stock.adopt(whole, existing="replace")
    await settled(mesh, (todo, "milk"), (stock, "milk"))


@pytest.mark.parametrize("is_apart", [False, True])
async def test_naming_the_database_joins_it(mesh, tmp_path, is_apart):
    a, b = mesh
    todo, budget = App(a, tmp_path, "todo.db", TODO, "milk"), App(b, tmp_path, "budget.db", BUDGET, "rent")
    if is_apart:
        await mesh.partition(b)
    await todo.adopt()
    await budget.adopt(schema="main", existing="merge")
    await mesh.heal()
    await settled(mesh, (todo, "milk rent"), (budget, "milk rent"))


@both_modes
@pytest.mark.parametrize("first_whole", [False, True], ids=["after rows", "after whole"])
async def test_a_file_that_was_adopted_offline_moves_to_its_own_name(mesh, tmp_path, whole, first_whole):
    a, b = mesh
    todo, budget = App(a, tmp_path, "todo.db", TODO, "milk"), App(b, tmp_path, "budget.db", BUDGET, "rent")
    await mesh.partition(b)
    views = [await todo.adopt(first_whole), await budget.adopt(whole)]
    assert [each.schema for each in views] == ["main", "main"]

    await mesh.heal()
    await budget.has(schema="budget")
    budget.add("tax")
    await settled(mesh, (todo, "milk"), (budget, "rent tax"))
    assert (await todo.file()).schema == "main"
    assert "'budget'" in (await b.notices(kind="renamed"))[0].sample


@both_modes
async def test_a_file_that_was_adopted_offline_finds_its_partner(mesh, tmp_path, whole):
    a, b = mesh
    await mesh.partition(b)
    todo, budget = App(a, tmp_path, "todo.db", TODO, "milk"), App(a, tmp_path, "budget.db", BUDGET, "rent")
    further = App(b, tmp_path, "money.db", BUDGET)
    await todo.adopt(whole), await budget.adopt(whole)
    await further.adopt(whole, existing="replace" if whole else None)

    await mesh.heal()
    await further.has(schema="budget")
    await settled(mesh, (todo, "milk"), (budget, "rent"), (further, "rent"))


@both_modes
@both_keys
async def test_a_file_that_was_adopted_before_pairing_stays_apart(mesh, tmp_path, whole, key):
    a, _ = mesh
    c = await mesh.add("c", paired=False)
    todo = App(a, tmp_path, "todo.db", TODO, "milk", key=key)
    budget = App(c, tmp_path, "budget.db", BUDGET, "rent", "gone", key=key)
    await todo.adopt(whole), await budget.adopt(whole)
    execute(budget.path, "DELETE FROM items WHERE name = 'gone'")
    await c.wait(timeout_s=60)

    await c.join((await a.invite()).invite)
    await mesh.heal()
    await budget.has(schema="budget")
    await settled(mesh, (todo, "milk"), (budget, "rent"))
    if key == "INTEGER":  # such rows wait until the device has caught up
        assert (await todo.file()).schema == "main"


@both_modes
async def test_two_devices_that_give_one_new_name_while_apart(mesh, tmp_path, whole):
    a, b = mesh
    await App(a, tmp_path, "todo.db", TODO, "milk").adopt(whole)
    await mesh.wait_synced()
    await mesh.partition(b)
    budget, feeds = App(a, tmp_path, "data.db", BUDGET), App(b, tmp_path, "data.db", FEEDS)
    views = [await budget.adopt(whole), await feeds.adopt(whole)]
    assert [each.schema for each in views] == ["data", "data"]
    budget.add("rent"), feeds.add("news")
    await a.wait(timeout_s=0), await b.wait(timeout_s=0)

    await mesh.heal()

    async def are_apart():
        return (await budget.file()).schema != (await feeds.file()).schema

    await eventually(are_apart)
    await settled(mesh, (budget, "rent"), (feeds, "news"))


async def test_a_doubt_that_arises_later_pauses_the_file_until_it_is_named(mesh, tmp_path):
    a, b = mesh
    todo, stock = App(a, tmp_path, "todo.db", TODO, "milk"), App(b, tmp_path, "stock.db", STOCK, "nails")
    await mesh.partition(b)
    await todo.adopt(), await stock.adopt(existing="merge", table_class="raw")
    await mesh.heal()

    assert "`--schema stock`" in (await stock.has(question="name")).problem
    assert (await stock.adopt(None, schema="stock")).tables == ["stock.items"]
    await settled(mesh, (todo, "milk"), (stock, "nails"))
    assert {each.table: each.table_class for each in await b.tables()}["stock.items"] == "raw"


async def test_partners_pause_before_they_show_another_applications_rows(mesh, tmp_path):
    a, b = mesh
    c = await mesh.add("c")
    await mesh.partition(c)
    first, second = App(a, tmp_path, "todo.db", TODO, "milk"), App(b, tmp_path, "list.db", TODO)
    budget = App(c, tmp_path, "budget.db", BUDGET)
    await first.adopt(), await second.adopt(), await budget.adopt()
    budget.add("rent")
    await c.wait(timeout_s=0)
    await eventually(lambda: second.names == ["milk"])

    await mesh.heal()
    await first.has(question="name"), await second.has(question="name"), await budget.has(schema="budget")
    first.add("eggs")
    await first.adopt(schema="todo")

    async def offers_that_name():
        return (await second.file()).cause.data["own"] == "todo"

    await eventually(offers_that_name)
    await second.adopt(schema="todo")
    await settled(mesh, (first, "eggs milk"), (second, "eggs milk"), (budget, "rent"))


async def test_partners_stay_together_whatever_their_migrations_do(mesh, tmp_path):
    a, b = mesh
    first, second = App(a, tmp_path, "todo.db", TODO, "milk"), App(b, tmp_path, "todo.db", TODO)
    await first.adopt(), await second.adopt()
    await mesh.wait_synced()
    execute(
        second.path, "ALTER TABLE items DROP done; ALTER TABLE items ADD cents; CREATE TABLE accounts (id PRIMARY KEY)"
    )
    await second.node.release_file(second.path)
    assert (await second.adopt()).schema == "main"
    first.add("eggs")
    await eventually(lambda: second.names == ["eggs", "milk"])
    assert [(await each.file()).schema for each in (first, second)] == ["main", "main"]
