"""Short histories in which a device has attachments before it is paired."""

import pytest

from sim.apps.scenarios import act, play

pytestmark = pytest.mark.slow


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

    assert play(script, "late_join", "late_pairing", "database", "blobs", "compaction").findings == []
