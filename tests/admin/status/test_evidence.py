"""Real nodes say "up to date" only with evidence from the file's task and from every other device."""

import asyncio
import itertools
import sqlite3
from contextlib import closing

import pytest
from support.whole_files import eventually

from meshnode.admin.status.service import StatusService
from meshnode.app_files.adoption.rounds import readings
from meshnode.app_files.adoption.rounds.working_copy import WorkingCopy
from meshnode.errors import BehindError
from meshnode.testing import LocalMesh
from meshnode.util.tasks import cancel_and_wait

pytestmark = pytest.mark.slow

GOOD = "up to date"
STOCK = "CREATE TABLE stock (article TEXT, size DECIMAL(3, 1), pairs INTEGER, PRIMARY KEY (article, size));"


def write(path, script):
    with closing(sqlite3.connect(path, timeout=20)) as db:
        db.executescript(script)
    return path


async def adopt(mesh, tmp_path, schema, nodes=2, **options):
    paths = [write(tmp_path / f"{number}.db", schema) for number in range(nodes)]
    for node, path in zip(mesh, paths, strict=False):
        await node.adopt_file(path, **{"whole": False} | options)
    await mesh.wait_synced()
    return paths


async def says(node, start):
    async def holds():
        return (await node.status()).summary.startswith(start)

    await eventually(holds)


@pytest.mark.parametrize("journal", ["delete", "wal"])
async def test_a_commit_counts_from_the_moment_that_it_returns(tmp_path, journal):
    async with LocalMesh("desk", "lap") as mesh:
        desk, lap = mesh
        path, _ = await adopt(mesh, tmp_path, f"PRAGMA journal_mode = {journal}; {STOCK}")
        await lap.set_online(False)
        await says(desk, "Up to date, apart from any new changes on lap (last synced just now)")
        with closing(sqlite3.connect(path, isolation_level=None, timeout=20)) as db:
            db.execute("INSERT INTO stock VALUES ('boot', 9, 1)")  # the node's event loop cannot run meanwhile
            status = await desk.status()
        assert GOOD not in (status.state, status.files[0].state, (await desk.adopted_files())[0].state)
        await says(desk, "lap is off or out of reach. Your changes will be sent when it is back.")


async def test_a_file_whose_task_does_not_answer_is_not_up_to_date(tmp_path, monkeypatch):
    monkeypatch.setattr(readings, "ANSWER_S", 0.05)
    async with LocalMesh("desk", "lap") as mesh:
        desk, _ = mesh
        path, _ = await adopt(mesh, tmp_path, STOCK)
        async with desk._services.adoption.follower_of(1).lock:
            write(path, "INSERT INTO stock VALUES ('boot', 9, 1)")
            assert (await desk.status()).summary == "Syncing 0.db."
        await says(desk, "Up to date.")


async def test_a_whole_file_without_a_task_is_not_up_to_date(tmp_path):
    async with LocalMesh("desk") as mesh:
        (desk,) = mesh
        await adopt(mesh, tmp_path, f"{STOCK} INSERT INTO stock VALUES ('boot', 9, 1)", nodes=1, whole=True)
        await says(desk, "Up to date.")
        await cancel_and_wait(*(each for each in asyncio.all_tasks() if "whole file" in each.get_name()))
        assert (await desk.status()).files[0].unfinished == "its task has not started"
        assert not (await desk.wait(timeout_s=0)).complete


async def test_rows_that_cannot_be_sent_fail_every_wait_on_both_devices_until_they_are_corrected(tmp_path):
    async with LocalMesh("desk", "lap") as mesh:
        desk, lap = mesh
        path, _ = await adopt(mesh, tmp_path, STOCK)
        write(path, "INSERT INTO stock VALUES ('boot', 9, 4), ('boot', 9.5, 6)")
        async with asyncio.timeout(60):  # waiting cannot help, so they fail before their own timeout
            with pytest.raises(BehindError) as raised:
                await lap.wait_synced(timeout_s=600)
            for options in {}, {"live_only": True}, {"sent": True}:
                assert "floating-point" in (await desk.wait(timeout_s=600, **options)).reason
        assert raised.value.text == (await lap.status()).summary
        assert raised.value.text.startswith("Some data in 1.db cannot be sent from desk.")
        assert [(await node.status()).files[0].state for node in mesh] == ["incomplete"] * 2

        write(path, "UPDATE stock SET size = 10 WHERE size = 9.5")
        await mesh.wait_synced()
        assert [(await node.status()).summary for node in mesh] == ["Up to date."] * 2


async def test_a_table_that_cannot_sync_qualifies_the_status_while_it_has_rows(tmp_path):
    others = """
        CREATE TABLE log (line); CREATE TABLE cache (line); INSERT INTO cache VALUES (1);
        CREATE VIRTUAL TABLE words USING fts5(word); INSERT INTO words VALUES ('boot');
        CREATE TABLE alembic_version (version_num PRIMARY KEY); INSERT INTO alembic_version VALUES ('a1');
    """
    async with LocalMesh("desk", "lap") as mesh:
        desk, lap = mesh
        path, _ = await adopt(mesh, tmp_path, STOCK + others, local=["cache"])
        assert [(await node.status()).summary for node in mesh] == ["Up to date."] * 2

        write(path, "INSERT INTO log VALUES ('sold')")
        await says(desk, "Up to date; the table 'log' of 0.db cannot sync.")
        await says(lap, "Up to date; 1.db has tables that cannot be sent from desk.")
        here, there = await desk.wait_synced(), await lap.wait_synced()
        assert ([each.code for each in here.problems], len(there.notes)) == (["some-data-does-not-sync"], 1)

        write(path, "DELETE FROM log")
        await says(lap, "Up to date.")


async def test_a_file_that_lacks_another_devices_table_is_not_up_to_date(tmp_path):
    async with LocalMesh("desk", "lap") as mesh:
        _, lap = mesh
        here, there = await adopt(mesh, tmp_path, STOCK)
        write(here, "CREATE TABLE shelf (name TEXT PRIMARY KEY); INSERT INTO shelf VALUES ('top')")
        await mesh.wait_synced()
        await says(lap, "1.db lacks a table that another device has.")
        assert [each.detail for each in (await lap.wait_synced()).problems] == ["'shelf'"]
        write(there, "CREATE TABLE shelf (name TEXT PRIMARY KEY)")
        await says(lap, "Up to date.")


async def test_a_failed_task_shows_on_the_other_devices(tmp_path, monkeypatch):
    step = WorkingCopy.step

    def failing(copy, **options):
        if copy.session.path == path:
            raise MemoryError
        return step(copy, **options)

    async with LocalMesh("desk", "lap") as mesh:
        _, lap = mesh
        path, _ = await adopt(mesh, tmp_path, STOCK)
        with monkeypatch.context() as patch:
            patch.setattr(WorkingCopy, "step", failing)
            write(path, "INSERT INTO stock VALUES ('boot', 9, 1)")
            await says(lap, "1.db is paused on desk.")
        await says(lap, "Up to date.")


async def test_a_wait_does_not_cover_the_rows_that_arrive_after_its_comparison(tmp_path, monkeypatch):
    status_with, sizes = StatusService.status_with, itertools.count()

    async def after_another_row(service, unfinished):
        key = {"article": "boot", "size": next(sizes)}
        async with lap._services.adoption.follower_of(1).lock:  # so that the row is not in the file yet
            await desk.put("stock", key, {"pairs": 1})

            async def has_arrived():
                return (await status_with(service, unfinished)).files[0].pending

            await eventually(has_arrived)
            return await status_with(service, unfinished)

    async with LocalMesh("desk", "lap") as mesh:
        desk, lap = mesh
        await adopt(mesh, tmp_path, STOCK)
        monkeypatch.setattr(StatusService, "status_with", after_another_row)
        assert (await lap.wait(timeout_s=30)).complete


async def test_a_relay_shows_the_state_of_a_file_that_it_lacks(tmp_path):
    async with LocalMesh("lap", "relay") as mesh:
        _, relay = mesh
        (path,) = await adopt(mesh, tmp_path, f"{STOCK} INSERT INTO stock VALUES ('boot', 9, 1)", nodes=1, whole=True)
        with closing(sqlite3.connect(path, timeout=20)) as db:
            db.executescript("PRAGMA locking_mode = EXCLUSIVE; INSERT INTO stock VALUES ('boot', 10, 1)")
            await says(relay, "0.db has unsent changes on lap.")
            assert (await relay.wait(timeout_s=0.5)).text == (await relay.status()).summary
        await mesh.wait_synced()
        await says(relay, "Up to date.")


async def test_a_third_devices_change_is_confirmed_without_a_wait(tmp_path):
    async with LocalMesh("desk", "lap", "shed") as mesh:
        desk, lap, shed = mesh
        await desk.add_table("notes", {"id": "TEXT"}, {"title": "TEXT"})
        await mesh.wait_synced()
        await desk.put("notes", {"id": "a"}, {"title": "Milk"})

        async def is_confirmed():
            peers = [each for node in (lap, shed) for each in await node.peers()]
            assert all(each.state != GOOD for each in peers if each.unconfirmed)
            return await lap.get("notes", {"id": "a"}) and all(each.state == GOOD for each in peers)

        await eventually(is_confirmed)
