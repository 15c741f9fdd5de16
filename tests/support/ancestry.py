"""An engine with one row, whose events are passed to others by hand."""

from contextlib import ExitStack, closing, contextmanager

from meshnode.engine.apply.forked_writes import keep_hidden_values
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.members.membership import add_schema_records_untrusted
from meshnode.mesh.retention import eviction
from meshnode.model.conflict import Status
from meshnode.store.log import schema_records
from meshnode.store.sqlite.stored_events import unpack
from support.engines import Bench, members
from support.mesh_context import TestTime
from support.records import site_key

KEY = {"id": 1}


class AncestryBench(Bench):
    def run(self, job, *arguments, **named):
        return self.engine.context.transact(lambda tx: job(self.engine.context, tx, *arguments, **named))

    def write(self, columns, view=None):
        self.time.now_ms += 1
        return self.engine.write([LocalChange("main", "t", KEY, columns, view=view)])

    def log(self):
        return [unpack(each) for (each,) in self.sql("SELECT event FROM meshnode_log")]

    def learn(self, other):
        self.run(add_schema_records_untrusted, other.read(schema_records.raw_records), peer=other.key.site)

    def take(self, events):
        first = self.engine.context.next_position
        self.deliver(events, author_stream=False)
        self.run(keep_hidden_values, first)

    def compact(self):
        sweep = eviction.compaction(self.engine.context, "main", "t")
        while sweep.step():
            pass
        sweep.finish()

    def shown(self):
        return {name: value for name, value in (self.get(KEY) or {}).items() if value is not None}

    def conflicts(self):
        return self.read(lambda tx: [each for each in conflict_store.read_all(tx) if each.status is Status.OPEN])

    def listed_values(self):
        """Return the values on either side of the open conflicts."""
        values = set()
        for each in self.conflicts():
            if each.column is None:
                values.update((each.ours.value or each.theirs.value or {}).values())
            else:
                values.update((each.ours.value, each.theirs.value))
        return values

    def losers(self):
        """Return the listed values that are not shown, leaving out the rivals of cells."""
        values = set()
        for each in self.conflicts():
            if each.column is None:
                values.update((each.ours.value or each.theirs.value).values())
            else:
                values.add(min(each.ours, each.theirs, key=lambda side: side.rank).value)
        return values - set(self.shown().values())


@contextmanager
def three_benches(folder, table):
    """Yield the three members of a mesh, each with this table."""
    time, membership = TestTime(), members(site_key(number).public_key for number in (1, 2, 3))
    made = [AncestryBench(folder, own=no, name=f"{no}.db", time=time, membership=membership) for no in (1, 2, 3)]
    with ExitStack() as stack:
        for each in made:
            stack.enter_context(closing(each.engine))
            each.engine.register_table(table)
        yield made
