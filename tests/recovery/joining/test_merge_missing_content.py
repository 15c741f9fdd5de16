"""A merge is refused while the device lacks large values or attachments of its rows."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from support.blobs import Note, data, eventually, notes, read
from support.command import meshnode
from support.separate import invite, separate, synced, titles

from meshnode import Node, UsageError
from meshnode.control.server import ControlServer
from meshnode.recovery.joining.service import JoinService
from meshnode.runtime.storage import wall_ms

pytestmark = pytest.mark.slow

Nodes = tuple[Node, Node, Node]
REFUSAL = "attachments for 1 row of 'notes'.*meshnode wait.*--leave-content"


@pytest.fixture
async def nodes(tmp_path: Path) -> AsyncIterator[Nodes]:
    """An author, a member that has no room for large values and downloads on demand, and a separate device."""
    async with (
        separate(tmp_path / "a") as a,
        separate(tmp_path / "b", invite=await invite(a), blob_quota_mib=1, attachments_on_demand=["main.*"]) as b,
        separate(tmp_path / "c") as c,
    ):
        await notes(a, b, c)
        yield a, b, c


async def add_waiting_row(a: Node, b: Node) -> None:
    async def waits() -> bool:
        return (await b.status()).blobs.waiting_rows == 1

    await a.table("notes", Note).upsert(Note("large", "waits", data=data(1)))
    await eventually(waits)


async def add_attachment(a: Node, b: Node) -> Note:
    note = Note("attached", "on demand", file=await a.add_attachment(b"content"))
    await a.table("notes", Note).upsert(note)
    await synced(a, b)
    return note


async def test_a_waiting_row_prevents_a_merge_until_its_content_arrives(nodes: Nodes) -> None:
    a, b, c = nodes
    await add_waiting_row(a, b)
    text = await invite(c)
    with pytest.raises(UsageError, match=REFUSAL):
        await b.join(text, leave_members=True)
    assert len(await c.members()) == 1

    await b.set_config({"blob_quota_mib": 0})
    await synced(b)
    await b.join(text, leave_members=True)
    await synced(b, c)
    assert (await c.table("notes", Note).get("large")).data == data(1)


async def test_an_attachment_on_demand_prevents_a_merge_until_it_is_downloaded(nodes: Nodes) -> None:
    a, b, c = nodes
    note = await add_attachment(a, b)
    with pytest.raises(UsageError, match=REFUSAL):
        await b.join(await invite(c), leave_members=True)

    await b.set_config({"attachments_on_demand": []})
    await synced(b)
    await b.join(await invite(c), leave_members=True)
    await synced(b, c)
    assert await read(c, note.file) == b"content"


@pytest.mark.parametrize("deleted", [False, True])
async def test_content_that_only_history_needs_does_not_prevent_a_merge(nodes: Nodes, deleted: bool) -> None:
    a, b, c = nodes
    await add_attachment(a, b)
    table = b.table("notes", Note)
    await (table.delete("attached") if deleted else table.upsert(Note("attached", "removed")))
    await b.join(await invite(c), leave_members=True)
    await synced(b, c)


async def test_the_losing_value_of_an_open_conflict_prevents_a_merge(nodes: Nodes) -> None:
    a, b, c = nodes
    await add_attachment(a, b)
    await b.set_online(False)
    await a.put("notes", {"id": "attached"}, {"file": str(await a.add_attachment(data(1)))})
    written_ms = wall_ms()

    async def is_later() -> bool:
        return wall_ms() > written_ms

    await eventually(is_later)
    await b.put("notes", {"id": "attached"}, {"file": str(await b.add_attachment(b"wins"))})
    await b.set_online(True)
    await eventually(b.conflicts)  # b wants the losing attachment, but has no room for it
    with pytest.raises(UsageError, match=REFUSAL):
        await b.join(await invite(c), leave_members=True)


async def test_a_row_that_arrives_just_before_the_switch_prevents_it(nodes: Nodes, monkeypatch) -> None:
    a, b, c = nodes
    switch = JoinService._switch

    async def switch_later(*arguments, **options):
        await add_waiting_row(a, b)
        return await switch(*arguments, **options)

    monkeypatch.setattr(JoinService, "_switch", switch_later)
    with pytest.raises(UsageError, match=REFUSAL):
        await b.join(await invite(c), leave_members=True)
    await b.set_config({"blob_quota_mib": 0})
    await synced(a, b)
    assert await titles(b) == {"large": "waits"}


async def test_a_confirmed_merge_leaves_the_content_to_a_member_that_follows(nodes: Nodes) -> None:
    a, b, c = nodes
    note = await add_attachment(a, b)
    await add_waiting_row(a, b)
    async with ControlServer(b, b.home):
        words = ("join", await invite(c), "--yes", "--merge", "--leave-members")
        assert "--leave-content" in (await meshnode(*words, home=b.home.path)).err
        assert (await meshnode(*words, "--leave-content", home=b.home.path)).code == 0

    async def arrived() -> bool:
        return await c.query("SELECT id FROM notes") == [{"id": "attached"}]

    await eventually(arrived)
    await b.set_config({"blob_quota_mib": 0})
    await a.join(await invite(c), leave_members=True)
    await synced(a, c)
    assert await c.query("SELECT id FROM notes ORDER BY id") == [{"id": "attached"}, {"id": "large"}]
    assert await read(c, note.file) == b"content"


async def test_wait_finishes_once_an_attachment_that_was_left_behind_is_removed(nodes: Nodes) -> None:
    a, b, c = nodes
    await add_attachment(a, b)
    await b.join(await invite(c), leave_members=True, leave_content=True)

    async def is_unavailable() -> bool:
        return bool((await c.status()).blobs.problem)

    await eventually(is_unavailable)
    await c.put("notes", {"id": "attached"}, {"file": None})
    await synced(c, b)
