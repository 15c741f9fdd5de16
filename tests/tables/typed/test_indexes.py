"""Full-text and ordinary indexes of typed tables."""

import asyncio
from dataclasses import make_dataclass

import pytest
from support.attached import attached, serving_node
from support.damage import overwrite, pages_of, query
from support.embedded import embedded
from support.nodes import PATIENCE_S
from support.table_mesh import run_sql
from support.verbs import done

from meshnode import RegistrationError, RowError, UsageError, backup, restore
from meshnode.store.tables import queries, row_states, search_index
from meshnode.testing import LocalMesh

Note = make_dataclass("Note", [("id", str), ("title", str, ""), ("due", int, 0)])
Next = make_dataclass("Next", [("id", str), ("heading", str, "")])
SEARCH = "SELECT notes.* FROM notes_search(?) JOIN notes USING (id) ORDER BY rank"
INDEXED = "SELECT name FROM sqlite_master WHERE type = 'index' AND tbl_name = 'notes' AND sql NOT NULL"


@pytest.fixture
async def node(tmp_path):
    async with embedded(tmp_path / "n") as node:
        yield node


def start(node):
    return node.table("notes", Note).create(key="id", search="title", indexes=["due", ("title", "due")])


async def found(node, text):
    return [row["id"] for row in await node.query("SELECT id FROM notes_search(?) ORDER BY id", [text])]


@pytest.mark.slow
async def test_the_index_follows_remote_writes_and_renames():
    async with LocalMesh("desk", "lap") as mesh:
        desk, lap = mesh
        remote = await lap.table("notes", Note).create(key="id")
        await remote.upsert(Note("1", "Leek soup"), Note("2", "Bread"))
        await mesh.wait_synced()
        await start(desk)
        live = desk.live(SEARCH, ["soup"], row=Note)
        assert await anext(live) == [Note("1", "Leek soup")]
        remote = await lap.table("notes", Next).create(key="id", renamed={"title": "heading"})
        await remote.delete("1")
        await remote.upsert(Next("2", "Pea soup"), Next("3", "Rye"))
        await mesh.wait_synced()
        assert await anext(live) == [Note("2", "Pea soup")]
        await live.aclose()
        await start(desk)
        assert await found(desk, "leek OR bread OR title:rye") == ["3"]


async def test_a_declaration_replaces_the_previous_one(node):
    notes = await start(node)
    await notes.upsert(Note("1", "soup", 7))
    version = query(node.home, "PRAGMA schema_version")
    await (await start(node)).create(key="id")
    assert query(node.home, "PRAGMA schema_version") == version
    assert "meshnode_index_" in str(query(node.home, "EXPLAIN QUERY PLAN SELECT id FROM notes WHERE due = 7"))
    await notes.create(key="id", search=["due"], indexes="due")
    assert (await found(node, "soup"), await found(node, "7"), len(await node.query(INDEXED))) == ([], ["1"], 1)
    await notes.create(key="id", search=[], indexes=[])
    assert await node.query(f"{INDEXED} OR name LIKE '%search%'") == []


async def test_an_index_of_substrings_finds_a_word_in_text_without_spaces(node):
    notes = await start(node)
    await notes.upsert(Note("1", "明天去图书馆还书"), Note("2", "Return the library books"))
    await notes.create(key="id", search="title", substrings=True)
    version = query(node.home, "PRAGMA schema_version")
    await notes.create(key="id", search="title", substrings=True)
    assert query(node.home, "PRAGMA schema_version") == version
    await node.table("notes", Next).create(key="id", renamed={"title": "heading"})
    await node.storage.transact(lambda _, tx: search_index.rebuild(tx, queries.Table(tx, "main", "notes").destination))
    assert (await found(node, "图书馆"), await found(node, "LIBRARY")) == (["1"], ["2"])


async def test_a_wrong_declaration_leaves_the_applications_table_alone(node):
    await run_sql(node, "CREATE TABLE notes_search AS SELECT 1 AS mine")
    for arguments, error, why in (
        ({"search": "titel"}, RowError, "no such field"),
        ({"search": "id"}, UsageError, "key field"),
        ({"substrings": True}, UsageError, "needs the fields"),
        ({"indexes": [()]}, UsageError, "at least one"),
        ({"indexes": [1]}, UsageError, "field name"),
        ({"search": "title"}, RegistrationError, "already exists"),
    ):
        with pytest.raises(error, match=why):
            await node.table("notes", Note).create(key="id", **arguments)
    assert await node.query("SELECT * FROM notes_search") == [{"mine": 1}]


async def test_a_query_cannot_use_what_virtual_tables_are_allowed(node):
    await start(node)
    for sql in ("PRAGMA data_version", "UPDATE sqlite_master SET sql = (SELECT 1)", "DELETE FROM notes_search"):
        with pytest.raises(UsageError, match=r"only a SELECT|may not be modified"):
            await node.query(sql)


async def test_forget_erases_the_words_from_the_node_and_an_attached_app(tmp_path):
    async with serving_node(tmp_path / "home") as node, attached(tmp_path, tmp_path / "home", "main") as app:
        await start(node)
        notes = await start(app)
        await notes.upsert(Note("1", "xylophone"), Note("2", "soup"))
        await notes.patch("1", title="zeppelin")
        assert await found(app, "zeppelin") == ["1"]
        await node.forget("notes", {"id": "1"})
        await app.until("SELECT id FROM notes", when=lambda rows: len(rows) == 1, timeout_s=PATIENCE_S)
        await app.caught_up()
        assert await found(app, "soup") == await found(node, "soup") == ["2"]
    stored = {path.name: path.read_bytes() for path in tmp_path.rglob("*.db*")}
    assert any(b"soup" in data for data in stored.values())
    assert [name for name, data in stored.items() if b"xylophone" in data or b"zeppelin" in data] == []


@pytest.mark.slow
@pytest.mark.parametrize("damaged", ["notes", "notes_search_config", "everything"])
def test_indexes_survive_a_restore_and_a_repair(tmp_path, damaged):
    async def fill():
        async with embedded(tmp_path / "n") as node:
            await (await start(node)).upsert(Note("1", "soup"))

    asyncio.run(fill())
    home, database = tmp_path / "new", tmp_path / "new" / "meshnode.db"
    backup(tmp_path / "backup", tmp_path / "n")
    restore(tmp_path / "backup", home)
    done(home, "put", "notes", "id=2", "title=soup")
    if damaged == "everything":
        database.unlink()
    else:
        overwrite(database, pages_of(database, damaged, "leaf")[0])
    done(home, "check", "--repair")
    done(home, "put", "notes", "id=3", "title=soup")
    ids = "".join(key for (key,) in query(home, "SELECT id FROM notes_search('soup') ORDER BY id"))
    assert (ids, len(query(home, INDEXED))) == ("3" if damaged == "everything" else "123", 2)


async def test_incomplete_rows_are_found_without_a_scan(node):
    notes = await node.table("notes", Note).create(key="id")

    def steps(tx):
        table, counted = queries.Table(tx, "main", "notes").destination, []
        tx._connection.set_progress_handler(lambda: counted.append(1), 1)
        assert row_states.resurrected(tx, table.no) == []
        tx._connection.set_progress_handler(None, 0)
        return len(counted)

    await notes.upsert(*(Note(str(number)) for number in range(100)))
    assert await node.storage.read(steps) < 100
