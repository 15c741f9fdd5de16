"""A revert or a write ends no conflict that its user has not decided."""

import pytest

pytestmark = pytest.mark.slow

KEY = {"id": "k"}


class Memos:
    """Three devices that share one row of the table `memos`."""

    def __init__(self, devices, clock, nodes):
        self.devices, self.clock, self.nodes = devices, clock, nodes

    async def write(self, node, **columns):
        """Write the row, or without columns delete it. Return the transaction's id."""
        self.clock.mark()
        await (node.put("memos", KEY, columns) if columns else node.remove("memos", KEY))
        return await self.latest(node)

    async def latest(self, node):
        self.clock.mark()
        return (await node.activity()).transactions[0].id

    async def undo(self, node, transaction):
        self.clock.mark()
        return [row.action for row in (await node.revert(transaction=transaction)).rows]

    async def sync(self):
        first, *others = self.nodes
        for node in others:
            await self.devices.send(node, first)
        for node in others:
            await self.devices.send(first, node)

    async def listed(self):
        """Return the open conflicts, which must be the same on every device."""
        await self.sync()
        first, *others = [
            [(x.column, sorted((x.ours.value, x.theirs.value), key=str)) for x in await node.conflicts()]
            for node in self.nodes
        ]
        assert others == [first] * len(others)
        return first


@pytest.fixture
async def memos(devices, clock):
    nodes = await devices.create("a", "b", "c")
    columns = {"title": "TEXT", "n": "INTEGER", "note": "TEXT", "total": "INTEGER"}
    for node in nodes:
        await node.add_table("memos", {"id": "TEXT"}, columns, merge={"total": "sum"})
    memos = Memos(devices, clock, nodes)
    await memos.write(nodes[0], title="v1", n=1, total=10)
    await memos.sync()
    return memos


async def delete_over_a_losing_edit(memos):
    """Let a's title lose to b's, which b then deletes without having seen a's."""
    a, b, _ = memos.nodes
    await memos.write(a, title="v3")
    await memos.write(b, title="v4")
    delete = await memos.write(b)
    assert await memos.listed() == [(None, [None, {"title": "v3"}])]
    return delete


@pytest.mark.parametrize("undoer", [1, 2], ids=["deleter", "other"])
async def test_any_device_that_undoes_a_delete_leaves_the_conflict_open(memos, undoer):
    delete = await delete_over_a_losing_edit(memos)
    assert await memos.undo(memos.nodes[undoer], delete) == ["restore"]
    assert await memos.listed() == [("title", ["v3", "v4"])]


async def test_redoing_a_delete_keeps_the_losing_edit_listed(memos):
    b = memos.nodes[1]
    assert await memos.undo(b, await delete_over_a_losing_edit(memos)) == ["restore"]
    assert await memos.undo(b, await memos.latest(b)) == ["delete"]
    assert await memos.listed() == [(None, [None, {"title": "v3"}])]


async def test_going_back_keeps_a_conflict_that_was_open_at_that_time(memos, clock):
    a, b, _ = memos.nodes
    await memos.write(a, title="v3")
    await memos.write(b, title="v4")
    then = clock.mark()
    await memos.write(a, n=2)
    await memos.write(b)
    await memos.sync()
    assert [row.action for row in (await b.revert("memos", to_ms=then)).rows] == ["restore"]
    # Both of a's edits were in one conflict with the delete, which stays open as a whole.
    assert await memos.listed() == [("title", ["v3", "v4"]), ("n", [1, 2])]


@pytest.mark.parametrize("command", ["undo", "put"])
async def test_a_write_to_another_column_keeps_an_edit_that_lost_to_a_delete(memos, command):
    a, b, _ = memos.nodes
    await memos.write(a, note="only copy")
    await memos.write(b)
    await memos.write(b, title="v2", n=2)
    edit = await memos.write(b, n=3)
    expected = [(None, [None, {"note": "only copy"}])]
    assert await memos.listed() == expected
    if command == "undo":
        assert await memos.undo(b, edit) == ["update"]
    else:
        await memos.write(b, n=4)
    assert await memos.listed() == expected


@pytest.mark.parametrize("edit_is_later", [False, True])
@pytest.mark.parametrize(("column", "value"), [("title", "v3"), ("total", 12)])
async def test_no_conflict_stays_if_the_restored_row_shows_the_edit(memos, edit_is_later, column, value):
    a, b, _ = memos.nodes
    if not edit_is_later:
        await memos.write(a, **{column: value})
    delete = await memos.write(b)
    if edit_is_later:
        await memos.write(a, **{column: value})
    await memos.sync()
    assert await memos.undo(b, delete) == ["restore"]
    listed = await memos.listed()
    assert ((await a.get("memos", KEY)).columns[column], listed) == (value, [])


async def test_importing_an_unchanged_export_ends_no_conflict(memos, tmp_path):
    a, b, _ = memos.nodes
    await memos.write(a, title="v3")
    await memos.write(b, title="v4")
    await memos.sync()
    [_ async for _ in b.export_table("memos", tmp_path / "memos.csv")]
    [_ async for _ in b.import_table("memos", tmp_path / "memos.csv")]
    assert await memos.listed() == [("title", ["v3", "v4"])]
