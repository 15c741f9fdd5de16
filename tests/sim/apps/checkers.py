"""What must hold once the mesh has synced. Each checker is a function that yields its findings."""

from __future__ import annotations

import re
import sqlite3
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from itertools import combinations, permutations, product
from operator import length_hint
from typing import Final

from meshnode import Attachment
from meshnode.api.views.conflicts import ConflictView, SideView
from meshnode.errors import MeshError, NotFoundError
from sim.apps import pages, starter_rows
from sim.apps.cells import EXISTS, Cell, Missing, Row, Rows, Snapshot, key_of, row_of
from sim.apps.cluster import Finding, describe
from sim.apps.device import Device
from sim.apps.history import HIDING, Kind, Replacements, Write
from sim.apps.mesh import Mesh
from sim.apps.migration_windows import SET_BACK
from sim.apps.profiles import LOCAL
from sim.apps.sandbox import PAYLOAD_BYTES
from sim.apps.schema import CONVERSION, columns_of
from sim.chance import Chance
from sim.watch import EXCUSE

_HARMS_ANOTHER_ROW: Final = re.compile("this choice would (hide|merge|leave) |its key has since been used for ")
RETENTION: Final = ("compaction", "eviction", "history_days")
FEW_CONFLICTS: Final = 5  # of more, only a sample is resolved, because each side costs a restart
CONTENT_WAIT_S: Final = 5
LATE_VERSION_S: Final = 3600  # docs/reference/migrations.md, Limits


@dataclass(frozen=True)
class State:
    """What the users see while their files are equal."""

    mesh: Mesh
    rows: Rows
    conflicts: dict[Device, list[ConflictView]]  # open and closed

    @classmethod
    async def of(cls, mesh: Mesh) -> State:
        conflicts = {device: await mesh.conflicts(device, everything=True) for device in mesh.members}
        for device, listed in conflicts.items():
            await _see_renumbered_parents(mesh, device, listed)
        return cls(mesh, mesh.rows(mesh.members[0]), conflicts)

    @cached_property
    def file(self) -> Snapshot:
        return self.mesh.history.snapshot(self.rows)

    @cached_property
    def shown(self) -> dict[Cell, list[Write]]:
        """Each cell, with the writes that may be behind its value."""
        return {cell: self.mesh.history.behind(cell, self.file) for cell in self.file}

    @cached_property
    def replaced(self) -> Replacements:
        return self.mesh.history.replacements()

    @cached_property
    def every_conflict(self) -> list[ConflictView]:
        """The conflicts of all devices, without those that another lists in the same way."""
        every = (each for listed in self.conflicts.values() for each in listed)
        return list({(x.id, x.status, *sorted(map(repr, (x.ours.value, x.theirs.value)))): x for x in every}.values())

    def open_conflicts(self, device: Device) -> list[ConflictView]:
        return [conflict for conflict in self.conflicts[device] if conflict.status == "open"]

    def excuse(self, name: str) -> None:
        self.mesh.happened[EXCUSE + name] += 1


async def _see_renumbered_parents(mesh: Mesh, device: Device, conflicts: list[ConflictView]) -> None:
    """Learn which rows had the ids that orphans refer to. A row can be renumbered and deleted before a user sees it."""
    orphans = (each for each in conflicts if (each.kind, each.status) == ("orphan", "open"))
    cells = (cell for each in orphans for cell in mesh.history.cells_on(each, each.ours))
    parents = dict.fromkeys(each.value for each in cells if isinstance(each.value, Row))
    for parent in (each for each in parents if each.table in mesh.schema.profile.dense):
        with suppress(NotFoundError):
            for entry in (await device.node.history(parent.table, {"id": parent.key[0]})).entries:
                for tag in (each.new for each in entry.changes if each.column == "tag" and each.new):
                    mesh.history.identities.see(parent._replace(tag=tag))


_LATE_VERSION = "two edits of a table's only row look like a migration whose version came late"

Findings = AsyncIterator[Finding]
Checker = Callable[[State], Findings]


async def nothing_lost(state: State) -> Findings:
    """A value that no user saw and replaced is shown in its cell, or is in an open conflict about it."""
    history = state.mesh.history
    kept = set[Write]().union(*state.shown.values())  # first, so that the oracle knows the ids of renumbered rows
    kept |= history.in_conflicts(each for each in state.every_conflict if each.status == "open")
    for write in history.writes:
        if write.kind is not Kind.EDIT or write.rejected or write in kept or state.replaced.possible[write]:
            continue
        if write.cell.value is None and _is_deleted(state, write.cell.row):
            continue  # the delete has cleared the cell too
        if write.at_risk:
            state.excuse("only on a lost disk")
        elif _is_in_listed_link(state, write):
            state.excuse("a link that is not shown is listed under only one of its references")
        else:
            yield Finding(f"{write}, is neither shown nor in an open conflict")


def _is_in_listed_link(state: State, write: Write) -> bool:
    """Return whether a write is a reference of a link that has lost its key to one with other parents."""
    return any(
        write in state.mesh.history.to_cell(row_of("j", each.key), name)
        for each in state.every_conflict
        if (each.table, each.kind, each.status, each.ours.name) == ("j", "value", "open", write.device)
        and each.column in each.key
        for name in each.key
    )


def _is_deleted(state: State, row: Row) -> bool:
    shown = (row_of(row.table, each) for each in state.rows[row.table])
    if any(each.tag == row.tag if row.tag else each.key == row.key for each in shown):
        return False
    return any(each.cell.value is Missing.ROW for each in state.mesh.history.to_cell(row, EXISTS))


async def nothing_returns(state: State) -> Findings:
    """A cell shows a value that a user wrote to it. A replaced one is back only if a conflict announces it."""
    announced = state.mesh.history.in_conflicts(state.every_conflict)
    for cell, writes in state.shown.items():
        if cell.value is None or not announced.isdisjoint(writes):  # a null that is back has lost another value
            continue
        if not writes and not isinstance(cell.value, Row):
            yield Finding(f"no user wrote {cell.value!r:.24} to {cell.row}.{cell.column}")
        edits = [each for each in writes if each.kind is not Kind.MIGRATION]
        removals = [state.replaced.certain[each] for each in edits]
        if not (edits and all(removals)):
            continue
        # A migration writes the value again, which outlives a delete of the row. The row's other cells are checked.
        if len(edits) < len(writes) and all(each.cell.value is Missing.ROW for each in removals[-1]):
            continue
        about_rows = (each for each in state.every_conflict if each.status == "open" and each.column is None)
        missed = state.mesh.history.in_conflicts(each for each in about_rows if key_of(each.key) != cell.row.key)
        if missed.issuperset(removals[-1]):
            state.excuse("the row was renumbered without the edit, which is in a conflict about its old key")
        elif _have_lost_around_a_migration(state, removals[-1]):
            state.excuse("an edit around a migration has lost, and is listed with an equal value that had lost before")
        elif any(each.at_risk for each in edits):
            state.excuse("replaced on a lost disk")
        else:
            yield Finding(f"{edits[-1]}, is shown in {cell.row} although {removals[-1][0]}, replaced it")


def _have_lost_around_a_migration(state: State, writes: list[Write]) -> bool:
    """Return whether these writes may count as a migration's, and their values are in open conflicts of their cells."""
    about_cells = (each for each in state.every_conflict if each.status == "open" and each.column is not None)
    listed = state.mesh.history.in_conflicts(about_cells)
    return listed.intersection(state.mesh.writes_around_migrations()).issuperset(writes)


async def references_hold(state: State) -> Findings:
    """A reference leads to the row that a writer of its cell meant, and not to another with the same id."""
    for cell, writes in state.shown.items():
        if isinstance(cell.value, Row):
            state.mesh.happened["references"] += 1
            if not writes:
                yield Finding(f"no user made {cell.row}.{cell.column} refer to {cell.value}")


async def conflicts_are_concurrent(state: State) -> Findings:
    """A conflict between two values of a cell has two writes behind it that did not see each other."""
    has_seen, columns = state.replaced.has_seen, state.mesh.schema.columns
    for conflict in (each for each in state.every_conflict if each.status == "open" and each.column in columns):
        if conflict.detail.startswith("not converted"):  # it has one write, which a migration must have missed
            state.mesh.happened["unconverted values"] += 1
            is_due = conflict.column == "price" and ("convert", conflict.table) in state.mesh.schema.migrations
            if is_due and not conflict.ours.value % CONVERSION:
                continue
            if is_due and state.mesh.has_skipped_conversion(conflict.table):
                state.excuse("a device that skips a version cannot say which step has converted a column")
            elif state.mesh.may_seem_converted(conflict.table, conflict.column):
                state.excuse("an edit around an undeclared migration has made its column seem converted")
            else:
                yield Finding(f"no migration has missed the value in the {describe(conflict)}")
        elif conflict.ours.kept and conflict.theirs.kept:
            state.mesh.happened["conflicts between values"] += 1
            pairs = product(_causes(state, conflict, conflict.ours), _causes(state, conflict, conflict.theirs))
            if not all(has_seen(one, other) or has_seen(other, one) for one, other in pairs):
                continue
            if _was_restored(state, conflict):
                state.excuse("a node wrote the values again to restore their row")
            elif _was_replaced_by_a_merge(state, conflict):
                state.excuse("a command has made a duplicate, whose merge replaced the value")
            elif _had_contested_id(state, conflict):
                state.excuse("the write may be meant for the row that had this id on its device")
            elif _may_pass_for_a_migration(state, conflict):
                state.excuse(_LATE_VERSION)
            elif _may_be_set_back(state, conflict):
                state.excuse(SET_BACK)
            else:
                yield Finding(f"no two concurrent writes explain the {describe(conflict)}")


def _causes(state: State, conflict: ConflictView, side: SideView) -> set[Write]:
    """Return the writes of a side's value, and the edits that can make a node write it again to satisfy a CHECK."""
    history = state.mesh.history
    writes = history.on_side(conflict, side)
    if conflict.table in state.mesh.schema.checked and (other := {"lo": "hi", "hi": "lo"}.get(conflict.column)):
        row = row_of(conflict.table, conflict.key)
        for edit in (each for each in history.to_cell(row, other) if each.kind is Kind.EDIT):
            cells = {conflict.column: side.value, other: edit.cell.value}
            breaks_check = all(isinstance(each, int) for each in cells.values()) and cells["lo"] > cells["hi"]
            if edit.device == side.name or breaks_check:
                writes.add(edit)
    return writes


def _was_restored(state: State, conflict: ConflictView) -> bool:
    """Return whether a side's device has kept the row against a delete, which is a conflict of its own."""
    authors = {conflict.ours.name, conflict.theirs.name}
    return any(
        (each.table, each.key, each.column, delete.value) == (conflict.table, conflict.key, None, None)
        and kept.name in authors
        for each in state.every_conflict
        for kept, delete in permutations((each.ours, each.theirs))
    )


def _was_replaced_by_a_merge(state: State, conflict: ConflictView) -> bool:
    """Return whether the row has absorbed a duplicate, and only a command's side effect has replaced the lost value."""
    duplicates = (each for each in state.every_conflict if (each.kind, each.table) == ("duplicate", conflict.table))
    if not any(key_of(side.value) == key_of(conflict.key) for each in duplicates for side in (each.ours, each.theirs)):
        return False
    lost = state.mesh.history.on_side(conflict, conflict.theirs if conflict.shown == "ours" else conflict.ours)
    replacing = [each for write in lost for each in state.replaced.certain[write]]
    return bool(replacing) and all(x.kind is Kind.IMPLIED and x.cell.value is not Missing.ROW for x in replacing)


def _may_be_set_back(state: State, conflict: ConflictView) -> bool:
    """Return whether a side was written around a migration, and the other's device may have undone its own."""
    mesh = state.mesh
    around = {each for each in mesh.writes_around_migrations() if each.cell.row.table == conflict.table}
    in_doubt = {each.device for each in around} | mesh.rebuilt_unwatched(conflict.table)
    skipping = {each.name for each in mesh.devices if each.migration_windows.skipped}
    return conflict.kind == "value" and any(
        write.device == new.name
        and old.name in in_doubt
        and (write in around or (write.kind is Kind.MIGRATION and write.device in skipping))
        for old, new in permutations((conflict.ours, conflict.theirs))
        for write in state.mesh.history.on_side(conflict, new)
    )


def _had_contested_id(state: State, conflict: ConflictView) -> bool:
    """Return whether a side's device and another have each inserted a row under this id."""
    row = row_of(conflict.table, conflict.key)
    if row.table in state.mesh.schema.profile.dense:  # renumbering, too, gives two rows the next free id
        return True
    inserts = (each for each in state.mesh.history.to_cell(row, EXISTS) if each.cell.value is True)
    devices = {each.device for each in inserts if each.cell.row.key == row.key}
    is_contested = state.mesh.schema.is_numbered(row.table) and len(devices) > 1
    return is_contested and not devices.isdisjoint((conflict.ours.name, conflict.theirs.name))


async def equals_plain_file(state: State) -> Findings:
    """Devices that sync after every transaction have no conflicts, and end as one file without a node would."""
    if state.mesh.plain_file is None:
        return
    for device in state.mesh.members:
        for conflict in await device.node.conflicts():
            if _may_pass_for_a_migration(state, conflict):
                state.excuse(_LATE_VERSION)
            else:
                yield Finding(f"{device.name} lists the {describe(conflict)}")
    for table, rows in state.mesh.history.rows(state.mesh.plain_file.db).items():
        if differing := set(map(repr, rows)) ^ set(map(repr, state.rows[table])):
            yield Finding(f"{table} differs from a plain file's in {' and '.join(sorted(differing)[:2]):.600}")


def _may_pass_for_a_migration(state: State, conflict: ConflictView) -> bool:
    """Return whether another device overwrote a side in a table's only row, in the hour before a migration."""
    history = state.mesh.history
    return any(
        later.device != write.device and history.identities.may_be(write.cell.row, row)
        for write in history.in_conflicts([conflict])
        for later in (state.replaced.possible[write] if write.cell.column != EXISTS else ())
        for row, migrated_s in state.mesh.only_rows
        if later.cell.value is not Missing.ROW and 0 <= migrated_s - later.at_s <= LATE_VERSION_S
    )


async def edits_merge(state: State) -> Findings:
    """Under merge rules, every increment counts once, and every line and tag is kept once."""
    notes = state.mesh.notes
    for device in state.mesh.members if notes.expected else ():
        rows, conflicts = await notes.rows(device), await device.node.conflicts()
        for check in (notes.wrong_sums, notes.lost_items, notes.extra_items):
            for text in check(rows, conflicts):
                yield Finding(f"on {device.name}, {text}")


async def tasks_arrive(state: State) -> Findings:
    """Every device shows every transaction on the tasks."""
    tasks = state.mesh.tasks
    for device in state.mesh.members if tasks.exist else ():
        for transaction, lacking in tasks.missing(await tasks.shown(device)):
            yield Finding(f"on {device.name}, {lacking} lack the transaction in which {transaction}")


async def starter_rows_exist_once(state: State) -> Findings:
    """Every file has the same starter rows, once each and as the users left them, with their children."""
    mesh, files = state.mesh, []
    for device in mesh.members if mesh.has("starter_rows") else ():
        conflicts = await device.node.conflicts()
        with device.connect() as db:
            problems = list(mesh.starter_rows.problems(db, conflicts))
            files.append(set(starter_rows.read(db)))
        for text in problems:
            yield Finding(f"on {device.name}, {text}")
        if differing := files[0] ^ files[-1]:
            yield Finding(f"{mesh.members[0].name} and {device.name} differ in {sorted(map(repr, differing))}")


async def pages_are_migrated(state: State) -> Findings:
    """Every file has the same pages, each converted once, with its own picture, and with no position silently lost."""
    mesh, files = state.mesh, []
    for device in mesh.members if mesh.has("pages") else ():
        conflicts = await device.node.conflicts()
        with device.connect() as db:
            problems = list(mesh.pages.problems(db, conflicts))
            files.append(set(pages.read(db)))
        for text in problems:
            yield Finding(f"on {device.name}, {text}")
        if differing := files[0] ^ files[-1]:
            yield Finding(f"{mesh.members[0].name} and {device.name} differ in {sorted(map(repr, differing))}")


async def hidden_rows_cannot_be_shown(state: State) -> Findings:
    """SQLite or the profile refuses every row that a conflict hides."""
    for device in state.mesh.members:
        for conflict in state.open_conflicts(device):
            hidden = conflict.theirs if conflict.shown == "ours" else conflict.ours
            if conflict.kind not in HIDING or not isinstance(hidden.value, dict):
                continue
            state.mesh.happened["hidden rows"] += 1
            await device.until_unlocked()
            with device.connect(foreign_keys=True) as db:
                broken = _against_profile(state.mesh, db)
                if not _insert(db, conflict.table, values := hidden.value | conflict.key):
                    continue
                if _against_profile(state.mesh, db) > broken:
                    continue
            cells = state.file.cells(row_of(conflict.table, values), values)
            if conflict.kind != "orphan" or all(_has_its_parent(state, each) for each in cells):
                yield Finding(f"{device.name} could show the row of its {describe(conflict)}")


def _has_its_parent(state: State, cell: Cell) -> bool:
    """Return whether an orphan's cell leads to the row that its writers meant, and not just to one with that id."""
    history, parent = state.mesh.history, cell.value
    if not isinstance(parent, Row) or not state.mesh.schema.is_numbered(parent.table):
        return True
    meant = {each.cell.value for each in history.behind(cell._replace(value=parent._replace(tag=None)))}
    if not any(history.identities.may_be(each, parent) for each in meant):
        return False
    # Two devices that give one row the same new id make two rows, which have one tag.
    clashes = (each for each in state.every_conflict if each.kind == "id")
    is_forked = any(each.ours.value.get("tag") == each.theirs.value.get("tag") == parent.tag for each in clashes)
    if parent.tag is None or is_forked or any(each.tag != parent.tag for each in meant):
        state.excuse("several rows may be the orphan's parent")
        return False
    return True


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


async def same_conflicts(state: State) -> Findings:
    """Every device lists the same conflicts."""
    listed = {device: {each.id: each for each in state.open_conflicts(device)} for device in state.mesh.members}
    for one, other in permutations(listed, 2):
        for each in listed[one].values():
            # A `value` depends on what one file held earlier, which no event records.
            if each.kind == "value" or each.id in listed[other]:
                continue
            if _is_needless_by_dropped_history(state, each, other):
                state.excuse("only the whole history shows that a migration's result was deleted knowingly")
            else:
                yield Finding(f"{other.name} does not list {one.name}'s {describe(each)}")


def _is_needless_by_dropped_history(state: State, conflict: ConflictView, other: Device) -> bool:
    """Return whether another device has ended a delete's conflict with a result that compaction leaves open here.

    docs/reference/conflicts.md has this among the conflicts that not every device lists.
    """
    has_compacted = any(state.mesh.happened[each] for each in ("compacts", "sleeps for days"))
    ended = {each.id for each in state.conflicts[other] if each.reason == "one of the values came from a migration"}
    return has_compacted and (conflict.kind, conflict.column) == ("write", None) and conflict.id in ended


async def listed_once(state: State) -> Findings:
    """No device lists two conflicts between the same values of one cell or row."""
    for device in state.mesh.members:
        listed = state.open_conflicts(device)
        for one, other in combinations(listed, 2):
            if not ({one.kind, other.kind} <= {"write", "value", "incomplete"} and _subject(one) == _subject(other)):
                continue
            if one.kind == other.kind == "write" and _cleared(one) != _cleared(other):
                continue  # two devices have cleared different cells of a row that a third has deleted
            if {one.kind, other.kind} == {"write", "incomplete"} and _editors(one) != _editors(other):
                continue  # an incomplete row is listed whole, with the cells of the other editor's conflict
            if _keeps_another_edit(one, other) or _keeps_another_edit(other, one):
                continue  # both rows look empty, but they are two devices' edits against two devices' deletes
            if _are_two_changes_of_a_number(one, other):
                continue  # equal numbers may both count, so each write that has lost is listed
            if len(_parents_meant(state, one) | _parents_meant(state, other)) > 1:
                continue  # the references are equal, but lead to two rows that had one id
            twins = (x for x in state.conflicts[device] if x.kind == "duplicate" and x.ours.value == x.theirs.value)
            sharing = [*twins, *(each for each in listed if each.kind == "id")]
            if any((each.table, each.key) == (one.table, one.key) for each in sharing):
                state.excuse("two rows with one id have the same conflict, on one card")
            elif any(_is_another_delete(device.name, *pair) for pair in permutations((one, other))):
                state.excuse("a device lists its delete of a moved row beside another device's delete")
            else:
                yield Finding(f"{device.name} lists both the {describe(one)} and the {describe(other)}")


def _are_two_changes_of_a_number(one: ConflictView, other: ConflictView) -> bool:
    """Return whether two conflicts about a cell differ only in which event has written one number."""
    first, second = ({side.event: side.value for side in (each.ours, each.theirs)} for each in (one, other))
    unshared = [(first | second)[event] for event in first.keys() ^ second.keys()]
    is_between_events = one.kind == other.kind == "write"
    return is_between_events and len(unshared) == 2 and all(type(each) in (int, float) for each in unshared)


def _is_another_delete(device: str, own: ConflictView, other: ConflictView) -> bool:
    """Return whether `own` is a delete that only this device lists, and `other` has another device's delete."""
    deleters = [{side.name for side in (each.ours, each.theirs) if side.value is None} for each in (own, other)]
    return own.kind == "value" and own.column is None and deleters[0] == {device} and device not in deleters[1]


def _keeps_another_edit(kept: ConflictView, other: ConflictView) -> bool:
    """Return whether `kept` has only a migrated row's key, and shares neither author with a conflict over a null."""
    sides = [sorted((each.ours, each.theirs), key=lambda side: side.value is None) for each in (kept, other)]
    has_only_key = kept.kind == "value" and [side.value for side in sides[0]] == [kept.key, None]
    return has_only_key and bool(_cleared(other)) and all(x.site != y.site for x, y in zip(*sides, strict=True))


def _editors(conflict: ConflictView) -> set[str]:
    return {side.name for side in (conflict.ours, conflict.theirs) if side.value is not None}


def _cleared(conflict: ConflictView) -> set[str]:
    """Return the columns of an edit against a delete, if it has only cleared them."""
    edits = [each.value for each in (conflict.ours, conflict.theirs) if isinstance(each.value, dict)]
    return {name for cells in edits if all(each is None for each in cells.values()) for name in cells}


def _parents_meant(state: State, conflict: ConflictView) -> set[frozenset[Row]]:
    """Return the rows that the two authors of a conflict may have referred to, for each pair of their writes."""
    history = state.mesh.history
    values = (
        {each.cell.value for each in history.on_side(conflict, side) if each.device == side.name}
        for side in (conflict.ours, conflict.theirs)
    )
    pairs = (frozenset(each for each in pair if isinstance(each, Row)) for pair in product(*values))
    return {pair for pair in pairs if pair} if conflict.column else set()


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
            if (row.get("price") or 0) % CONVERSION > 1:
                yield Finding(
                    f"the price of {table}{list(key_of(row))} was converted {row['price'] % CONVERSION} times"
                )


async def files_valid(state: State) -> Findings:
    """The application's constraints hold in every file, and its trigger has counted every row."""
    checks = {"PRAGMA integrity_check": [("ok",)], "SELECT n - (SELECT count(*) FROM t0) FROM total": [(0,)]}
    if not state.mesh.has("dangling"):
        checks["PRAGMA foreign_key_check"] = []
    for device in () if state.mesh.has("typed") else state.mesh.members:
        with device.connect() as db:
            results = {sql: db.execute(sql).fetchall() for sql in checks}
        for sql, expected in checks.items():
            if results[sql] != expected:
                yield Finding(f"{sql} gives {results[sql]} on {device.name}")


async def attachments_readable(state: State) -> Findings:
    """Every device has the content of the attachments in its file and in its open conflicts."""
    for device in state.mesh.members:
        needed = state.mesh.history.in_conflicts(state.open_conflicts(device)).union(*state.shown.values())
        for write in (each for each in state.mesh.history.writes if each in needed and attachment_names(each)):
            attachment = Attachment.parse(write.cell.value)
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


def attachment_names(write: Write) -> list[str]:
    """Return the name of the attachment that a write refers to, if any."""
    value = write.cell.value
    return [Attachment.parse(value).name] if isinstance(value, str) and value.startswith("meshnode-attachment:") else []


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
    """Each side of an open conflict has its content, and choosing it has its effect or is cleanly refused."""
    listed = [(device, conflict) for device in state.mesh.members for conflict in state.open_conflicts(device)]
    for device, conflict in listed:
        for side in (each for each in (conflict.ours, conflict.theirs) if not each.kept):
            if _has_lost_a_value(state.mesh, side.name, conflict.table):
                state.excuse("only on a lost disk")
            else:
                yield Finding(f"{device.name} lacks a value of its {describe(conflict)}")
    listed = [(device, conflict) for device, conflict in listed if not device.is_reader]
    shuffled = Chance(state.mesh.plan.seed, "conflicts").shuffled(listed)
    one_per_kind = {(each.kind, each.column is None): (device, each) for device, each in shuffled}
    for device, conflict in listed if len(listed) <= FEW_CONFLICTS else one_per_kind.values():
        for side in (each for each in (conflict.ours, conflict.theirs) if each.kept):
            text = f"{device.name} prefers {'ours' if side is conflict.ours else 'theirs'} in the {describe(conflict)}"
            async with device.undone():
                await device.stop()  # a peer that was cut off while sending would keep new conflicts unlisted
                await device.start()
                before = state.mesh.rows(device)
                try:
                    missing = await _choose(state, device, conflict, side)
                except MeshError as error:
                    if _has_hidden_parent(state.mesh, conflict, side, state.conflicts[device]):
                        state.excuse("the parent's conflict comes first")
                    elif "knows no former parent" in str(error) and await _ends_by_moving(device, conflict, side):
                        state.excuse("the user must choose the parent")
                    elif _HARMS_ANOTHER_ROW.search(str(error)) and await _is_unchanged(
                        state.mesh, device, conflict, before
                    ):
                        state.mesh.happened["choices refused"] += 1
                    else:
                        yield Finding(f"{text}: {error}")
                else:
                    for write in missing[:1]:
                        yield Finding(f"{text}: the file does not show {write}")


async def _is_unchanged(mesh: Mesh, device: Device, conflict: ConflictView, before: Rows) -> bool:
    """Return whether a refused choice has left the file as it was, and its conflict open."""
    await device.flush()
    return mesh.rows(device) == before and any(each.id == conflict.id for each in await mesh.conflicts(device))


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
    large = (each for each in mesh.history.writes if length_hint(each.cell.value) > PAYLOAD_BYTES)
    return any(each.at_risk and (each.device, each.cell.row.table) == (device, table) for each in large)


async def _choose(state: State, device: Device, conflict: ConflictView, side: SideView) -> list[Write]:
    """Resolve a conflict, and return the chosen values that the user does not get."""
    mesh, history, replaced = state.mesh, state.mesh.history, state.replaced.possible
    cells = [each for each in history.cells_on(conflict, side) if conflict.column or each.value is not None]
    chosen = [writes for cell in cells if (writes := set(history.behind(cell)))]  # the candidates for each value
    current = [writes for writes in chosen if not any(replaced[each] for each in writes)]
    has_one_author = conflict.ours.site == conflict.theirs.site
    if has_one_author and conflict.shown == "neither" and not current:
        return []  # `prefer` chooses the side that lost, and this one was shown until a user replaced it
    if has_one_author and side is getattr(conflict, conflict.shown, None):
        await device.node.acknowledge_conflict(conflict.id)  # `prefer` would choose the other side
        chosen = current  # a row that is shown keeps its later edits
    else:
        await device.node.resolve_conflict(conflict.id, prefer=side.site)
    mesh.happened["sides chosen"] += 1
    if conflict.kind == "write" and conflict.column is None and side.value is not None:
        history.identities.join_moved(row_of(conflict.table, conflict.key))  # a chosen edit follows a key change
    await device.flush()
    conflicts, shown = await mesh.conflicts(device, everything=True), mesh.shown(device)
    # An incomplete row's side also lists the cells that it did not edit, which may have changed under a new key.
    is_absent = key_of(conflict.key) not in map(key_of, mesh.rows(device)[conflict.table])
    if conflict.kind == "incomplete" and is_absent:
        chosen = current
    # A restored row or an orphan may have been merged into another, where users have edited its values.
    merged = {(each.table, key_of(each.key)) for each in state.conflicts[device] if each.kind == "duplicate"}
    is_kept = conflict.kind == "write" and conflict.column is None and side is getattr(conflict, conflict.shown, None)
    if (is_kept or (conflict.kind == "orphan" and is_absent)) and (conflict.table, key_of(conflict.key)) in merged:
        chosen = current
    missing = [writes for writes in chosen if writes.isdisjoint(shown)]
    # The cell's row may still be hidden, as a user has decided.
    hiding = [each for each in conflicts if conflict.column is not None and each.kind in HIDING and each.detail]
    pending = [*hiding, *(each for each in conflicts if each.status == "open")]
    listed = history.in_conflicts(pending)
    # A delete and an insert in one transaction count as an edit, so the cell's conflict is with the new row.
    if conflict.column is not None:
        sides = ((each, side) for each in pending for side in (each.ours, each.theirs))
        present = {*history.snapshot(mesh.rows(device)), *(cell for each in sides for cell in history.cells_on(*each))}
        missing = [writes for writes in missing if present.isdisjoint(history.in_successors(writes))]
    lost = [min(writes, key=lambda write: write.number) for writes in missing if writes.isdisjoint(listed)]
    if missing and not lost:
        state.excuse("another conflict hides the chosen side")
    return lost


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
    conflicts_are_concurrent,
    equals_plain_file,
    edits_merge,
    tasks_arrive,
    starter_rows_exist_once,
    pages_are_migrated,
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

COUNTED_AFTER_ACCIDENTS: Final = (conflicts_are_concurrent, listed_once)
"""After an accident, a needless or repeated conflict is the price of losing nothing."""
