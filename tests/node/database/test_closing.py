"""Closing does not wait for a bulk transfer, and still sends a last small save."""

import asyncio
import sqlite3
import threading
from contextlib import closing

import pytest
from support.nodes import PATIENCE_S
from support.own_database import ENTRIES, held_back, insert, signed, sql, until

from meshnode.admin.status import sending
from meshnode.app_files.adoption.showing import checkout
from meshnode.mesh.replication.network import Network
from meshnode.testing import BlockingLocalMesh

pytestmark = pytest.mark.slow

ROWS = 6000
IMPORT = f"""WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {ROWS})
    INSERT INTO entries (memo) SELECT i FROM n"""


@pytest.fixture
def pair(tmp_path, monkeypatch):
    monkeypatch.setattr(sending, "LAST_SAVE_S", 60)  # so that no time limit ends the transfer
    monkeypatch.setattr(sending, "_CAPTURE_S", 60)
    monkeypatch.setattr(sending, "BULK_EVENTS", 1000)
    monkeypatch.setattr("meshnode.sync.send_window.SendWindow.events", 16)  # per frame, to slow the transfer down
    with BlockingLocalMesh("desk", "lap") as mesh:
        here, there = (node.database(tmp_path / f"{number}.db") for number, node in enumerate(mesh))
        for db in here, there:
            with db.migration():
                sql(db, ENTRIES)
        mesh.wait_synced()
        yield mesh, here, there


def count(db, condition="1"):
    return sql(db, f"SELECT count(*) FROM entries WHERE {condition}")[0][0]


def start_transfer(mesh, here):
    desk, lap = mesh
    desk.set_online(False)
    sql(here, IMPORT)
    signed(here)
    desk.set_online(True)
    until(lambda: lap.status().events)


def test_a_bulk_transfer_resumes_later_and_the_last_save_arrives_now(pair):
    mesh, here, there = pair
    desk, lap = mesh
    start_transfer(mesh, here)
    sql(here, insert("last"))
    desk.close()
    assert lap.status().events < ROWS
    until(lambda: count(there, "memo = 'last'"))
    mesh.restart(desk)
    mesh.wait_synced()
    assert count(there) == ROWS + 1


def test_the_last_save_reaches_a_device_that_is_just_connecting(pair, monkeypatch):
    mesh, here, there = pair
    desk, _ = mesh
    on_start, has_sent, is_closing = Network._on_start, sending._has_sent_last_save, threading.Event()

    async def delay_hello(network, driver):
        await asyncio.to_thread(is_closing.wait, PATIENCE_S)
        await on_start(network, driver)

    async def check_and_allow_hello(mesh):
        result = await has_sent(mesh)
        is_closing.set()
        return result

    desk.set_online(False)
    sql(here, insert("last"))
    monkeypatch.setattr(Network, "_on_start", delay_hello)
    monkeypatch.setattr(sending, "_has_sent_last_save", check_and_allow_hello)
    desk.set_online(True)
    until(lambda: desk._node._network.open_drivers())
    desk.close()
    until(lambda: count(there))


def test_a_short_backlog_is_sent_whole(pair):
    mesh, here, there = pair
    desk, _ = mesh
    sql(here, IMPORT.replace(str(ROWS), "900"))
    desk.close()
    until(lambda: count(there) == 900)


def test_a_save_that_cannot_overtake_the_backlog_is_waited_for(pair):
    mesh, here, there = pair
    desk, _ = mesh
    start_transfer(mesh, here)
    sql(here, f"UPDATE entries SET memo = 'last' WHERE memo = '{ROWS - 500}'")
    desk.close()
    until(lambda: count(there, "memo = 'last'"))


def test_a_long_checkout_resumes_later_and_the_last_save_arrives_now(pair, monkeypatch):
    mesh, here, there = pair
    _, lap = mesh
    follower, plan_page, planning = there.connection_class.file.follower, checkout._plan_page, threading.Event()

    def plan_until_closing(*arguments):
        if threading.current_thread() is writer:
            planning.set()
            until(lambda: follower.is_closing)
        plan_page(*arguments)

    writer = lap.run(lambda node: node.storage.write(lambda _engine: threading.current_thread()))
    with held_back(lap, there):
        sql(here, IMPORT)
        until(lambda: lap.status().events >= ROWS)
        monkeypatch.setattr(checkout, "_plan_page", plan_until_closing)
    until(planning.is_set)
    sql(there, insert("last"))
    lap.close()
    with closing(sqlite3.connect(there.path)) as file:
        assert file.execute("SELECT memo FROM entries").fetchall() == [("last",)]
    until(lambda: count(here, "memo = 'last'"))
    mesh.restart(lap).wait_synced()
    with closing(sqlite3.connect(there.path)) as file:
        assert file.execute("SELECT count(*) FROM entries").fetchone() == (ROWS + 1,)
