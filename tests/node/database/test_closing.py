"""Closing does not wait for a bulk transfer, and still sends a last small save."""

import asyncio
import sqlite3
import threading
from contextlib import closing

import pytest
from support.nodes import PATIENCE_S
from support.own_database import held_back, insert, signed, sql, synced_databases, until

from meshnode.admin.status import sending
from meshnode.app_files.adoption.authoring import signing
from meshnode.app_files.adoption.rounds import reading
from meshnode.app_files.adoption.showing import checkout
from meshnode.mesh.replication.network import Network
from meshnode.testing import BlockingLocalMesh

pytestmark = pytest.mark.slow

ROWS = 6000
IMPORT = f"""WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {ROWS})
    INSERT INTO entries (memo) SELECT i FROM n"""
UNSIGNED_ROWS = 1100  # more than a page of capture
UNSIGNED_IMPORT = IMPORT.replace(str(ROWS), str(UNSIGNED_ROWS))
STAGES = {"capture": (reading.FileReader, "_pages"), "signing": (signing._Signer, "next_page")}


@pytest.fixture
def pair(tmp_path, monkeypatch):
    monkeypatch.setattr(sending, "LAST_SAVE_S", 60)  # so that no time limit ends the transfer
    monkeypatch.setattr(sending, "_CAPTURE_S", 60)
    monkeypatch.setattr(sending, "BULK_ROWS", 1000)
    monkeypatch.setattr("meshnode.sync.send_window.SendWindow.events", 16)  # per frame, to slow the transfer down
    with BlockingLocalMesh("desk", "lap") as mesh:
        here, there = synced_databases(mesh, tmp_path)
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


@pytest.fixture
def low_bulk_limit(monkeypatch):
    monkeypatch.setattr("meshnode.app_files.adoption.rounds.follower.BULK_ROWS", 1000)
    monkeypatch.setattr(signing, "PAGE_ROWS", 256)


def import_until(stage, db, monkeypatch, may_continue):
    """Import rows, and return when the node has reached a stage of its work on them. It waits there."""
    owner, name = STAGES[stage]
    original, reached = getattr(owner, name), threading.Event()

    def wait_then_call(*arguments):
        if not reached.is_set():
            reached.set()
            until(may_continue)
        return original(*arguments)

    monkeypatch.setattr(owner, name, wait_then_call)
    sql(db, UNSIGNED_IMPORT)
    until(reached.is_set)


def assert_import_resumes(mesh, follower, there):
    desk, _ = mesh
    assert follower.copy.signed < UNSIGNED_ROWS
    mesh.restart(desk)
    mesh.wait_synced()
    assert count(there, "memo != 'first'") == UNSIGNED_ROWS
    assert [node.conflicts() for node in mesh] == [[], []]


@pytest.mark.parametrize("stage", STAGES)
def test_an_unsigned_import_resumes_later(pair, low_bulk_limit, monkeypatch, stage):
    mesh, here, there = pair
    desk, _ = mesh
    follower = here.connection_class.file.follower
    import_until(stage, here, monkeypatch, lambda: follower.is_closing)
    desk.close()
    assert_import_resumes(mesh, follower, there)


def test_signing_stops_without_a_connected_device_too(pair, low_bulk_limit, monkeypatch):
    mesh, here, there = pair
    desk, _ = mesh
    follower = here.connection_class.file.follower
    desk.set_online(False)
    import_until("signing", here, monkeypatch, lambda: follower.host.is_cancelled)
    desk.close()
    assert_import_resumes(mesh, follower, there)


def test_a_save_before_an_unsigned_import_arrives_now(pair, low_bulk_limit):
    mesh, here, there = pair
    desk, _ = mesh
    follower = here.connection_class.file.follower
    desk.run(lambda _node: follower.lock.acquire())
    sql(here, insert("first"))
    sql(here, UNSIGNED_IMPORT)
    closer = threading.Thread(target=desk.close)
    closer.start()
    until(lambda: follower.is_closing)
    follower.host._loop.call_soon_threadsafe(follower.lock.release)
    closer.join()
    until(lambda: count(there, "memo = 'first'"))
    assert_import_resumes(mesh, follower, there)


def test_a_save_after_an_unsigned_import_arrives_now(pair, low_bulk_limit, monkeypatch):
    mesh, here, there = pair
    desk, _ = mesh
    follower = here.connection_class.file.follower
    import_until("capture", here, monkeypatch, lambda: follower.is_closing)
    sql(here, insert("last"))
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
