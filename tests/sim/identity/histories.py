"""Parts of written histories."""

from sim.apps.device import Device
from sim.identity import actions
from sim.identity.mesh import Mesh


async def paired(mesh: Mesh, *statements: str) -> list[Device]:
    """Pair the devices, run statements on the first, and sync."""
    for device in mesh.devices:
        await mesh.join(device)
    await mesh.execute(mesh.devices[0], *statements)
    await actions.sync(mesh, mesh.devices[0])
    return mesh.devices


async def apart(mesh: Mesh, *statements: str) -> list[Device]:
    """Pair the devices, run statements on the first, sync, and disconnect them."""
    devices = await paired(mesh, *statements)
    for device in devices:
        mesh.cut(device)
    return devices


async def pair_used_files(mesh: Mesh, first: list[str], second: list[str]) -> None:
    """Run each statement as a transaction on a file without a node, then install both devices and pair them."""
    for device, statements in zip(mesh.devices, (first, second), strict=True):
        mesh.create_file(device)
        for statement in statements:
            await mesh.execute(device, statement)
    a, b = mesh.devices
    await mesh.join(a)
    async with mesh.pairing_later(b):
        before = mesh.file(b)
    await actions.check_order(mesh, b, before)
