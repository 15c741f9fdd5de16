"""The steps of a random run. Lines and tags are unique, and increments are small so that equal values meet."""

from __future__ import annotations

import asyncio
import json
from contextlib import suppress
from dataclasses import replace

from meshnode.errors import NotFoundError
from sim.apps import actions, plan
from sim.apps.sandbox import PAYLOAD_BYTES
from sim.chance import Chance
from sim.rules.mesh import TABLE, RuleMesh

STEPS = 30
KEPT, DOOMED = "kept", "doomed"  # only the second row is ever deleted
ALWAYS = {"edit": 14, "race": 6, "pause": 2, "cut": 5, "connect": 4, "sync": 1, "restart": 2}
FEATURES = {
    "bundles": {"carry_bundle": 6},
    "compaction": {"compact": 6},
    "deletes": {"delete": 2},
    "retirement": {"retire": 2},
    "stale": {},  # an editor saves against the row as it last saved it
    "transactions": {},
    "large": {},
    "relay": {},
    "adopted": {},
}


def plan_of(seed, features=None, steps=None) -> plan.Plan:
    """Derive the plan for a seed. `features` replaces its choice, and `steps` keeps only those steps."""
    chance = Chance(seed, "rules")
    if features is None:
        features = chance.branch("features").some(list(FEATURES), 0.4)
    weights = [*ALWAYS.items(), *(each for name in features for each in FEATURES[name].items())]
    names = [name for name, weight in weights for _ in range(weight)]
    every = [(number, chance.pick(names)) for number in range(STEPS)]
    return replace(
        plan.plan_of(seed, ()),
        features=tuple(features),
        steps=tuple(each for each in every if steps is None or each[0] in steps),
        devices=chance.branch("devices").pick((2, 3, 3, 3, 4, 5)),
    )


def items(column: str, value: str | None) -> list[str]:
    """Return the lines of a body, or the tags."""
    return json.loads(value or "[]") if column == "tags" else (value or "").splitlines()


async def begin(mesh: RuleMesh) -> None:
    await mesh.create()
    lines = [*(f"first{number}" for number in range(6)), "x" * (PAYLOAD_BYTES if mesh.has("large") else 1)]
    for key in _keys(mesh):
        await mesh.insert(mesh.members[0], key, views=0, body="\n".join(lines), tags="[]", modified=0, title="")
        mesh.expected[key].added["body"].update(lines)
    await mesh.sync()


async def random_steps(mesh: RuleMesh) -> None:
    own = {each.__name__: each for each in (edit, race, delete, retire, sync)}
    for number, name in mesh.plan.steps:
        chance = Chance(mesh.plan.seed, f"step {number}")
        mesh.history.step = number
        await asyncio.sleep(0.002 + chance.spread(chance.pick((0.005, 0.1))))
        await (own.get(name) or getattr(actions, name))(mesh, chance.pick(mesh.members), chance)


def _keys(mesh):
    return (KEPT, DOOMED) if mesh.has("deletes") else (KEPT,)


async def edit(mesh, device, chance, key=None):
    key = key or chance.pick(_keys(mesh))
    row, expected = (await mesh.notes(device)).get(key), mesh.expected[key]
    if row is None or None in row.values() or (expected.was_deleted and chance.hit(0.8)):
        return
    if mesh.has("stale") and not mesh.has("adopted") and chance.hit(0.5):
        row = mesh.editors.get((device, key), row)
    versions = [row]
    for _ in range(chance.between(1, 3) if mesh.has("transactions") else 1):
        versions.append(_edited(mesh, expected, versions[-1], chance))
    with suppress(*[NotFoundError] if expected.was_deleted else []):
        await mesh.save(device, key, *versions)
        mesh.editors[device, key], expected.ends_deleted = versions[-1], False
        mesh.did(device, "edits", f"{key}: {' -> '.join(map(summary, versions))}")


def summary(row) -> str:
    return str(list(row.values())).replace("x" * PAYLOAD_BYTES, "x").replace("\\n", " ")


def _edited(mesh, expected, row, chance):
    """Return a row after one edit, and record the edit."""
    number = next(mesh.numbers)
    row = {**row, "modified": number}
    if chance.hit(0.7):
        step = chance.pick((1, 1, 2, 5, -1))
        row["views"] += step
        expected.views += step
    if chance.hit(0.1):
        row["title"] = f"title{number}"
    for column in chance.some(("body", "tags"), 0.5):
        found = items(column, row[column])
        if len(found) > 1 and chance.hit(0.25):
            expected.removed.add(found.pop(chance.between(0, len(found) - 2)))
        else:
            found.insert(chance.between(0, len(found)), f"{column}{number}")
            expected.added[column].add(f"{column}{number}")
        row[column] = json.dumps(found) if column == "tags" else "\n".join(found)
    return row


async def race(mesh, _device, chance):
    key = chance.pick(_keys(mesh))
    for device in chance.shuffled(mesh.members)[:3]:
        await edit(mesh, device, chance, key)


async def delete(mesh, device, _chance):
    if DOOMED not in await mesh.notes(device):
        return
    with suppress(NotFoundError):  # another delete has just arrived
        if mesh.has("adopted"):
            with device.connect() as db:
                db.execute(f"DELETE FROM {TABLE} WHERE id = ?", (DOOMED,))
        else:
            await device.node.remove(TABLE, {"id": DOOMED})
        mesh.expected[DOOMED].was_deleted = mesh.expected[DOOMED].ends_deleted = True
        mesh.did(device, "deletes")


async def retire(mesh, _device, chance):
    """Retire the last device, whose edits only one other may have."""
    if len(mesh.members) > 2:
        authority, last = mesh.members[0], mesh.members.pop()
        await last.start()
        await last.flush()
        await actions.send_bundle(mesh, last, chance.pick(mesh.members))
        site = (await last.node.status()).site
        await last.stop()
        await authority.start()
        await authority.node.retire(site)
        mesh.did(last, "is retired")


async def sync(mesh, device, _chance):
    mesh.did(device, "syncs all")
    await mesh.sync()
