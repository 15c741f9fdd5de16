"""Short histories in which a device is used before it is paired."""

from dataclasses import dataclass

import pytest

from meshnode import Attachment
from sim.apps.scenarios import TEXT_KEYS, act, play

pytestmark = pytest.mark.slow

FEATURES = ("late_join", "late_pairing", "database", "blobs", "compaction")


@dataclass
class Cover:
    id: str
    image: Attachment | None


async def attach(mesh, device, name, statement):
    attachment = await device.node.add_attachment(name.encode(), name=name)
    await mesh.execute(device, statement.format(mesh.history.issue(str(attachment))))
    await device.flush()
    return attachment


@pytest.mark.parametrize("meanwhile", ["compact", "days_pass"])
def test_attachments_are_kept_until_the_first_sync(meanwhile):
    async def script(mesh):
        a, b = mesh.devices
        async with mesh.pairing_later(b):
            await attach(mesh, b, "replaced", "INSERT INTO t0 (tag, a) VALUES ('v1', '{}')")
            current = await attach(mesh, b, "current", "UPDATE t0 SET a = '{}'")
        await act(mesh, b, "cut", meanwhile, meanwhile, "sync", "compact")
        assert [each async for each in a.node.read_attachment(current)] == [b"current"]
        assert (await b.node.status()).blobs.stored == 1

    assert play(script, *FEATURES).findings == []


def test_an_attachment_outlasts_its_use_in_another_table():
    async def script(mesh):
        a, b = mesh.devices
        async with mesh.pairing_later(b):
            shared = await attach(mesh, b, "shared", "INSERT INTO t0 (tag, a) VALUES ('v1', '{}')")
        await act(mesh, b, "cut")
        covers = await b.node.table("covers", Cover).create(key="id")
        await covers.upsert(Cover("1", shared))
        await covers.upsert(Cover("1", None))
        await act(mesh, b, "compact", "sync")
        assert [each async for each in a.node.read_attachment(shared)] == [b"shared"]

    assert play(script, *FEATURES).findings == []


def test_deleting_a_row_before_pairing_does_not_delete_the_members_row_with_that_key():
    async def script(mesh):
        a, _, c = mesh.devices
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES ('k', 'v1')")
        await act(mesh, a, "sync")
        async with mesh.pairing_later(c):
            await mesh.execute(c, "INSERT INTO t0 (id, tag) VALUES ('k', 'v2')", "DELETE FROM t0")
        await act(mesh, a, "sync")
        assert [row["tag"] for row in mesh.rows(c)["t0"]] == ["v1"]

    assert play(script, *FEATURES, devices=3, schema=TEXT_KEYS).findings == []


def test_an_edit_does_not_pass_for_part_of_a_migration_that_runs_before_the_first_sync():
    async def script(mesh):
        a, b = mesh.devices
        async with mesh.pairing_later(b):
            pass
        await act(mesh, b, "cut")
        await mesh.starter_rows.change(b, "rename", "label", "done")
        await act(mesh, b, "migrate", "sync")
        await mesh.starter_rows.change(a, "delete", "label", "done")

    assert play(script, *FEATURES, "migrations", "declared_versions", "starter_rows").findings == []
