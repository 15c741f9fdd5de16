"""A deleted row of an adopted file comes back whole or not at all, whatever history was dropped."""

from contextlib import suppress

import pytest
from support.working_copies import adopted, agreed, migrate, open_conflicts, sync, with_profile

from meshnode.engine.apply.changesets import GIVE_UP_MS
from meshnode.engine.delivery.peer_filter import PeerFilter, TableFilter
from meshnode.engine.delivery.relay_watermarks import apply_relay_watermarks_untrusted
from meshnode.engine.members.history_cuts import announce_cut
from meshnode.errors import UsageError
from meshnode.mesh.retention import deleted_rows, eviction, sweep
from meshnode.mesh.retention.deleted_rows import DeletedRows
from meshnode.model.hlc import Hlc
from meshnode.model.scope import Scope, parse_scope_untrusted
from meshnode.store.delivery import inbound
from meshnode.store.delivery.outbound_stream import Stream
from meshnode.store.log import gaps, history_gaps
from meshnode.store.log.history_gaps import Gap
from meshnode.wire.frames import LastValues, WatermarkEntry
from meshnode.wire.stream_state import PATH, AdoptEpoch

pytestmark = pytest.mark.slow

FAMILY = """
    CREATE TABLE g (id TEXT PRIMARY KEY, name, unset);
    CREATE TABLE p (id INTEGER PRIMARY KEY, g REFERENCES g ON DELETE CASCADE, name, note, unset);
    CREATE TABLE c (id TEXT PRIMARY KEY, p NOT NULL REFERENCES p ON DELETE {}, body)"""
ROWS = """
    INSERT INTO g VALUES ('g', 'top', NULL), ('other', 'unrelated', NULL);
    INSERT INTO p VALUES (1, 'g', 'one', 'n1', NULL), (2, 'other', 'two', 'n2', NULL)"""
PARENT = (1, "g", "one", "n1", None)
ADD_CHILD = "INSERT INTO c VALUES ('c', 1, 'child')"


def family(folder, count=2, on_delete="CASCADE"):
    return adopted(folder, FAMILY.format(on_delete), ROWS, count)


def run(job):
    while job.step():
        pass
    job.finish()
    return job.events


def compact(device):
    return sum(run(eviction.compaction(device.bench.engine.context, "main", name)) for name in "gpc")


def evict(device, before_ms=None, *, everything=False):
    device.time.now_ms += 10
    context, horizon = device.bench.engine.context, Hlc(before_ms or device.time.now_ms, 0)
    return sum(run(eviction.evict(context, "main", name, horizon, everything=everything)) for name in "gpc")


def write(device, sql):
    device.do(sql)
    device.settle()


def restore(device, kind="orphan"):
    (conflict,) = (each for each in device.conflicts() if each.detail.kind == kind)
    device.resolve(conflict, first=True)


def assert_refused(device, kind="orphan"):
    before = device.conflicts(), device.signed()
    with pytest.raises(UsageError, match=r"on a device that has the row's history.*meshnode rehydrate p"):
        restore(device, kind)
    assert (device.conflicts(), device.signed()) == before


@pytest.mark.parametrize("drop", [compact, evict])
@pytest.mark.parametrize("resolver", [0, 1])
def test_an_orphan_keeps_the_values_of_its_deleted_ancestors_and_no_others(tmp_path, drop, resolver):
    a, b = both = family(tmp_path)
    write(b, ADD_CHILD)
    write(a, "DELETE FROM g")
    sync(a, b)
    assert [drop(a), drop(b)] == [2, 2]  # the inserts of the unrelated rows
    restore(both[resolver])
    assert agreed(both, "SELECT * FROM g") == [("g", "top", None)]
    assert agreed(both, "SELECT * FROM p") == [PARENT]
    assert agreed(both, "SELECT * FROM c") == [("c", 1, "child")]


def test_the_values_are_kept_after_acknowledging_and_dropped_after_resolving(tmp_path):
    a, b = family(tmp_path)
    write(b, ADD_CHILD)
    write(a, "DELETE FROM p WHERE id = 1")
    sync(a, b)
    a.bench.sql("UPDATE meshnode_conflicts SET status = 'acknowledged' WHERE detail NOT NULL")
    assert compact(a) == 0
    b.resolve(*b.conflicts(), first=False)
    sync(a, b)
    assert compact(a) == 2


def test_an_incomplete_row_keeps_the_values_of_its_deleted_parent(tmp_path):
    a, b, c = everyone = family(tmp_path, 3)
    write(a, "DELETE FROM g")
    write(b, "UPDATE p SET name = 'edit' WHERE id = 1")
    sync(*everyone)
    assert compact(c) == 2
    restore(c, "incomplete")
    assert agreed(everyone, "SELECT * FROM g") == [("g", "top", None)]
    assert agreed(everyone, "SELECT * FROM p") == [(1, "g", "edit", "n1", None)]


@pytest.mark.parametrize("edit", ["", "UPDATE p SET name = 'one!' WHERE id = 1"], ids=["no write", "late edit"])
def test_a_device_that_dropped_the_parent_refuses_until_it_has_the_history_again(tmp_path, edit):
    a, b, c = everyone = family(tmp_path, 3)
    write(b, f"{ADD_CHILD}; {edit}")
    write(a, "DELETE FROM p")
    sync(a, c)
    compact(c)
    sync(*everyone)
    assert_refused(c)
    c.received.clear()
    sync(*everyone)
    c.time.now_ms += GIVE_UP_MS + 1  # no watermark tells it that the resent changeset has ended
    restore(c)
    assert agreed(everyone, "SELECT * FROM p") == [(1, "g", "one!" if edit else "one", "n1", None)]


def test_an_incomplete_row_is_restored_only_by_a_device_that_has_the_rest(tmp_path):
    a, b, c = everyone = family(tmp_path, 3)
    evict(b, everything=True)  # its file still has the row
    write(a, "DELETE FROM p")
    sync(a, c)
    compact(c)
    write(b, "UPDATE p SET name = 'edit' WHERE id = 1")
    sync(*everyone)
    assert_refused(c, "incomplete")
    restore(b, "incomplete")
    assert agreed(everyone, "SELECT * FROM p") == [(1, "g", "edit", "n1", None)]


@pytest.mark.parametrize("everything", [False, True])
def test_an_eviction_between_two_writes_does_not_leave_part_of_a_row(tmp_path, everything):
    a, b = family(tmp_path)
    horizon_ms = a.time.now_ms + 1
    write(a, "UPDATE p SET name = 'later' WHERE id = 1")
    write(a, "DELETE FROM p")
    evict(a, horizon_ms, everything=everything)
    write(b, ADD_CHILD)
    sync(a, b)
    if everything:
        assert_refused(a)
    restore(b if everything else a)
    assert agreed([a, b], "SELECT * FROM p") == [(1, "g", "later", "n1", None)]


def test_an_interrupted_compaction_does_not_leave_part_of_a_row(tmp_path, monkeypatch):
    a, b = family(tmp_path)
    write(a, "UPDATE p SET unset = 'set' WHERE id = 1")
    write(a, "DELETE FROM p WHERE id = 1")
    monkeypatch.setattr(sweep, "BATCH_EVENTS", 1)
    job = eviction.compaction(a.bench.engine.context, "main", "p")
    while not job.events:
        job.step()
    job.finish()
    write(b, ADD_CHILD)
    sync(a, b)
    assert_refused(a)


def test_compaction_keeps_the_proof_that_a_missing_column_is_null(tmp_path):
    a, b = family(tmp_path)
    write(b, f"{ADD_CHILD}; UPDATE g SET name = 'edit' WHERE id = 'g'")  # supersedes the whole insert
    write(a, "DELETE FROM g")
    sync(a, b)
    compact(a)
    restore(a)
    assert agreed([a, b], "SELECT * FROM g") == [("g", "edit", None)]


def test_restoring_waits_for_history_that_is_still_arriving(tmp_path):
    a, b = family(tmp_path)
    write(b, ADD_CHILD)
    write(a, "DELETE FROM p")
    sync(a, b)
    b.transact(lambda _, tx: history_gaps.record(tx, None, Gap(history_gaps.ARRIVING, b.time.now_ms, b.time.now_ms)))
    assert_refused(b)
    b.transact(lambda _, tx: history_gaps.end_arriving(tx))
    restore(b)
    assert agreed([a, b], "SELECT * FROM p") == [PARENT]


def test_a_device_that_declined_history_does_not_restore_an_outdated_row(tmp_path):
    a, b = family(tmp_path)
    write(b, ADD_CHILD)
    write(a, "UPDATE p SET note = 'later' WHERE id = 1")
    b.received[a.number] = a.own_log()[-1][0]  # the catch-up leaves that out
    write(a, "DELETE FROM p")
    a.transact(lambda context, tx: announce_cut(context, tx, context.tables.named(tx, "main", "p")))
    b.transact(lambda _, tx: gaps.note_declined_history(tx))
    sync(a, b)
    assert_refused(b)
    restore(a)
    assert agreed([a, b], "SELECT note FROM p") == [("later",)]


def relay_without_last_values(a, b, c):
    """Let b learn of a's delete only from c, which has dropped the update before it."""
    write(a, "UPDATE p SET note = 'later' WHERE id = 1")
    write(a, "DELETE FROM p WHERE id = 1")
    sync(a, c)
    compact(c)
    write(b, ADD_CHILD)
    b.receive_records(c)
    b.bench.deliver([a.own_log()[-1][1]], peer=c.number, author_stream=False)
    report_watermark(b, c, a)
    b.settle()


def report_watermark(device, peer, author):
    last, site = author.own_log()[-1][1], peer.bench.key.site

    def apply(context, tx):
        stream = Stream(site, context.sites.number(tx, site), PATH)
        inbound.adopt_epoch(tx, stream, AdoptEpoch(bytes(8), 1, 1))
        claim = WatermarkEntry(last.site, last.schema, last.table, *last.hlc)
        apply_relay_watermarks_untrusted(context, tx, stream, [claim], Scope())

    device.transact(apply)


def test_a_parent_is_not_restored_from_older_values_than_a_relay_has_dropped(tmp_path):
    a, b, c = everyone = family(tmp_path, 3, on_delete="RESTRICT")
    relay_without_last_values(a, b, c)
    assert b.query("SELECT * FROM p WHERE id = 1") == []
    assert_refused(b)
    assert agreed(everyone, "SELECT * FROM p WHERE id = 1") == [(1, "g", "one", "later", None)]


def test_the_deleter_vouches_for_the_values_although_the_gap_of_the_relay_stays_open(tmp_path):
    a, b, c = family(tmp_path, 3, on_delete="RESTRICT")
    write(a, "UPDATE p SET note = 'dropped everywhere' WHERE id = 2")
    b.received[a.number] = a.own_log()[-1][0]
    write(a, "UPDATE p SET note = 'current' WHERE id = 2")
    relay_without_last_values(a, b, c)
    b.bench.deliver([event for _, event in a.own_log(b.received[a.number])], peer=c.number, author_stream=False)
    b.time.now_ms += GIVE_UP_MS + 1
    assert_refused(b)
    report_watermark(b, a, a)
    b.settle()
    assert b.query("SELECT * FROM p WHERE id = 1") == [(1, "g", "one", "later", None)]


def test_the_automatic_repair_works_on_a_device_that_compacted_other_rows(tmp_path):
    a, b = family(tmp_path, on_delete="RESTRICT")
    write(b, "DELETE FROM p WHERE id = 2")
    assert compact(b) == 1
    write(b, ADD_CHILD)
    write(a, "UPDATE p SET note = 'n1!' WHERE id = 1")
    write(a, "DELETE FROM p WHERE id = 1")
    _, delete = a.own_log()[-1]
    b.bench.deliver([delete], peer=a.number, author_stream=False)
    b.settle()  # the file drops the parent, and the repair waits for the update
    write(a, "INSERT INTO p (id) VALUES (3)")  # moves the watermark past the delete
    assert agreed([a, b], "SELECT * FROM p WHERE id = 1") == [(1, "g", "one", "n1!", None)]


def test_a_row_that_was_deleted_before_a_column_was_renamed_keeps_that_value(tmp_path):
    a, b = family(tmp_path)
    write(b, ADD_CHILD)
    write(a, "DELETE FROM p WHERE id = 1")
    sync(a, b)
    for device in (a, b):
        migrate(device, "ALTER TABLE p RENAME COLUMN note TO remark")
    sync(a, b)
    restore(a)
    assert agreed([a, b], "SELECT * FROM p WHERE id = 1") == [PARENT]


@pytest.mark.parametrize("keep", [True, False])
@pytest.mark.parametrize("first", [0, 1], ids=["deleter", "restorer"])
def test_a_migration_that_rewrites_all_of_a_restored_row_leaves_the_choice_to_the_user(tmp_path, first, keep):
    schema = "CREATE TABLE p (id TEXT PRIMARY KEY, price); CREATE TABLE c (id TEXT PRIMARY KEY, p REFERENCES p)"
    a, b = both = with_profile(tmp_path, schema, None, "INSERT INTO p VALUES ('k', 1), ('l', 2)")
    write(a, "DELETE FROM p WHERE id = 'k'")
    write(b, "INSERT INTO c VALUES ('c', 'k')")
    sync(a, b)
    for device in (both[first], both[not first]):
        migrate(device, "UPDATE p SET price = price * 100")
        sync(a, b)
    (conflict,) = open_conflicts(a, b)
    both[first].resolve(conflict, first=keep == (both[first] is b), cascades=True)  # its own side is the first
    assert agreed(both, "SELECT price FROM p WHERE id = 'k'") == [(100,)] * keep


# --- Fetching the values from members


def wanted(device):
    return device.transact(lambda _, tx: DeletedRows(tx).wanted())


def answer(device, row, scope=("*.*",)):
    offered = PeerFilter(parse_scope_untrusted(scope))
    return device.transact(
        lambda context, tx: next(DeletedRows(tx).answer([row], TableFilter.now(context, tx, offered)))
    )


def store(device, peer, row, values):
    return device.transact(
        lambda context, tx: DeletedRows(tx).store_untrusted(context, peer.bench.key.site, row, values)
    )


def fetch(device, peer):
    for row in wanted(device):
        assert store(device, peer, row, answer(peer, row)) is None


def dropped_parent(folder, drop=compact):
    """Return three devices with an orphan. The last one has dropped its parent."""
    a, b, c = everyone = family(folder, 3)
    write(a, "UPDATE p SET note = 'later' WHERE id = 1")
    write(a, "DELETE FROM p")
    sync(a, c)
    drop(c)
    write(b, ADD_CHILD)
    sync(*everyone)
    return everyone


@pytest.mark.parametrize("drop", [compact, evict])
def test_fetched_values_are_kept_until_the_conflict_is_resolved(tmp_path, drop):
    a, _, c = everyone = dropped_parent(tmp_path, drop)
    assert wanted(a) == []
    fetch(c, a)
    assert (drop(c), wanted(c)) == (0, [])
    restore(c)
    assert agreed(everyone, "SELECT * FROM p") == [(1, "g", "one", "later", None)]


def test_a_row_is_not_restored_from_the_first_page_of_an_answer(tmp_path, monkeypatch):
    a, _, c = dropped_parent(tmp_path)
    monkeypatch.setattr(deleted_rows, "BATCH_BYTES", 1)
    (row,) = wanted(c)
    while row:
        assert_refused(c)
        values = answer(a, row)
        assert len(values.events) == 1
        row = store(c, a, row, values)
    restore(c)
    assert c.query("SELECT * FROM p") == [(1, "g", "one", "later", None)]


def test_an_answer_with_damaged_events_or_those_of_other_rows_does_not_count(tmp_path):
    a, _, c = dropped_parent(tmp_path)
    (row,) = wanted(c)
    other = next(event for _, event in a.own_log() if event.table == row.table and event.key_bytes != row.key)
    for data in (b"damaged", other.data):
        store(c, a, row, LastValues((data,), whole=True))
        assert_refused(c)
    assert compact(c) == 0


def test_a_table_outside_the_scope_of_the_member_is_not_sent(tmp_path):
    a, _, c = dropped_parent(tmp_path)
    assert answer(a, *wanted(c), scope=["main.g"]) == LastValues()


@pytest.mark.parametrize("is_kept", [True, False])
def test_without_proof_a_row_comes_back_once_every_member_has_answered(tmp_path, is_kept):
    a, _, c = dropped_parent(tmp_path)
    a.transact(lambda _, tx: history_gaps.record_loss(tx, a.time.now_ms))
    if is_kept:
        fetch(c, a)
    assert_refused(c)
    members = tuple(c.bench.engine.context.membership.by_site)
    store(c, a, *wanted(c), LastValues(sources=members))
    (restore if is_kept else assert_refused)(c)
    assert c.query("SELECT note FROM p") == [("later",)] * is_kept


# --- After `evict --all`


@pytest.mark.parametrize("is_recorded", [True, False], ids=["this release", "earlier release"])
def test_a_full_eviction_blocks_only_the_rows_that_it_may_have_erased(tmp_path, is_recorded):
    a, b = family(tmp_path)
    evict(a, everything=True)
    if not is_recorded:
        a.bench.sql("DELETE FROM meshnode_meta WHERE name GLOB 'erased_writes_*'")
    write(a, "INSERT INTO p (id) VALUES (3)")
    sync(a, b)
    evict(a, everything=True)
    write(a, "INSERT INTO p (id, name) VALUES (4, 'new'); UPDATE p SET name = 'edit' WHERE id = 1")
    sync(a, b)
    write(b, "INSERT INTO c VALUES ('erased', 1, 'child'), ('new', 4, 'child')")
    write(a, "DELETE FROM p")
    sync(a, b)
    for conflict in a.conflicts():
        with suppress(UsageError):
            a.resolve(conflict, first=True)
    assert a.query("SELECT id, name FROM p") == [(4, "new")] * is_recorded


def test_a_device_that_has_fetched_its_erased_writes_counts_as_having_answered(tmp_path):
    a, b = family(tmp_path)
    evict(a, everything=True)
    b.transact(lambda _, tx: history_gaps.record_loss(tx, b.time.now_ms))
    write(b, ADD_CHILD)
    write(a, "DELETE FROM p")
    sync(a, b)
    others = tuple(a.bench.engine.context.membership.by_site.keys() - {a.bench.key.site})
    store(a, b, *wanted(a), LastValues(sources=others))
    assert_refused(a)
    fetch(a, b)
    restore(a)
    assert agreed([a, b], "SELECT * FROM p") == [PARENT]


def test_restoring_many_rows_checks_a_gap_in_the_log_once(tmp_path):
    a, b = family(tmp_path)
    write(a, "INSERT INTO c (id, p) VALUES (1, 1), (2, 1), (3, 1), (4, 1)")
    sync(a, b)
    write(b, ADD_CHILD)
    write(a, "DELETE FROM p")
    sync(a, b)
    statements = []

    def record_closed_gap(context, tx):
        entry = context.tables.named(tx, "main", "c")
        expected = tuple(history_gaps.sums_after(tx, entry.no, 0))[:1]
        history_gaps.record(tx, entry, Gap(history_gaps.OPTED_IN, a.time.now_ms, expected=expected))
        tx.execute("SELECT 1").connection.set_trace_callback(statements.append)

    a.transact(record_closed_gap)
    restore(a)
    assert a.query("SELECT count(*) FROM c") == [(5,)]
    assert sum("sum(id_prefix" in each and "position > 0 " in each for each in statements) == 1
