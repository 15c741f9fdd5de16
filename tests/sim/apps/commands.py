"""Commands that change rows through the API. Each tells the history what it did, since a file may not show it yet."""

from contextlib import suppress
from typing import Any

from meshnode.api.views.conflicts import ConflictView
from meshnode.errors import BusyError, NotFoundError
from sim.apps.device import Device
from sim.apps.mesh import Mesh


async def put(mesh: Mesh, device: Device, table: str, key: Any, column: str, value: Any) -> bool:
    """Write one cell. Return False if the row has just left the file, or another version has deleted it."""
    async with mesh.deciding(device):
        if not any(each["id"] == key and column in each for each in mesh.rows(device)[table]):
            return False
        # `put` replaces what `get` returns, which is ahead of a file that awaits a migration.
        stored = await device.node.get(table, {"id": key})
        try:
            await device.node.put(table, {"id": key}, {column: value})
        except BusyError as error:
            is_behind = "newer version" in str(error) and mesh.version(device) < mesh.newest_version
            is_ahead = "older version" in str(error) and mesh.version(device) > 0
            if not (is_behind or is_ahead):
                raise
            return False
        replaced = {column: stored.columns.get(column)} if stored else {}
        mesh.history.record_decided(mesh.history.values(table, replaced))
        mesh.history.record_command(device.name, {}, {table: [{column: value}]})
    return True


async def choose(mesh: Mesh, device: Device, conflict: ConflictView, name: str) -> None:
    """Resolve a conflict in favor of a device."""
    async with mesh.deciding(device):
        # It may have ended, or got another winner, while the last frames arrived.
        for current in (each for each in await mesh.conflicts(device) if each.id == conflict.id):
            chosen = min((current.ours, current.theirs), key=lambda side: side.name != name)
            await device.node.resolve_conflict(current.id, prefer=chosen.site)
            for row in mesh.rows(device)[current.table] if current.column else ():
                if current.key.items() <= row.items():  # the file may show the replaced value for a while
                    replaced = {current.column: row.get(current.column)}
                    mesh.history.record_decided(mesh.history.values(current.table, replaced))


async def revert(mesh: Mesh, device: Device, **selection: Any) -> bool:
    """Revert, and return whether that changed anything."""
    async with mesh.deciding(device):
        with suppress(NotFoundError):
            report = await device.node.revert(**selection)
            for each in (each for each in report.rows if each.action != "skip"):
                mesh.note(f"{each.action} {each.table}{each.key}: {[(c.column, c.old, c.new) for c in each.changes]}")
                for cells in ({x.column: x.old for x in each.changes}, {x.column: x.new for x in each.changes}):
                    mesh.history.record_decided(mesh.history.values(each.table, cells))
            return bool(report.changed)
    return False
