"""What must hold once the mesh has synced. Each checker is a function that yields its findings."""

from __future__ import annotations

import sqlite3
from collections.abc import AsyncIterator, Callable, Iterable
from dataclasses import dataclass
from itertools import combinations, permutations
from operator import length_hint
from typing import Final

from meshnode import Attachment
from meshnode.api.views.conflicts import ConflictView, SideView
from meshnode.errors import MeshError
from sim.apps.device import Device
from sim.apps.history import Cell, Link, Rows, View, Write, key_of, placeholder_tag
from sim.apps.mesh import Finding, Mesh, describe
from sim.apps.profiles import LOCAL
from sim.apps.sandbox import PAYLOAD_BYTES
from sim.apps.schema import CONVERSION, columns_of
from sim.chance import Chance
from sim.watch import EXCUSE

HIDING: Final = ("unique", "id", "orphan", "invalid")  # kinds of conflict that hide a whole row
RETENTION: Final = ("compaction", "eviction", "history_days")
FEW_CONFLICTS: Final = 5  # of more, only a sample is resolved, because each side costs a restart
CONTENT_WAIT_S: Final = 5


@dataclass(frozen=True, slots=True)
class State:
    """What the users see while their files are equal."""

    mesh: Mesh
    rows: Rows
    shown: View
    conflicts: dict[Device, list[ConflictView]]  # open and closed

    @classmethod
    async def of(cls, mesh: Mesh) -> State:
        rows = mesh.rows(mesh.members[0])
        conflicts = {device: await device.node.conflicts(everything=True) for device in mesh.members}
        return cls(mesh, rows, mesh.history.view(rows), conflicts)

    def every_conflict(self) -> list[ConflictView]:
        return [conflict for listed in self.conflicts.values() for conflict in listed]

    def open_conflicts(self, device: Device) -> list[ConflictView]:
        return [conflict for conflict in self.conflicts[device] if conflict.status == "open"]

    def excuse(self, name: str) -> None:
        self.mesh.happened[EXCUSE + name] += 1


Findings = AsyncIterator[Finding]
Checker = Callable[[State], Findings]


async def nothing_lost(state: State) -> Findings:
    """A value that no user saw and replaced is shown, or is in an open conflict."""
    listed = _listed(state.mesh, state.every_conflict())
    for write in state.mesh.history.writes.values():
        if write.replaced or write.rejected or write in state.shown or write in listed:
            continue
        if write.at_risk:
            state.excuse("only on a lost disk")
        elif _was_rejected_unread(state, write):
            state.excuse("rejected before its content had arrived")
        else:
            yield Finding(f"{write}, is neither shown nor in an open conflict")


def _was_rejected_unread(state: State, write: Write) -> bool:
    history = state.mesh.history
    return any(
        (conflict.id, side.site) in history.rejected_unread and write in history.on_side(conflict, side)
        for conflict in state.every_conflict()
        for side in (conflict.ours, conflict.theirs)
    )


def _listed(mesh: Mesh, conflicts: Iterable[ConflictView]) -> set[Write]:
    return {write for each in conflicts if each.status == "open" for write in mesh.history.in_conflict(each)}


async def nothing_returns(state: State) -> Findings:
    """A value that a user saw and replaced or deleted is not shown again, unless a conflict announces it."""
    announced = {write for each in state.every_conflict() for write in state.mesh.history.in_conflict(each)}
    for write, cell in state.shown.items():
        if not write.replaced or write in announced:
            continue
        if write.repeated:
            state.excuse("written again")
        elif write.at_risk:
            state.excuse("replaced on a lost disk")
        elif _is_converted_in_restored_row(state, write, cell):
            state.excuse("converted while its row's delete is in an open conflict")
        else:
            yield Finding(f"{write}, is shown in {cell.table}{list(cell.key)} although {write.replaced} replaced it")


def _is_converted_in_restored_row(state: State, write: Write, cell: Cell) -> bool:
    """Return whether a migration rewrote a value, and an open conflict offers each delete that had removed it.

    A conflict about a whole row lists only the cells that have not been written since.
    """
    if cell.column != "price" or ("convert", cell.table) not in state.mesh.schema.migrations:
        return False
    deleters = {
        side.name
        for each in state.every_conflict()
        if (each.status, each.table, each.column, key_of(each.key)) == ("open", cell.table, None, cell.key)
        for side in (each.ours, each.theirs)
        if each.kind == "write" and side.kept and side.value is None
    }
    return all(device in deleters for device, _ in write.replaced)


async def hidden_rows_cannot_be_shown(state: State) -> Findings:
    """SQLite or the profile refuses every row that a conflict hides."""
    history = state.mesh.history
    for device in state.mesh.members:
        for conflict in state.open_conflicts(device):
            hidden = conflict.theirs if conflict.shown == "ours" else conflict.ours
            if conflict.kind not in HIDING or not isinstance(hidden.value, dict):
                continue
            state.mesh.happened["hidden rows"] += 1
            await device.until_unlocked()
            with device.connect(foreign_keys=True) as db:
                broken = _against_profile(state.mesh, db)
                if not _insert(db, conflict.table, hidden.value | conflict.key):
                    continue
                if _against_profile(state.mesh, db) > broken:
                    continue
                links = set(history.links(history.rows(db))) - set(history.links(state.rows))
            if conflict.kind == "orphan" and any(
                not link.parent or link not in history.written_links for link in links
            ):
                state.excuse("another row has the id of the parent")
            elif conflict.kind == "orphan" and _was_also_given(state, device, links):
                state.excuse("two devices gave it a parent with one id")
            elif conflict.kind == "orphan" and not _forked_tags(state).isdisjoint(link.parent for link in links):
                state.excuse("two devices moved its parent to one id")
            else:
                yield Finding(f"{device.name} could show the row of its {describe(conflict)}")


def _against_profile(mesh: Mesh, db: sqlite3.Connection) -> int:
    """Count the rows that break a stated reference, or a rule that may hide one."""
    profile, rows = mesh.schema.profile, mesh.history.rows(db)
    repeats = (rule.repeats(rows[name]) for name, rule in profile.rules.items() if rule.on_clash != "merge")
    return len(profile.dangling(db)) + sum(each.total() for each in repeats)


async def profile_holds(state: State) -> Findings:
    """Sync breaks no stated rule or reference, and local columns stay local."""
    mesh, profile = state.mesh, state.mesh.schema.profile
    for table, rule in profile.rules.items():
        if table not in mesh.history.broken_rules and (repeats := rule.repeats(state.rows[table])):
            yield Finding(f"several rows of {table} have {rule.columns} = {[*repeats]}")
    for device in mesh.members if profile.toml else ():
        with device.connect() as db:
            dangling = () if mesh.has("dangling") else profile.dangling(db)
            names = {name for table in profile.with_local for (name,) in db.execute(f"SELECT {LOCAL} FROM {table}")}
        if dangling:
            yield Finding(f"{device.name} has stated references without a parent: {dangling}")
        if others := names - {f"on {device.name}", None}:
            yield Finding(f"{device.name} has the local values {others}")


def _was_also_given(state: State, device: Device, links: set[Link]) -> bool:
    """Return whether another writer made one of these references lead to a row that a clash hides."""
    shown = {(table, key_of(row)) for table, rows in state.rows.items() for row in rows}
    hidden = (each for each in state.open_conflicts(device) if each.kind in ("id", "unique", "orphan"))
    clashes = (each for each in hidden if each.kind != "orphan" or (each.table, tuple(each.key.values())) in shown)
    rows = ((each.table, (each.theirs if each.shown == "ours" else each.ours).value | each.key) for each in clashes)
    tags = {row.get("tag") or placeholder_tag(table, row) for table, row in rows}
    return any(link._replace(parent=tag) in state.mesh.history.written_links for link in links for tag in tags)


def _forked_tags(state: State) -> set[str]:
    """Return the tags that two rows with one id have had, so that they do not say which a reference meant."""
    clashes = (each for each in state.every_conflict() if each.kind == "id")
    pairs = ((each.ours.value.get("tag"), each.theirs.value.get("tag")) for each in clashes)
    return {ours for ours, theirs in pairs if ours and ours == theirs}


def _insert(db: sqlite3.Connection, table: str, row: dict[str, object]) -> bool:
    """Insert a row without committing, and return whether it meets all constraints, including the deferred ones."""
    cells = {name: row[name] for name in columns_of(db, table) if name in row}
    db.execute("BEGIN IMMEDIATE")
    dangling = set(db.execute("PRAGMA foreign_key_check"))
    try:
        db.execute(f"INSERT INTO {table} ({', '.join(cells)}) VALUES (:{', :'.join(cells)})", cells)
    except sqlite3.IntegrityError:
        return False
    return set(db.execute("PRAGMA foreign_key_check")) <= dangling


async def references_hold(state: State) -> Findings:
    """A reference leads to the row that its writer meant, and not to another with the same id."""
    history = state.mesh.history
    for link in () if state.mesh.has("dangling") else history.links(state.rows):
        state.mesh.happened["references"] += 1
        children, parents = _merged_with(state, link.child), _merged_with(state, link.parent)
        if any(link._replace(child=x, parent=y) in history.written_links for x in children for y in parents):
            continue
        if history.ambiguous_tags.isdisjoint(children | parents):
            yield Finding(f"no user wrote {link}")
        else:
            state.excuse("a row has no tag, or had several")


def _merged_with(state: State, name: str | None) -> set[str | None]:
    """Return the names of a row and of those that a `merge` rule is reported to have made one with it."""
    rules, found = state.mesh.schema.profile.rules, {name}
    pairs, merged = [], set()
    for each in state.every_conflict():
        if each.kind == "duplicate" and each.table in rules and rules[each.table].on_clash == "merge":
            ours, theirs = each.ours.value, each.theirs.value
            column = "id" if state.mesh.schema.has_text_key(each.table) else "tag"
            # A row without a tag takes the other's, with no conflict to show that it had none.
            untagged = (placeholder_tag(each.table, row) for row in (ours, theirs))
            pairs.append({ours.get(column), theirs.get(column), *untagged})
            merged.add((each.table, theirs["id"] if ours["id"] == each.key["id"] else ours["id"]))  # the shown row
    # Once the shown row has taken the other's tag, only a conflict about that cell has its own.
    pairs += [
        {each.ours.value, each.theirs.value}
        for each in state.every_conflict()
        if each.column == "tag" and (each.table, each.key.get("id")) in merged
    ]
    for _ in pairs:
        found.update(*(pair for pair in pairs if pair & found))
    return found


async def same_conflicts(state: State) -> Findings:
    """Every device lists the same conflicts, unless one ran an earlier release."""
    listed = {device: {each.id: each for each in state.open_conflicts(device)} for device in state.mesh.members}
    # These depend on what one file held earlier, which no remaining event records.
    per_file = ("value", "cycle") if state.mesh.has("eviction") else ("value",)
    for one, other in () if state.mesh.has("upgrade") else permutations(listed, 2):
        for each in listed[one].values():
            if each.kind not in per_file and each.id not in listed[other]:
                yield Finding(f"{other.name} does not list {one.name}'s {describe(each)}")


async def listed_once(state: State) -> Findings:
    """No device lists two conflicts between the same values of one cell or row, unless one ran an earlier release."""
    for device in () if state.mesh.has("upgrade") else state.mesh.members:
        for one, other in combinations(state.open_conflicts(device), 2):
            if {one.kind, other.kind} <= {"write", "value", "incomplete"} and _subject(one) == _subject(other):
                yield Finding(f"{device.name} lists both the {describe(one)} and the {describe(other)}")


def _subject(conflict: ConflictView) -> tuple[object, ...]:
    """Return a conflict's place and values. A row may be listed with or without its key and its nulls."""
    values = set()
    for value in (conflict.ours.value, conflict.theirs.value):
        cells = value if isinstance(value, dict) else {conflict.column: value}
        values.add(frozenset((k, repr(v)) for k, v in cells.items() if v is not None and k not in conflict.key))
    unknown = [side.event for side in (conflict.ours, conflict.theirs) if not side.kept]
    # Two rows can have one id, and only the group tells them apart.
    return conflict.table, conflict.key, conflict.group, conflict.column, values, unknown


async def converted_once(state: State) -> Findings:
    """A data migration applies to a value at most once."""
    for table in state.mesh.schema.tables:
        for row in state.rows[table]:
            if (row["price"] or 0) % CONVERSION > 1:
                yield Finding(
                    f"the price of {table}{list(key_of(row))} was converted {row['price'] % CONVERSION} times"
                )


async def files_valid(state: State) -> Findings:
    """The application's constraints hold in every file, and its trigger has counted every row."""
    checks = {"PRAGMA integrity_check": [("ok",)], "SELECT n - (SELECT count(*) FROM t0) FROM total": [(0,)]}
    if not state.mesh.has("dangling"):
        checks["PRAGMA foreign_key_check"] = []
    for device in state.mesh.members:
        with device.connect() as db:
            results = {sql: db.execute(sql).fetchall() for sql in checks}
        for sql, expected in checks.items():
            if results[sql] != expected:
                yield Finding(f"{sql} gives {results[sql]} on {device.name}")


async def attachments_readable(state: State) -> Findings:
    """Every device has the content of the attachments in its file and in its open conflicts."""
    for device in state.mesh.members:
        needed = state.shown.keys() | _listed(state.mesh, state.conflicts[device])
        for value, write in state.mesh.history.writes.items():
            if write in needed and str(value).startswith("meshnode-attachment:"):
                attachment = Attachment.parse(value)
                try:
                    pieces = [each async for each in device.node.read_attachment(attachment, timeout_s=CONTENT_WAIT_S)]
                except MeshError as error:
                    if write.put_back and any(map(state.mesh.has, RETENTION)):
                        state.excuse("an old file refers to content that was dropped")
                    else:
                        yield Finding(f"{device.name} cannot read {write}: {error}")
                else:
                    if b"".join(pieces) != attachment.name.encode():
                        yield Finding(f"{device.name} has other content for {write}")


async def check_is_clean(state: State) -> Findings:
    """`meshnode check` finds no difference."""
    for device in state.mesh.members:
        report = await device.node.check()
        if report.count:
            yield Finding(f"{device.name} has {report.count} differences, first {report.differences[0]}")


async def restart_signs_nothing(state: State) -> Findings:
    """A node that starts with a current file has nothing to tell its peers."""
    device = Chance(state.mesh.plan.seed, "restart").pick(state.mesh.members)
    before = (await device.node.status()).events
    async with device.undone():
        await device.stop()
        await device.start()
        await device.flush()
        after = (await device.node.status()).events
    await device.start()
    if after > before:
        yield Finding(f"{device.name} signed an event when it started")


async def conflicts_resolve(state: State) -> Findings:
    """Each side of an open conflict has its content, and choosing either side has its effect."""
    listed = [(device, conflict) for device in state.mesh.members for conflict in state.open_conflicts(device)]
    for device, conflict in listed:
        for side in (each for each in (conflict.ours, conflict.theirs) if not each.kept):
            if _has_lost_a_value(state.mesh, side.name, conflict.table):
                state.excuse("only on a lost disk")
            else:
                yield Finding(f"{device.name} lacks a value of its {describe(conflict)}")
    shuffled = Chance(state.mesh.plan.seed, "conflicts").shuffled(listed)
    one_per_kind = {(each.kind, each.column is None): (device, each) for device, each in shuffled}
    for device, conflict in listed if len(listed) <= FEW_CONFLICTS else one_per_kind.values():
        for side in (each for each in (conflict.ours, conflict.theirs) if each.kept):
            text = f"{device.name} prefers {'ours' if side is conflict.ours else 'theirs'} in the {describe(conflict)}"
            async with device.undone():
                await device.start()
                try:
                    missing = await _choose(state, device, conflict, side)
                except MeshError as error:
                    if _has_hidden_parent(state.mesh, conflict, side, state.conflicts[device]):
                        state.excuse("the parent's conflict comes first")
                    elif "knows no former parent" in str(error) and await _ends_by_moving(device, conflict, side):
                        state.excuse("the user must choose the parent")
                    else:
                        yield Finding(f"{text}: {error}")
                else:
                    for write in missing[:1]:
                        yield Finding(f"{text}: the file does not show {write}")


async def _ends_by_moving(device: Device, cycle: ConflictView, kept: SideView) -> bool:
    """Move the other side's row to the top, as a refusal advises, and return whether that ends a cycle's conflict."""
    moved = (cycle.theirs if kept is cycle.ours else cycle.ours).value
    (column,) = moved.keys() - {"id"}
    await device.until_unlocked()
    with device.connect() as db:
        db.execute(f"UPDATE {cycle.table} SET {column} = NULL WHERE id = ?", (moved["id"],))
    await device.flush()
    return all(each.id != cycle.id for each in await device.node.conflicts())


def _has_lost_a_value(mesh: Mesh, device: str, table: str) -> bool:
    """Return whether a device's lost disk may have had the only copy of a large value in this table."""
    large = (each for value, each in mesh.history.writes.items() if length_hint(value) > PAYLOAD_BYTES)
    return any(each.at_risk and (each.device, each.cell.table) == (device, table) for each in large)


async def _choose(state: State, device: Device, conflict: ConflictView, side: SideView) -> list[Write]:
    """Resolve a conflict, and return the chosen values that the user does not get."""
    mesh = state.mesh
    writes, has_one_author = mesh.history.on_side(conflict, side), conflict.ours.site == conflict.theirs.site
    if has_one_author and conflict.shown == "neither" and all(each.replaced for each in writes):
        return []  # `prefer` chooses the side that lost, and this one was shown until a user replaced it
    if has_one_author and side is getattr(conflict, conflict.shown, None):
        await device.node.acknowledge_conflict(conflict.id)  # `prefer` would choose the other side
        writes = {each for each in writes if not each.replaced}  # a row that is shown keeps its later edits
    else:
        await device.node.resolve_conflict(conflict.id, prefer=side.site)
    mesh.happened["sides chosen"] += 1
    await device.flush()
    missing = writes - mesh.view(device).keys()
    old_key = key_of(conflict.key)
    # An incomplete row's side also lists the cells that it did not edit, which may have changed under a new key.
    is_moved = conflict.kind == "incomplete" and old_key not in map(key_of, mesh.rows(device)[conflict.table])
    if is_moved and (outdated := {each for each in missing if each.replaced_under - {old_key}}):
        state.excuse("replaced under the row's new key")
        missing -= outdated
    conflicts = await device.node.conflicts(everything=True)
    lost = missing - _listed(mesh, conflicts)
    for each in conflicts if conflict.column is not None else ():
        if each.kind in HIDING and each.detail:  # the cell's row is still hidden, as a user has decided
            lost -= mesh.history.in_conflict(each)
    if missing and not lost:
        state.excuse("another conflict hides the chosen side")
    return sorted(lost, key=lambda write: write.number)


def _has_hidden_parent(mesh: Mesh, conflict: ConflictView, side: SideView, others: list[ConflictView]) -> bool:
    """Return whether the side is an orphan, and another conflict hides a row in a table that it depends on."""
    tables = mesh.schema.ancestors(conflict.table)
    hidden = (each for each in others if each.kind in HIDING and each.detail and each.id != conflict.id)
    return conflict.kind == "orphan" and side.value is not None and any(each.table in tables for each in hidden)


QUICK: Final[tuple[Checker, ...]] = (
    nothing_lost,
    nothing_returns,
    hidden_rows_cannot_be_shown,
    references_hold,
    converted_once,
    files_valid,
    profile_holds,
)
"""These only look, and run at every sync."""

CHECKERS: Final = (
    *QUICK,
    same_conflicts,
    listed_once,
    attachments_readable,
    check_is_clean,
    restart_signs_nothing,
    conflicts_resolve,
)
