"""What must hold once every device is connected. Each checker yields its complaints."""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import NamedTuple

from sim.apps.mesh import Finding, describe
from sim.rules.mesh import RuleMesh
from sim.rules.workload import items, summary

QUIET_S = 6  # longer than any device delays a write-back


class Seen(NamedTuple):
    """What one device reports."""

    after_wait: dict[str, dict]
    rows: dict[str, dict]
    conflicts: list
    late_events: int

    def about(self, key, column):
        return [each for each in self.conflicts if (each.key["id"], each.column) == (key, column)]


async def check(mesh: RuleMesh) -> None:
    await mesh.connect(mesh.members)
    after_wait = []
    for device in mesh.members:
        await mesh.wait_on(device)
        after_wait.append(await mesh.notes(device))
    waited_ms = mesh.now_ms
    await asyncio.sleep(QUIET_S)
    seen = [
        Seen(rows, await mesh.notes(device), await device.node.conflicts(), await _events_after(device, waited_ms))
        for device, rows in zip(mesh.members, after_wait, strict=True)
    ]
    for device, each in zip(mesh.members, seen, strict=True):
        mesh.note(f"{device.name} shows {[*map(summary, each.rows.values()), *map(describe, each.conflicts)]}")
    mesh.happened.update({f"ends with a conflict about {each.column or 'a row'}" for each in seen[0].conflicts})
    mesh.findings += [Finding(text, checker=each.__name__) for each in CHECKERS for text in each(mesh, seen)]


async def _events_after(device, at_ms) -> int:
    return sum(each.hlc[0] > at_ms for each in (await device.node.events(before=2**62)).events)


def _undeleted(mesh):
    return [(key, expected) for key, expected in mesh.expected.items() if not expected.was_deleted]


def sums_exact(mesh, seen):
    for key, expected in _undeleted(mesh):
        views, conflicts = seen[0].rows[key]["views"], seen[0].about(key, "views")
        if views != expected.views or conflicts:
            yield f"{key} has {views} views of {expected.views}, and {len(conflicts)} conflicts about them"


def nothing_lost(mesh, seen):
    for key, expected in _undeleted(mesh):
        for column, added in expected.added.items():
            sides = (side.value for each in seen[0].about(key, column) for side in (each.ours, each.theirs))
            kept = {item for value in (seen[0].rows[key][column], *sides) for item in items(column, value)}
            yield from (f"{key} has lost {item[:20]}" for item in sorted(added - expected.removed - kept))


def nothing_doubled_or_back(mesh, seen):
    for key, expected in _undeleted(mesh):
        for column in expected.added:
            for item, count in Counter(items(column, seen[0].rows[key][column])).items():
                if count > 1 or (item in expected.removed and not seen[0].about(key, column)):
                    yield f"{key} has {item[:20]} {count} times"


def deletes_hold(mesh, seen):
    yield from (f"{key} is back" for key in seen[0].rows if mesh.expected[key].ends_deleted)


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
