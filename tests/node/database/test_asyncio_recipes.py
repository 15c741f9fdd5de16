"""The manual's recipes for aiosqlite, async SQLAlchemy and Tortoise, on two devices that share one event loop."""

import asyncio
import contextvars
import importlib
import sqlite3
import sys
from contextlib import AsyncExitStack, closing, contextmanager

import pytest
from support.manual import blocks

from meshnode.errors import NotFoundError
from meshnode.testing import LocalMesh

pytestmark = pytest.mark.needs("aiosqlite", "greenlet", "sqlalchemy", "tortoise")

MODULES = ("with_aiosqlite", "with_sqlalchemy", "synced_sqlite", "with_tortoise")
FILES = {
    **dict(zip(MODULES, blocks("docs/reference/asyncio.md", "python"), strict=True)),
    "notes/__init__": "",
    "notes/models": """
from tortoise import Model, fields
class Note(Model):
    title = fields.CharField(80, unique=True)
    class Meta:
        table = "notes"
""",
    "notes/migrations/__init__": "",
    "notes/migrations/0001_initial": """
from tortoise import fields, migrations
class Migration(migrations.Migration):
    operations = [
        migrations.CreateModel(
            "Note",
            [("id", fields.IntField(primary_key=True)), ("title", fields.CharField(80, unique=True))],
            options={"table": "notes"},
        )
    ]
""",
}
TORTOISE_UPGRADE = """
from tortoise import migrations
from tortoise.migrations.operations import RunSQL
class Migration(migrations.Migration):
    dependencies = [("notes", "0001_initial")]
    operations = [RunSQL("UPDATE notes SET title = title || '!'")]
"""

every_recipe = pytest.mark.parametrize("recipe", ["aiosqlite", "sqlalchemy", "tortoise"], indirect=True)


class Application:
    """A recipe on one device. Tortoise keeps its connections in a context variable, so each has its own context."""

    def __init__(self, recipe, node):
        self.recipe, self.node = recipe, node
        self._context, self._stack = contextvars.copy_context(), AsyncExitStack()

    def run(self, coroutine):
        return asyncio.create_task(coroutine, context=self._context)

    async def open(self):
        opening = self.recipe.open_notes(self.node, self.node.home.path / "notes.db")
        opened = await self.run(self._stack.enter_async_context(opening))
        self.db, *self._arguments = opened if isinstance(opened, tuple) else [opened]
        if self.recipe.__name__ == "with_aiosqlite":
            self._arguments = [self.db]

    async def close(self):
        await self.run(self._stack.aclose())

    def add(self, *titles):
        return asyncio.create_task(self.recipe.add_missing(*self._arguments, *titles), context=self._context.copy())

    async def titles(self):
        return [row["title"] for row in await self.db.query("SELECT title FROM notes ORDER BY title")]

    @contextmanager
    def locked(self):
        with closing(sqlite3.connect(self.db.path)) as other:
            other.execute("BEGIN IMMEDIATE")
            yield


@pytest.fixture
def recipe(request, tmp_path, monkeypatch):
    (tmp_path / "notes/migrations").mkdir(parents=True)
    for name, code in FILES.items():
        (tmp_path / f"{name}.py").write_text(code, encoding="utf-8")
    monkeypatch.syspath_prepend(tmp_path)
    yield importlib.import_module(f"with_{request.param}")
    for name in [name for name in sys.modules if name.split(".")[0] in (*MODULES, "notes")]:
        del sys.modules[name]


@pytest.fixture
async def devices(recipe):
    async with LocalMesh("desk", "lap") as mesh, AsyncExitStack() as stack:
        applications = [Application(recipe, node) for node in mesh]
        for each in applications:
            stack.push_async_callback(each.close)
            await each.open()
        yield mesh, *applications


@every_recipe
async def test_one_undo_reverts_one_commit(devices):
    mesh, desk, lap = devices
    for titles in "a", "bc", "de":
        await desk.add(*titles)
    for left in "abc", "a", "":
        await desk.db.undo()
        await mesh.wait_synced()
        assert await desk.titles() == await lap.titles() == list(left)
    with pytest.raises(NotFoundError):  # the migration is no step
        await desk.db.undo()


@every_recipe
async def test_tasks_that_read_and_then_write_succeed_while_changes_arrive(devices):
    mesh, desk, lap = devices
    titles = {each: [f"{name}{number}" for number in range(6)] for each, name in ((desk, "d"), (lap, "l"))}
    # Each title is added twice, which fails unless a task's read and write are one step.
    await asyncio.gather(*(each.add(title) for each in titles for title in titles[each] * 2))
    await mesh.wait_synced()
    assert await desk.titles() == await lap.titles() == titles[desk] + titles[lap]
    for each in desk, lap:
        status = await anext(each.node.follow_status())
        assert (status.conflicts, status.warnings, status.problems) == (0, [], [])


@every_recipe
async def test_the_loop_runs_while_writes_and_migrations_wait_for_the_lock(devices):
    mesh, desk, lap = devices
    with desk.locked():
        cancelled, waiting = desk.add("cancelled"), desk.add("desk")
        await lap.add("lap")
        await asyncio.sleep(0.1)
        assert not cancelled.done()
        assert not waiting.done()
        cancelled.cancel()  # which must not leave a transaction open
    await asyncio.wait([cancelled])
    await waiting
    await mesh.wait_synced()
    assert await desk.titles() == await lap.titles() == ["desk", "lap"]

    await desk.close()
    desk.node = await mesh.restart(desk.node)
    with desk.locked():
        opening = asyncio.create_task(desk.open())
        await lap.add("meanwhile")
        await asyncio.sleep(0.1)
        assert not opening.done()
    await opening
    await mesh.wait_synced()
    assert await desk.titles() == ["desk", "lap", "meanwhile"]


@pytest.mark.parametrize("recipe", ["tortoise"], indirect=True)
async def test_each_device_runs_a_tortoise_migration_and_it_counts_once(devices, tmp_path):
    mesh, desk, lap = devices
    await desk.add("a")
    await mesh.wait_synced()
    (tmp_path / "notes/migrations/0002_convert.py").write_text(TORTOISE_UPGRADE, encoding="utf-8")
    importlib.invalidate_caches()
    for each, title in (desk, "b"), (lap, "c"):
        await each.close()
        await each.open()
        await each.add(title)
        await mesh.wait_synced()
    for each in desk, lap:
        assert await each.titles() == ["a!", "b", "c"]
        assert len(await each.db.query("SELECT * FROM tortoise_migrations")) == 2


@pytest.mark.parametrize("recipe", ["tortoise"], indirect=True)
async def test_tortoise_reports_its_own_ids_and_counts_outside_a_transaction(devices):
    mesh, desk, lap = devices

    async def add_and_rename(title):
        note = await desk.recipe.Note.create(title="new")
        assert await desk.recipe.Note.filter(id=note.id).update(title=title) == 1

    for each, title in (desk, "a"), (lap, "b"):
        await each.run(add_and_rename(title))
        await mesh.wait_synced()
    await lap.db.undo()
    assert await lap.titles() == ["a", "new"]


@pytest.mark.parametrize("recipe", ["tortoise"], indirect=True)
async def test_a_tortoise_transaction_takes_the_lock_before_it_reads(recipe):
    async with LocalMesh("desk") as (node,), recipe.open_notes(node, node.home.path / "notes.db") as db:
        with closing(sqlite3.connect(db.path, timeout=0)) as other:
            async with recipe.in_transaction():
                with pytest.raises(sqlite3.OperationalError, match="locked"):
                    other.execute("BEGIN IMMEDIATE")
