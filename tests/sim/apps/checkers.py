"""What must hold once the mesh has synced. Each checker is a function that yields its findings."""

from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from functools import cached_property
from itertools import permutations
from operator import length_hint
from typing import Final

from meshnode import Attachment
from meshnode.api.views.conflicts import ConflictView, SideView
from meshnode.errors import MeshError
from sim.apps import pages, starter_rows
from sim.apps.cluster import Finding, describe
from sim.apps.device import Device
from sim.apps.history import Cleared, Rows, Value, Write
from sim.apps.mesh import Mesh
from sim.apps.profiles import LOCAL
from sim.apps.sandbox import PAYLOAD_BYTES
from sim.apps.schema import CONVERSION
from sim.chance import Chance

RETENTION: Final = ("compaction", "eviction", "history_days")
FEW_CONFLICTS: Final = 5  # of more, only a sample is resolved, because each side costs a restart
CONTENT_WAIT_S: Final = 5


@dataclass(frozen=True)
class State:
    """What the users see while their files are equal."""

    mesh: Mesh
    rows: Rows
    conflicts: dict[Device, list[ConflictView]]  # open and closed

    @classmethod
    async def of(cls, mesh: Mesh) -> State:
        conflicts = {device: await mesh.conflicts(device, everything=True) for device in mesh.members}
        return cls(mesh, mesh.rows(mesh.members[0]), conflicts)

    @cached_property
    def shown(self) -> set[Value]:
        return set(self.mesh.history.shown(self.rows))

    @cached_property
    def every_conflict(self) -> list[ConflictView]:
        """The conflicts of all devices, without those that another lists in the same way."""
        every = (each for listed in self.conflicts.values() for each in listed)
        return list({(x.id, x.status, *sorted(map(repr, (x.ours.value, x.theirs.value)))): x for x in every}.values())

    def open_conflicts(self, device: Device) -> list[ConflictView]:
        return [conflict for conflict in self.conflicts[device] if conflict.status == "open"]


Findings = AsyncIterator[Finding]
Checker = Callable[[State], Findings]


async def nothing_lost(state: State) -> Findings:
    """A value that no user saw and replaced is shown or in an open conflict, under its own table and column."""
    history = state.mesh.history
    kept = state.shown | history.listed(each for each in state.every_conflict if each.status == "open")
    for write in history.writes.values():
        if write.must_be_kept and write.value not in kept and not _is_null_accounted_for(state, write):
            yield Finding(f"{write}, is neither shown nor in an open conflict")


def _is_null_accounted_for(state: State, write: Write) -> bool:
    """Return whether a write has cleared a cell whose row is gone, or whose column has an open conflict."""
    table, column, content = write.value
    conflicts = (each for each in state.every_conflict if (each.table, each.status) == (table, "open"))
    is_listed = any(state.mesh.schema.columns.get(each.column) in (column, None) for each in conflicts)
    return isinstance(content, Cleared) and (is_listed or Value(table, "tag", content.tag) not in state.shown)


async def nothing_returns(state: State) -> Findings:
    """A user wrote each shown value to its column. A replaced one is back only with a conflict about it or a row."""
    history = state.mesh.history
    places = {(each.table, state.mesh.schema.columns.get(each.column)) for each in state.every_conflict}
    is_about_a_row = any(each.column is None for each in state.every_conflict)
    for value in sorted((each for each in state.shown if not isinstance(each.content, Cleared)), key=repr):
        if (write := history.writes.get(value)) is None:
            yield Finding(f"no user wrote {value.content!r:.24} to {value.table}.{value.column}")
        elif write.replaced_by and not (write.may_return or is_about_a_row or value[:2] in places):
            yield Finding(f"{write}, is shown although {write.replaced_by[0][0]} has replaced it")


async def equals_plain_file(state: State) -> Findings:
    """Devices that sync after every transaction have no conflicts, and end as one file without a node would."""
    if state.mesh.plain_file is None:
        return
    for device in state.mesh.members:
        for conflict in await device.node.conflicts():
            yield Finding(f"{device.name} lists the {describe(conflict)}")
    for table, rows in state.mesh.history.rows(state.mesh.plain_file.db).items():
        if differing := set(map(repr, rows)) ^ set(map(repr, state.rows[table])):
            yield Finding(f"{table} differs from a plain file's in {' and '.join(sorted(differing)[:2]):.600}")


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


async def same_conflicts(state: State) -> Findings:
    """Every device knows each open conflict. One with more history may have ended it (docs/reference/conflicts.md)."""
    has_compacted = any(state.mesh.happened[each] for each in ("compacts", "sleeps for days"))
    for one, other in permutations(state.mesh.members, 2):
        known = {each.id for each in state.conflicts[other] if has_compacted or each.status == "open"}
        for each in state.open_conflicts(one):
            # A `value` depends on what one file held earlier, which no event records.
            if each.kind == "value" or each.id in known:
                continue
            if not ((one.is_reader or other.is_reader) and await _has_withheld_history(one, each)):
                yield Finding(f"{other.name} does not list {one.name}'s {describe(each)}")


async def _has_withheld_history(device: Device, conflict: ConflictView) -> bool:
    """Return whether a conflict's row was deleted before the reader's admission, so that it lacks earlier writes."""
    admitted_ms = device.node.storage.engine.context.membership.last_reader_admission().physical
    history = await device.node.history(conflict.table, conflict.key, limit=1000)
    return any(each.action == "delete" and each.time_ms <= admitted_ms for each in history.entries)


async def converted_once(state: State) -> Findings:
    """A data migration applies to a value at most once."""
    for table in state.mesh.schema.tables:
        for row in state.rows[table]:
            if (row.get("price") or 0) % CONVERSION > 1:
                yield Finding(f"the price of {table}[{row['id']!r}] was converted {row['price'] % CONVERSION} times")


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
        needed = state.shown | state.mesh.history.listed(state.open_conflicts(device))
        for write in (each for each in state.mesh.history.writes.values() if attachment_names(each)):
            if write.value not in needed or (write.may_return and any(map(state.mesh.has, RETENTION))):
                continue  # an old file may refer to content that was dropped
            attachment = Attachment.parse(write.value.content)
            try:
                pieces = [each async for each in device.node.read_attachment(attachment, timeout_s=CONTENT_WAIT_S)]
            except MeshError as error:
                yield Finding(f"{device.name} cannot read {write}: {error}")
            else:
                if b"".join(pieces) != attachment.name.encode():
                    yield Finding(f"{device.name} has other content for {write}")


def attachment_names(write: Write) -> list[str]:
    """Return the name of the attachment that a write refers to, if any."""
    value = write.value.content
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
            if not _has_lost_a_value(state.mesh, side.name, conflict.table):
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
                if problem := await _choose(state.mesh, device, conflict, side):
                    yield Finding(f"{text}: {problem}")


def _has_lost_a_value(mesh: Mesh, device: str, table: str) -> bool:
    """Return whether a device's lost disk may have had the only copy of a large value in this table."""
    large = (each for each in mesh.history.writes.values() if length_hint(each.value.content) > PAYLOAD_BYTES)
    return mesh.had_accident and any((each.device, each.value.table) == (device, table) for each in large)


async def _choose(mesh: Mesh, device: Device, conflict: ConflictView, side: SideView) -> str:
    """Resolve a conflict, and describe what went wrong, if anything did."""
    before = mesh.rows(device)
    if conflict.ours.site == conflict.theirs.site and side is getattr(conflict, conflict.shown, side):
        return ""  # `prefer` can name only the side that lost
    try:
        await device.node.resolve_conflict(conflict.id, prefer=side.site)
    except MeshError as error:
        mesh.happened["choices refused"] += 1
        await device.flush()
        is_open = any(each.id == conflict.id for each in await mesh.conflicts(device))
        return "" if is_open and mesh.rows(device) == before else f"the refusal has an effect: {error}"
    mesh.happened["sides chosen"] += 1
    await device.flush()
    # The row may still be hidden, by a conflict that is open or by another one that a user has decided.
    listed = await mesh.conflicts(device, everything=True)
    pending = (each for each in listed if each.status == "open" or (each.detail and each.id != conflict.id))
    kept = mesh.shown(device) | mesh.history.listed(pending)
    missing = mesh.history.writes_of(sorted(mesh.history.on_side(conflict, side) - kept, key=repr))
    return next((f"the file does not show {each}" for each in missing if each.must_be_kept), "")


QUICK: Final[tuple[Checker, ...]] = (
    nothing_lost,
    nothing_returns,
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
    attachments_readable,
    check_is_clean,
    restart_signs_nothing,
    conflicts_resolve,
)
