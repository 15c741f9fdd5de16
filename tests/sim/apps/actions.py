"""What users and accidents do to a device, through the public API. `plan` names these functions."""

import asyncio
from contextlib import suppress
from operator import length_hint
from unittest.mock import patch

from meshnode.app_files.adoption.adopting import lifecycle
from meshnode.errors import BusyError, MembershipError, NoRoomError, NotFoundError, UsageError
from meshnode.home.directory import Home
from meshnode.limits import MIB
from sim.apps import commands, typed
from sim.apps.application import Transaction
from sim.apps.checkers import QUICK, attachment_names
from sim.apps.cluster import GLANCE_S, Finding, describe
from sim.apps.device import Device
from sim.apps.disruptions import (  # noqa: F401 (plans and scenarios name these actions too)
    carry_bundle,
    connect,
    copy_file,
    cut,
    is_current,
    pause,
    repair,
    restart,
    send_bundle,
    set_clock,
    shift_clock,
)
from sim.apps.history import Value
from sim.apps.mesh import Mesh
from sim.apps.oracle import check
from sim.apps.sandbox import PAYLOAD_BYTES
from sim.chance import Chance

DAY_S = 86_400

# --- The application


async def write(mesh: Mesh, device: Device, chance: Chance) -> None:
    device = _writer(mesh, device)
    if mesh.has("typed"):
        await typed.write(mesh, device, chance)
        return
    attachments = []
    if mesh.has("blobs") and device.is_running and chance.hit(0.25):
        name = f"v{mesh.history.next_number()}"
        with suppress(NoRoomError):
            attachments.append(mesh.history.issue(str(await device.node.add_attachment(name.encode(), name=name))))
            mesh.did(device, "attaches", name)
    await mesh.write(
        device,
        lambda db: Transaction(
            db,
            mesh.schema,
            mesh.history,
            chance,
            name=device.name,
            large=mesh.has("blobs"),
            attachments=attachments,
            awaits_merge=device in mesh.awaiting_merge,
        ).statements(),
    )


def _writer(mesh: Mesh, device: Device) -> Device:
    return mesh.members[0] if device.is_reader else device


async def race(mesh: Mesh, _device: Device, chance: Chance) -> None:
    """Write on two devices at once. They make the same choices, so they write the same cells if their files agree."""
    for device in chance.shuffled(mesh.writers)[:2]:
        await write(mesh, device, chance.branch("race"))


async def put(mesh: Mesh, device: Device, chance: Chance) -> None:
    """Write one cell through the API."""
    device, table, column = _writer(mesh, device), chance.pick(mesh.schema.tables), chance.pick(("b", "b", "w"))
    if not await is_current(device):
        return
    value = chance.pick((1, 2, 3)) if column == "w" else mesh.history.issue(f"v{mesh.history.next_number()}")
    value = None if chance.hit(0.2) or (column == "w" and mesh.plain_file) else value  # a plain file refuses a clash
    for key in chance.shuffled([row["id"] for row in mesh.rows(device)[table][:4]])[:1]:
        if await commands.put(mesh, device, table, key, column, value):
            mesh.did(device, "puts", f"{value!r} in {table}[{key!r}].{column}")
            if mesh.plain_file:
                mesh.plain_file.repeat([(f"UPDATE {table} SET {column} = ? WHERE id = ?", (value, key), None)])


async def edit_note(mesh: Mesh, device: Device, chance: Chance) -> None:
    if await is_current(device := _writer(mesh, device)):
        await mesh.notes.edit(device, chance)


async def write_tasks(mesh: Mesh, device: Device, chance: Chance) -> None:
    await mesh.tasks.write_random(_writer(mesh, device), chance)


async def write_page(mesh: Mesh, device: Device, chance: Chance) -> None:
    await mesh.pages.write_random(_writer(mesh, device), chance)


async def migrate(mesh: Mesh, device: Device, _chance: Chance) -> None:
    """Run the application's next migration. Devices that take turns all upgrade before they write again."""
    for each in mesh.members if mesh.plain_file else [device]:
        await mesh.migrate(each)
    if mesh.plain_file:
        mesh.plain_file.migrate()


async def fail_to_migrate(mesh: Mesh, device: Device, chance: Chance) -> None:
    """Upgrade by one or more releases in a block that raises or is killed. Work on, and then complete the upgrade."""
    program, last = device.program, len(mesh.schema.migrations)
    if program is None or program.release == last:
        return
    await device.start()
    version, is_killed = program.release, chance.hit(0.5)
    program.release = chance.between(version + 1, last)
    await program.fail_to_migrate(chance.between(version, program.release), is_killed=is_killed)
    mesh.did(device, "is killed in a migration" if is_killed else "raises in a migration")
    await device.start()
    for each in chance.some([device, *mesh.members], 0.5):
        await write(mesh, each, chance)
    await asyncio.sleep(GLANCE_S)
    has_changed = mesh.version(device) != version or program.is_half_migrated()
    if has_changed and not any(file.problem for file in await device.node.adopted_files()):
        mesh.report(Finding(f"{device.name} reports no problem with its file", checker="failed_migrations_pause"))
    await program.migrate()


async def change_starter_row(mesh: Mesh, device: Device, chance: Chance) -> None:
    await mesh.starter_rows.change_random(_writer(mesh, device), chance)


async def put_file_back(mesh: Mesh, device: Device, chance: Chance) -> None:
    """Replace the file with the application's backup, after the node has read it."""
    device = chance.pick([each for each in mesh.members if each.file_copy] or [device])
    if device.file_copy and await is_current(device):
        await device.put_file_back()
        for each in mesh.history.writes_of(mesh.shown(device)):
            each.may_return = True
        mesh.had_accident = True
        mesh.did(device, "puts its file back")


# --- Time, connections and processes


async def days_pass(mesh: Mesh, device: Device, _chance: Chance) -> None:
    """Suspend every device for longer than `history_days`, and than unused blobs are kept."""
    mesh.sandbox.loop.now_s += 1.5 * DAY_S
    mesh.resumed_s.append(mesh.sandbox.loop.now_s)
    mesh.did(device, "sleeps for days")
    await asyncio.sleep(3)


async def interrupt(mesh: Mesh, device: Device, chance: Chance) -> None:
    """Cut a device off while it sends a transaction."""
    await write_tasks(mesh, device, chance)
    await asyncio.sleep(chance.spread(10 * mesh.plan.job_s + 2 * mesh.plan.latency_s))
    await cut(mesh, device, chance)


async def sync(mesh: Mesh, device: Device, _chance: Chance) -> None:
    """Connect all devices and wait. That must succeed, unless the users have given it a reason not to."""
    await mesh.connect(mesh.members)
    mesh.did(device, "syncs all")
    is_migrated = all(mesh.version(each) == mesh.newest_version for each in mesh.members)
    if is_migrated and not any(each.is_released or each.is_full for each in mesh.members):
        await _attach_again(mesh)
        await check(mesh, QUICK)
        mesh.history.record_sync()
        mesh.synced_ms, mesh.synced_step = mesh.now_ms, mesh.history.step
        for each in mesh.members:
            each.has_synced_events = True
    else:
        await mesh.wait(GLANCE_S)


async def end_turn(mesh: Mesh, action: str) -> None:
    """Let every change reach every file. That usually needs no `wait`, which would take most of a run's time."""
    await mesh.connect(mesh.members)
    await asyncio.sleep(0.5)
    if action in ("put", "change_starter_row") or mesh.difference():  # these may leave the compared rows equal
        await check(mesh, QUICK)


async def crash(mesh: Mesh, device: Device, chance: Chance) -> None:
    """Kill a node while it captures, sends, receives or checks out a write."""
    await device.start()
    await write(mesh, chance.pick(mesh.members), chance)
    await asyncio.sleep(chance.spread(15 * mesh.plan.job_s + mesh.plan.latency_s))
    await device.crash()
    mesh.did(device, "crashes")
    if chance.hit(0.7):
        await device.start()


async def join(mesh: Mesh, _device: Device, chance: Chance) -> None:
    """Add the next device. Its release is usually the newest in use, but may be older or newer."""
    for device in mesh.devices[len(mesh.members) :][:1]:
        release = mesh.newest_version
        if mesh.has("migrations") and not mesh.plain_file and chance.hit(0.4):
            release = chance.between(0, len(mesh.schema.migrations))
        await install(mesh, device, chance, release)
        while mesh.plain_file and mesh.version(device) < mesh.newest_version:
            await mesh.migrate(device)
        mesh.did(device, "joins")


async def install(mesh: Mesh, device: Device, chance: Chance, release: int = 0) -> None:
    """Install and pair. With `late_pairing`, the user may work in between."""
    if not (mesh.has("late_pairing") and mesh.members):
        await mesh.join(device, release)
        return
    async with mesh.pairing_later(device, release):
        for _ in range(0 if device.is_reader or mesh.plain_file else chance.pick((0, 2, 4))):
            await write(mesh, device, chance)
            if mesh.has("starter_rows"):
                await change_starter_row(mesh, device, chance)
            if mesh.has("pages"):
                await write_page(mesh, device, chance)
        await pause(mesh, device, chance)
    mesh.did(device, "pairs late")


async def retire(mesh: Mesh, _device: Device, _chance: Chance) -> None:
    """Lose the last device, with whatever it has not sent, and revoke it."""
    if len(mesh.members) == len(mesh.devices) > 2:
        authority, lost = mesh.members[0], mesh.members[-1]
        await lost.start()
        site = (await lost.node.status()).site
        await lost.stop()
        await authority.start()
        try:
            await authority.node.retire(site)
        except BusyError, NotFoundError:  # a restored authority must catch up first
            return
        except MembershipError as error:
            # The provider truncates files, and a restored authority looks for one that it has since replaced.
            if "may be in the sync folder" not in str(error):
                raise
            return
        mesh.devices.pop(), mesh.members.pop()
        _lost_disk(mesh, lost, "is retired", -1, set())


async def carry_folder(mesh: Mesh, device: Device, chance: Chance) -> None:
    other = chance.pick([each for each in mesh.members if each is not device])
    mesh.cut(device)
    await device.start()
    await device.stop()  # which writes its files
    mesh.shared_folder.carry(device.sync_folder, other.sync_folder, chance)
    await other.start()
    await asyncio.sleep(GLANCE_S)
    mesh.did(device, "shares its folder", f"with {other.name}")


# --- Retention


async def fill_quota(mesh: Mesh, device: Device, _chance: Chance) -> None:
    """Leave no room for downloads, or make room again."""
    await device.start()
    if not device.is_full:
        await device.node.set_config({"blob_quota_mib": 0})
        await device.node.add_attachment(bytes(MIB), name="filler")
    device.is_full = not device.is_full
    await device.node.set_config({"blob_quota_mib": int(device.is_full)})
    mesh.did(device, "fills its quota" if device.is_full else "lifts its quota")


async def compact(mesh: Mesh, device: Device, _chance: Chance) -> None:
    await device.start()
    await device.node.compact()
    mesh.compacted_s = mesh.sandbox.loop.now_s
    mesh.did(device, "compacts")


async def evict(mesh: Mesh, device: Device, chance: Chance) -> None:
    """Evict what every device had at the last `wait`."""
    table = chance.pick(mesh.schema.synced)
    await device.start()
    if mesh.synced_ms < mesh.horizon_ms:
        return  # a horizon cannot be lowered
    if mesh.sandbox.clock_errors_ms.get(device.home, 0) < 0:
        return  # nor can it be in the device's future
    mesh.horizon_ms = mesh.synced_ms
    with suppress(NotFoundError):  # a restored node may not know the table yet
        await device.node.evict(table, before_ms=mesh.synced_ms)
        mesh.did(device, "evicts", table)


# --- Backups, repair and release


async def back_up(mesh: Mesh, device: Device, _chance: Chance) -> None:
    if not device.is_released:
        await device.start()
        await device.node.backup(device.backup, force=True)
        device.backup_step = mesh.history.step
        mesh.did(device, "backs up")


async def restore(mesh: Mesh, device: Device, chance: Chance) -> None:
    """Lose the home, and sometimes the application's file too, and restore the last backup."""
    device = chance.pick([each for each in mesh.members if each.backup.exists()] or [device])
    if device.is_released or not device.backup.exists():
        return
    loses_file = chance.hit(0.5)
    await device.restore(with_file=loses_file)
    device.is_full = Home(device.home).config.blob_quota_mib > 0
    action = "restores home and file" if loses_file else "restores its home"
    # The backup's file has none of the later writes, even if it has an earlier row under the same key.
    _lost_disk(mesh, device, action, device.backup_step, set() if loses_file else mesh.shown(device))
    await device.start()


async def rebuild(mesh: Mesh, device: Device, _chance: Chance) -> None:
    """Lose the node's database, and rebuild it from the manifest and the peers."""
    await device.rebuild()
    _lost_disk(mesh, device, "rebuilds", -1, mesh.shown(device))
    await device.start()


def _lost_disk(mesh: Mesh, device: Device, action: str, backup_step: int, shown: set[Value]) -> None:
    """Record what the device did since both its backup and the last `wait`, unless its file still shows that."""
    device.has_synced_events &= backup_step > mesh.synced_step
    safe_step, writes = max(backup_step, mesh.synced_step), mesh.history.writes.values()
    if not any(each.has_synced_events for each in mesh.members):
        # Only the files are certain to have anything from before the last `wait`.
        in_files = {value for each in mesh.members for value in mesh.shown(each)}
        for each in (each for each in writes if each.step <= mesh.synced_step):
            each.may_be_gone |= each.value not in in_files
            each.may_return = True
            mesh.lost_attachments.update(attachment_names(each))
    for each in writes:
        each.may_return |= any(name == device.name and step > safe_step for name, step in each.replaced_by)
        if each.device == device.name and each.step > safe_step:
            each.may_be_gone |= each.value not in shown
            mesh.lost_attachments.update(attachment_names(each))
            if each.value not in shown and length_hint(content := each.value.content) > PAYLOAD_BYTES:
                mesh.lost_values.append(content.encode() if isinstance(content, str) else content)
    mesh.had_accident = True
    mesh.did(device, action)


async def _attach_again(mesh: Mesh) -> None:
    """Add the attachments again whose only copy may have been on a lost disk. `wait` rightly fails without them."""
    while mesh.lost_attachments:
        name = min(mesh.lost_attachments)
        mesh.lost_attachments.remove(name)
        await mesh.members[0].node.add_attachment(name.encode(), name=name)


async def release(mesh: Mesh, device: Device, _chance: Chance) -> None:
    """Release the file, or adopt the released one again."""
    device = next((each for each in mesh.members if each.is_released), device)
    await device.start()
    if device.is_released:
        await _adopt_again(mesh, device)
    elif await is_current(device):
        with patch.object(lifecycle, "check_nothing_hidden"):  # as if the user had dismissed the conflicts
            await device.node.release_file()
        device.is_released = mesh.had_accident = True
        mesh.did(device, "releases")


async def _adopt_again(mesh: Mesh, device: Device) -> None:
    await device.adopt()
    mesh.did(device, "adopts again")


# --- Decisions


async def resolve(mesh: Mesh, device: Device, chance: Chance) -> None:
    with_conflicts = [each for each in mesh.writers if each.is_running and await each.node.conflicts(limit=1)]
    if not (with_conflicts and await is_current(device := chance.pick(with_conflicts))):
        return
    for conflict in chance.shuffled(await mesh.conflicts(device))[:1]:
        name = chance.pick((conflict.ours, conflict.theirs)).name
        try:
            await commands.choose(mesh, device, conflict, name)
        except (UsageError, BusyError) as error:  # `conflicts_resolve` tries again once everything has arrived
            mesh.did(device, "cannot resolve", f"{describe(conflict)}: {error}")
        else:
            mesh.did(device, "resolves", f"for {name} the {describe(conflict)}")


async def revert(mesh: Mesh, device: Device, chance: Chance) -> None:
    """Revert a row to the time of an earlier step."""
    if mesh.history.keys and await is_current(device := _writer(mesh, device)):
        (table, key), to_ms = chance.pick(mesh.history.keys), chance.pick(mesh.step_times_ms)
        if await commands.revert(mesh, device, table=table, key={"id": key}, to_ms=to_ms):
            mesh.did(device, "reverts", f"{table}[{key!r}] to step {mesh.step_times_ms.index(to_ms)}")


async def undo(mesh: Mesh, device: Device, chance: Chance) -> None:
    """Undo one of the latest transactions, whichever device made it."""
    if await is_current(device := _writer(mesh, device)):
        latest = (await device.node.activity(limit=5)).transactions
        for each in chance.shuffled([each for each in latest if {*each.tables} <= {*mesh.schema.synced}])[:1]:
            if await commands.revert(mesh, device, transaction=each.id):
                mesh.did(device, "undoes", f"{each.name}'s {[(row.action, row.table, row.key) for row in each.rows]}")


async def heal(mesh: Mesh) -> None:
    """Remove every reason for the files to differ."""
    mesh.note("healing")
    for device in mesh.devices[len(mesh.members) :]:
        await install(mesh, device, Chance(mesh.plan.seed, "heal"), mesh.newest_version)
    await mesh.connect(mesh.members)
    for device in mesh.members:
        await device.node.set_config({"blob_quota_mib": 0})
        if device.is_released:
            await _adopt_again(mesh, device)
        while mesh.has("migrations") and await mesh.migrate(device):
            pass
    while mesh.plain_file and mesh.has("migrations") and mesh.plain_file.migrate():
        pass
    await _attach_again(mesh)
