"""A short history for each expected failure. When one is fixed, delete it from `known.py` and assert that it passes."""

import asyncio

import pytest

from sim.apps.actions import send_bundle
from sim.apps.known import KNOWN
from sim.apps.sandbox import PAYLOAD_BYTES
from sim.apps.scenarios import act, play

pytestmark = pytest.mark.slow


async def conflict_hidden_by_a_third_write(mesh):
    a, b, c = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES (1, 'v1')")
    await act(mesh, b, "sync", "cut")
    await mesh.execute(a, "UPDATE t0 SET a = 'v2'")
    await asyncio.sleep(2)
    mesh.cut(a)
    await mesh.execute(b, "UPDATE t0 SET a = 'v3'")
    await b.flush()
    await send_bundle(mesh, b, c)
    await c.flush()
    await mesh.execute(c, "UPDATE t0 SET a = 'v4'")
    await mesh.connect([a, c])
    await asyncio.sleep(70)  # longer than the dial backoff
    await act(mesh, c, "compact")
    mesh.cut(a)
    await mesh.connect([b, c])
    await asyncio.sleep(70)


async def winner_replaced_in_the_file(mesh):
    a, b, _ = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES (1, 'v1')")
    await act(mesh, a, "sync", "cut")
    await mesh.execute(a, "UPDATE t0 SET a = 'v2'")
    await mesh.execute(b, "UPDATE t0 SET a = 'v3'")
    await act(mesh, a, "sync")
    await mesh.execute(b, "UPDATE t0 SET a = 'v4'")


async def row_of_a_conflict_deleted_in_the_file(mesh):
    await winner_replaced_in_the_file(mesh)
    await act(mesh, mesh.members[0], "sync")
    await mesh.execute(mesh.members[2], "DELETE FROM t0")
    for device in mesh.members:
        await act(mesh, device, "sync", "compact")


async def key_changed_after_an_unseen_edit(mesh):
    a, b, _ = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES (1, 'v1')")
    await act(mesh, a, "sync", "cut")
    await mesh.execute(a, "UPDATE t0 SET a = 'v2'")
    await a.flush()
    await mesh.execute(a, "UPDATE t0 SET b = 'v3'")
    await mesh.execute(b, "UPDATE t0 SET a = 'v4'")
    await b.flush()
    await mesh.execute(b, "UPDATE t0 SET id = 2")


async def conflict_lost_with_the_store(mesh):
    a, b, _ = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES (1, 'v1')")
    await act(mesh, a, "sync", "cut")
    await mesh.execute(a, "UPDATE t0 SET a = 'v2'")
    await mesh.execute(b, "UPDATE t0 SET a = 'v3'")
    await act(mesh, a, "sync", "rebuild")
    await act(mesh, b, "sync", "rebuild")


async def deleted_row_lacks_values(mesh):
    a, b, c = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES (1, 'v1')")
    await act(mesh, c, "sync", "cut")
    await mesh.execute(a, "DELETE FROM t0")
    await act(mesh, b, "pause", "compact")
    await mesh.execute(c, "UPDATE t0 SET b = 'v2'")


async def row_duplicated_after_release(mesh):
    a, b, _ = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, tag, a) VALUES (1, 'v1', 'v2')")
    await act(mesh, b, "sync", "release")
    await mesh.execute(a, "UPDATE t0 SET a = 'v3'")


async def rows_duplicated_after_losing_the_store(mesh):
    a, b, c = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, tag, a) VALUES (1, 'v1', 'v2')")
    await act(mesh, a, "sync", "cut")
    await act(mesh, b, "cut", "rebuild")
    await act(mesh, c, "rebuild")
    await mesh.connect([b, c])
    for device in (b, c):
        await device.node.wait(timeout_s=70, live_only=True)
    await mesh.execute(a, "DELETE FROM t0")


async def rebuild_after_peers_dropped_an_own_write(mesh):
    a, b, _ = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES (1, 'v1')")
    await act(mesh, a, "sync")
    await mesh.execute(b, "DELETE FROM t0")
    for device in mesh.members:
        await act(mesh, device, "sync", "compact")
    await act(mesh, a, "rebuild")


async def conflict_with_content_that_peers_replaced(mesh):
    a, b, c = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES (1, 'v1')")
    await act(mesh, b, "sync", "fill_quota")
    await mesh.execute(a, f"UPDATE t0 SET a = '{mesh.history.issue('x' * 2 * PAYLOAD_BYTES)}'")
    await act(mesh, b, "pause", "cut")
    await mesh.execute(b, "UPDATE t0 SET a = 'v2'")
    await mesh.execute(c, "UPDATE t0 SET a = 'v3'")
    await act(mesh, a, "pause", "compact")
    await act(mesh, c, "compact")


@pytest.mark.parametrize("name", [each.__name__ for each in KNOWN])
def test_the_failure_still_occurs(name):
    outcome = play(globals()[name], devices=3)
    assert (outcome.findings, outcome.known) == ([], {name})


@pytest.mark.parametrize(
    "script",
    [
        winner_replaced_in_the_file,
        row_of_a_conflict_deleted_in_the_file,
        key_changed_after_an_unseen_edit,
        rebuild_after_peers_dropped_an_own_write,
        conflict_with_content_that_peers_replaced,
        row_duplicated_after_release,
        deleted_row_lacks_values,
    ],
)
def test_a_history_that_once_failed_passes(script):
    outcome = play(script, devices=3)
    assert (outcome.findings, outcome.known) == ([], set())
