"""The actions that concern only a device or its connections, whichever application it runs."""

import asyncio
from typing import Final

from meshnode.errors import BundleError
from sim.apps.cluster import Cluster
from sim.apps.device import Device
from sim.chance import Chance

SETS_CLOCK_BACK: Final = "sets its clock back"


async def pause(_mesh: Cluster, _device: Device, chance: Chance) -> None:
    await asyncio.sleep(chance.spread(2))


async def cut(mesh: Cluster, device: Device, _chance: Chance) -> None:
    mesh.cut(device)
    mesh.did(device, "is cut off")


async def connect(mesh: Cluster, device: Device, chance: Chance) -> None:
    other = chance.pick([each for each in mesh.members if each is not device])
    await mesh.connect([device, other])
    await device.node.request_sync()
    mesh.did(device, "connects", f"to {other.name}")
    await asyncio.sleep(chance.spread(1))


async def restart(mesh: Cluster, device: Device, chance: Chance) -> None:
    """Stop a running node, and start it again now or later."""
    if device.is_running:
        await device.stop()
        mesh.did(device, "stops")
        if chance.hit(0.5):
            return
    await device.start()
    mesh.did(device, "starts")


async def set_clock(mesh: Cluster, device: Device, chance: Chance) -> None:
    """Set a device's clock wrong or right again. Devices reject writes that are over five minutes ahead."""
    if len(mesh.members) == len(mesh.devices):  # a device whose clock went back refuses to invite another
        shift_clock(mesh, device, chance.pick((0, 120, 20, -20, -120)))


def shift_clock(mesh: Cluster, device: Device, error_s: int) -> None:
    mesh.sandbox.clock_errors_ms[device.home] = 1000 * error_s
    mesh.did(device, SETS_CLOCK_BACK if error_s < 0 else "sets its clock ahead", f"by {abs(error_s)} s")


async def carry_bundle(mesh: Cluster, device: Device, chance: Chance) -> None:
    await send_bundle(mesh, device, chance.pick([each for each in mesh.members if each is not device]))


async def send_bundle(mesh: Cluster, device: Device, other: Device) -> None:
    bundle = mesh.folder / "bundle"
    await device.start()
    await other.start()
    async for _ in device.node.export_events(bundle, force=True):
        pass
    try:
        async for _ in other.node.import_events(bundle):
            pass
    except BundleError:
        recipient = (await other.node.status()).site
        if any(peer.site == recipient for peer in await device.node.peers()):
            raise
        mesh.did(device, "cannot encrypt a bundle", f"for {other.name}, which it does not know yet")
        return
    mesh.did(device, "sends a bundle", f"to {other.name}")


async def copy_file(mesh: Cluster, device: Device, _chance: Chance) -> None:
    await device.until_closed()
    device.file_copy = device.file.read_bytes()
    mesh.did(device, "copies its file")


async def repair(mesh: Cluster, device: Device, _chance: Chance) -> None:
    await device.start()
    await device.node.check(repair=True)
    mesh.did(device, "repairs")


async def is_current(device: Device) -> bool:
    """Return whether `status` says that the node has signed all of the file's writes."""
    if device.is_released:
        return False
    await device.start()
    await device.flush()
    return not any(file.problem or file.unsigned for file in await device.node.adopted_files())
