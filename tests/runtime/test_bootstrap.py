"""Homes whose initialization was interrupted, or that later lost a file (protocol §8, §9)."""

import logging
import sqlite3
import stat
from pathlib import Path

import pytest
from support.command import meshnode
from support.nodes import loopback

from meshnode import Node, join
from meshnode.errors import PairingError, StoreError, UsageError
from meshnode.home.database_file import database_of
from meshnode.home.directory import Home
from meshnode.model.site import site_text
from meshnode.runtime.bootstrap import create_mesh
from meshnode.runtime.notice_log import EVERY_S, NoticeLog
from meshnode.runtime.storage import Storage
from meshnode.store.log.notices import StoredNotice


async def founded(path: Path) -> Home:
    """Create a single-node mesh."""
    home = Home(path)
    home.prepare()
    await create_mesh(home, name="desk")
    return home


def query(path: Path, sql: str) -> list[tuple[object, ...]]:
    """Run a query on a database."""
    connection = sqlite3.connect(path)
    try:
        return connection.execute(sql).fetchall()
    finally:
        connection.close()


async def test_an_unfinished_home_is_initialized_with_the_same_key(tmp_path: Path) -> None:
    home = await founded(tmp_path)
    before = home.site_key()
    home.unfinished_path.touch()
    (tmp_path / ".site.key.4711").write_text("a draft")
    assert not home.founded
    again = await founded(tmp_path)
    assert again.founded
    assert again.site_key() == before
    assert not (tmp_path / ".site.key.4711").exists()


async def test_an_unfinished_join_prevents_implicit_mesh_creation(tmp_path: Path) -> None:
    async with Node(tmp_path / "a", config=loopback(name="a")) as a:
        invite = (await a.invite()).invite
        port = (await a.status()).port or 0
    for folder in ("b", "c"):
        with pytest.raises(PairingError, match="cannot be reached"):
            await join(tmp_path / folder, invite, timeout_s=0.5)
    with pytest.raises(UsageError, match="`meshnode join INVITE`"):
        async with Node(tmp_path / "b", config=loopback()):
            pass
    refused = await meshnode("up", "--no-mdns", home=tmp_path / "b")
    assert (refused.code, "unfinished join" in refused.err) == (2, True), refused
    assert not (tmp_path / "b" / "recovery.key").exists()
    key = Home(tmp_path / "b").site_key()
    async with Node(tmp_path / "a", config=loopback(port=port)) as a:
        assert (await join(tmp_path / "b", invite)).site == site_text(key.site)
        async with Node(tmp_path / "b", config=loopback(port)) as b:
            assert {each.site for each in await b.members()} == {each.site for each in await a.members()}
    said = await meshnode("init", "--name", "c", "--output", "json", home=tmp_path / "c")  # explicit `init` works
    assert (said.code, said.json["name"]) == (0, "c"), said


async def test_reinitializing_keeps_application_tables(tmp_path: Path) -> None:
    database = tmp_path / "app.db"
    query(database, "CREATE TABLE own (a)")
    (tmp_path / "home").mkdir()
    (tmp_path / "home" / "config.toml").write_text(f'database = "{database.as_posix()}"\n')
    home = await founded(tmp_path / "home")
    site = query(database, "SELECT value FROM meshnode_meta WHERE name = 'mesh_id'")
    home.unfinished_path.touch()
    await founded(tmp_path / "home")
    assert query(database, "SELECT value FROM meshnode_meta WHERE name = 'mesh_id'") != site
    assert query(database, "SELECT count(*) FROM own") == [(0,)]


@pytest.mark.parametrize("lost", ["incarnation", "site.key", "config.toml"])
async def test_a_home_with_a_missing_file_is_not_reinitialized(tmp_path: Path, lost: str) -> None:
    home = await founded(tmp_path)
    before = query(home.database_path, "SELECT value FROM meshnode_meta WHERE name = 'mesh_id'")
    (tmp_path / lost).unlink()
    with pytest.raises(UsageError, match="already a node"):
        await founded(tmp_path)
    assert query(home.database_path, "SELECT value FROM meshnode_meta WHERE name = 'mesh_id'") == before


async def test_a_lost_database_is_not_replaced_by_an_empty_one(tmp_path: Path) -> None:
    home = await founded(tmp_path)
    home.database_path.unlink()
    with pytest.raises(StoreError, match="missing"):
        Storage.open(database_of(home), home.site_key())
    assert not home.database_path.exists()


async def test_the_database_is_private(tmp_path: Path) -> None:
    home = await founded(tmp_path)
    assert stat.S_IMODE(home.database_path.stat().st_mode) == 0o600


def test_each_notice_kind_is_logged_once_a_minute(caplog: pytest.LogCaptureFixture) -> None:
    now = [0.0]
    log = NoticeLog(lambda: now[0])
    notice = StoredNotice("skew", b"s" * 16, "", 1, 0, 0, "too far ahead")
    for _ in range(100):
        log.log([notice])
    assert len(caplog.records) == 1
    now[0] = EVERY_S
    log.log([notice])
    assert "count=100" in caplog.records[-1].getMessage()


def test_informational_notices_are_not_warnings(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "meshnode.notices")
    NoticeLog(lambda: 0.0).log([StoredNotice(kind, b"s" * 16, "", 1, 0, 0, "text") for kind in ("joined", "skew")])
    assert [record.levelname for record in caplog.records] == ["INFO", "WARNING"]


async def test_the_port_is_stored_separately_if_the_config_has_none(tmp_path: Path) -> None:
    (tmp_path / "config.toml").write_text('name = "mine"\n')
    home = await founded(tmp_path)
    assert home.port == Home.load(tmp_path).port != 0
    assert (tmp_path / "config.toml").read_text() == 'name = "mine"\n'
