"""Reports and errors name an adopted table, its keys and its columns as the application does."""

import sqlite3
from contextlib import closing

import pytest
from support.command import meshnode
from support.damage import unguarded
from support.table_mesh import devices

from meshnode import UsageError
from meshnode.cli.commands import verify

SCHEMA = """
    CREATE TABLE recipes (id INTEGER PRIMARY KEY, title TEXT);
    CREATE TABLE parts (id INTEGER PRIMARY KEY, recipe INTEGER REFERENCES recipes, name);
    INSERT INTO recipes VALUES (1, 'Bread'); INSERT INTO parts VALUES (1, 1, 'flour');
"""


def write(path, script):
    with closing(sqlite3.connect(path, timeout=20)) as db:
        db.executescript(script)
    return path


@pytest.mark.slow
async def test_verify_and_write_errors(tmp_path, capsys):
    async with devices(tmp_path) as mesh:
        desk, lap = await mesh.start("desk"), await mesh.start("lap")
        await desk.adopt_file(write(tmp_path / "app.db", SCHEMA), whole=False)
        await mesh.sync()
        (key,) = [each.key for each in (await lap.events()).events if each.table == "parts"]  # with its token
        await lap.forget("parts", key)
        with pytest.raises(UsageError, match="row id=1 of table 'parts' is forgotten"):
            await lap.put("parts", key, {"name": "rye"})
        verify._print(await desk.verify("lap"))
        shown = capsys.readouterr().out
        assert '{"id":1}' in shown
        assert "writes name, recipe" in shown
        assert ":meshnode-" not in shown


async def test_check(tmp_path):
    async with devices(tmp_path) as mesh:
        desk = await mesh.start("desk")
        await desk.adopt_file(write(tmp_path / "app.db", SCHEMA), whole=False)
    with unguarded(tmp_path / "desk/meshnode.db") as db:
        db.execute('UPDATE parts SET "recipe:meshnode-parent" = 1')
        db.execute("UPDATE meshnode_watermarks SET physical = physical + 1000")
    result = await meshnode("check", home=tmp_path / "desk")
    assert "column 'recipe' holds 1" in result.out
    assert "watermark of" in result.out
    assert ":meshnode-" not in result.out + result.err
