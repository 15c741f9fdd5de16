"""Take the steps of a plan."""

import asyncio
from typing import Final

from sim.apps import disruptions
from sim.chance import Chance
from sim.identity import actions
from sim.identity.mesh import Mesh

FIRST_WRITES: Final = 4
LAST_CHOICES: Final = 6


async def begin(mesh: Mesh) -> None:
    """Work on the first device, and pair the second."""
    first, chance = mesh.devices[0], Chance(mesh.plan.seed, "start")
    await mesh.join(first)
    for _ in range(FIRST_WRITES):
        await actions.write(mesh, first, chance)
    await actions.pair(mesh, first, chance)
    await actions.sync(mesh, first)


async def take_step(mesh: Mesh, number: int, name: str) -> None:
    chance = Chance(mesh.plan.seed, f"step {number}")
    action = getattr(actions, name, None) or getattr(disruptions, name)
    mesh.log.step = number
    await asyncio.sleep(0.002 + chance.spread(chance.pick((0.005, 0.1))))
    await action(mesh, device := chance.pick(mesh.members), chance)
    mesh.stop_if_failed()
    if mesh.has("turns"):
        await actions.sync(mesh, device)


async def end(mesh: Mesh, number: int) -> None:
    """Pair the last device if no step has, sync, and decide some of the conflicts."""
    await take_step(mesh, number, "pair")
    await actions.sync(mesh, mesh.members[0])
    device, chance = Chance(mesh.plan.seed, "end").pick(mesh.members), Chance(mesh.plan.seed, "choices")
    for _ in range(LAST_CHOICES):
        await actions.choose(mesh, device, chance)
        mesh.stop_if_failed()
