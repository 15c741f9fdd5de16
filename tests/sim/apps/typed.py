"""An application that embeds the node, and writes a typed table through the API."""

import asyncio
from contextlib import suppress
from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING, Any

from meshnode.errors import NotFoundError
from sim.apps.device import Device
from sim.chance import Chance

if TYPE_CHECKING:
    from sim.apps.mesh import Mesh

FIELDS = ("a", "b", "w")


@dataclass
class Item:
    id: str
    tag: str | None = None
    a: str | None = None
    b: str | None = None
    w: int | None = None


async def write(mesh: Mesh, device: Device, chance: Chance) -> None:
    await device.start()
    items, key = device.node.table("t0", Item), chance.pick("aabbcdefg")
    if chance.hit(0.8) and await items.get(key):
        await _edit(mesh, device, chance, key)
        return
    # These replace whatever the node has, so nothing may arrive between the user's look and the write.
    async with mesh.deciding(device):
        if await items.get(key):
            await items.delete(key)
            mesh.did(device, "writes", f"delete {key}")
        else:
            await items.upsert(item := Item(key, **_values(mesh, chance, ["tag", *chance.some(FIELDS, 0.6)])))
            mesh.did(device, "writes", f"upsert {item}")


async def _edit(mesh: Mesh, device: Device, chance: Chance, key: str) -> None:
    """Keep a row open in an editor while other devices' changes arrive."""
    # Two devices with the same `chance` edit the same cells, but not in the same way.
    values = _values(mesh, chance.branch(device.name), chance.shuffled(FIELDS)[: chance.pick((1, 1, 2))])
    with suppress(NotFoundError):  # a delete has just arrived
        async with device.node.table("t0", Item).edit(key) as item:
            before = asdict(item)
            await asyncio.sleep(chance.spread(0.1))
            vars(item).update(values)
        mesh.history.record(device.name, {"t0": [before]}, {"t0": [asdict(item)]})
        mesh.did(device, "writes", f"edit {before}: {values}")


def _values(mesh: Mesh, chance: Chance, names: list[str]) -> dict[str, Any]:
    def value(name: str) -> Any:
        if name != "tag" and chance.hit(0.3):
            return None
        return chance.pick((1, 2, 3)) if name == "w" else mesh.history.issue(f"v{mesh.history.next_number()}")

    return {name: value(name) for name in names}
