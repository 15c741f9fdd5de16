"""Pipelined downloads: their bounds and failures, compression and progress."""

import asyncio
from contextlib import aclosing

import pytest
from support.blobs import Note, chunks, data, eventually, notes, notice_kinds, read
from support.terminal import at_terminal

from meshnode import TransferView
from meshnode.api.states import transfer_text
from meshnode.control.server import ControlServer
from meshnode.control.web.pages.mesh import attention_of
from meshnode.limits import MIB
from meshnode.mesh.blobs import downloader, parts, progress, streams
from meshnode.mesh.blobs.server import BlobServer
from meshnode.model.blobs import Blob, blob_of
from meshnode.testing import LocalMesh
from meshnode.wire.blob_frames import Get

pytestmark = pytest.mark.slow
THUMBNAILS = [data(seed, 1000) for seed in range(20)]


async def attach(node, contents):
    (table,), files = await notes(node), [await node.add_attachment(each) for each in contents]
    await table.upsert(*(Note(file.hash, file=file) for file in files))
    return files


async def has_chunks(node, count):
    async def holds():
        return await chunks(node) == count

    await eventually(holds)


async def has_items(items, count):
    await eventually(lambda: len(items) >= count)


def hold_parts(monkeypatch, first=0):
    """Keep servers from reading this part and later ones, until the returned event is set."""
    released, read_parts = asyncio.Event(), BlobServer._read_parts

    async def held(server, group):
        if any(number >= first for _, number in group):
            await released.wait()
        return await read_parts(server, group)

    monkeypatch.setattr(BlobServer, "_read_parts", held)
    return released


@pytest.fixture
def requested(monkeypatch):
    blobs, encode = [], Get.encode
    monkeypatch.setattr(Get, "encode", lambda get: blobs.append(get.blob) or encode(get))
    return blobs


@pytest.mark.parametrize(("limit", "value"), [("PENDING_BLOBS", 8), ("REQUESTED_BYTES", 8000)])
async def test_requests_run_ahead_up_to_a_limit_and_a_newer_blob_goes_next(monkeypatch, requested, limit, value):
    monkeypatch.setattr(downloader, limit, value)
    released = hold_parts(monkeypatch)
    async with LocalMesh() as mesh:
        a, b = mesh
        await attach(a, THUMBNAILS)
        await has_items(requested, 8)
        (newer,) = await attach(a, [b"newer"])
        await has_items(b._network._blobs._fetchers[0].available, 21)
        assert len(requested) == 8
        released.set()
        await has_chunks(b, 21)
        assert (requested[8], len(requested)) == (blob_of(newer), 21)


@pytest.mark.parametrize("answer", [b"", b"no zstd frame", bytes(1000)], ids=["unavailable", "short", "wrong"])
async def test_parts_share_a_commit_and_a_bad_one_fails_only_its_blob(monkeypatch, answer):
    read_part, write, receive = parts.read_part, downloader.write_parts_untrusted, streams.expand_part_untrusted
    received, groups = [], []

    def faulty(*arguments):
        return answer if (part := read_part(*arguments)) == THUMBNAILS[9] else part

    async def write_late(storage, peer, group):
        groups.append(len(group))
        await has_items(received, 40)
        await write(storage, peer, group)

    monkeypatch.setattr(parts, "read_part", faulty)
    monkeypatch.setattr(streams, "expand_part_untrusted", lambda *part: received.append(part) or receive(*part))
    monkeypatch.setattr(downloader, "write_parts_untrusted", write_late)
    monkeypatch.setattr(downloader, "DISTRUST_S", 0)
    async with LocalMesh() as mesh:
        a, b = mesh
        files = await attach(a, THUMBNAILS)
        await has_chunks(b, 19)
        assert max(groups) >= 20
        assert ("blob-invalid" in await notice_kinds(b)) == bool(answer)
        monkeypatch.setattr(parts, "read_part", read_part)  # DISTRUST_S stays 0: a bad part may still be on its way
        assert [await read(b, file) for file in files] == THUMBNAILS


async def test_blobs_are_requested_again_after_the_peer_was_silent(monkeypatch, requested):
    monkeypatch.setattr(streams, "BLOB_SILENCE_S", 0.2)
    released = hold_parts(monkeypatch, first=1)
    async with LocalMesh() as mesh:
        a, b = mesh
        files = await attach(a, THUMBNAILS)
        await has_items(requested, 21)
        monkeypatch.undo()
        released.set()
        assert [await read(b, file) for file in files] == THUMBNAILS


async def test_content_is_compressed():
    text = b"a line of text\n" * 10_000
    async with LocalMesh() as mesh:
        a, b = mesh
        (file,) = await attach(a, [text])
        await has_chunks(b, 1)
        assert await read(b, file) == text
        sent = a.storage.meter.blob_bytes_sent
        assert sent < len(text) / 10


async def test_both_devices_show_a_transfer_until_it_ends(monkeypatch):
    monkeypatch.setattr(progress, "SAMPLE_S", 0.001)
    released = hold_parts(monkeypatch, first=2)
    async with asyncio.timeout(60), LocalMesh("a", "b") as mesh:
        a, b = mesh
        await notes(a, b)
        await attach(a, [data(1, 2 * MIB)])
        for node, what in (a, "Sending to b"), (b, "Receiving"):
            async with aclosing(node.follow_status()) as updates:
                while not (brief := await anext(updates)).transfers:
                    pass
            start = f"{what}: 1.0 MiB of 2.0 MiB, "
            assert brief.text.startswith(start)
            assert any(line.text.startswith(start) for line in attention_of(await node.status()))
        async with ControlServer(a, a.home):
            interrupt = [("left", b"\x03")]
            _, shown = await asyncio.to_thread(at_terminal, "wait", home=a.home.path, typed=interrupt)
        assert "Sending to b: 1.0 MiB of 2.0 MiB, " in shown
        released.set()
        await mesh.wait_synced()
        assert [(await node.status()).transfers for node in mesh] == [[], []]


def test_a_resumed_transfer_counts_only_what_remains():
    now, blob = 0, Blob(bytes(32), 100 * MIB)
    sending = progress.TransferProgress(lambda: now, lambda: None)
    for part in range(51, 61):
        now += 2
        sending.advance(blob, part)
        sending.expect({blob: blob.size})
    view = sending.view("laptop")
    assert view == TransferView(to="laptop", bytes=10 * MIB, total_bytes=50 * MIB, bytes_per_s=MIB // 2, remaining_s=80)
    assert transfer_text(view) == "Sending to laptop: 10 MiB of 50 MiB, 512 KiB/s, 1 min left"
    now += 100
    sending.expect({blob: blob.size})
    assert sending.view() is None
