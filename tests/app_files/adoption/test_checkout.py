"""A checkout shows whole transactions, runs only local trigger statements, and survives a kill at any point."""

from functools import partial
from itertools import count

import pytest
from support import engines
from support.working_copies import Killed, adopted, agreed, devices, sync

from meshnode.app_files.adoption.rounds.working_copy import WAIT_TEXTS
from meshnode.app_files.adoption.showing import batches, checkout
from meshnode.app_files.adoption.showing.edits import EditPages
from meshnode.engine.apply import deferred_merges
from meshnode.engine.apply.changesets import GIVE_UP_MS, end_up_to
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.apply.local_writes import write_changes
from meshnode.model.changeset import ChangesetClock, mark_of, without_mark
from meshnode.model.hlc import Hlc, observe, tick
from meshnode.store.delivery import peer_watermarks
from meshnode.store.delivery.peer_watermarks import PeerWatermarkRow
from meshnode.store.tables.adopted_files import Wait
from meshnode.wire.frames import Stage
from meshnode.wire.stream_state import PeerWatermark

TABLE = "CREATE TABLE t (id TEXT PRIMARY KEY, v)"
IDS = "SELECT group_concat(id, '') FROM (SELECT id FROM t ORDER BY 1)"


def commit(device, sql):
    """Return the events of one transaction."""
    before = len(device.own_log())
    device.do(sql)
    device.settle()
    return [event for _, event in device.own_log()[before:]]


def deliver(device, events):
    """Deliver events through a relay, and return the ids that the file then shows."""
    device.bench.deliver(events, peer=3, author_stream=False)
    device.settle()
    return device.query(IDS)[0][0]


def test_a_changeset_is_shown_whole_in_any_order_and_delays_only_what_shares_its_rows(tmp_path, monkeypatch):
    monkeypatch.setattr(batches, "BATCH_ROWS", 1)
    a, b = adopted(tmp_path, TABLE)
    first = commit(a, "INSERT INTO t VALUES ('a', 0), ('b', 0), ('c', 0)")
    sharing = commit(a, "UPDATE t SET v = 1 WHERE id = 'c'; INSERT INTO t VALUES ('d', 0)")
    unrelated = commit(a, "INSERT INTO t VALUES ('e', 0), ('f', 0)")
    assert deliver(b, [first[2], first[0], *sharing, *unrelated]) == "ef"
    assert b.settle() == WAIT_TEXTS[Wait.CHANGESET]
    b.restart()
    b.bench.deliver([first[0], first[1]])
    while b.query(IDS) == [("ef",)]:
        b.copy.step()
    assert (b.query(IDS), b.settle()) == ([("abcdef",)], "")


@pytest.mark.parametrize("one_batch", [False, True])
def test_a_superseded_event_of_a_relayed_history_keeps_its_changeset_together(tmp_path, monkeypatch, one_batch):
    a, b = adopted(tmp_path, TABLE, "INSERT INTO t VALUES ('a', 0), ('b', 0), ('c', 0)")
    first = commit(a, "UPDATE t SET v = 1 WHERE id IN ('a', 'b')")
    second = commit(a, "UPDATE t SET v = 2 WHERE id IN ('b', 'c')")
    monkeypatch.setattr(engines, "commit_events", partial(engines.commit_events, stage=Stage.HISTORY))
    for events in ([second[0]], *([first] if one_batch else [first[:1], first[1:]])):
        deliver(b, events)
    b.transact(lambda _, tx: end_up_to(tx, first[-1].site, first[-1].hlc))
    b.settle()
    assert b.query("SELECT v FROM t ORDER BY id") == [(0,), (0,), (0,)]
    deliver(b, [second[1]])
    assert b.query("SELECT v FROM t ORDER BY id") == [(1,), (2,), (2,)]


@pytest.mark.parametrize("before_adoption", [1, 2])
def test_a_changeset_that_began_to_arrive_before_the_adoption_is_shown_whole(before_adoption, tmp_path):
    a, b = devices(tmp_path)
    for device in a, b:
        device.do(TABLE)
    a.adopt()
    events = commit(a, "INSERT INTO t VALUES ('a', 0), ('b', 0), ('c', 0)")
    b.bench.deliver(events[:before_adoption], peer=3, author_stream=False)
    b.adopt()
    b.transact(deferred_merges.step)
    assert deliver(b, events[before_adoption:2]) is None
    assert deliver(b, events[2:]) == "abc"


@pytest.mark.slow
@pytest.mark.parametrize("meanwhile", ["", "INSERT INTO t VALUES ('other', 0)", "UPDATE t SET v = 1 WHERE id = '0'"])
def test_a_round_does_not_read_the_rows_of_an_arriving_changeset_again(meanwhile, tmp_path, monkeypatch):
    a, b = adopted(tmp_path, TABLE)
    events = commit(a, "INSERT INTO t VALUES " + ", ".join(f"('{n}', 0)" for n in range(401)))
    later, costs = commit(a, meanwhile), []

    def counted(workspace, *arguments):
        instructions = []
        connection = workspace.tx.execute("SELECT 1").connection
        connection.set_progress_handler(lambda: instructions.append(1), 1)
        batch = batches.next_batch(workspace, *arguments)
        connection.set_progress_handler(None, 0)
        costs.append(len(instructions))
        return batch

    monkeypatch.setattr(checkout, "next_batch", counted)
    for at in range(0, 400, 20):
        assert deliver(b, events[at : at + 20] + later) in (None, "other")
    assert costs[-1] <= costs[0] * 1.5
    assert deliver(b, events[400:]) == a.query(IDS)[0][0]


def test_a_transaction_of_the_node_is_a_changeset(tmp_path):
    a, b = adopted(tmp_path, TABLE)
    context, changes = a.bench.engine.context, [LocalChange("main", "t", {"id": key}, {}) for key in "ab"]
    events = context.transact(lambda tx: write_changes(context, tx, changes, changeset=True))
    assert (deliver(b, events[:1]), deliver(b, events[1:])) == (None, "ab")


@pytest.mark.slow
@pytest.mark.parametrize(("reporter", "newest", "shown"), [(1, 0, "a"), (3, 0, None), (3, 1, "a")])
def test_events_that_will_never_arrive_do_not_delay_a_changeset(reporter, newest, shown, tmp_path):
    mesh = a, b, _ = adopted(tmp_path, TABLE + "; CREATE TABLE unsent (id TEXT PRIMARY KEY)", count=3)
    events = commit(a, "INSERT INTO t VALUES ('a', 0); INSERT INTO unsent VALUES ('a')")[:1]
    events += commit(a, "UPDATE t SET v = 1")[:newest]
    b.bench.deliver(events, peer=1)
    assert (b.settle(), b.query(IDS)) == (WAIT_TEXTS[Wait.CHANGESET], [(None,)])

    def report(context, tx):
        peer, author = (context.sites.number(tx, each.bench.key.site) for each in (mesh[reporter - 1], a))
        peer_watermarks.save(tx, peer, [PeerWatermarkRow(author, "main", "t", PeerWatermark(events[-1].hlc, 0))])

    b.transact(report)
    assert deliver(b, []) == shown
    b.time.now_ms += GIVE_UP_MS + 1
    assert deliver(b, []) == "a"


def test_marks_rise_and_are_not_inherited():
    site, other, last = bytes(16), bytes([1]) * 16, Hlc(5, 0)
    for nonce in range(200):
        clock = ChangesetClock(site, tick(last, 0), nonce)
        clocks = [clock.next(0, last=place == 2) for place in range(3)]
        assert [last, *clocks] == sorted({last, *clocks})
        assert [mark_of(site, each)[1:] for each in clocks] == [(0, False), (1, False), (2, True)]
        assert sorted(set(map(without_mark, clocks))) == list(map(without_mark, clocks))
        assert mark_of(other, tick(observe(Hlc(0, 0), clocks[0], 0), 0)) is None
        last = tick(clock.end, 0)
        assert mark_of(site, last) is None
        assert last.logical <= 2**53 + 1


def test_only_the_local_statements_of_a_trigger_run_again(tmp_path):
    a, b = adopted(
        tmp_path,
        """CREATE TABLE account (id TEXT PRIMARY KEY, total); CREATE TABLE entry (id INTEGER PRIMARY KEY, amount, text);
        CREATE VIRTUAL TABLE search USING fts5(text);
        CREATE TRIGGER "sum; END" AFTER INSERT ON entry WHEN NEW.amount BEGIN
            SELECT CASE WHEN (SELECT total FROM account) > 0 THEN RAISE(ABORT, 'only once; ever') END;
            UPDATE OR FAIL "Account" SET total = total + NEW.amount; -- on the author's device only
            INSERT OR REPLACE INTO search (rowid, text) VALUES (NEW.id, NEW.text);
        END""",
        "INSERT INTO account VALUES ('x', 0)",
    )
    schema = b.query("SELECT * FROM sqlite_master"), b.query("PRAGMA schema_version")
    a.do("INSERT INTO entry VALUES (NULL, 10, 'needle')")
    assert agreed([a, b], "SELECT total, (SELECT count(*) FROM search('needle')) FROM account") == [(10, 1)]
    assert (b.query("SELECT * FROM sqlite_master"), b.query("PRAGMA schema_version")) == schema


def test_functions_of_the_application_never_hide_a_row(tmp_path):
    mesh = a, b = devices(tmp_path)
    for device in mesh:
        device.functions["fold"] = str.lower
        device.do(
            """CREATE TABLE t (id TEXT PRIMARY KEY, v CHECK (fold(v) <> ''), folded DEFAULT (fold('X')));
            CREATE TRIGGER synced AFTER INSERT ON t BEGIN UPDATE t SET folded = fold(NEW.v) WHERE id = NEW.id; END"""
        )
        device.adopt()
    a.do("INSERT INTO t (id, v) VALUES ('x', 'New')")
    assert agreed(mesh, "SELECT * FROM t") == [("x", "New", "new")]
    assert b.copy.warnings == []


@pytest.mark.parametrize(
    ("local", "missing"),
    [
        ("TABLE log (line DEFAULT 0)", "no such function: fold"),
        ("VIRTUAL TABLE log USING fts3(line, tokenize porter)", "unknown tokenizer: own"),
        ("VIRTUAL TABLE log USING fts4(line, tokenize=porter)", "unknown tokenizer: own"),
        ("VIRTUAL TABLE log USING fts5(line, tokenize=porter)", "no such tokenizer: own"),
    ],
    ids=["function", "fts3", "fts4", "fts5"],
)
def test_changes_wait_rather_than_skip_a_trigger_that_keeps_local_data(tmp_path, local, missing):
    a, b = devices(tmp_path)
    line = "fold(NEW.v)" if "fold" in missing else "NEW.v"
    a.do("CREATE TABLE t (id TEXT PRIMARY KEY, v)")
    b.do(
        f"""CREATE TABLE t (id TEXT PRIMARY KEY, v); CREATE {local};
        CREATE TRIGGER logged AFTER INSERT ON t BEGIN INSERT INTO log VALUES ({line}); END;
        PRAGMA writable_schema = ON; UPDATE sqlite_master SET sql = replace(sql, 'porter', 'own')"""
    )
    a.adopt()
    b.adopt()
    assert b.copy.warnings == [f"other devices' changes to table 't' will wait, because of a trigger: {missing}"]
    commit(a, "INSERT INTO t VALUES ('x', 'New')")
    b.receive(a)
    assert missing in b.settle(strict=False)
    assert (b.query("SELECT * FROM t"), b.conflicts()) == ([], [])
    b.do("DROP TRIGGER logged")
    assert agreed([a, b], "SELECT * FROM t") == [("x", "New")]


def test_a_write_between_planning_and_locking_is_captured_first(tmp_path, monkeypatch):
    a, b = adopted(tmp_path, "CREATE TABLE t (id TEXT PRIMARY KEY, v, w)", "INSERT INTO t VALUES ('x', 0, 0)")
    commit(a, "UPDATE t SET v = 'remote', w = 'remote'")
    b.receive(a)
    plan, writes = b.copy._plan, ["UPDATE t SET w = 'local'"]

    def plan_and_write(db, **options):
        result = plan(db, **options)
        if writes:
            b.do(writes.pop())
        return result

    monkeypatch.setattr(b.copy, "_plan", plan_and_write)
    assert agreed([a, b], "SELECT v, w FROM t") == [("remote", "local")]


def test_a_locked_file_is_reported_and_written_later(tmp_path):
    a, b = adopted(tmp_path, TABLE)
    commit(a, "INSERT INTO t VALUES ('a', 0)")
    b.receive(a)
    with b.app() as app:
        app.execute("BEGIN IMMEDIATE")
        assert "locked by another program" in b.settle(strict=False)
    assert agreed([a, b], IDS) == [("a",)]


@pytest.mark.slow
def test_a_kill_between_any_two_commits_loses_and_repeats_nothing(tmp_path):
    a, b = adopted(tmp_path, "CREATE TABLE t (id INTEGER PRIMARY KEY, v, w)", "INSERT INTO t VALUES (1, 0, 0)")
    for moment in count(1):
        commit(a, "UPDATE t SET v = v + 1 WHERE id = 1")
        b.receive(a)
        b.do("UPDATE t SET w = w + 1 WHERE id = 1; INSERT INTO t (v) VALUES ('new')")
        b.fuse = moment - 1
        try:
            b.settle()
        except Killed:
            b.restart()
        survived, b.fuse = b.fuse is not None, None
        sync(a, b)
        assert agreed([a, b], "SELECT v, w, (SELECT count(*) - 1 FROM t) FROM t WHERE id = 1") == [(moment,) * 3]
        assert (len(b.signed()), b.conflicts()) == (2 * moment, [])
        if survived:
            break
    assert moment > 8


@pytest.mark.parametrize(("parent", "sizes"), [("NULL", [2, 2, 2, 1]), ("'g'", [2, 5])])
def test_new_rows_are_planned_in_pages_until_one_needs_a_later_page(tmp_path, monkeypatch, parent, sizes):
    a, b = adopted(tmp_path, "CREATE TABLE t (id TEXT PRIMARY KEY, v REFERENCES t)")
    rows = ", ".join(f"('{key}', {parent if key == 'c' else 'NULL'})" for key in "abcdefg")
    events = commit(a, f"INSERT INTO t VALUES {rows}")
    pages, add = [], EditPages.add
    monkeypatch.setattr(batches, "BATCH_ROWS", 2)
    monkeypatch.setattr(EditPages, "add", lambda self, page: pages.append(len(page)) or add(self, page))
    with monkeypatch.context() as waiting:
        waiting.setattr(batches.pending_rows, "rows_of", lambda *_: pytest.fail("it loads an incomplete changeset"))
        assert deliver(b, events[:-1]) is None
    assert deliver(b, events[-1:]) == "abcdefg"
    assert [each for each in pages if each] == sizes
    assert b.query("SELECT * FROM t ORDER BY 1") == a.query("SELECT * FROM t ORDER BY 1")
