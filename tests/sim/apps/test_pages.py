"""Histories with migrations that derive, convert and number rows, and the faults that must be caught in them."""

import asyncio
from unittest.mock import patch

import pytest

from meshnode.app_files.adoption.migrations import migration_input
from meshnode.app_files.adoption.showing.incoming import Incoming
from sim.apps import faults
from sim.apps.actions import send_bundle
from sim.apps.scenarios import THREE_MIGRATIONS, act, play
from sim.watch import EXCUSE

pytestmark = pytest.mark.slow

FEATURES = ("observer", "database", "declared_versions", "migrations", "pages", "accepts")


async def writing_at_an_older_version(mesh):
    a, b = mesh.members
    await mesh.pages.write(a)
    await act(mesh, a, "sync", "migrate")
    await mesh.pages.write(b)  # without a picture
    await act(mesh, a, "sync", "migrate")
    await mesh.pages.write(b, is_empty=True)
    await mesh.pages.write(b, edits=True)
    await act(mesh, b, "sync", "migrate", "sync")


async def numbering_in_two_orders(mesh):
    await act(mesh, mesh.members[0], "cut")
    for device in mesh.members:
        await mesh.pages.write(device)
    await act(mesh, mesh.members[0], "sync")


@pytest.mark.parametrize(
    ("script", "fault", "checker"),
    [
        (writing_at_an_older_version, faults.accepts_ignored, "values_are_converted"),
        (numbering_in_two_orders, faults.computed_defaults_unsigned, "pages_are_migrated"),
    ],
)
def test_a_history_passes_unless_its_fault_is_planted(script, fault, checker):
    assert play(script, *FEATURES, schema=THREE_MIGRATIONS).findings == []
    with fault():
        assert play(script, *FEATURES, schema=THREE_MIGRATIONS).failed == {checker}


def test_wait_succeeds_although_only_one_device_doubts_that_a_value_was_converted():
    async def script(mesh):
        a, b = mesh.members
        await mesh.pages.write(a)
        for device in (a, b):
            await act(mesh, device, "sync", "migrate")
        await act(mesh, a, "sync", "migrate")
        await mesh.pages.write(b, is_empty=True)
        await asyncio.sleep(5)
        with patch.object(migration_input, "find", return_value=()):
            await act(mesh, b, "migrate", "sync")
        assert [len(await each.node.conflicts()) for each in (a, b)] == [1, 0]
        assert (await a.node.wait(timeout_s=30)).complete

    assert play(script, *FEATURES, schema=THREE_MIGRATIONS).findings == []


@pytest.mark.filterwarnings("ignore:.*this device may not write")  # the picture that its migration has inserted
@pytest.mark.parametrize("releases", [(2, 3), (1, 2, 3)])
def test_a_reader_keeps_a_value_that_it_has_converted_in_smaller_steps_than_a_writer(releases):
    async def upgrade(device, release):
        await device.stop()
        device.program.release = release
        await device.start()

    async def script(mesh):
        a, b, reader = mesh.members
        await mesh.pages.write(a)
        await act(mesh, a, "sync")
        await upgrade(a, 3)
        await mesh.pages.write(b)
        for release in releases:
            await act(mesh, a, "sync")
            await upgrade(reader, release)
        await act(mesh, a, "sync")
        assert await reader.node.conflicts() == []

    assert play(script, *FEATURES, "reader", schema=THREE_MIGRATIONS, devices=3).findings == []


async def converting_while_a_page_is_hidden(mesh):
    a, b, c = mesh.members
    mesh.cut(a)
    for device in (a, b):
        await mesh.pages.write(device)
    await asyncio.sleep(3)
    for device in (a, c, b):  # a's picture and c's get the same id, and b takes c's for its page
        await act(mesh, device, "migrate")
        await asyncio.sleep(5)
    mesh.cut(c)
    await mesh.pages.write(b, edits=True)
    await mesh.connect([a, b])
    await asyncio.sleep(30)
    with b.connect() as db:
        assert db.execute("SELECT id FROM page").fetchall() == [("p001",)]
    for device in mesh.members:
        await act(mesh, device, "migrate")


def test_a_page_that_was_hidden_when_its_author_migrated_may_be_unconverted_only_if_it_is_listed():
    def outcome():
        return play(converting_while_a_page_is_hidden, *FEATURES, schema=THREE_MIGRATIONS, devices=3)

    listed = outcome()
    assert listed.findings == []
    assert listed.happened[EXCUSE + "a page was hidden when the author of its size migrated"]
    with patch.object(Incoming, "_unconverted", return_value=[]):
        assert outcome().failed == {"pages_are_migrated"}


def test_a_page_keeps_its_picture_in_a_file_that_must_wait_for_its_other_cells():
    async def script(mesh):
        a, b, c = mesh.members
        await act(mesh, a, "migrate")
        await mesh.pages.write(c)
        await asyncio.sleep(5)
        mesh.cut(a)
        await mesh.pages.write(a)  # its picture gets the id that c's migration will use
        await act(mesh, c, "migrate")
        await asyncio.sleep(5)
        b.program.release = 2
        await b.program.migrate()
        await asyncio.sleep(5)
        await send_bundle(mesh, b, a)
        await send_bundle(mesh, c, a)
        await asyncio.sleep(5)
        with a.connect() as db:
            assert not [each for each in mesh.pages.problems(db, []) if "another page's picture" in each]

    assert play(script, "database", "migrations", "pages", schema=THREE_MIGRATIONS, devices=3).findings == []


def test_an_absent_device_waits_for_the_edit_that_has_replaced_a_compacted_conversion():
    async def script(mesh):
        a, b, c = mesh.members
        await act(mesh, c, "cut", "migrate", "migrate")
        for device in (a, b):
            await act(mesh, device, "migrate")
        await mesh.pages.write(b)
        for device in (a, b):
            await mesh.connect([a, b])
            await asyncio.sleep(5)
            await act(mesh, device, "migrate")
        for _ in range(20):  # so that a checkout comes between the insert and the edit
            await mesh.execute(b, "INSERT INTO t0 DEFAULT VALUES")
            await asyncio.sleep(0.2)
        await mesh.pages.write(b, edits=True)
        await mesh.connect([a, b])
        await asyncio.sleep(5)
        await act(mesh, a, "days_pass")
        for device in (a, b):
            await act(mesh, device, "compact")
        await act(mesh, c, "sync")

    options = {"devices": 3, "batch_events": 1, "latency_s": 0.04}
    assert play(script, *FEATURES, "history_days", schema=THREE_MIGRATIONS, **options).findings == []
