"""Devices that share only the table of `sim.apps.notes`."""

from sim.apps.cluster import WAIT_S
from sim.apps.device import Device
from sim.apps.mesh import Mesh


class Unsynced(Exception):
    """`wait` has timed out."""


class RuleMesh(Mesh):
    """With the feature `adopted`, users write with SQL. Otherwise they use the API."""

    def __init__(self, *arguments) -> None:
        super().__init__(*arguments)
        self.mistakes = {}  # the row before and after each transaction that may be undone, by its id
        self.undone = set()
        self.has_late_merges = False  # a device was retired without knowing all edits that built on its own

    async def join(self, device: Device) -> None:
        device.configure([each for each in self.devices if each is not device and self._are_neighbors(device, each)])
        await device.start((await self.members[0].node.invite()).invite if self.members else "")
        self.members.append(device)

    async def wait_on(self, device: Device) -> None:
        result = await device.node.wait(timeout_s=WAIT_S)
        if not result.complete:
            raise Unsynced(f"wait on {device.name} timed out: {result.reason} {result.behind}")

    async def sync(self) -> None:
        """Connect all devices, and run `wait` once on each."""
        await self.connect(self.members)
        for device in self.members:
            await self.wait_on(device)
