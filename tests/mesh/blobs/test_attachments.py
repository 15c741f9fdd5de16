"""Attachments through the Python API and the command line."""

import io
from dataclasses import dataclass

import pytest
from support.blobs import LARGE, Note, chunks, data, notes, read
from support.command import meshnode

from meshnode import Attachment, BehindError, Node, NoRoomError, NotFoundError, UsageError
from meshnode.engine.delivery.peer_filter import PeerFilter, TableFilter
from meshnode.limits import MIB, UNUSED_ATTACHMENT_MS
from meshnode.mesh.blobs import outgoing, upload
from meshnode.mesh.retention.maintenance import collect_garbage
from meshnode.model.blobs import blob_of
from meshnode.model.scope import Scope
from meshnode.runtime.storage import wall_ms
from meshnode.testing import LocalMesh


async def test_every_kind_of_source_gives_the_same_attachment_stored_once(tmp_path):
    content, seen = data(1), []
    (tmp_path / "a.bin").write_bytes(content)

    async def pieces():
        yield content[:5]
        yield content[5:]

    async with LocalMesh("a") as mesh:
        (a,) = mesh
        first = await a.add_attachment(tmp_path / "a.bin", progress=lambda *step: seen.append(step))
        assert (first.name, first.size, seen[0], seen[-1]) == ("a.bin", LARGE, (MIB, LARGE), (LARGE, LARGE))
        for source in (content, io.BytesIO(content), [content[:7], content[7:]], pieces()):
            assert await a.add_attachment(source, name="a.bin") == first
        assert await chunks(a) == 2
        assert await read(a, first, offset=MIB - 1) == content[MIB - 1 :]
        assert await read(a, await a.add_attachment(b"")) == b""


@pytest.mark.slow
async def test_eager_and_on_demand_downloads():
    async with LocalMesh("a", "b", "c") as mesh:
        a, b, c = mesh
        ours, _, theirs = await notes(a, b, c)
        await c.set_config({"attachments_on_demand": ["main.notes"]})
        await ours.upsert(Note("1", data=data(2), file=await a.add_attachment(data(1), name="é 1.jpg")))
        await mesh.wait_synced()
        row = await theirs.get("1")
        assert (row.data, row.file.name, await chunks(b), await chunks(c)) == (data(2), "é 1.jpg", 4, 2)
        await mesh.partition(c)
        with pytest.raises(BehindError, match="has not arrived"):
            await read(c, row.file, timeout_s=0.1)
        await mesh.partition(b, c)
        steps = [step async for step in c.fetch_attachment(row.file)]
        assert (steps[-1].bytes, steps[-1].attachment) == (LARGE, row.file)
        assert await read(c, row.file) == data(1)


async def test_content_is_served_only_within_scope_and_class():
    async with LocalMesh("a") as mesh:
        (a,) = mesh
        (ours,), file = await notes(a), await a.add_attachment(b"secret")

        async def served(*scope):
            offered, blob = PeerFilter(Scope(scope)), blob_of(file)
            return await a.storage.read(lambda tx: outgoing.servable(tx, blob, TableFilter.read(tx, offered, 0)))

        assert not await served()
        await ours.upsert(Note("1", file=file))
        assert await served()
        assert not await served("main.other")
        await a.classify("notes", "private")
        assert not await served()


async def test_an_attachment_is_kept_while_a_row_or_a_recent_add_needs_it():
    async with LocalMesh("a") as mesh:
        (a,) = mesh
        (ours,) = await notes(a)
        used, unused = await a.add_attachment(b"used"), await a.add_attachment(b"unused")
        await ours.upsert(Note("1", file=used))
        await a.evict("notes", before_ms=wall_ms(), everything=True)
        assert await chunks(a) == 2
        await collect_garbage(a.storage, a._mesh, wall_ms() + UNUSED_ATTACHMENT_MS)
        assert await read(a, used) == b"used"
        with pytest.raises(NotFoundError, match="does not have"):
            await ours.upsert(Note("2", file=unused))
        await ours.delete("1")
        await a.compact()
        assert await chunks(a) == 0


async def test_refusals_leave_nothing_behind(monkeypatch):
    async with LocalMesh("a", blob_quota_mib=1) as mesh:
        (a,) = mesh
        for source in (data(1), [data(1)]):
            with pytest.raises(NoRoomError, match="quota"):
                await a.add_attachment(source)
        for source, name, message in ((b"x", "../x", "slashes"), (io.StringIO("x"), "", "must be bytes")):
            with pytest.raises(UsageError, match=message):
                await a.add_attachment(source, name=name)
        monkeypatch.setattr(upload, "ATTACHMENT_BYTES", 3)
        with pytest.raises(UsageError, match="at most 3 bytes"):
            await a.add_attachment(b"four")
        assert await chunks(a) == 0


async def test_an_attachment_inside_json_is_refused_because_nothing_would_keep_it():
    @dataclass
    class Album:
        id: str
        files: list[Attachment]

    @dataclass
    class Loose:
        id: str
        extra: dict

    async with LocalMesh("a") as mesh:
        (a,) = mesh
        with pytest.raises(UsageError, match="unsupported type"):
            await a.table("albums", Album).create(key="id")
        with pytest.raises(UsageError, match="field by itself"):
            await (await a.table("loose", Loose).create(key="id")).upsert(
                Loose("1", {"files": [await a.add_attachment(b"x")]})
            )


@pytest.mark.slow
async def test_the_command_line_adds_and_saves_with_a_running_or_stopped_node(tmp_path):
    home, row = tmp_path / "home", ("notes", "file", "id=1")
    (tmp_path / "in.bin").write_bytes(b"text " * (MIB // 4))

    async def attachment(action, *words):
        return await meshnode("attachment", action, *row, *map(str, words), home=home)

    async with Node.open(home, control=True, listen="127.0.0.1", mdns_enabled=False) as node:
        await notes(node)
        assert (await attachment("fetch")).code != 0
        added = await attachment("add", "--file", tmp_path / "in.bin", "--output", "json")
        assert added.json["name"] == "in.bin"
        assert (await attachment("get", "--file", "-")).out == "text " * (MIB // 4)
    assert (await attachment("get", "--file", tmp_path / "out.bin")).code == 0
    assert (tmp_path / "out.bin").read_bytes() == (tmp_path / "in.bin").read_bytes()
