"""Memories and ground truths with `meshnode.memory`, on two devices that are briefly disconnected.

Evidence resolves when the memory that it cites arrives. If both devices store one memory differently, each keeps its
version until an operator chooses.
"""

import asyncio
import tempfile
from dataclasses import replace

from meshnode import Node
from meshnode.memory import GroundTruth, Memory, MemoryStore, Tier


async def describe(store: MemoryStore, content_id: str) -> str:
    """Format a ground truth's evidence."""
    truth = await store.get(content_id)
    assert truth is not None
    return "; ".join(
        each.memory.snapshot.text if each.memory else "(unresolved)" for each in await store.evidence(truth)
    )


async def tell_story(desk: MemoryStore, robot: MemoryStore) -> None:
    """Show both devices before, during and after the robot's time offline."""
    door, camera = Memory("The door stands open", importance=0.8), Memory("The camera saw the door open at night")
    claim = GroundTruth("The door was open all night", evidence=(camera.content_id, door.content_id))
    await desk.put(door, claim)
    await desk.node.wait_synced()
    print("evidence at the desk:", await describe(desk, claim.content_id))
    async for truth in robot.ground_truths():
        print("source at the robot:", truth.snapshot.source.replace(desk.origin, "DESK"))

    await robot.node.set_online(False)
    await desk.move(door.content_id, Tier.WARM)
    await robot.put(camera, replace(door, tier=Tier.COLD))
    await robot.node.set_online(True)
    await robot.node.wait_synced()
    print("after the robot is back:", await describe(desk, claim.content_id))
    for tier in Tier:
        print(f"{tier}:", [each.snapshot.text async for each in desk.memories(tier)])

    for conflict in await desk.node.conflicts(content_id=door.content_id):
        print("conflict:", *(f"{side.name}={side.value['tier']}" for side in (conflict.ours, conflict.theirs)))
    await desk.node.resolve_conflict(door.content_id, prefer="robot")
    chosen = await desk.get(door.content_id)
    assert chosen is not None
    print(f"chosen: {chosen.snapshot.tier}, versions kept: {len(await desk.versions(door.content_id))}")
    print("conflicts left at the desk:", len(await desk.node.conflicts()))


async def main(folder: str) -> None:
    """Open two devices of one mesh."""
    async with Node.open(f"{folder}/desk", name="desk") as desk:
        invite = await desk.invite()
        async with Node.open(f"{folder}/robot", name="robot", invite=invite.invite) as robot:
            await tell_story(await MemoryStore.open(desk), await MemoryStore.open(robot))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        asyncio.run(main(folder))
