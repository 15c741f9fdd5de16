"""The sync folder is set while the node runs, and its drive or cloud client misbehaves."""

import asyncio
import errno
import os
import stat
import threading

import pytest
from support.blobs import eventually
from support.folder import LOOPBACK, files, notes, paired, settle, sync

from meshnode import Node
from meshnode.admin.settings.receipt_text import path_warning
from meshnode.errors import ConfigError
from meshnode.home import output_file
from meshnode.offline.folder import channel, drive, service
from meshnode.offline.folder.drive import Drive, DriveOutput

pytestmark = pytest.mark.slow


@pytest.fixture
def folder(tmp_path):
    return tmp_path / "cloud"


@pytest.fixture
async def two(tmp_path, folder, monkeypatch):
    monkeypatch.setattr(service, "POLL_S", 0.02)
    return await paired(tmp_path, folder, folder)


async def has_bundle(folder):
    return bool(files(folder, "*.bundle"))


async def problem(node):
    return (await node.status()).folder_problem


async def test_the_setting_is_checked_and_applied_at_once(two, folder, tmp_path):
    a, b = two
    async with Node.open(a.home, **LOOPBACK) as node:
        await node.put("notes", {"id": "n1"}, {"body": "Milk"})
        for wrong in tmp_path, a.home, a.home / "site.key", a.home / "site.key" / "below":
            with pytest.raises(ConfigError, match="`sync_folder` cannot be"):
                await node.set_config({"sync_folder": str(wrong)})
        receipt = await node.set_config({"sync_folder": str(tmp_path / "typo")})
        assert "does not exist" in path_warning(receipt, a.home)
        await eventually(lambda: problem(node))
        assert not (await node.set_config({"sync_folder": str(folder)})).restart_required
        await eventually(lambda: has_bundle(folder))
        assert await b.visit() == {"n1": "Milk"}
        await node.set_config({"sync_folder": ""})
        await node._folder.sync()  # waits for the round in progress
        before = files(folder)
        await node.put("notes", {"id": "n2"}, {"body": "Tea"})
    assert files(folder) == before


@pytest.mark.parametrize(
    ("owner", "name"), [(channel.Channel, "_list"), (drive, "open_input"), (output_file, "sync_to_disk")]
)
async def test_a_hung_drive_is_reported_and_the_node_stops(two, monkeypatch, owner, name):
    a, b = two
    await b.visit(n1="Milk")
    answer = threading.Event()
    monkeypatch.setattr(drive, "PATIENCE_S", 0.2)
    monkeypatch.setattr(owner, name, lambda *_: answer.wait() and os.stat("missing"))
    try:
        async with a.on() as node:
            await node.put("notes", {"id": "n2"}, {"body": "Tea"})
            await eventually(lambda: problem(node))
            assert "does not answer" in (await node.status()).detail
    finally:
        answer.set()


async def test_a_returning_drive_is_used_during_the_pause_after_an_error(two, folder):
    folder.rmdir()
    async with two[0].on() as node:
        await node._folder.stop()
        assert await problem(node)
        folder.mkdir()
        await node._folder.sync(backing_off=True)
        assert await has_bundle(folder)
        assert not await problem(node)


@pytest.mark.parametrize("form", ["{}.nextcloud", ".{}.icloud"])
async def test_a_placeholder_is_not_up_to_date(two, folder, form):
    a, b = two
    await settle(a, b)
    before = files(folder)
    await a.visit(n1="Milk")
    ((path, _),) = files(folder).items() - before.items()
    placeholder = path.rename(path.with_name(form.format(path.name)))
    async with b.on() as node:
        await sync(node)
        assert not (await node.wait(timeout_s=0)).complete
        assert "are arriving" in (await node.status()).summary
        placeholder.rename(path)
        await sync(node)
        assert await notes(node) == {"n1": "Milk"}


async def test_one_round_reads_the_real_bundle_and_few_stray_ones(two, folder, monkeypatch):
    a, b = two
    await a.visit(n1="Milk")
    (real,) = files(folder)
    for number in *range(1, 1000), *range(10**15, 10**15 + 1000):
        real.with_name(channel.bundle_name(number)).touch()
    checked, is_authentic = [], channel.is_authentic
    monkeypatch.setattr(channel, "is_authentic", lambda path, *rest: checked.append(path) or is_authentic(path, *rest))
    monkeypatch.setattr(service.FolderSync, "_follow", lambda _self: asyncio.sleep(0))
    async with b.on() as node:
        await sync(node)
        assert await notes(node) == {"n1": "Milk"}
        assert len(checked) == channel.FILES_PER_ROUND


async def test_a_file_system_that_cannot_flush_a_folder(two, monkeypatch):
    def fsync(descriptor):
        if stat.S_ISDIR(os.fstat(descriptor).st_mode):
            raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))

    monkeypatch.setattr(os, "fsync", fsync)
    async with two[0].on() as node:
        await sync(node)


async def test_a_file_that_is_being_created_when_the_drive_is_abandoned_is_discarded(tmp_path, monkeypatch):
    drive, create, created = Drive(), output_file.TempFile, []
    has_given_up = threading.Event()

    def abandoning(folder):
        created.append(create(folder))
        drive.abandon()
        has_given_up.wait()
        return created[0]

    async def is_discarded():
        return created[0].file.closed and not any(tmp_path.iterdir())

    monkeypatch.setattr(output_file, "TempFile", abandoning)
    with pytest.raises(TimeoutError):
        DriveOutput(tmp_path / "out", drive)
    has_given_up.set()
    await eventually(is_discarded)
