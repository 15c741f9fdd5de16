"""A device that is killed at any point of a merge is wholly in one mesh, and can repeat the merge."""

import os
import subprocess
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from support.nodes import TABLE
from support.separate import invite, separate, synced, titles, write

from meshnode.home import database_file
from meshnode.home.directory import Home
from meshnode.home.manifest_file import ManifestFile
from meshnode.home.merge_files import BACKUPS
from meshnode.model.site import mesh_tag
from meshnode.node.local import LocalNode, open_local
from meshnode.store.sqlite.database import Database

pytestmark = pytest.mark.slow


class CrashImages:
    """Copies a home whenever its files have changed. Each copy is what a kill at that point would leave."""

    def __init__(self, home: Path, folder: Path) -> None:
        self.paths: list[Path] = []
        self._home, self._folder = home, folder
        self._seen: object = None

    def take(self, _point: str = "") -> None:
        files = [each for each in (*self._home.iterdir(), *self._home.glob(f"{BACKUPS}/*")) if each.is_file()]
        state = sorted((each.name, each.stat().st_size) for each in files)
        if state != self._seen:
            self._seen = state
            self.paths.append(self._folder / f"image{len(self.paths)}")
            # Another process copies, because closing a file here would drop SQLite's locks.
            subprocess.run(["cp", "-a", self._home, self.paths[-1]], check=True)

    def around(self, function: Callable[..., Any]) -> Callable[..., Any]:
        def call(*arguments: Any, **keywords: Any) -> Any:
            self.take()
            result = function(*arguments, **keywords)
            self.take()
            return result

        return call


async def events(node: LocalNode) -> list[bytes]:
    return await node.storage.read(lambda tx: tx.execute("SELECT event FROM meshnode_log").fetchall())


async def test_every_state_on_disk_recovers(tmp_path: Path) -> None:
    images = CrashImages(tmp_path / "b", tmp_path)
    async with separate(tmp_path / "b") as b:
        await write(b, kept="b", gone="b")
        await b.remove(TABLE, {"id": "gone"})
        old_tag, old_events = (await b.status()).mesh_tag, await events(b)
    async with separate(tmp_path / "a") as a:
        text, merged = await invite(a), []
        async with open_local(Home.load(tmp_path / "b"), writing=True) as local:
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(database_file, "Database", partial(Database, fault=images.take))
                for name in ("replace", "unlink", "link"):
                    patch.setattr(os, name, images.around(getattr(os, name)))
                await local.join(text)
            new_events = await events(local)

        for path in images.paths:
            home = Home.load(path)
            async with open_local(home, writing=True) as local:
                tag = (await local.status()).mesh_tag
                merged.append(tag != old_tag)
                manifest = ManifestFile(home.manifest_path).load(home.site_key())
                assert manifest is not None
                assert mesh_tag(manifest.mesh_id).hex() == tag
                assert home.recovery_key_path.exists() is not merged[-1]
                assert await events(local) == (new_events if merged[-1] else old_events)
                assert (await local.check()).differences == []
                await local.join(text)
                assert await events(local) == new_events
            assert list(path.glob(f"{BACKUPS}/*.backup"))
            assert len(list(path.glob(f"{BACKUPS}/recovery-*.key"))) == 1

        assert merged == sorted(merged)
        assert min(merged.count(False), merged.count(True)) >= 3
        async with separate(images.paths[merged.index(True)]) as b:
            await synced(a, b)
        assert await titles(a) == {"kept": "b"}


@pytest.mark.parametrize("has_old_key", [True, False])
async def test_a_move_to_a_new_mesh_leaves_the_key_of_the_mesh_that_the_device_is_in(
    tmp_path: Path, has_old_key
) -> None:
    images, home = CrashImages(tmp_path / "b", tmp_path), tmp_path / "b"
    async with separate(home) as b:
        await write(b, kept="b")
        await b.vouch("7a" * 32, name="lost")
    if not has_old_key:
        b.home.recovery_key_path.unlink()
    async with open_local(Home.load(home), writing=True) as local:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(database_file, "Database", partial(Database, fault=images.take))
            for name in ("replace", "unlink", "link"):
                patch.setattr(os, name, images.around(getattr(os, name)))
            await local.move_to_new_mesh("lost")

    moved = []
    for path in images.paths:
        async with open_local(Home.load(path), writing=True) as local:
            moved.append(len(await local.members()) == 1)
            assert not (path / "recovery.key.new").exists()
            assert (path / "recovery.key").exists() is (moved[-1] or has_old_key)
            if not moved[-1]:
                await local.move_to_new_mesh("lost")
            await local.vouch("7b" * 32, name="new", recovery=str(path / "recovery.key"))
            assert await titles(local) == {"kept": "b"}
        assert len(list(path.glob(f"{BACKUPS}/recovery-*.key"))) == has_old_key
    assert moved == sorted(moved)
    assert min(moved.count(False), moved.count(True)) >= 3
