"""Change feed entries refer to logged events, and deliver the same changes after those events are gone."""

import random

import pytest
from support.engines import PLAIN, Bench
from support.mesh_context import START_MS
from support.mirror import Mirror, as_rows, told

from meshnode.mesh.retention import eviction
from meshnode.mesh.retention.erasure import forget
from meshnode.model.hlc import Hlc
from meshnode.runtime import row_queries
from meshnode.store.log import changes, event_log
from meshnode.tables.typed.change_feed import is_retained

REFERRING = "SELECT count(*) FROM meshnode_changes WHERE position NOT NULL"


def filled(folder, name="node.db"):
    """Return a node that has received batches of partial, late and equal-looking writes, and deletes."""
    bench, chooser = Bench(folder, name=name), random.Random(3)
    bench.engine.register_table(PLAIN)
    bench.time.now_ms = START_MS + 100_000
    for now in range(60):
        events = []
        for logical in range(chooser.randrange(1, 4)):
            names = chooser.sample("abcz", chooser.randrange(1, 4))
            columns = {name: chooser.choice((None, 1, 1.0, True, -0.0, "text", b"text")) for name in names}
            clock = (START_MS + 10 + now - chooser.randrange(8), 3 * now + logical)
            events.append(bench.event(2, clock, {"id": chooser.randrange(5)}, chooser.choice((None, *[columns] * 7))))
        bench.deliver(events, author_stream=False)
    return bench


def test_references_deliver_what_copies_would(tmp_path, monkeypatch):
    referring = filled(tmp_path)
    monkeypatch.setattr(changes, "is_effect_of", lambda _values, _event: False)
    copying = filled(tmp_path, "copying.db")
    assert copying.sql(REFERRING) == [(0,)]
    assert 20 < referring.sql(REFERRING)[0][0] < len(referring.changes())
    assert repr(referring.changes()) == repr(copying.changes())


@pytest.mark.parametrize("everything", [False, True])
def test_removing_events_leaves_the_changes_as_they_were(tmp_path, everything):
    bench = filled(tmp_path)
    before, context = (repr(bench.changes()), bench.sql(REFERRING)), bench.engine.context
    horizon = Hlc(START_MS + 1000, 0)
    if everything:
        sweep = eviction.evict(context, "main", "t", horizon, everything=True)
    else:
        sweep = eviction.compaction(context, "main", "t")
    while sweep.step():
        pass
    sweep.finish()
    assert bench.sql(REFERRING) < before[1]
    assert repr(bench.changes()) == before[0]


def test_forget_removes_only_the_changes_of_its_row(tmp_path):
    bench = filled(tmp_path)
    others = [each for each in bench.changes() if each.key != {"id": 2}]
    forget(bench.engine.context, "main", "t", {"id": 2})
    assert [each for each in bench.changes() if each.change.op != changes.FORGET] == others


@pytest.mark.parametrize("damage", ["UPDATE meshnode_log SET event = substr(event, 2)", "DELETE FROM meshnode_log"])
def test_a_subscriber_gets_all_rows_in_place_of_a_change_whose_event_is_unreadable(tmp_path, damage):
    bench = filled(tmp_path)
    seq, position = bench.sql("SELECT seq, position FROM meshnode_changes WHERE position NOT NULL ORDER BY seq")[9]
    bench.sql(f"{damage} WHERE position = ?", position)
    for _ in ("before the repair", "after it"):
        assert [bench.read(is_retained, at) for at in (seq - 2, seq - 1, seq)] == [True, False, True]
        mirror = Mirror()
        for change in told(bench):
            mirror.take(change)
        assert change.seq == bench.engine.context.last_change
        assert mirror.rows() == as_rows(bench.read(row_queries.row_page, "main", "t", 100, None))
        bench.engine.context.transact(lambda tx: event_log.remove(tx, [position]))
