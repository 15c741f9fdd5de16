"""Each half of the check of good states catches planted faults, and histories that once showed a false one pass."""

import asyncio
from unittest.mock import patch

import pytest

from meshnode.engine.delivery import inbox
from meshnode.sync.session import SyncSession
from sim.apps import faults
from sim.apps.good_states import LACKING, UNSENT
from sim.apps.scenarios import SCHEMA, act, play
from sim.apps.schema import TypedSchema

pytestmark = pytest.mark.slow


def between_rounds(device):
    """Return a context in which the node leaves the device's file alone."""
    (follower,) = device.node._services.adoption._followers.values()
    return follower.lock


async def committing(mesh):
    """Ask before the node has read a commit."""
    a = mesh.members[0]
    await asyncio.sleep(5)
    async with between_rounds(a):
        await mesh.tasks.write(a, inserts=1)
        await mesh.ask_status(a)


async def sending(mesh):
    """Ask when the node has signed a change that it cannot send."""
    a = mesh.members[0]
    await asyncio.sleep(5)
    await act(mesh, a, "cut")
    await mesh.tasks.write(a, inserts=1)
    await mesh.ask_status(a)


async def receiving(mesh):
    """Ask when a change is in the store, and not yet in the file."""
    a, b = mesh.members
    await asyncio.sleep(5)
    async with between_rounds(b):
        await mesh.tasks.write(a, inserts=1)
        await asyncio.sleep(1)
        await mesh.ask_status(b)


async def hear_only_the_hello(mesh, device, other):
    """Connect two devices, and cut them off as soon as the first has the other's hello."""
    on_hello, heard = SyncSession._hello_untrusted, asyncio.Event()

    def cut_on_hello(link, hello, now_ms):
        if hello.name == other.name:
            mesh.cut(device)
            heard.set()
        return on_hello(link, hello, now_ms)

    with patch.object(SyncSession, "_hello_untrusted", cut_on_hello):
        await mesh.connect([device, other])
        await heard.wait()
    await asyncio.sleep(100)  # until the connection has timed out


async def hearing_of_a_change(mesh):
    """The last device learns of a change by the first from its neighbor, and never gets it."""
    author, device = mesh.members[0], mesh.members[-1]
    await asyncio.sleep(20)
    await device.stop()
    await mesh.tasks.write(author, inserts=1)
    await asyncio.sleep(5)
    await hear_only_the_hello(mesh, device, mesh.members[-2])
    await mesh.ask_status(device)
    await device.stop()
    await device.start()
    await asyncio.sleep(5)
    await mesh.ask_status(device)


@pytest.mark.parametrize(
    ("script", "fault", "features", "checker", "subjects", "text"),
    [
        (committing, faults.unread_commits_ignored, (), UNSENT, ("it", "its file", "b"), "never had 1000 in task0"),
        (sending, faults.backlog_ignored, ("typed",), UNSENT, ("it", "b"), "b has never had the event"),
        (hearing_of_a_change, faults.reports_ignored, (), LACKING, ("it", "its file"), "which a has reported"),
        (receiving, faults.unwritten_rows_ignored, (), LACKING, ("it", "its file"), "does not show the event"),
    ],
)
def test_a_planted_fault_is_caught(script, fault, features, checker, subjects, text):
    with fault():
        outcome = play(script, "status", "tasks", *features, schema=TypedSchema() if features else SCHEMA)
    assert outcome.failed == {checker}
    for subject in subjects:
        assert any(f"that {subject} is up to date" in each.text and text in each.text for each in outcome.findings)


@pytest.mark.parametrize("script", [committing, sending, receiving])
def test_the_history_passes_without_a_fault(script):
    assert play(script, "status", "tasks").findings == []


@pytest.mark.parametrize("devices", [2, 3])
def test_a_change_that_a_hello_has_named_is_missed_even_after_a_restart(devices):
    assert play(hearing_of_a_change, "status", "tasks", "relay", devices=devices).findings == []


def test_a_peer_is_not_up_to_date_once_its_report_names_a_change_that_it_has_yet_to_offer():
    async def script(mesh):
        a, b, c, absent = mesh.members
        await absent.stop()  # or nobody signs reports
        await asyncio.sleep(200)
        mesh.cuts.add(frozenset((a, b)))  # c takes them for connected, and so delays its offers
        await mesh.tasks.write(b, inserts=1)
        await asyncio.sleep(1.5)
        assert await mesh.tasks.shown(c) != await mesh.tasks.shown(a)
        assert {each.name: each.state for each in (await mesh.ask_status(a)).peers}["c"] == "syncing"

    assert play(script, "status", "tasks", "typed", devices=4, schema=TypedSchema()).findings == []


def test_a_change_that_was_offered_is_missed_until_it_arrives():
    async def script(mesh):
        a, b, _ = mesh.members
        answer, offered = inbox.wanted_indexes, asyncio.Event()

        def cut_on_offer(*arguments):
            if wanted := answer(*arguments):
                mesh.cut(a)
                offered.set()
            return wanted

        await asyncio.sleep(200)
        mesh.cuts.add(frozenset((a, b)))
        with patch.object(inbox, "wanted_indexes", cut_on_offer):
            await mesh.tasks.write(b, inserts=1)
            await offered.wait()
        for delay_s in (1, 300):  # before and after the connection times out
            await asyncio.sleep(delay_s)
            assert (await mesh.ask_status(a)).state == "syncing"

    assert play(script, "status", "tasks", "typed", devices=3, schema=TypedSchema()).findings == []


def test_a_peer_is_not_up_to_date_while_a_commit_is_held_here():
    async def script(mesh):
        a = mesh.members[0]
        async with a.program.database.migration():
            await mesh.tasks.write(a, inserts=1)
            await asyncio.sleep(1)
            (peer,) = (await mesh.ask_status(a)).peers
            assert (peer.state, (await a.node.peers())[0].state) == ("syncing", "syncing")

    assert play(script, "status", "tasks", "database").findings == []
