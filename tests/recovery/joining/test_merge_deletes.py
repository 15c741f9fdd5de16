"""Merging a device whose old mesh deleted a row on one device and edited it on another."""

import asyncio
from dataclasses import dataclass
from pathlib import Path

import pytest
from support.nodes import PATIENCE_S, TABLE
from support.separate import invite, separate, synced
from support.waiting import moment

from meshnode import Node
from meshnode.errors import UsageError
from meshnode.runtime.storage import wall_ms

pytestmark = pytest.mark.slow


@dataclass
class Note:
    id: str
    title: str
    body: str


async def notes(node: Node) -> list[Note]:
    return [each async for each in node.table(TABLE, Note).rows()]


async def delete_against_edit(editor: Node, deleter: Node, *, evicted: bool = False) -> None:
    """Edit `edited_last` after its deletion, and `deleted_last` before it, without their inserts if `evicted`."""
    table = await editor.table(TABLE, Note).create(key="id")
    await table.upsert(Note("deleted_last", "Milk", "2 l"), Note("edited_last", "Milk", "2 l"))
    await synced(editor, deleter)
    await editor.set_online(False)
    if evicted:
        await moment()
        for node in (editor, deleter):  # otherwise the editor would fetch them
            await node.evict(TABLE, before_ms=wall_ms(), everything=True)
    await table.patch("deleted_last", title="Oat milk")
    await moment()
    await deleter.table(TABLE, Note).delete_where({})
    await moment()
    await table.patch("edited_last", title="Oat milk")
    await editor.set_online(True)
    await synced(editor, deleter)
    assert await notes(editor) == []


async def test_both_rows_can_still_be_had_whole_or_deleted(tmp_path: Path) -> None:
    async with (
        separate(tmp_path / "a") as a,
        separate(tmp_path / "b") as b,
        separate(tmp_path / "c", invite=await invite(b)) as c,
    ):
        await delete_against_edit(b, c)
        live = b.live("SELECT * FROM notes", row=Note)
        assert await anext(live) == []

        await b.join(await invite(a), leave_members=True)

        await synced(b, a)
        assert (
            await notes(a)
            == await notes(b)
            == await asyncio.wait_for(anext(live), PATIENCE_S)
            == [Note("edited_last", "Oat milk", "2 l")]
        )
        conflicts = {each.key["id"]: each for each in await b.conflicts()}
        await b.resolve_conflict(conflicts["deleted_last"].id, prefer="b")
        await b.resolve_conflict(conflicts["edited_last"].id, prefer=conflicts["edited_last"].theirs.site)
        await synced(b, a)
        assert await notes(a) == await notes(b) == [Note("deleted_last", "Oat milk", "2 l")]


async def test_a_row_that_cannot_be_restored_stops_the_merge(tmp_path: Path) -> None:
    async with (
        separate(tmp_path / "a") as a,
        separate(tmp_path / "b") as b,
        separate(tmp_path / "c", invite=await invite(b)) as c,
    ):
        await delete_against_edit(b, c, evicted=True)
        text = await invite(a)

        with pytest.raises(UsageError, match=r"edited_last.*'notes'.*delete the row or write it again"):
            await b.join(text, leave_members=True)

        assert len(await a.members()) == 1
        await b.remove(TABLE, {"id": "edited_last"})
        await b.join(text, leave_members=True)
        await synced(b, a)
        assert await notes(a) == []
