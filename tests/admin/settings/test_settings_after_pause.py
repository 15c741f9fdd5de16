"""A running node keeps its settings when it pauses to merge, to move its store or to rebuild its file."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest
from support.damage import execute
from support.nodes import free_port, loopback
from support.separate import invite, separate, write

from meshnode import ConfigError, Node
from meshnode.admin.settings import reload
from meshnode.home.config_file import change_settings
from meshnode.home.directory import Home
from meshnode.home.lock import acquire_lock
from meshnode.limits import MIB
from meshnode.node.open_options import OpenOptions
from meshnode.recovery.integrity import repair_service
from meshnode.store.delivery import policies

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _no_polling(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reload, "watch_file", lambda *_: asyncio.Event().wait())


@asynccontextmanager
async def running(folder: Path, overrides: str = "settings") -> AsyncIterator[Node]:
    """Run a node whose store is in an application's file, with the lock of `meshnode up`."""
    home, app = Home(folder / "b"), folder / "app.db"
    execute(app, "CREATE TABLE items (id TEXT PRIMARY KEY)")
    async with separate(home, database=app) as node:
        await write(node, first="b")
    settings = {"listen": "127.0.0.1", "port": free_port(), "mdns_enabled": False, "blob_quota_mib": 5}
    options = OpenOptions(loopback()) if overrides == "config" else OpenOptions(None, settings)
    async with Node(home, wanted=options, lock=await acquire_lock(home.lock_path, "up")) as node:
        yield node


@pytest.fixture(params=["merge", "move", "rebuild"])
def pause(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    async def merge(node: Node) -> None:
        async with separate(tmp_path / "a") as other:
            await node.join(await invite(other))

    async def move(node: Node) -> None:
        await node.adopt("items")
        assert node.storage.file.path == tmp_path / "b" / "meshnode.db"

    async def rebuild(node: Node) -> None:
        monkeypatch.setattr(repair_service, "_needs_rebuild", lambda *_: True)
        assert "rebuilt" in (await node.check(repair=True)).mendings[0].what

    return {"merge": merge, "move": move, "rebuild": rebuild}[request.param]


async def applied(node: Node) -> tuple[bool, int]:
    """Return whether the table `secret` is in scope, and the quota in MiB, as the engine sees them."""
    policy = await node.storage.read(policies.read)
    return policy.scope.contains("main", "secret"), (await node.status()).blobs.quota_bytes // MIB


@pytest.mark.parametrize("overrides", ["config", "settings"])
async def test_changes_stay_in_effect(tmp_path: Path, pause, overrides: str) -> None:
    async with running(tmp_path, overrides) as node:
        await node.set_config({"scope": ["main.*", "!main.secret"], "blob_quota_mib": 1, "metrics_port": 9})
        before = [each for each in (await node.config()).settings if each.setting != "database"]
        await pause(node)
        assert [each for each in (await node.config()).settings if each.setting != "database"] == before
        assert (await node.set_config({"max_links": 16})).restart_required == ("metrics_port",)
        assert await applied(node) == (False, 1)
        await node.set_config({"blob_quota_mib": 0})
        assert await applied(node) == (False, 0)


async def test_a_file_that_was_just_saved_is_applied_afterwards(tmp_path: Path, pause) -> None:
    async with running(tmp_path) as node:
        change_settings(node.home.config_path, {"scope": ["main.notes"]})
        await pause(node)
        await node.reload()
        assert await applied(node) == (False, 5)


async def test_an_invalid_file_does_not_stop_the_node(tmp_path: Path, pause) -> None:
    async with running(tmp_path) as node:
        node.home.config_path.write_text("scope = ")
        with suppress(ConfigError):  # a merge and a move need a valid file
            await pause(node)
        assert (await node.status()).online


async def test_a_merge_under_a_new_name_leaves_pending_changes_pending(tmp_path: Path) -> None:
    async with running(tmp_path) as node, separate(tmp_path / "a") as other:
        await node.set_config({"database": "elsewhere.db"})
        await node.join(await invite(other), name="renamed")
        assert (await node.reload()).restart_required == ("name", "database")
        assert node.home.database_path == tmp_path / "app.db"
