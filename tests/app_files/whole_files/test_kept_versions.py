"""Which versions are taken and kept, and how a user gets one back."""

import asyncio
import sqlite3
from contextlib import closing

import pytest
from support.command import meshnode
from support.whole_files import BALLAST, SCHEMA, eventually, notes, query, sharing, sync

from meshnode.app_files.whole_files import follower, retention
from meshnode.model.formatting import time_text
from meshnode.runtime.storage import wall_ms

pytestmark = pytest.mark.slow
DAY_MS = 86_400_000


async def test_yesterday_comes_back_after_its_rows_were_deleted(mesh, tmp_path, monkeypatch):
    monkeypatch.setattr(retention, "KEPT_VERSIONS", 2)
    now, days_ago = wall_ms(), 30
    monkeypatch.setattr(follower, "wall_ms", lambda: now - days_ago * DAY_MS)
    a, b = await sharing(mesh, tmp_path)
    days_ago = 2
    await a.write("chapter")
    await sync(a, b)
    days_ago, chapter = 0, (await a.file()).version
    for _ in range(7):
        await a.write("today")
    await sync(a, b)
    assert chapter not in [each.key["id"] for each in await a.node.rows("meshnode-versions")]
    await b.node.compact("meshnode-versions")
    report = await b.node.revert(to_ms=now - DAY_MS, file=b.path)
    assert [each.new for each in report.rows[0].changes] == [chapter, time_text(now - 2 * DAY_MS)]
    await sync(b, a)
    assert (a.notes, b.notes, (await b.node.check()).count) == (["chapter"], ["chapter"], 0)

    await b.node.close()
    monkeypatch.setenv("HOME", str(tmp_path)), monkeypatch.setenv("USERPROFILE", str(tmp_path))
    saves = [await meshnode("history", chapter, "--save", "~/saved.db", home=b.node.home.path) for _ in range(2)]
    assert ([each.code for each in saves], notes(tmp_path / "saved.db")) == ([0, 2], ["chapter"])


async def test_halving_a_table_gives_a_notice_on_each_device(mesh, tmp_path):
    a, b = await sharing(mesh, tmp_path, f"{SCHEMA}; {BALLAST.format(35)}")
    (before,) = await a.versions()
    b.do("DELETE FROM photo WHERE rowid > 5")
    await sync(b, a)
    for device in (a, b):
        (notice,) = await device.node.notices(kind="rows-removed")
        assert f"revert {before}" in notice.sample
        assert "30 of 35 rows of 'photo' in app.db" in notice.sample


@pytest.mark.parametrize("copies", [0, 4])
async def test_history_stays_within_its_budget_but_keeps_the_head(mesh, tmp_path, monkeypatch, copies):
    monkeypatch.setattr(retention, "LEAST_BUDGET", 0)
    monkeypatch.setattr(retention, "BUDGET_COPIES", copies)
    monkeypatch.setattr(retention, "worth_keeping", lambda versions, _now: versions)
    a, b = await sharing(mesh, tmp_path, f"{SCHEMA}; {BALLAST.format(20)}")
    for _ in range(6):
        a.do("UPDATE photo SET data = randomblob(4000)")
        await a.round()
    await sync(a, b)

    async def is_within_budget():
        return (await a.node.status()).blobs.used_bytes <= max(copies, 1) * a.path.stat().st_size

    await eventually(is_within_budget)
    assert query(a.path, "SELECT * FROM photo") == query(b.path, "SELECT * FROM photo")


async def test_a_large_open_file_waits_for_its_turn_unless_it_is_closed_or_asked_for(mesh, tmp_path, monkeypatch):
    monkeypatch.setattr(follower, "OPEN_BYTES_PER_S", 1)
    a, b = await sharing(mesh, tmp_path)
    with closing(sqlite3.connect(a.path, isolation_level=None)) as app:
        app.execute("INSERT INTO note VALUES ('asked')")
        await asyncio.sleep(4 * follower.OPEN_QUIET_S)
        assert len(await a.versions()) == 1
        await a.node.wait(timeout_s=30)
        assert len(await a.versions()) == 2
        app.execute("INSERT INTO note VALUES ('closed')")
    await eventually(lambda: "closed" in b.notes)
    with closing(sqlite3.connect(a.path, isolation_level=None)) as app:
        app.execute("INSERT INTO note VALUES ('stopped')")
        await a.node.close()
    await eventually(lambda: "stopped" in b.notes)


async def test_a_forgotten_version_loses_its_pin(pair):
    a, _ = pair
    await a.write("secret")
    secret, first = await a.versions()
    await a.node.revert(transaction=first)
    await a.node.forget("meshnode-versions", {"id": secret})
    assert secret not in await a.versions()
