"""`on_status`, and what becomes of an exception in a callback."""

import asyncio
import logging
import queue
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.nodes import PATIENCE_S

from meshnode import SyncStatus, UsageError
from meshnode.admin.status.service import StatusService
from meshnode.testing import BlockingLocalMesh, LocalMesh

pytestmark = pytest.mark.slow


def until(states, text):
    while (status := states.get(timeout=PATIENCE_S)).text != text:
        assert "meshnode" not in status.text
    return status


def test_status_is_pushed_at_each_change():
    with BlockingLocalMesh("desk") as mesh:
        (desk,), states = mesh, queue.Queue()
        desk.on_status(states.put)
        assert states.get(timeout=PATIENCE_S) == SyncStatus(state="up to date", text="Only on this device")
        lap = mesh.add("lap")
        assert until(states, "Up to date").connected == ["lap"]
        mesh.partition(lap)
        for node in desk, lap:
            node.add_table("notes", {"id": "TEXT"}, {"title": "TEXT"})
            node.put("notes", {"id": "a"}, {"title": node.status().name})
        away = until(states, "lap is off or out of reach. Your changes will be sent when it is back.")
        assert away.offline == ["lap"]
        mesh.heal()
        assert until(states, "1 conflict to decide").conflicts == 1
        desk.set_online(False)
        paused = until(states, "Sync is paused on this device. Changes will be sent when you resume it.")
        assert paused.state == "needs attention"


async def test_an_idle_node_does_not_poll_its_status(monkeypatch):
    readings, read = [], StatusService.status
    monkeypatch.setattr(StatusService, "status", lambda self: readings.append(1) or read(self))
    async with LocalMesh("desk") as (desk,):
        states = asyncio.Queue()
        readings.clear()
        desk.on_status(states.put_nowait)
        await states.get()
        await asyncio.sleep(1.5)
        assert len(readings) <= 3  # the first, and any for the writes of startup
        with pytest.raises(UsageError, match="async"):
            desk.on_status(states.put)


def without_logging(monkeypatch):
    """Cut off pytest's log handlers, and return a queue of the exceptions that Python would print."""
    errors = queue.Queue()
    monkeypatch.setattr(sys, "excepthook", lambda _kind, error, _trace: errors.put(error))
    monkeypatch.setattr(logging.getLogger("meshnode"), "propagate", False)
    monkeypatch.setattr(logging.getLogger("meshnode"), "handlers", [logging.NullHandler()])
    return errors


@pytest.mark.parametrize("way", ["default", "submit", "at once"])
def test_a_callback_s_exception_is_shown_and_the_subscription_continues(monkeypatch, way):
    uncaught = without_logging(monkeypatch)
    with ThreadPoolExecutor(1) as pool:
        deliver = {"default": None, "submit": pool.submit, "at once": lambda call: call()}[way]
        with BlockingLocalMesh("desk", deliver=deliver) as (desk,):
            desk.on_status(lambda status: {}[status.text])
            assert uncaught.get(timeout=PATIENCE_S).args == ("Only on this device",)
            desk.set_online(False)
            assert uncaught.get(timeout=PATIENCE_S).args[0].startswith("Sync is paused")


def test_the_end_of_a_subscription_is_shown_unless_it_is_handled(monkeypatch):
    uncaught = without_logging(monkeypatch)
    with BlockingLocalMesh("desk") as (desk,):
        desk.on_live(print, "SELECT * FROM missing")
        assert "no such table" in str(uncaught.get(timeout=PATIENCE_S))
        desk.on_live(print, "SELECT * FROM missing", failed=lambda _: 1 / 0)
        assert isinstance(uncaught.get(timeout=PATIENCE_S), ZeroDivisionError)
