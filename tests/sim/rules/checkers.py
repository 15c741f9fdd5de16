"""What must hold once every device is connected. Each checker yields its complaints."""

import asyncio
from typing import NamedTuple

from meshnode.engine.conflicts import revoked_shares
from sim.apps.cluster import Finding, describe
from sim.apps.notes import KEPT, summary
from sim.rules.mesh import RuleMesh

QUIET_S = 6  # longer than any device delays a write-back


class Seen(NamedTuple):
    """What one device reports."""

    after_wait: dict[str, dict]
    rows: dict[str, dict]
    conflicts: list
    late_events: int
    notices: str  # about revoked edits


async def check(mesh: RuleMesh) -> None:
    await mesh.connect(mesh.members)
    after_wait = []
    for device in mesh.members:
        await mesh.wait_on(device)
        after_wait.append(await mesh.notes.rows(device))
    waited_ms = mesh.now_ms
    await asyncio.sleep(QUIET_S)
    seen = [
        Seen(
            rows,
            await mesh.notes.rows(device),
            await device.node.conflicts(),
            await _events_after(device, waited_ms),
            await _notices(device),
        )
        for device, rows in zip(mesh.members, after_wait, strict=True)
    ]
    for device, each in zip(mesh.members, seen, strict=True):
        mesh.note(f"{device.name} shows {[*map(summary, each.rows.values()), *map(describe, each.conflicts)]}")
    mesh.happened.update({f"ends with a conflict about {each.column or 'a row'}" for each in seen[0].conflicts})
    mesh.findings += [Finding(text, checker=each.__name__) for each in CHECKERS for text in each(mesh, seen)]


async def _events_after(device, at_ms) -> int:
    return sum(each.hlc[0] > at_ms for each in (await device.node.events(before=2**62)).events)


async def _notices(device) -> str:
    return " ".join(each.sample for each in await device.node.notices() if each.kind == revoked_shares.KIND)


def _is_reported(mesh, seen, column) -> bool:
    """Return whether every device warns that a revoked edit may remain in a column."""
    has_conflict = mesh.has_late_merges and any(each.column == column for each in seen[0].conflicts)
    return has_conflict or all(f'{column} of id="{KEPT}"' in each.notices for each in seen)


def sums_exact(mesh, seen):
    if (mesh.has_late_merges or mesh.has("compaction")) and _is_reported(mesh, seen, "views"):
        return ()
    return mesh.notes.wrong_sums(seen[0].rows, seen[0].conflicts)


def nothing_lost(mesh, seen):
    return mesh.notes.lost_items(seen[0].rows, seen[0].conflicts)


def nothing_doubled_or_back(mesh, seen):
    # An item starts with the name of its column.
    reported = tuple(f"{KEPT} has {column}" for column in ("body", "tags") if _is_reported(mesh, seen, column))
    complaints = mesh.notes.extra_items(seen[0].rows, seen[0].conflicts)
    return [each for each in complaints if not (each.startswith(reported) and each.endswith(" 1 times"))]


def deletes_hold(mesh, seen):
    yield from (f"{key} is back" for key in seen[0].rows if mesh.notes.expected[key].ends_deleted)


def devices_agree(mesh, seen):
    for device, other in zip(mesh.members, seen, strict=True):
        if other.rows != seen[0].rows:
            yield f"{device.name} has other rows"
        conflicts = {each.id: each for each in (*other.conflicts, *seen[0].conflicts)}
        for different in sorted({each.id for each in other.conflicts} ^ {each.id for each in seen[0].conflicts}):
            yield f"only one of a and {device.name} lists the {describe(conflicts[different])}"


def write_backs_end(mesh, seen):
    for device, each in zip(mesh.members, seen, strict=True):
        if each.after_wait != each.rows or each.late_events:
            yield f"{device.name} changed after `wait`, with {each.late_events} more events"


CHECKERS = (sums_exact, nothing_lost, nothing_doubled_or_back, deletes_hold, devices_agree, write_backs_end)
