"""NEOTH's memory and ground-truth snapshots as ordinary tables, on two devices that are briefly disconnected.

Memories and claims have content-derived ids, so devices that record the same thing share one row. Evidence may arrive
before the memory that it refers to; it counts once the memory arrives, and may then change the verdict. If both devices
move a memory to different tiers, the later move wins until the user resolves the conflict.
"""

import asyncio
import json
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any

from blake3 import blake3

from meshnode import Node, Table

TIERS = ("working", "short", "long")  # NEOTH's hot, warm and cold tiers


def content_id(kind: str, **content: str) -> str:
    """Hash the canonical content, so that every device derives the same id."""
    return blake3(json.dumps([kind, content], sort_keys=True, separators=(",", ":")).encode()).hexdigest()


@dataclass
class Memory:
    """An observation. Its text and time determine its id; only the tier changes."""

    id: str
    text: str
    observed: datetime
    tier: str = TIERS[0]


@dataclass
class Claim:
    """A statement and its verdict on the current evidence."""

    id: str
    statement: str
    state: str = "open"
    confidence: Decimal = Decimal(0)
    unresolved: int = 0  # pieces of evidence whose memory is not here yet


@dataclass
class Evidence:
    """Links a memory to a claim. A positive weight supports the claim, and a negative one opposes it."""

    claim: str
    memory: str
    weight: Decimal


def memory(text: str, observed: datetime) -> Memory:
    """Create a memory with a content-derived id."""
    return Memory(content_id("memory", text=text, observed=observed.isoformat()), text, observed)


def describe(verdict: Claim) -> str:
    """Format a verdict."""
    return f"{verdict.state}, {verdict.confidence:+}, {verdict.unresolved} unresolved"


class Mind:
    """The three tables of one device."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.memories: Table[Memory] = node.table("memories", Memory)
        self.claims: Table[Claim] = node.table("claims", Claim)
        self.evidence: Table[Evidence] = node.table("evidence", Evidence)

    async def create(self) -> None:
        """Create the tables from their dataclasses."""
        await self.memories.create(key="id")
        await self.claims.create(key="id")
        await self.evidence.create(key=["claim", "memory"])

    async def observe(self, seen: Memory, claim: Claim, weight: str) -> None:
        """Record a memory and its evidence atomically."""
        async with self.node.transaction() as rows:
            rows.upsert(self.memories, seen)
            rows.upsert(self.evidence, Evidence(claim.id, seen.id, Decimal(weight)))

    async def move(self, seen: Memory, *tiers: str) -> None:
        """Move a memory through tiers. Patching one column preserves concurrent writes to the others."""
        for tier in tiers:
            await self.memories.patch(seen.id, tier=tier)

    async def judge(self, claim: Claim) -> Claim:
        """Weigh the available evidence. Devices with the same rows reach the same verdict."""
        pieces = [piece async for piece in self.evidence.rows({"claim": claim.id})]
        resolved = [piece for piece in pieces if await self.memories.get(piece.memory)]
        confidence = sum((piece.weight for piece in resolved), Decimal(0))
        state = "confirmed" if confidence > 0 else "refuted" if confidence < 0 else "open"
        verdict = Claim(claim.id, claim.statement, state, confidence, len(pieces) - len(resolved))
        await self.claims.upsert(verdict)  # writes only the columns that changed
        return verdict

    async def judge_as_it_comes(self, claim: Claim) -> Claim:
        """Judge the claim again whenever a remote memory arrives, until all evidence is resolved."""
        async for change in self.memories.changes(since=0):
            if not change.local:
                verdict = await self.judge(claim)
                if not verdict.unresolved:
                    return verdict
        raise RuntimeError("the node was closed")

    async def known(self, claim: Claim) -> str:
        """Wait until the stored verdict has no unresolved evidence, and return it."""
        [found] = await self.node.until("SELECT * FROM claims WHERE id = ? AND unresolved = 0", [claim.id], row=Claim)
        return describe(found)

    async def everything(self) -> list[list[Any]]:
        """Return all rows, for comparison."""
        return [[row async for row in table.rows()] for table in (self.memories, self.claims, self.evidence)]


@asynccontextmanager
async def two_minds(folder: str) -> AsyncIterator[tuple[Mind, Mind]]:
    """Open two devices of one mesh and create their tables."""
    async with Node.open(f"{folder}/desk", name="desk") as node:
        invite = await node.invite()
        async with Node.open(f"{folder}/robot", name="robot", invite=invite.invite) as other:
            desk, robot = Mind(node), Mind(other)
            await desk.create()
            await robot.create()
            yield desk, robot


async def main(folder: str) -> None:
    """Show both devices before, during and after the robot's time offline."""
    evening, morning = datetime(2026, 6, 1, 22, tzinfo=UTC), datetime(2026, 6, 2, 7, tzinfo=UTC)
    door = memory("The door stands open", morning)
    camera = memory("The camera shows the door shut", evening)
    rain = memory("It began to rain", morning)
    statement = "The door was open all night"
    claim = Claim(content_id("claim", statement=statement), statement)
    async with two_minds(folder) as (desk, robot):
        await desk.observe(door, claim, "0.6")
        print("desk:", describe(await desk.judge(claim)))
        await desk.node.wait_synced("robot")

        await robot.node.set_online(False)
        await desk.memories.upsert(rain)
        await desk.move(door, "short")
        await desk.evidence.upsert(Evidence(claim.id, camera.id, Decimal("-0.9")))  # the memory is not here yet
        print("desk alone:", describe(await desk.judge(claim)))
        await robot.memories.upsert(rain)  # same content, same row, no conflict
        await robot.observe(camera, claim, "-0.9")
        await robot.move(door, "short", "long")
        print("robot alone:", describe(await robot.judge(claim)))

        await robot.node.set_online(True)
        print("desk, after the memory arrives:", describe(await desk.judge_as_it_comes(claim)))
        await desk.node.wait_synced("robot")
        print("robot:", await robot.known(claim))
        print("equal:", await desk.everything() == await robot.everything())

        for conflict in await desk.node.conflicts():
            print(f"{conflict.column}: {conflict.ours.value} or {conflict.theirs.value}? Currently {conflict.value}.")
            await desk.node.resolve_conflict(conflict.id, prefer="desk")
        await desk.node.wait_synced("robot")
        for name, mind in (("desk", desk), ("robot", robot)):
            decided = [each.tier async for each in mind.memories.rows({"id": door.id})]
            print(f"{name}: resolved to {decided[0]}, conflicts left: {len(await mind.node.conflicts())}")
        print("equal:", await desk.everything() == await robot.everything())


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        asyncio.run(main(folder))
