"""The steps of a random run."""

import asyncio
from contextlib import suppress
from dataclasses import replace

from meshnode.errors import NotFoundError
from sim.apps import actions, plan
from sim.apps.notes import KEPT, TABLE
from sim.chance import Chance
from sim.rules.mesh import RuleMesh

STEPS = 30
DOOMED = "doomed"  # the key of a row that may be deleted
ALWAYS = {"edit": 14, "race": 6, "pause": 2, "cut": 5, "connect": 4, "sync": 1, "restart": 2}
FEATURES = {
    "bundles": {"carry_bundle": 6},
    "compaction": {"compact": 6},
    "deletes": {"delete": 2},
    "retirement": {"retire": 2},
    "undo": {"mistake": 5, "undo": 7},
    "theft": {"theft": 2},
    "stale": {},  # an editor saves against the row as it last saved it
    "transactions": {},
    "large": {},
    "relay": {},
    "adopted": {},
    "status": {},  # each "up to date" is checked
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


async def begin(mesh: RuleMesh) -> None:
    await mesh.notes.create()
    for key in _keys(mesh):
        await mesh.notes.begin(mesh.members[0], key)
    await mesh.sync()


async def random_steps(mesh: RuleMesh) -> None:
    own = {each.__name__: each for each in (edit, race, delete, retire, mistake, undo, theft, sync)}
    for number, name in mesh.plan.steps:
        chance = Chance(mesh.plan.seed, f"step {number}")
        mesh.history.step = number
        await asyncio.sleep(0.002 + chance.spread(chance.pick((0.005, 0.1))))
        await (own.get(name) or getattr(actions, name))(mesh, device := chance.pick(mesh.members), chance)
        if mesh.after_step:
            await mesh.after_step(device)


def _keys(mesh):
    return (KEPT, DOOMED) if mesh.has("deletes") else (KEPT,)


async def edit(mesh, device, chance):
    await mesh.notes.edit(device, chance, chance.pick(_keys(mesh)))


async def race(mesh, _device, chance):
    key = chance.pick(_keys(mesh))
    for device in chance.shuffled(mesh.members)[:3]:
        await mesh.notes.edit(device, chance, key)


async def delete(mesh, device, _chance):
    if DOOMED not in await mesh.notes.rows(device):
        return
    with suppress(NotFoundError):  # another delete has just arrived
        if mesh.has("adopted"):
            with device.connect() as db:
                db.execute(f"DELETE FROM {TABLE} WHERE id = ?", (DOOMED,))
        else:
            await device.node.remove(TABLE, {"id": DOOMED})
        mesh.notes.expected[DOOMED].was_deleted = mesh.notes.expected[DOOMED].ends_deleted = True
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


async def mistake(mesh, device, chance):
    """Make an edit in a transaction of its own, which any device may undo later."""
    await device.start()
    await device.flush()
    await asyncio.sleep(1.1)
    started_ms, versions = mesh.now_ms, await mesh.notes.edit(device, chance)
    await device.flush()
    listed = (await device.node.activity()).transactions
    own = [each.id for each in listed if each.name == device.name and each.time_ms >= started_ms]
    if versions and own:
        mesh.mistakes[own[0]] = versions
    await asyncio.sleep(1.1)


async def undo(mesh, _device, chance):
    """Undo one mistake on one or two devices. However often that happens, it counts once."""
    if not mesh.mistakes:
        return
    transaction = chance.pick(list(mesh.mistakes)[-3:])
    for device in chance.shuffled(mesh.members)[: chance.between(1, 2)]:
        await device.start()
        with suppress(NotFoundError):  # it has not arrived, or was compacted
            report = await device.node.revert(transaction=transaction)
            mesh.did(device, "cannot undo" if report.skipped else "undoes", f"{transaction} {report.warnings}")
            if not report.skipped and transaction not in mesh.undone:
                mesh.undone.add(transaction)
                mesh.notes.expected[KEPT].undo(*mesh.mistakes[transaction])


async def theft(mesh, _device, chance):
    """Let the last device edit among the others, and then retire it as of before those edits."""
    if len(mesh.members) < 3:
        return
    authority, stolen = mesh.members[0], mesh.members[-1]
    await mesh.sync()
    await asyncio.sleep(2)
    stolen_ms, revoked = mesh.now_ms, []
    for _ in range(chance.between(2, 6)):
        await asyncio.sleep(1.1)
        device = chance.pick([stolen, *mesh.members])
        if chance.hit(0.4):
            mesh.cut(device)
        if (versions := await mesh.notes.edit(device, chance)) and device is stolen:
            revoked.append(versions)
    if chance.hit(0.6):
        await mesh.sync()
    else:
        mesh.has_late_merges = True
    await mesh.members.pop().stop()
    await authority.start()
    await authority.node.retire(stolen.name, at_ms=stolen_ms)
    mesh.did(stolen, "is retired after a theft")
    mesh.has_late_merges |= chance.hit(0.3)
    if not mesh.has_late_merges:
        await mesh.sync()
    for versions in revoked:
        mesh.notes.expected[KEPT].undo(*versions)


async def sync(mesh, device, _chance):
    mesh.did(device, "syncs all")
    await mesh.sync()
