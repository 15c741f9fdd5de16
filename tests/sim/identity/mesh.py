"""The application on each device. Whatever its user does goes into the log, and the checks run on what it shows."""

import asyncio
import sqlite3
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Iterator
from contextlib import asynccontextmanager, closing, suppress
from functools import partial
from pathlib import Path

from meshnode.api.views.conflicts import ConflictView, SideView
from meshnode.api.views.history import TransactionView
from sim.apps.cluster import Cluster, Failed, Finding, describe
from sim.apps.device import Device
from sim.apps.plan import Plan
from sim.apps.program import Program
from sim.apps.sandbox import Sandbox
from sim.apps.schema import columns_of, version_of
from sim.identity import checks, rates
from sim.identity.cells import DELETED, Cell, File, Parent, Places, Rows, place_of
from sim.identity.log import Intent, Log
from sim.identity.schema import NUMBERED
from sim.identity.workload import Memory

MAX_CONFLICTS = 1000  # that `conflicts` returns
LISTING_DELAY_S = 25  # a node lists no newly hidden row while it waits for a backlog, and then for a parent
HIDING = ("id", "unique", "orphan")  # the kinds of conflict that hide a whole row

Work = Callable[[sqlite3.Connection], tuple[list[str], Intent]]  # runs statements, and returns their text


class Mesh(Cluster):
    def __init__(self, plan: Plan, sandbox: Sandbox, folder: Path, tell: Callable[[str], None] | None) -> None:
        super().__init__(plan, sandbox, folder, tell)
        self.schema = plan.schema
        self.log, self.places, self.memory = Log(), Places(), Memory()
        self.plain = Counter[Cell]()  # what one file would hold if it had had every transaction in turn
        self.sole_listers: set[Device] = set()  # each lists a conflict that another does not
        self.may_lack_proof: set[Device] = set()  # of a rename: each has lost its triggers or its store at some time
        self.ever_shown = defaultdict[Device, set[int]](set)  # the tags that each device's file has had
        self.migrated_to = 0  # the latest version that a file has had, even if it was put back since
        self._just_renamed: set[Device] = set()  # a column, since the last sync
        self._judged: set[str] = set()  # the conflicts that have been counted
        sandbox.on_written = self._on_written

    @property
    def step(self) -> int:
        return self.log.step

    # --- The application

    def create_file(self, device: Device) -> None:
        with device.connect() as db:
            if not columns_of(db, "lists"):
                db.executescript(self.schema.sql)

    async def _install(self, device: Device, release: int) -> None:
        profile = None
        if self.has("dense_ids"):
            profile = self.folder / "profile.toml"
            profile.write_text("\n".join(f'tables.{table}.ids = "dense"' for table in NUMBERED))
        if self.has("database"):
            device.program = Program(self, device, self.schema.sql, profile, release)
            device.after_stop = self.close_windows
            await device.program.start()
        else:
            self.create_file(device)
            await device.adopt(profile)
        device.mark_installed()

    async def reopen(self, device: Device) -> None:
        """Start a device that another process has installed and paired."""
        await device.start()
        if self.has("database"):
            await self._install(device, self.version(device))
        self._add_member(device)

    def close_windows(self, device: Device) -> None:
        self.memory.windows.pop(device.name, None)

    def version(self, device: Device) -> int:
        with device.connect() as db:
            return version_of(db)

    def latest_version(self) -> int:
        return max(self.migrated_to, *map(self.version, self.members))

    def run_migration(self, device: Device, db: sqlite3.Connection) -> None:
        """Run the next migration. It changes no cell, so there is nothing to log."""
        db.executescript(script := self.schema.migration(db))
        if "DROP TABLE" in script:
            self.may_lack_proof.add(device)
        if "RENAME note" in script:
            self._just_renamed.add(device)
        self.migrated_to = max(self.migrated_to, version_of(db))
        self.did(device, "migrates", script.split("; ")[1][:50])

    # --- Reading

    def file(self, device: Device) -> File:
        with device.connect() as db:
            return self._see(device, File(db))

    def rows(self, device: Device) -> Rows:
        return self.file(device).rows

    async def conflicts(self, device: Device) -> list[ConflictView]:
        conflicts = await device.node.conflicts(limit=MAX_CONFLICTS)
        self.places.see_conflicts(conflicts)
        return conflicts

    def _on_written(self, path: Path) -> None:
        for device in (each for each in self.devices if each.file == path):
            # The file may be locked, or have no tables yet.
            with suppress(sqlite3.OperationalError), closing(sqlite3.connect(path, timeout=0)) as db:
                db.execute("BEGIN")
                self._see(device, File(db))

    def _see(self, device: Device, file: File) -> File:
        """Take note of what a file shows. This happens after every commit of a node."""
        self.places.see_file(file)
        self.log.see(file)
        self.ever_shown[device].update(file.copies)
        if device in self.may_lack_proof:  # then the column is new, and empty until the row's author has migrated too
            self.log.record_possible_writes(device.name, [x for x in file.renamed_nulls() if not self.log.has(x)])
        self.judge(device, checks.values_were_written, self.log, file)
        return file

    # --- Writing

    async def write(self, device: Device, work: Work) -> None:
        await device.transact(partial(self._transact, device, work), foreign_keys=not self.has("dangling"))

    async def execute(self, device: Device, *statements: str, intent: Intent | None = None) -> None:
        """Run the statements of a written history as one transaction."""

        def work(db: sqlite3.Connection) -> tuple[list[str], Intent]:
            for statement in statements:
                db.execute(statement)
            return list(statements), intent or Intent()

        self.log.step += 1
        await self.write(device, work)

    def _transact(self, device: Device, work: Work, db: sqlite3.Connection) -> None:
        db.execute("PRAGMA defer_foreign_keys = ON")
        before = self._see(device, File(db))
        statements, intent = work(db)
        after = File(db)
        is_invalid = not self.has("dangling") and db.execute("PRAGMA foreign_key_check").fetchone()
        is_invalid = is_invalid or (not self.memory.reuses_ids and self._has_reused_id(before, after))
        # A node may read A, B, A as no change, so the last A could not be required.
        if is_invalid or not statements or self.log.sets_back(device.name, before, after):
            db.execute("ROLLBACK")
            return
        db.execute("COMMIT")
        self.log.record_transaction(device.name, before, after, intent)
        opened = [(place, tag) for place, tag in intent.opened if after.tag_at(place) == tag]
        self.memory.windows.setdefault(device.name, []).extend(opened)
        if intent.unseen or intent.meant:  # only this device lists a write under a stale id
            self.sole_listers.add(device)
        self.memory.gone.update(before.copies - after.copies)
        if device in self._just_renamed and any(x.column == "note" and x.value for x in before.cells - after.cells):
            self.may_lack_proof.add(device)  # read with the migration, that looks like a conversion
        if device.is_released:
            self._record_unwatched(device, before, after)
        self._record_in_plain_file(before, after)
        self.did(device, "writes", "; ".join(statements))
        self._see(device, after)

    def _record_unwatched(self, device: Device, before: File, after: File) -> None:
        """Record how a node reads a released file, whose rows pair by key.

        A changed row may be another that has its id. A row with a new key is a delete and an insert.
        """
        changed = (row for table in NUMBERED for row in before.rows[table] if row not in after.rows[table])
        moved = [at for at in after.by_place.keys() - before.by_place.keys() if after.tag_at(at) in before.copies]
        self.log.record_possible_deletes(
            device.name, [row["tag"] for row in (*changed, *map(after.by_place.get, moved))]
        )
        self.log.record_possible_writes(device.name, (cell for at in moved for cell in after.cells_at(at)))

    def _has_reused_id(self, before: File, after: File) -> bool:
        new = [at for at in after.by_place if at.table in NUMBERED and after.tag_at(at) != before.tag_at(at)]
        return not self.places.tags_at(new).isdisjoint({*self.memory.gone, *(before.copies - after.copies)})

    def _record_in_plain_file(self, before: File, after: File) -> None:
        self.plain += after.cells - before.cells
        self.plain -= before.cells - after.cells

    async def choose(self, device: Device, conflict: ConflictView, side: SideView) -> None:
        """Resolve a conflict in favor of one side. The device must be isolated."""
        listed = await self.conflicts(device)
        chosen = self.places.on_side(conflict, side)
        # Choosing a cell's value decides against all the others that are listed for that cell.
        subject = (conflict.table, conflict.key, conflict.column)
        rivals = [each for each in listed if each.column and (each.table, each.key, each.column) == subject]
        contested = self.places.offered([conflict, *rivals])
        self.log.record_possible_deletes(device.name, _deleted_rows(chosen))
        # After a write under a stale id, the sides are a parent's old and new id. Choosing it is a new write.
        if conflict.column and conflict.ours.value != conflict.theirs.value:
            on_both = self.places.on_side(conflict, conflict.ours) & self.places.on_side(conflict, conflict.theirs)
            self.log.record_possible_writes(device.name, (each for each in on_both if isinstance(each.value, Parent)))
        # So is linking a dangling reference to the row that has its id now.
        if conflict.detail.startswith("not linked"):
            self.log.record_possible_writes(device.name, chosen)
        async with self._command(device, chosen, contested):
            await device.node.resolve_conflict(conflict.id, prefer=side.site)
            self.log.reject(contested - chosen)
            self.did(device, "chooses", f"{side.name} in the {describe(conflict)}")
        if conflict.column and len(chosen) > 1:  # only the file tells which parent a chosen id has meant, if any
            self.log.reject(chosen - self.file(device).cells.keys())
        # An edit lists no key, and follows its row to a new one.
        listed_values = {each for each in chosen if conflict.kind != "write" or each.column not in conflict.key}
        if any(checks.choice_is_shown(self.log, listed_values, *await self._shown_and_hidden(device))):
            await asyncio.sleep(LISTING_DELAY_S)
        self.judge(device, checks.choice_is_shown, self.log, listed_values, *await self._shown_and_hidden(device))

    async def _shown_and_hidden(self, device: Device) -> tuple[File, set[Cell]]:
        listed, file = await self.conflicts(device), self.file(device)
        hidden = {each for each in self.places.offered(listed) if each.tag not in file.copies}
        # The chosen row may also be hidden while another copy of it is shown.
        return file, hidden | self.places.offered([each for each in listed if each.kind in HIDING])

    async def undo(self, device: Device, transaction: TransactionView) -> None:
        """Undo a transaction. The device must be isolated."""
        hiding = [each for each in await self.conflicts(device) if each.kind in HIDING]
        tags = self.places.tags_at(place_of(row.table, row.key) for row in transaction.rows)
        file = self.file(device)
        hidden = tags - file.copies.keys()
        hidden_copies = {each for each in self.places.offered(hiding) if each.tag in tags and not file.shows(each)}
        self.log.record_possible_deletes(device.name, tags)
        async with self._command(device):
            report = await device.node.revert(transaction=transaction.id)
            self.log.reject_rows(hidden)  # no file shows what the undo has done to them
            self.log.reject(hidden_copies)
            for row in (each for each in report.rows if each.action == "delete"):  # perhaps an edit under a former key
                edit = {Cell(tag, each.column, each.old) for tag in tags for each in row.changes}
                self.log.reject(each for each in edit if not file.shows(each))
            if report.skipped and report.restored:  # half of a key change is undone, and the old key may be taken
                self.log.see(file, tags & file.copies.keys())
            self.did(device, "undoes", f"{transaction.name}'s {[(x.action, x.table, x.key) for x in transaction.rows]}")

    @asynccontextmanager
    async def _command(
        self, device: Device, chosen: Collection[Cell] = (), contested: Collection[Cell] = ()
    ) -> AsyncIterator[None]:
        """Log what the block does on an isolated device as its user's writes."""
        before, listed = self.file(device), await self.conflicts(device)
        yield
        await device.flush()
        after, now_listed = self.file(device), await self.conflicts(device)
        hidden = self.places.offered(now_listed) - self.places.offered(listed)
        # A deleted row that comes back may be hidden at once, and be offered by another conflict than before.
        known = {each.id for each in listed}
        hidden |= self.places.offered(x for x in now_listed if x.id not in known and x.kind in ("id", "unique"))
        # A choice confirms what the file still shows, unless that is a row which it should have deleted.
        addresses = {cell[:2] for cell in contested} - {(tag, "tag") for tag in _deleted_rows(chosen)}
        kept = [cell for cell in after.cells & before.cells if cell[:2] in addresses]
        restored = sorted((cell for cell in hidden | set(chosen) if self.log.has(cell)), key=str)
        self.log.record_command(device.name, before, after, chosen=chosen, touched=[*kept, *restored])
        self._record_in_plain_file(before, after)

    # --- Checking

    def judge(self, device: Device, check: Callable[..., Iterator[str]], *arguments: object, **options: object) -> None:
        for text in check(*arguments, **options):
            if (finding := Finding(f"on {device.name}, {text}", check.__name__)) not in self.findings:
                self.report(finding)

    async def check(self) -> None:
        """Wait until the devices have synced, and run the checks. Raises Failed at any finding."""
        timeout, first = await self.wait(), self.members[0]
        for device in self.members:
            with device.connect() as db:
                difference = self.difference([first, device])
                self.judge(device, checks.files_agree, timeout, difference, db, foreign_keys=not self.has("dangling"))
        listed = {device: await self.conflicts(device) for device in self.members}
        conflicts = [each for device in listed for each in listed[device]]
        self._trace_state(first, listed)
        self.stop_if_failed()
        self.log.see(self.file(first), _hidden_rows(listed[first]))
        self.log.has_arrived = True
        file, offered = self.file(first), self.places.offered(conflicts)
        self.judge(first, checks.nothing_is_lost, self.log, file, offered)
        self.judge(first, checks.nothing_returns, self.log, file, offered)
        if self.has("turns"):
            self.judge(first, checks.turns_equal_a_plain_file, self.plain, file, list(map(describe, conflicts)))
        self.stop_if_failed()
        self._count(conflicts)
        self.log.record_sync(each.name for each in self.members)
        everywhere = set.intersection(*({each.id for each in listed[device]} for device in listed))
        self.sole_listers = {device for device in listed if any(each.id not in everywhere for each in listed[device])}
        self._just_renamed.clear()
        self.synced_ms = self.now_ms

    def stop_if_failed(self) -> None:
        if self.findings:
            raise Failed

    def _count(self, conflicts: Iterable[ConflictView]) -> None:
        for conflict in conflicts:
            if conflict.id not in self._judged:
                self._judged.add(conflict.id)
                self.happened["conflicts"] += 1
                if rates.is_needless(self.log, conflict, self.places.offered([conflict])):
                    self.happened[rates.rate_of(conflict)] += 1
                    self.note(f"needless: {describe(conflict)}")
        self.happened[rates.DOUBLED] = rates.doubled_rows(self.log)

    def _trace_state(self, device: Device, listed: dict[Device, list[ConflictView]]) -> None:
        if not self.is_traced:
            return
        for table, rows in self.rows(device).items():
            self.note(f"{table}: " + ", ".join(f"{list(place_of(table, row).key)} is {row['tag']}" for row in rows))
        listers = defaultdict[str, list[str]](list)
        descriptions = {each.id: describe(each) for conflicts in listed.values() for each in conflicts}
        for lister, conflicts in listed.items():
            for each in conflicts:
                listers[each.id].append(lister.name)
        for conflict, names in listers.items():
            self.note(f"listed on {', '.join(names)}: {descriptions[conflict]}")


def _deleted_rows(cells: Iterable[Cell]) -> set[int]:
    return {cell.tag for cell in cells if (cell.column, cell.value) == ("tag", DELETED)}


def _hidden_rows(conflicts: Iterable[ConflictView]) -> list[int]:
    sides = (each.theirs if each.shown == "ours" else each.ours for each in conflicts if each.kind in HIDING)
    return [side.value["tag"] for side in sides if side.value]
