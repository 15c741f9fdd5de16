"""`table show`, `alter` and `remove`, and the mismatches that `status`, `doctor` and `wait` print."""

from pathlib import Path

import pytest
from support.command import meshnode
from support.nodes import TABLE, add_notes
from support.table_mesh import devices

pytestmark = pytest.mark.slow


async def test_table_commands_on_a_stopped_node(tmp_path: Path) -> None:
    async def run(line: str, *, fails: bool = False) -> tuple[str, str]:
        result = await meshnode(*line.split(), home=tmp_path / "home")
        assert (result.code != 0) == fails, result
        return result.out, result.err

    await run("init")
    assert "probably TEXT" in (await run("table add notes --key id:TEXT --column code:STRING", fails=True))[1]
    await run("table add notes --key id:TEXT --column code:TEXT --column title:TEXT")
    await run("put notes id=1 title=Milk")
    assert "'due' has the type TXET" in (await run("table alter notes --add-column due:TXET", fails=True))[1]
    await run("table alter notes --add-column due:DATE")
    await run("table alter notes --rename-column title=heading")
    shown = [line.split() for line in (await run("table show notes"))[0].splitlines()]
    assert shown[0] == ["notes:", "shared,", "1", "row"]
    assert shown[2:] == [["id", "TEXT", "yes"], ["code", "TEXT"], ["heading", "TEXT", "title"], ["due", "DATE"]]
    assert "OLD=NEW" in (await run("table alter notes --rename-column heading", fails=True))[1]
    assert "nothing to change" in (await run("table alter notes", fails=True))[1]
    assert "not registered" in (await run("table show other", fails=True))[1]
    assert "Its rows are kept" in (await run("table remove notes"))[0]
    assert (await run("table show notes"))[0] == "notes: removed from this device\n"
    await run("table add notes")
    assert "Milk" in (await run("get notes id=1"))[0]
    # `table add` may exit before it has compared the kept rows. The next write finishes that.
    await run("put notes id=2 heading=Tea")
    await run("check")


async def test_commands_name_the_device_table_and_column(tmp_path: Path) -> None:
    column = "x\x1b[2J; rm"
    async with devices(tmp_path) as mesh:
        a, b = await mesh.start("a", automatic=False), await mesh.start("b", automatic=False)
        await add_notes(a, b)
        await b.alter_table(TABLE, add_columns={column: "TEXT"})
        await mesh.sync()
    for command in (["status"], ["doctor", "schema"], ["wait", "--timeout", "0"], ["table", "show", TABLE]):
        result = await meshnode(*command, home=tmp_path / "a")
        text = result.out + result.err
        assert "table 'notes': b has column 'x\\x1b[2J; rm' and this device does not" in text
        assert "--add-column 'x\\x1b[2J; rm:TEXT'" in text
        assert result.code == 0 or command[0] == "doctor"
    waited = (await meshnode("wait", "--timeout", "0", "--output", "json", home=tmp_path / "a")).json
    assert waited["complete"]
    assert [(each["name"], each["table"], each["column"]) for each in waited["mismatches"]] == [("b", TABLE, column)]
