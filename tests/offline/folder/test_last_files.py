"""`retire` first reads what the device has left in the sync folder, or refuses."""

import os
import random
import shutil
import threading
from contextlib import contextmanager

import pytest
from support.folder import files, notes, paired

from meshnode import Home, MembershipError
from meshnode.node.local import open_local
from meshnode.offline.folder import channel, drive, last_files

pytestmark = pytest.mark.slow

LARGE = random.Random(1).randbytes(700_000).hex()


@pytest.fixture
def folder(tmp_path):
    return tmp_path / "cloud"


@pytest.fixture
async def desk(tmp_path, folder):
    """A device that has yet to read the last rows of `device1`."""
    desk, lap = await paired(tmp_path, folder, folder)
    await lap.visit(thesis="last chapter", scan=LARGE)
    Home(desk.home).change_setting("sync_folder", str(folder))
    return desk


def stopped(device):
    return open_local(Home(device.home), writing=True)


async def is_retired(node):
    return any(member.retired for member in await node.members())


@pytest.mark.parametrize("state", ["stopped", "just started", "offline"])
async def test_the_last_changes_are_read(desk, folder, state):
    away = folder.rename(folder.with_name("away")) if state == "offline" else None
    async with stopped(desk) if state == "stopped" else desk.on() as node:
        if away:
            await node.set_online(False)
            away.rename(folder)
        assert (await node.retire("device1")).warnings == ()
        assert await notes(node) == {"thesis": "last chapter", "scan": LARGE}


@pytest.mark.parametrize(
    ("pattern", "reason"), [("*.bundle", "newest file is incomplete"), ("*.blob", "have not arrived")]
)
async def test_it_is_refused_while_a_file_is_on_its_way(desk, folder, pattern, reason):
    ((path, data),) = files(folder, pattern).items()
    path.write_bytes(data[:-1])
    async with stopped(desk) as node:
        with pytest.raises(MembershipError, match=reason):
            await node.retire("device1")
        assert not await is_retired(node)
        path.write_bytes(data)
        await node.retire("device1")
        assert len(await notes(node)) == 2


async def test_a_missing_folder_must_be_given_up_first(desk, folder):
    folder.rename(folder.with_name("unmounted"))
    async with stopped(desk) as node:
        with pytest.raises(MembershipError, match=r"it is missing.*clear the setting `sync_folder`"):
            await node.retire("device1")
        await node.set_config({"sync_folder": ""})
        await node.retire("device1")
        assert await is_retired(node)


@contextmanager
def unmounted(folder):
    """Leave an empty mount point in the folder's place."""
    away = folder.rename(folder.with_name("away"))
    folder.mkdir()
    yield
    shutil.rmtree(folder)
    away.rename(folder)


@pytest.mark.parametrize("has_read", [False, True])
@pytest.mark.parametrize("runs", [0, 2])
async def test_an_empty_mount_point_is_refused_even_after_the_node_has_written_to_it(tmp_path, folder, has_read, runs):
    desk, lap = await paired(tmp_path, folder, folder)
    if has_read:
        await lap.visit()
    await desk.visit()
    await lap.visit(thesis="last chapter")
    Home(desk.home).change_setting("sync_folder", str(folder))
    with unmounted(folder):
        for run in range(runs):
            await desk.visit(draft=str(run))
        async with stopped(desk) as node:
            with pytest.raises(MembershipError, match=r"are gone.*clear the setting `sync_folder`"):
                await node.retire("device1")
            assert not await is_retired(node)
    async with stopped(desk) as node:
        await node.retire("device1")
        assert (await notes(node))["thesis"] == "last chapter"


async def test_a_device_that_never_used_the_folder_is_retired_once_the_drive_is_back(tmp_path, folder):
    desk, _ = await paired(tmp_path, folder, folder)
    await desk.visit(draft="first")
    with unmounted(folder):
        await desk.visit()
    await desk.visit(draft="second")
    async with desk.on() as node:
        await node.retire("device1")
        assert await is_retired(node)


async def test_a_hung_drive_is_a_refusal(desk, monkeypatch):
    answer = threading.Event()
    for module in drive, last_files:
        monkeypatch.setattr(module, "PATIENCE_S", 0.2)
    monkeypatch.setattr(channel.Channel, "_list", lambda _: answer.wait() and os.stat("missing"))
    try:
        async with stopped(desk) as node:
            with pytest.raises(MembershipError, match="does not answer"):
                await node.retire("device1")
    finally:
        answer.set()
