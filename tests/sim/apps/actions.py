"""What users and accidents do to a device, through the public API. `plan` names these functions."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from operator import attrgetter, length_hint

import meshnode
from meshnode import Attachment
from meshnode.api.views.conflicts import ConflictView
from meshnode.errors import BusyError, NoRoomError, NotFoundError, UsageError
from meshnode.features.integrity.repair_service import repair_home
from meshnode.home.directory import Home
from meshnode.limits import MIB
from meshnode.node.local import open_local
from sim.apps.application import Transaction
from sim.apps.checkers import QUICK
from sim.apps.device import Device
from sim.apps.mesh import GLANCE_S, Mesh, describe
from sim.apps.oracle import check
from sim.apps.sandbox import PAYLOAD_BYTES
from sim.apps.schema import version_of
from sim.chance import Chance

DAY_S = 86_400

# --- The application


async def write(mesh: Mesh, device: Device, chance: Chance) -> None:
    attachments = []
    if mesh.has("blobs") and device.is_running and chance.hit(0.25):
        name = f"v{mesh.history.next_number()}"
        with suppress(NoRoomError):
            attachments.append(mesh.history.issue(str(await device.node.add_attachment(name.encode(), name=name))))
            mesh.did(device, "attaches", name)
    await mesh.write(
        device,
        lambda db: Transaction(
            db, mesh.schema, mesh.history, chance, large=mesh.has("blobs"), attachments=attachments
        ).statements(),
    )


async def race(mesh: Mesh, _device: Device, chance: Chance) -> None:
    """Write on two devices at once. They make the same choices, so they write the same cells if their files agree."""
    for device in chance.shuffled(mesh.members)[:2]:
        await write(mesh, device, chance.branch("race"))


async def migrate(mesh: Mesh, device: Device, _chance: Chance) -> None:
    await mesh.migrate(device)


async def copy_file(mesh: Mesh, device: Device, _chance: Chance) -> None:
    await device.until_closed()
    device.file_copy = device.file.read_bytes()
    mesh.did(device, "copies its file")


async def put_file_back(mesh: Mesh, device: Device, chance: Chance) -> None:
    """Replace the file with the application's backup, after the node has read it."""
    device = chance.pick([each for each in mesh.members if each.file_copy] or [device])
    if device.file_copy and device.is_adopted and await _is_current(device):
        await device.until_closed()
        device.file.write_bytes(device.file_copy)
        mesh.sandbox.date_files()
        for each in mesh.view(device):
            each.put_back |= bool(each.replaced)
        mesh.did(device, "puts its file back")


# --- Time, connections and processes


async def pause(_mesh: Mesh, _device: Device, chance: Chance) -> None:
    await asyncio.sleep(chance.spread(2))


async def days_pass(mesh: Mesh, device: Device, _chance: Chance) -> None:
    """Suspend every device for longer than `history_days`, and than unused blobs are kept."""
    mesh.sandbox.loop.now_s += 1.5 * DAY_S
    mesh.did(device, "sleeps for days")
    await asyncio.sleep(3)


async def cut(mesh: Mesh, device: Device, _chance: Chance) -> None:
    mesh.cut(device)
    mesh.did(device, "is cut off")


async def connect(mesh: Mesh, device: Device, chance: Chance) -> None:
    other = chance.pick([each for each in mesh.members if each is not device])
    await mesh.connect([device, other])
    await device.node.request_sync()
    mesh.did(device, "connects", f"to {other.name}")
    await asyncio.sleep(chance.spread(1))


async def sync(mesh: Mesh, device: Device, _chance: Chance) -> None:
    """Connect all devices and wait. That must succeed, unless the users have given it a reason not to."""
    await mesh.connect(mesh.members)
    mesh.did(device, "syncs all")
    versions = set()
    for each in mesh.members:
        with each.connect() as db:
            versions.add(version_of(db))
    if versions == {mesh.newest_version} and all(each.is_adopted and not each.is_full for each in mesh.members):
        await _attach_again(mesh)
        await check(mesh, QUICK)
        mesh.synced_ms, mesh.synced_step = mesh.now_ms, mesh.history.step
        for each in mesh.members:
            each.has_synced_events = True
    else:
        await mesh.wait(GLANCE_S)


async def restart(mesh: Mesh, device: Device, chance: Chance) -> None:
    """Stop a running node, and start it again now or later."""
    if device.is_running:
        await device.stop()
        mesh.did(device, "stops")
        if chance.hit(0.5):
            return
    await device.start()
    mesh.did(device, "starts")


async def upgrade(mesh: Mesh, _device: Device, _chance: Chance) -> None:
    for device in list(mesh.not_upgraded):
        await device.stop()
        mesh.not_upgraded.remove(device)
        await device.start()
        mesh.did(device, "upgrades")


async def crash(mesh: Mesh, device: Device, chance: Chance) -> None:
    """Kill a node while it captures, sends, receives or checks out a write."""
    await device.start()
    await write(mesh, chance.pick(mesh.members), chance)
    await asyncio.sleep(chance.spread(15 * mesh.plan.job_s + mesh.plan.latency_s))
    await device.crash()
    mesh.did(device, "crashes")
    if chance.hit(0.7):
        await device.start()


async def join(mesh: Mesh, _device: Device, _chance: Chance) -> None:
    for device in mesh.devices[len(mesh.members) :][:1]:
        await mesh.join(device)
        mesh.did(device, "joins")


async def carry_bundle(mesh: Mesh, device: Device, chance: Chance) -> None:
    await send_bundle(mesh, device, chance.pick([each for each in mesh.members if each is not device]))


async def send_bundle(mesh: Mesh, device: Device, other: Device) -> None:
    bundle = mesh.folder / "bundle"
    await device.start()
    await other.start()
    async for _ in device.node.export_events(bundle, force=True):
        pass
    async for _ in other.node.import_events(bundle):
        pass
    mesh.did(device, "sends a bundle", f"to {other.name}")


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
    mesh.did(device, "compacts")


async def evict(mesh: Mesh, device: Device, chance: Chance) -> None:
    """Evict what every device had at the last `wait`. All of it goes only if no device can need it again."""
    may_be_needed = any(map(mesh.has, ("backups", "repair", "late_join")))
    table, everything = chance.pick(mesh.schema.synced), chance.hit(0.4) and not may_be_needed
    await device.start()
    if mesh.synced_ms < mesh.horizon_ms:
        return  # a horizon cannot be lowered
    mesh.horizon_ms = mesh.synced_ms
    with suppress(NotFoundError):  # a restored node may not know the table yet
        await device.node.evict(table, before_ms=mesh.synced_ms, everything=everything)
        mesh.did(device, "evicts all" if everything else "evicts", table)


# --- Backups, repair and release


async def back_up(mesh: Mesh, device: Device, _chance: Chance) -> None:
    if device.is_adopted:
        await device.start()
        await device.node.backup(device.backup, force=True)
        device.backup_step = mesh.history.step
        mesh.did(device, "backs up")


async def restore(mesh: Mesh, device: Device, chance: Chance) -> None:
    """Lose the home, and sometimes the application's file too, and restore the last backup."""
    device = chance.pick([each for each in mesh.members if each.backup.exists()] or [device])
    if not (device.backup.exists() and device.is_adopted):
        return
    await device.lose_home()
    if loses_file := chance.hit(0.5):
        await device.until_closed()
        device.file.unlink()
    await asyncio.to_thread(meshnode.restore, device.backup, device.home)
    device.is_full = Home(device.home).config.blob_quota_mib > 0
    _lost_disk(mesh, device, "restores home and file" if loses_file else "restores its home", device.backup_step)
    await device.start()


async def repair(mesh: Mesh, device: Device, _chance: Chance) -> None:
    await device.start()
    await device.node.check(repair=True)
    mesh.did(device, "repairs")


async def rebuild(mesh: Mesh, device: Device, _chance: Chance) -> None:
    """Lose the node's database, and rebuild it from the manifest and the peers."""
    await device.stop()
    home = Home(device.home)
    home.database_path.write_bytes(b"")
    await repair_home(home, lambda: open_local(home, writing=True))
    _lost_disk(mesh, device, "rebuilds", -1)
    await device.start()


def _lost_disk(mesh: Mesh, device: Device, action: str, backup_step: int) -> None:
    """Record what the device did since both its backup and the last `wait`, unless its file still shows that."""
    device.has_synced_events &= backup_step > mesh.synced_step
    safe_step, shown = max(backup_step, mesh.synced_step), mesh.view(device)
    if not any(each.has_synced_events for each in mesh.members):
        _lost_every_store(mesh)
    for value, each in mesh.history.writes.items():
        written = each.device == device.name and each.step > safe_step and each not in shown
        each.at_risk |= written or any(name == device.name and step > safe_step for name, step in each.replaced)
        if each.device == device.name and each.step > safe_step and str(value).startswith("meshnode-attachment:"):
            device.lost_attachments.append(Attachment.parse(value).name)
        if written and length_hint(value) > PAYLOAD_BYTES:
            mesh.lost_values.append(value.encode() if isinstance(value, str) else value)
    mesh.did(device, action)


def _lost_every_store(mesh: Mesh) -> None:
    """Record that only the files are certain to have anything from before the last `wait`."""
    shown = {write for device in mesh.members for write in mesh.view(device)}
    for value, each in mesh.history.writes.items():
        if each.step <= mesh.synced_step:
            each.at_risk |= each not in shown or bool(each.replaced)
            if str(value).startswith("meshnode-attachment:"):
                mesh.members[0].lost_attachments.append(Attachment.parse(value).name)


async def _attach_again(mesh: Mesh) -> None:
    """Add the attachments again whose only copy may have been on a lost disk. `wait` rightly fails without them."""
    for device in mesh.members:
        while device.lost_attachments:
            name = device.lost_attachments.pop()
            await device.node.add_attachment(name.encode(), name=name)


async def release(mesh: Mesh, device: Device, _chance: Chance) -> None:
    """Release the file, or adopt the released one again."""
    device = next((each for each in mesh.members if not each.is_adopted), device)
    await device.start()
    if not device.is_adopted:
        await _adopt_again(mesh, device)
    elif await _is_current(device):
        await device.node.release_file()
        device.is_adopted = False
        mesh.history.at_release[device.name] = mesh.rows(device)
        mesh.did(device, "releases")


async def _adopt_again(mesh: Mesh, device: Device) -> None:
    await device.adopt()
    mesh.history.at_release.pop(device.name, None)
    mesh.did(device, "adopts again")


async def _is_current(device: Device) -> bool:
    """Return whether `status` says that the node has signed all of the file's writes."""
    await device.start()
    await device.flush()
    return not any(file.problem or file.unsigned for file in await device.node.adopted_files())


# --- Decisions


async def resolve(mesh: Mesh, device: Device, chance: Chance) -> None:
    device = chance.pick([each for each in mesh.members if each.is_running and await each.node.conflicts()] or [device])
    if not (device.is_adopted and await _is_current(device) and await device.node.conflicts()):
        return
    async with mesh.deciding(device):
        listed = await device.node.conflicts()
        for conflict in chance.shuffled(listed)[:1]:
            chosen, other = chance.shuffled((conflict.ours, conflict.theirs))
            try:
                await device.node.resolve_conflict(conflict.id, prefer=chosen.site)
            except (UsageError, BusyError) as error:  # `ConflictsResolve` tries again once everything has arrived
                mesh.did(device, "cannot resolve", f"{describe(conflict)}: {error}")
            else:
                rejected = mesh.history.in_conflict(conflict)
                if chosen.site != other.site:
                    rejected -= mesh.history.on_side(conflict, chosen)
                mesh.history.replace(device.name, rejected - mesh.view(device).keys())
                for each in rejected if chosen.site != other.site else ():
                    each.rejected = True
                if not other.kept:
                    mesh.history.rejected_unread.add((conflict.id, other.site))
                _reject_other_heads(mesh, conflict, listed)
                _repeat_restored_row(mesh, device, conflict, chosen.site)
                mesh.did(device, "resolves", f"for {chosen.name} the {describe(conflict)}")


def _repeat_restored_row(mesh: Mesh, device: Device, conflict: ConflictView, site: str) -> None:
    """Choosing a deleted row writes it again, even if the file has it because the delete waits for a migration."""
    shown, lost = (conflict.ours, conflict.theirs) if conflict.shown == "ours" else (conflict.theirs, conflict.ours)
    if conflict.kind == "write" and conflict.column is None and shown.value is None and lost.site == site:
        for value, cell in mesh.view(device).items():
            value.repeated |= (cell.table, cell.key) == (conflict.table, tuple(conflict.key.values()))
    elif conflict.kind == "write" and conflict.column is None and lost.value is None and shown.site == site:
        # The edit is the later side. Choosing it undoes the delete too, with the links that were deleted with the row.
        key, parents = tuple(conflict.key.values()), mesh.schema.parents["j"]
        for value in mesh.history.writes.values():  # the file may not show the links yet
            cell = value.cell
            rows = [(cell.table, cell.key)]
            if cell.table == "j":
                rows += [(parents[name], (each,)) for name, each in zip("xy", cell.key, strict=True)]
            value.repeated |= (conflict.table, key) in rows and {name for name, _ in value.replaced} == {lost.name}


def _reject_other_heads(mesh: Mesh, resolved: ConflictView, listed: list[ConflictView]) -> None:
    """Choosing a cell's value decides against all the others that were listed for that cell."""
    cell = attrgetter("kind", "table", "key", "column")
    for each in listed if resolved.kind == "write" and resolved.column else ():
        for write in mesh.history.in_conflict(each) - mesh.history.in_conflict(resolved):
            write.rejected |= cell(each) == cell(resolved)


async def revert(mesh: Mesh, device: Device, chance: Chance) -> None:
    """Revert a row to the time of an earlier step."""
    keys = [cell for write in mesh.history.writes.values() if (cell := write.cell).table != "j"]
    if not (keys and device.is_adopted and await _is_current(device)):
        return
    (table, (key,), _), to_ms = chance.pick(keys), chance.pick(mesh.step_times_ms)
    async with mesh.deciding(device):
        with suppress(NotFoundError):
            is_shown = any(row["id"] == key for row in mesh.rows(device)[table])
            listed = await device.node.conflicts()
            report = await device.node.revert(table, {"id": key}, to_ms=to_ms)
            still_open = {each.id for each in await device.node.conflicts()}
            for each in (each for each in listed if each.id not in still_open):  # a write through the API decides
                for value in mesh.history.in_conflict(each):
                    value.rejected = True
                unread = (side for side in (each.ours, each.theirs) if not side.kept)
                mesh.history.rejected_unread.update((each.id, side.site) for side in unread)
            if len(report.rows) == 1 and not is_shown:  # the user named this row, and only the report shows it
                mesh.history.replace(device.name, mesh.history.among({c.column: c.old for c in report.rows[0].changes}))
            elif len(report.rows) == 1:  # the report also shows the values that wait for a migration
                for value in mesh.history.among({each.column: each.old for each in report.rows[0].changes}):
                    value.rejected = True
            if len(report.rows) == 1:
                for value in mesh.history.among({each.column: each.new for each in report.rows[0].changes}):
                    value.repeated = True
            if report.changed:
                mesh.did(device, "reverts", f"{table}[{key!r}] to step {mesh.step_times_ms.index(to_ms)}")


async def heal(mesh: Mesh) -> None:
    """Remove every reason for the files to differ."""
    mesh.note("healing")
    for device in mesh.devices[len(mesh.members) :]:
        await mesh.join(device)
    await mesh.connect(mesh.members)
    for device in mesh.members:
        await device.node.set_config({"blob_quota_mib": 0})
        if not device.is_adopted:
            await _adopt_again(mesh, device)
        while mesh.has("migrations") and await mesh.migrate(device):
            pass
    await _attach_again(mesh)
