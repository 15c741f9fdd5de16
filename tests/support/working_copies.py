"""Devices with an adopted file each, on real databases, with the clock and the delivery controlled by the test."""

import os
import sqlite3
from contextlib import closing, contextmanager
from functools import partial
from itertools import permutations

from meshnode.app_files.adoption.adopting import lifecycle
from meshnode.app_files.adoption.adopting.lifecycle import Request
from meshnode.app_files.adoption.profiles import catalog
from meshnode.app_files.adoption.rounds.working_copy import WorkingCopy
from meshnode.app_files.sqlite.access import Timing
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.core import ancestry_periods
from meshnode.engine.members.membership import add_records
from meshnode.model.tokens import plain_name, without_internal
from meshnode.recovery.integrity.check_adopted import check_adopted
from meshnode.recovery.integrity.findings import Findings
from meshnode.review.conflicts.causes import Causes
from meshnode.review.conflicts.conflict_queries import stored_conflicts
from meshnode.review.conflicts.plans import Pick, Plan, Scope
from meshnode.store.log import event_log, schema_records
from meshnode.store.sqlite.database import Tx, no_fault
from meshnode.store.sqlite.stored_events import load
from meshnode.store.tables import adopted_files, file_rows
from support.engines import Bench
from support.mesh_context import TestTime
from support.records import FOUNDER, role, site_key, vouch


class Killed(Exception):
    """The node dies."""


class Device:
    """A node and its application. It is also the `Host` of the working copy."""

    timing = Timing(quiet_s=0, lease_s=0)  # the application runs on the node's thread

    def __init__(self, folder, number, time):
        self.number, self.time = number, time
        self.bench = Bench(folder, own=number, time=time, name=f"store-{number}.db")
        self.bench.engine.context.transact(partial(ancestry_periods.announce, self.bench.engine.context))
        self.path, self.home = folder / f"app-{number}.db", folder
        self.functions = {}  # the application's own SQL functions
        self.collations = {}
        self.is_caught_up = True
        self.fuse = None  # moments before and after the store's commits until the node dies
        self.received = {}  # the last log position received from each device
        self.copy = None

    # --- Host

    def transact(self, job):
        context = self.bench.engine.context
        self._burn()
        result = context.transact(lambda tx: job(context, tx))
        self._burn()
        return result

    def caught_up(self, *, everyone=False):
        return self.is_caught_up

    def progress(self, phase, done, total):
        pass

    def pause(self, seconds):
        pass

    def _burn(self):
        if self.fuse is not None:
            self.fuse -= 1
            if self.fuse < 0:
                self.fuse = None
                raise Killed

    # --- The application

    @contextmanager
    def app(self, *, foreign_keys=True):
        self.time.now_ms += 10
        with closing(sqlite3.connect(self.path, isolation_level=None, timeout=0)) as db:
            db.create_function("julianday", 0, lambda: self.time.now_ms / 86_400_000 + 2440587.5)
            for name, function in self.functions.items():
                db.create_function(name, -1, function, deterministic=True)
            for name, compare in self.collations.items():
                db.create_collation(name, compare)
            db.execute(f"PRAGMA foreign_keys = {foreign_keys}")
            db.execute("PRAGMA synchronous = OFF")
            yield db

    def do(self, script, **options):
        with self.app(**options) as db:
            db.executescript(script)

    def query(self, sql, *values):
        with self.app() as db:
            return db.execute(sql, values).fetchall()

    def back_up(self):
        """Return the file's content, as the application's own backup would have it."""
        return self.path.read_bytes()

    def put_back(self, backup):
        self.path.write_bytes(backup)

    # --- The node

    def adopt(self, profile=None, *, touch=True, **request):
        """`profile` is the text of one. With `touch`, the file was last written just now."""
        request["profile"] = None if profile is None else catalog.parse(profile)
        if touch:
            self.touch()
        known = self.transact(lambda _, tx: adopted_files.find(tx, self.path.parent, self.path, released=True))
        proposal = lifecycle.propose(self, self.path, known, Request(**request), is_store=False)
        file = self.transact(lambda _, tx: adopted_files.save(tx, str(self.path), proposal.options, proposal.state))
        self.copy = WorkingCopy(file.no, self.path, self)
        self.settle(strict=False)
        return proposal

    def release(self, *, strict=True):
        self.settle(strict=strict)
        return lifecycle.release(self, self.path, self.transact(lambda _, tx: adopted_files.read_all(tx)[0]))

    def release_as_0_2_0(self):
        """Release the file without keeping its base."""
        self.release()
        self.transact(lambda _, tx: file_rows.clear_base(tx, *self.copy.session.bindings))

    def restart(self):
        self.bench.reopen()
        self.copy = WorkingCopy(self.copy.session.file_no, self.path, self)

    def settle(self, *, strict=True):
        """Run rounds until there is nothing to do, and return why the file is not current."""
        self.touch()
        for _ in range(100):
            step = self.copy.step()
            if not step.more:
                assert not (strict and step.problem and not step.is_routine), step.problem
                return step.problem
        raise AssertionError("the working copy does not settle")

    def touch(self):
        os.utime(self.path, ns=(self.time.now_ms * 10**6,) * 2)

    def _read(self, query, *arguments):
        """Read the store on the node's connection, because a new connection has to parse the schema first."""
        return query(Tx(self.bench.engine.context.db._connection, no_fault), *arguments)

    def own_log(self, after=0):
        """Return the positions and events that this device has signed."""
        sql = "SELECT position, event FROM meshnode_log WHERE position > ? ORDER BY 1"
        found = self._read(lambda tx: [(at, load(tx, stored)) for at, stored in tx.execute(sql, (after,))])
        events = ((position, event_log.parse(data)) for position, data in found)
        return [(position, event) for position, event in events if event.site == self.bench.key.site]

    def signed(self, skip=0):
        """Return the table, key and columns of this device's events, without tokens."""
        return [
            (
                plain_name(event.table),
                *without_internal(event.key).values(),
                event.columns and without_internal(event.columns),
            )
            for _, event in self.own_log()[skip:]
        ]

    def receive_records(self, author):
        """Deliver another device's definitions and versions, and return the number of new ones."""
        records, context = author._read(schema_records.raw_records), self.bench.engine.context
        return context.transact(lambda tx: add_records(context, tx, records, peer=author.bench.key.site)).added

    def receive(self, author, limit=None):
        """Deliver an author's next events to the store, and return their number."""
        self.receive_records(author)
        events = author.own_log(self.received.get(author.number, 0))[:limit]
        if events:
            self.bench.deliver([event for _, event in events], peer=author.number)
            self.received[author.number] = events[-1][0]
        return len(events)

    def check(self):
        """Return what `meshnode check` finds in the file."""
        findings = Findings()
        self.bench.read(lambda tx: check_adopted(tx, self.home, findings, running=False))
        return findings.differences

    def repair(self):
        """Compare the file with the store, as `meshnode check --repair` does."""
        self.transact(lambda _, tx: adopted_files.request_reconciliation(tx, self.copy.session.file_no))
        self.settle()

    def conflicts(self, *, everything=False):
        """Return the conflicts that the file has recorded, listed or joined, the last changed first."""
        where = "detail NOT NULL AND (? OR status = 'open') ORDER BY change DESC"
        return self.bench.read(conflict_store.select, where, everything)

    def listed(self):
        """Return the open conflicts that a user sees, whether the file recorded them or they follow from ancestry."""
        return self.bench.read(lambda tx: stored_conflicts(tx, None, None, everything=False, limit=10_000))

    def choices(self):
        """Return the column and the value of both sides of each listed conflict."""
        return [(each.column, side.value) for each in self.listed() for side in each.sides]

    def choose(self, value):
        """Resolve the one listed conflict that offers this value, in its favor."""
        (conflict,) = (each for each in self.listed() if value in (each.ours.value, each.theirs.value))
        self.resolve(conflict, first=conflict.ours.value == value)

    def open_deletes(self):
        """Return the open conflicts between a delete's event and others, listed or joined."""
        return self.bench.read(conflict_store.select, "watched AND status = 'open' AND column_name IS NULL")

    def resolve(self, conflict, *, first, cascades=False):
        def choose(workspace):
            entry, causes = conflict, Causes(workspace.tx, workspace.context.membership)
            plan = Plan(Scope(workspace.context, causes, workspace), [Pick(entry, entry.sides[not first])])
            if cascades:
                plan.delete_descendants()
            plan.carry_out()

        self.copy.session.run(choose)
        self.settle()


def devices(folder, count=2):
    time = TestTime()
    return [Device(folder, number + 1, time) for number in range(count)]


def adopted(folder, schema, rows="", count=2, **request):
    """Return synced devices that have adopted files with this schema. The first one brought the rows."""
    made = devices(folder, count)
    for device in made:
        device.do(schema + ";" + (rows if device is made[0] else ""))
        device.adopt(**request)
    sync(*made)
    return made


def with_profile(folder, schema, profile, rows="", count=2):
    """Do what `adopted` does, with a profile."""
    made = devices(folder, count)
    for device in made:
        device.do(schema + ";" + (rows if device is made[0] else ""))
        device.adopt(profile=profile)
    sync(*made)
    return made


def used_separately(folder, schema, profile, *rows):
    """Return a device for each script of rows. The later ones have merged their files into the first one's."""
    made = devices(folder, len(rows))
    for at, device in enumerate(made):
        device.do(f"{schema}; {rows[at]}")
        for earlier in made[:at]:
            device.receive(earlier)
        device.adopt(profile=profile, existing=adopted_files.Existing.MERGE)
    return made


def sync(*members, strict=True):
    """Exchange events until there are no more."""
    for _ in range(20):
        for device in members:
            device.settle(strict=strict)
        if not sum(one.receive_records(other) + one.receive(other) for one, other in permutations(members, 2)):
            return
    raise AssertionError("the devices keep producing events")


def agreed(members, sql):
    """Sync, and return the result of a query, which must be the same on every device."""
    sync(*members)
    first, *others = (device.query(sql) for device in members)
    assert others == [first] * len(others)
    return first


def open_conflicts(*members):
    """Return the open conflicts of the devices' files and engines."""
    engine = "SELECT our_value, their_value FROM meshnode_conflicts WHERE status = 'open' AND detail IS NULL"
    return [each for device in members for each in (*device.conflicts(), *device.bench.sql(engine))]


def contested(members):
    """Sync, and return the values of the cells in open conflicts."""
    sync(*members)
    return {value for device in members for column, value in device.choices() if column}


def listed(members):
    """Sync, and return the conflicts that the first device lists, which must be those of every device."""
    sync(*members)
    first, *others = (device.listed() for device in members)
    assert [{each.id for each in other} for other in others] == [{each.id for each in first}] * len(others)
    return first


def migrate(device, sql, version=1, *, record="PRAGMA user_version = {}", stopped=False, then=""):
    """Run a migration and `record` its version. Run `then` before the node has seen it."""
    if not stopped:
        device.settle()
    device.time.now_ms += 60_000
    device.do(f"BEGIN; {sql}; {record.format(version)}; COMMIT", foreign_keys=False)
    device.do(then)
    if stopped:
        device.restart()
    device.settle()


def set_role(device, name, *, ahead_ms=0):
    device.time.now_ms += 1000
    records = [vouch(FOUNDER, site_key(number), 1) for number in (1, 2, 3)]
    records.append(role(FOUNDER, device.bench.key, device.time.now_ms + ahead_ms, name))
    device.transact(lambda context, tx: add_records(context, tx, records, peer=None))
    device.bench.membership = device.bench.engine.context.membership
    device.time.now_ms += 1000
