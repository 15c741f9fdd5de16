"""Feature `state`: current rows before their history, between sessions that the test steps."""

from unittest.mock import patch

import pytest
from support.pair import Wire, mesh, settle

from meshnode.codec import cbor
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.core.missed_events import request_tables_again
from meshnode.engine.delivery import catch_up, staging
from meshnode.engine.delivery.catch_up import PositionSet
from meshnode.errors import ProtocolError
from meshnode.limits import SKEW_MS
from meshnode.mesh.retention import eviction
from meshnode.model.conflict import Status
from meshnode.model.hlc import Hlc, clock_bytes
from meshnode.model.scope import Scope
from meshnode.store.delivery import catch_ups, offers, resend_queue
from meshnode.store.delivery.outbound_stream import Stream
from meshnode.store.log import changesets, history_gaps
from meshnode.store.log.watermarks import all_watermarks
from meshnode.store.sqlite.stored_events import unpack
from meshnode.sync.effects import Commit
from meshnode.sync.send_window import SendWindow
from meshnode.wire.frame_decoder import decode_events_untrusted
from meshnode.wire.frames import BatchFrame, Stage
from meshnode.wire.stream_state import PATH

pytestmark = pytest.mark.slow

ROWS, VERSIONS = 12, 4


@pytest.fixture(autouse=True)
def small_limits():
    with (
        patch.object(catch_up, "CATCH_UP_BACKLOG", 8),
        patch.object(catch_up, "GATHER_ROWS", 5),
        patch.object(offers, "SKIP_ROWS", 7),
        patch.object(SendWindow, "events", 3),
        patch.object(SendWindow, "room", property(lambda self: 2 - len(self._frames))),
    ):
        yield


@pytest.fixture
def nodes(tmp_path, monkeypatch):
    monkeypatch.setattr("meshnode.engine.delivery.staging.LIVE_BACKLOG", 10**6)  # live frames would repeat events
    return mesh(tmp_path, 3)


def write_versions(node, versions=VERSIONS):
    for version in range(versions):
        for row in range(ROWS):
            node.write(f"row {row}", f"version {version}")


def read(node, query, *arguments):
    with node.context.transaction() as tx:
        return query(tx, *arguments)


def run_until(wire, stage, done=0):
    """Step until the right end has committed a batch of this stage."""
    while True:
        found = read(wire.right.node, catch_ups.receiving, wire.left.node.site)
        if found is not None and found.phase.stage is stage and found.phase.done >= done:
            return found.phase
        (wire.right.steps() or wire.left.steps())[0]()


def received(end):
    frames = [frame.content for job in end.effects if isinstance(job, Commit) for frame in job.frames]
    return [event for each in frames if isinstance(each, BatchFrame) for event in each.events]


def gaps(node):
    with node.context.transaction() as tx:
        entry = node.context.tables.named(tx, "main", "notes")
        return {gap.reason for gap in history_gaps.of_table(tx, entry) if not history_gaps.is_closed(tx, entry, gap)}


def finish(*wires):
    for _ in range(3):
        settle(list(wires))
        wires[0].left.node.time.now_ms += 5000
        for wire in wires:
            wire.left.timer()
            wire.right.timer()
    settle(list(wires))


def open_conflicts(node):
    return [each for each in read(node, conflict_store.read_all) if each.status is Status.OPEN]


@pytest.mark.parametrize("relayed", [False, True])
def test_rows_are_current_before_any_history_and_no_event_is_sent_twice(nodes, relayed):
    a, b, author = nodes
    write_versions(author if relayed else a)
    if relayed:
        finish(earlier := Wire(author, a))
        earlier.cut()
    a.write("row 0", None)
    current = ROWS + relayed  # the delete of another author's row has an annotation
    wire = Wire(a, b)
    assert run_until(wire, Stage.STATE).total == current
    run_until(wire, Stage.HISTORY)
    assert (b.rows(), len(b.events())) == (a.rows(), current)
    assert (read(b, all_watermarks), gaps(b)) == ([], {history_gaps.ARRIVING})
    finish(wire)
    assert sorted(received(wire.right)) == sorted(a.events())
    assert (read(b, all_watermarks), gaps(b)) == (read(a, all_watermarks), set())
    assert (read(b, catch_ups.all_receiving), read(a, catch_ups.sending, b.site)) == ({}, None)


def test_the_log_goes_in_order_without_history(nodes):
    a, b, _ = nodes
    write_versions(a, 1)
    finish(wire := Wire(a, b))
    assert received(wire.right) == [
        unpack(event) for (event,) in a.query("SELECT event FROM meshnode_log ORDER BY position")
    ]


def test_the_log_goes_in_order_while_an_edit_waits_for_its_row(nodes):
    a, b, author = nodes
    write_versions(a)
    now_ms = a.time.now_ms
    awaited = changesets.Tally(0, None, clock_bytes(Hlc(now_ms, 0), author.site), now_ms)
    a.context.transact(lambda tx: changesets.add(tx, changesets.MISSING_WRITE + b"row", awaited))
    finish(wire := Wire(a, b))
    in_order = a.query("SELECT event FROM meshnode_log ORDER BY position")
    assert received(wire.right) == [unpack(event) for (event,) in in_order]


def test_an_interrupted_catch_up_resumes_and_includes_later_writes(nodes):
    a, b, _ = nodes
    write_versions(a)
    run_until(wire := Wire(a, b), Stage.STATE, done=9)
    a.crash()
    b.crash()
    a.write("row 0", "later")
    run_until(wire := Wire(a, b), Stage.HISTORY)
    assert b.rows() == a.rows()
    assert len(received(wire.right)) == 4
    finish(wire)
    assert (b.events(), gaps(b)) == (a.events(), set())


def test_events_that_are_resent_before_the_state_is_read_count_as_part_of_it(nodes):
    a, b, _ = nodes
    write_versions(a)
    wire = Wire(a, b)
    while read(a, catch_ups.sending, b.site) is None:
        (wire.right.steps() or wire.left.steps())[0]()
    assert read(a, catch_ups.sending, b.site).last == 0

    def resend_last(tx):
        stream = Stream(b.site, a.context.sites.number(tx, b.site), PATH)
        resend_queue.add(tx, stream, resend_queue.EVENT, [a.context.next_position - 1], waiting=False)

    a.context.transact(resend_last)
    while not b.events():
        (wire.right.steps() or wire.left.steps())[0]()
    assert (len(b.events()), len(b.rows())) == (1, 0)
    finish(wire)
    assert (b.rows(), read(b, all_watermarks), gaps(b)) == (a.rows(), read(a, all_watermarks), set())


def test_events_that_were_out_of_scope_during_the_state_are_not_skipped_later(nodes):
    a, b, _ = nodes
    write_versions(a)
    run_until(wire := Wire(a, b), Stage.STATE)
    wire.cut()
    b.scope = Scope(("!*.*",))
    finish(wire := Wire(a, b))
    wire.cut()
    b.scope = Scope()
    finish(Wire(a, b))
    assert b.rows() == a.rows()


@pytest.mark.parametrize("relayed", [False, True])
def test_a_device_that_declines_history_gets_only_the_rows_until_it_asks(nodes, relayed):
    a, b, author = nodes
    write_versions(author if relayed else a)
    if relayed:
        finish(Wire(author, a))
    b.wants_history = False
    finish(wire := Wire(a, b))
    assert (b.rows(), len(received(wire.right)), gaps(b)) == (a.rows(), ROWS, {history_gaps.NOT_SENT})
    assert read(b, all_watermarks) == read(a, all_watermarks)
    with b.context.transaction() as tx:
        request_tables_again(b.context, tx, [("main", "notes")], covering=False)
    b.ask()
    finish(wire)
    assert (b.events(), gaps(b)) == (a.events(), set())


def test_history_is_not_left_out_for_a_write_that_the_peer_rejects(nodes):
    a, b, _ = nodes
    write_versions(a)
    a.context.clock = Hlc(a.time.now_ms + 2 * SKEW_MS, 0)
    a.write("row 0", "from the future")
    b.wants_history = False
    finish(Wire(a, b))
    assert b.rows()["row 0"] == f"version {VERSIONS - 1}"


def test_compacting_old_history_leaves_a_gap_only_at_peers_that_lack_some_of_it(nodes):
    a, far_behind, a_little_behind = nodes
    write_versions(a)
    cutoff_ms = a.time.now_ms = a.time.now_ms + 1000
    a.time.now_ms += 1000
    write_versions(a, 1)
    finish(earlier := Wire(a, a_little_behind))
    earlier.cut()
    a.write("row 0", "recent")
    sweep = eviction.compaction(a.context, "main", "notes", before_ms=cutoff_ms)
    while sweep.step():
        pass
    finish(Wire(a, far_behind), Wire(a, a_little_behind))
    assert gaps(far_behind) == {history_gaps.NOT_SENT}
    assert a_little_behind.query("SELECT * FROM meshnode_history_gaps") == []


@pytest.mark.parametrize("title", ["edited", None])
def test_a_write_on_current_rows_does_not_conflict_with_their_history(nodes, title):
    a, b, earlier_author = nodes
    write_versions(earlier_author, 1)
    finish(earlier := Wire(earlier_author, a))
    earlier.cut()
    write_versions(a)
    run_until(wire := Wire(a, b), Stage.HISTORY)
    b.write("row 0", title)
    finish(wire)
    assert a.rows().get("row 0") == title
    assert (open_conflicts(a), open_conflicts(b)) == ([], [])


@pytest.mark.parametrize("history", [True, False])
@pytest.mark.parametrize("offline_is_later", [False, True])
def test_an_offline_write_conflicts_once_with_the_current_value(nodes, offline_is_later, history):
    a, b, _ = nodes
    b.wants_history = history
    for write in (lambda: write_versions(a), lambda: b.write("row 5", "offline"))[:: 1 if offline_is_later else -1]:
        a.time.now_ms += 1000
        write()
    finish(Wire(a, b))
    (theirs,), (ours,) = open_conflicts(a), open_conflicts(b)
    assert ours.id == theirs.id
    assert (ours.certain, ours.theirs.value) == (True, f"version {VERSIONS - 1}")


def test_a_new_write_overtakes_the_catch_up(tmp_path):
    a, b = mesh(tmp_path, 2)
    write_versions(a)
    with patch.multiple(staging, LIVE_BACKLOG=8):
        run_until(wire := Wire(a, b), Stage.HISTORY)
        a.write("new", "live")
        while "new" not in b.rows():
            (wire.right.steps() or wire.left.steps())[0]()
        assert gaps(b) == {history_gaps.ARRIVING}


PHASE = {"stage": "state", "done": 1, "total": 2, "until": [5, 0], "omits": False}
BATCH = {"t": "batch", "epoch": bytes(8), "no": 1, "clock": {}, "events": []}


@pytest.mark.parametrize("change", [{"stage": "other"}, {"stage": []}, {"done": -1}, {"until": 5}, {"more": 1}])
def test_a_phase_must_be_well_formed(change):
    assert decode_events_untrusted(cbor.encode({**BATCH, "phase": PHASE})).phase.stage is Stage.STATE
    with pytest.raises(ProtocolError):
        decode_events_untrusted(cbor.encode({**BATCH, "phase": PHASE | change}))


def test_a_position_set_behaves_like_a_set():
    positions = PositionSet(10)
    for each in (3, 10, 11, 17, 18, 18, 19, 4000):
        positions.add(each)
    positions.discard(19)
    assert (list(positions.after(0)), list(positions.after(17)), positions.count) == ([11, 17, 18, 4000], [18, 4000], 4)
    assert [each in positions for each in (3, 10, 11, 19, 9000)] == [False, False, True, False, False]
