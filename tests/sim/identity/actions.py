"""What users and accidents do to a device. `plan` names these functions, and those of `sim.apps.disruptions`."""

import asyncio
import sqlite3
from contextlib import suppress

from meshnode.errors import BusyError, NotFoundError, UsageError
from sim.apps.cluster import describe
from sim.apps.device import Device
from sim.apps.disruptions import is_current
from sim.chance import Chance
from sim.identity import checks
from sim.identity.cells import File
from sim.identity.log import Intent
from sim.identity.mesh import Mesh
from sim.identity.schema import NUMBERED
from sim.identity.workload import Transaction

# --- The application


async def write(mesh: Mesh, device: Device, chance: Chance) -> None:
    def work(db: sqlite3.Connection) -> tuple[list[str], Intent]:
        transaction = Transaction(db, chance, mesh.memory, mesh.has, device.name, mesh.step)
        transaction.run_random()
        return transaction.statements, transaction.intent

    await mesh.write(device, work)


async def race(mesh: Mesh, _device: Device, chance: Chance) -> None:
    """Write on two devices at once. They make the same choices, so they write the same cells if their files agree."""
    for device in chance.shuffled(mesh.members)[:2]:
        await write(mesh, device, chance.branch("race"))


async def migrate(mesh: Mesh, device: Device, _chance: Chance) -> None:
    if mesh.version(device) < len(mesh.schema.migrations):
        await _upgrade(mesh, device, mesh.version(device) + 1)


async def _upgrade(mesh: Mesh, device: Device, version: int) -> None:
    if device.program and device.program.release < version:
        await device.stop()
        device.program.release = version
        await device.start()
    while mesh.version(device) < version:
        await device.until_unlocked()
        with device.connect() as db:
            mesh.run_migration(device, db)


# --- Pairing and syncing


async def pair(mesh: Mesh, _device: Device, chance: Chance) -> None:
    """Add the next device, if there is one. With `used_files`, its user has worked before and after installing."""
    if len(mesh.members) == len(mesh.devices):
        return
    device = mesh.devices[len(mesh.members)]
    if not mesh.has("used_files"):
        await mesh.join(device)
        mesh.did(device, "joins")
        return
    if is_quiet := chance.hit(0.6):
        await sync(mesh, mesh.members[0])
    mesh.create_file(device)
    for _ in range(chance.pick((0, 4, 8))):
        await write(mesh, device, chance)
    async with mesh.pairing_later(device):
        for _ in range(chance.pick((0, 2, 4))):
            await write(mesh, device, chance)
        before = mesh.file(device)
    mesh.did(device, "pairs a used file")
    if is_quiet:  # otherwise another device's new id may rightly move a single row
        await check_order(mesh, device, before)


async def check_order(mesh: Mesh, device: Device, before_pairing: File) -> None:
    await sync(mesh, device)
    mesh.judge(device, checks.order_is_kept, before_pairing, mesh.file(device), mesh.memory.tags.values(), NUMBERED)


async def sync(mesh: Mesh, device: Device, _chance: Chance | None = None) -> None:
    """Remove every reason for the files to differ, and check them."""
    await mesh.connect(mesh.members)
    for each in mesh.members:
        if each.is_released:
            await _adopt_again(mesh, each)
        await _upgrade(mesh, each, mesh.latest_version())
    mesh.did(device, "syncs all")
    await mesh.check()


async def crash(mesh: Mesh, device: Device, chance: Chance) -> None:
    """Kill a node while it captures, sends, receives or checks out a write."""
    await device.start()
    await write(mesh, chance.pick(mesh.members), chance)
    await asyncio.sleep(chance.spread(15 * mesh.plan.job_s + mesh.plan.latency_s))
    await device.crash()
    mesh.did(device, "crashes")
    if chance.hit(0.7):
        await device.start()


async def compact(mesh: Mesh, device: Device, _chance: Chance) -> None:
    await device.start()
    await device.node.compact()
    mesh.did(device, "compacts")


# --- Decisions


async def choose(mesh: Mesh, device: Device, chance: Chance) -> None:
    """Choose a side of one conflict. The node may refuse, as long as the values stay listed."""
    if not await _may_decide(mesh, device) or not await mesh.conflicts(device):
        return
    async with device.isolated():
        for conflict in chance.shuffled(await mesh.conflicts(device))[:1]:
            side = chance.pick((conflict.ours, conflict.theirs))
            if conflict.ours.site == conflict.theirs.site:  # naming the device then chooses the side that has lost
                side = {"ours": conflict.theirs, "theirs": conflict.ours}.get(conflict.shown)
            try:
                if side is not None:
                    await mesh.choose(device, conflict, side)
            except (UsageError, BusyError) as error:
                mesh.did(device, "cannot choose", f"{side.name} in the {describe(conflict)}: {error}")


async def undo(mesh: Mesh, device: Device, chance: Chance) -> None:
    """Undo one of the latest transactions."""
    if not await _may_decide(mesh, device):
        return
    async with device.isolated():
        for each in chance.shuffled((await device.node.activity(limit=3)).transactions)[:1]:
            with suppress(NotFoundError):
                # The preview warns of an undo that hides rows, and a plain file has nothing to compare that with.
                if not (mesh.has("turns") and (await device.node.preview_revert(transaction=each.id)).warnings):
                    await mesh.undo(device, each)


async def _may_decide(mesh: Mesh, device: Device) -> bool:
    """Return whether a decision would show in the file at once."""
    return set(map(mesh.version, mesh.members)) == {mesh.latest_version()} and await is_current(device)


# --- Accidents


async def back_up(mesh: Mesh, device: Device, _chance: Chance) -> None:
    if not device.is_released:
        await device.start()
        await device.node.backup(device.backup, force=True)
        mesh.did(device, "backs up")


async def restore(mesh: Mesh, _device: Device, chance: Chance) -> None:
    """Lose a home, and sometimes the application's file too, and restore the last backup."""
    for device in chance.shuffled([each for each in _dispensable(mesh) if each.backup.exists()])[:1]:
        with_file = chance.hit(0.5)
        await device.stop()
        _record_lost_disk(mesh, device, keeps_file=not with_file)
        await device.restore(with_file=with_file)
        mesh.did(device, "restores home and file" if with_file else "restores its home")
        await device.start()


async def rebuild(mesh: Mesh, _device: Device, chance: Chance) -> None:
    """Lose a node's database, and rebuild it from the manifest and the peers."""
    for device in chance.shuffled(_dispensable(mesh))[:1]:
        await device.rebuild()
        _record_lost_disk(mesh, device, keeps_file=True)
        mesh.did(device, "rebuilds")
        await device.start()


def _dispensable(mesh: Mesh) -> list[Device]:
    """Return the devices that may lose a disk.

    The first one never does, so some store has all that was synced. Nor does one with a conflict that only it lists,
    which its user must decide first (docs/reference/conflicts.md).
    """
    return [each for each in mesh.members[1:] if not each.is_released and each not in mesh.sole_listers]


def _record_lost_disk(mesh: Mesh, device: Device, *, keeps_file: bool) -> None:
    surviving = [mesh.file(each) for each in mesh.members if keeps_file or each is not device]
    mesh.log.record_lost_disk(device.name, surviving)
    mesh.may_lack_proof.add(device)
    mesh.close_windows(device)


async def put_file_back(mesh: Mesh, device: Device, chance: Chance) -> None:
    """Replace the file with the application's backup, after the node has read it."""
    device = chance.pick([each for each in mesh.members if each.file_copy] or [device])
    if device.file_copy and await is_current(device):
        mesh.log.has_had_accident = True
        before = mesh.file(device)
        await device.put_file_back()
        # A node that was stopped between a row's insert and its delete knows of neither.
        known = set(before.copies).union(*(mesh.ever_shown[each] for each in mesh.devices if each is not device))
        mesh.log.record_possible_writes(device.name, (x for x in mesh.file(device).cells if x.tag not in known))
        mesh.close_windows(device)
        mesh.did(device, "puts its file back")


async def release(mesh: Mesh, device: Device, _chance: Chance) -> None:
    """Release the file, or adopt the released one again."""
    device = next((each for each in mesh.members if each.is_released), device)
    await device.start()
    if device.is_released:
        await _adopt_again(mesh, device)
    elif await is_current(device):
        with suppress(UsageError):  # it refuses while a conflict hides a row
            await device.node.release_file()
            device.is_released = True
            mesh.may_lack_proof.add(device)
            mesh.did(device, "releases")


async def _adopt_again(mesh: Mesh, device: Device) -> None:
    mesh.log.has_had_accident = True
    await device.adopt()
    mesh.did(device, "adopts again")


async def evict(mesh: Mesh, device: Device, chance: Chance) -> None:
    """Evict the events that every device had at the last sync, and that are no longer current."""
    table = chance.pick(mesh.schema.tables)
    await device.start()
    if mesh.synced_ms:
        with suppress(NotFoundError):  # a restored node may not know the table yet
            await device.node.evict(table, before_ms=mesh.synced_ms)
            mesh.did(device, "evicts", table)
