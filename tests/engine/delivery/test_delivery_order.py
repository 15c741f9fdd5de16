"""A peer gets each row's events in the order in which they were written, whoever wrote them."""

import random
from string import ascii_letters
from unittest.mock import patch

import pytest
from support.pair import NOTES, Wire, mesh

from meshnode.engine.apply import deferred_merges, parsed_events
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.apply.local_writes import write_changes
from meshnode.engine.delivery import catch_up, live_events, offer_planner, staging
from meshnode.engine.delivery.outbox import reopen, stream_of
from meshnode.store.log import changesets, event_log
from meshnode.sync.send_window import SendWindow
from meshnode.wire.stream_state import PATH

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def small_frames():
    with (
        patch.object(SendWindow, "events", 4),
        patch.object(SendWindow, "room", property(lambda self: 3 - len(self._frames))),
        patch.object(offer_planner, "OFFER_EVENTS", 5),
        patch.object(live_events, "LIVE_WAITING", 4),
        patch.object(live_events, "LIVE_EVENTS", 4),
    ):
        yield


def steps(rng, *wires):
    """Run the sessions in a random order, and yield after every step."""
    while ready := [step for wire in wires for step in wire.steps()]:
        rng.choice(ready)()
        for context in (wire.right.node.context for wire in wires):
            while context.pending.waiting_rows:
                context.transact(lambda tx, context=context: deferred_merges.step(context, tx))
        yield


def take_turns(rng, desk, lap, write, count):
    """Let the two write in a random order, each having seen all earlier writes."""
    wire = Wire(desk, lap)
    for number in range(count):
        write(rng.choice((desk, lap)), number)
        wire.settle()
    wire.cut()


def log(node):
    return node.query("SELECT id_prefix FROM meshnode_log ORDER BY position")


@pytest.mark.parametrize("seed", range(4))
def test_own_and_relayed_events_arrive_in_log_order(tmp_path, seed):
    rng, (desk, lap, shed) = random.Random(seed), mesh(tmp_path, 3)
    take_turns(rng, desk, lap, lambda node, number: node.write("a", str(number)), 24)
    wire = Wire(lap, shed)
    next(None for _ in steps(rng, wire) if len(log(shed)) > 3 * seed)
    wire.cut()
    lap.context.transact(lambda tx: reopen(lap.context, tx, stream_of(lap.context, tx, shed.site, PATH)))
    list(steps(rng, Wire(lap, shed)))
    assert log(shed) == log(lap)


def test_a_new_row_overtakes_a_backlog_of_relayed_events(tmp_path, monkeypatch):
    monkeypatch.setattr(staging, "LIVE_BACKLOG", 8)
    desk, lap, shed = mesh(tmp_path, 3)
    take_turns(random.Random(0), desk, lap, lambda _, number: desk.write(str(number), "old"), 20)
    lap.write("new", "x")
    assert next(shed.rows() for _ in steps(random.Random(0), Wire(lap, shed)) if shed.rows()).get("new") == "x"


def commit(node, **titles):
    changes = [LocalChange(*NOTES, {"id": key}, {"title": title}) for key, title in titles.items()]
    node.context.transact(lambda tx: write_changes(node.context, tx, changes, changeset=True))
    node.grew()


@pytest.mark.parametrize("state_first", [False, True])
@pytest.mark.parametrize("seed", range(3))
def test_a_transfer_does_not_overtake_those_that_it_builds_on(tmp_path, monkeypatch, seed, state_first):
    rng, (desk, lap, shed) = random.Random(seed), mesh(tmp_path, 3)

    def transfer(node, cents):
        balances, legs = node.rows(), zip(rng.sample("abcdefgh", 2), (cents, -cents), strict=True)
        commit(node, **{key: int(balances.get(key, 0)) + leg for key, leg in legs})

    take_turns(rng, desk, lap, transfer, 15)
    monkeypatch.setattr(staging, "LIVE_BACKLOG", 4)
    monkeypatch.setattr(catch_up, "CATCH_UP_BACKLOG", 8 if state_first else 1000)
    for number, _ in enumerate(steps(rng, Wire(lap, shed))):
        if number < 60 and rng.random() < 0.2:
            transfer(lap, number)
        assert sum(map(int, shed.rows().values())) == 0
    assert shed.rows() == lap.rows()


def test_a_catch_up_has_the_writes_that_replaced_part_of_a_transaction(tmp_path, monkeypatch):
    """Shed is connected to desk too, but gets nothing from it."""
    rng, (desk, lap, shed) = random.Random(0), mesh(tmp_path, 3)
    Wire(desk, shed).settle()
    take_turns(rng, desk, lap, lambda _, number: commit(lap, a=number, b=number), 6)
    take_turns(rng, desk, lap, lambda _, number: commit(desk, a=number), 1)
    monkeypatch.setattr(catch_up, "CATCH_UP_BACKLOG", 8)
    monkeypatch.setattr(catch_up, "GATHER_ROWS", 1)  # shed lists its connections meanwhile
    assert {tuple(shed.rows()) for _ in steps(rng, Wire(lap, shed))} == {(), ("a", "b")}


def test_a_transaction_waits_while_the_write_that_replaced_part_of_it_waits(tmp_path, monkeypatch):
    rng, (desk, lap, shed) = random.Random(0), mesh(tmp_path, 3)
    commit(desk, **dict.fromkeys("xbcdefghijklmnop", "desk"))
    wire = Wire(desk, shed)
    next(None for _ in steps(rng, wire) if shed.context.transact(changesets.exist))
    wire.cut()  # x waits for the rest of desk's transaction
    take_turns(rng, desk, lap, lambda _, number: commit(desk, other=number), 1)
    commit(lap, a="first", x="first")
    for number in range(3):
        commit(lap, **dict.fromkeys("xbcdefghijklmnop", number))
    monkeypatch.setattr(catch_up, "CATCH_UP_BACKLOG", 8)
    assert not any("a" in (rows := shed.rows()) and "x" not in rows for _ in steps(rng, Wire(lap, shed)))
    assert shed.rows() == lap.rows()


@pytest.mark.parametrize("seed", range(3))
def test_a_catch_up_follows_the_events_of_an_unanswered_offer(tmp_path, monkeypatch, seed):
    rng, (desk, lap, shed) = random.Random(seed), mesh(tmp_path, 3)
    take_turns(rng, desk, lap, lambda _, number: commit(desk, a=number), 1)
    wire = Wire(lap, shed)
    with patch.object(staging, "pack", wraps=staging.pack) as offered:
        next(None for _ in steps(rng, wire) if offered.called)
    wire.cut()
    for number in range(12):
        commit(lap, b=number)
    monkeypatch.setattr(catch_up, "CATCH_UP_BACKLOG", 8)
    assert ("b",) not in {tuple(shed.rows()) for _ in steps(rng, Wire(lap, shed))}
    assert shed.rows() == lap.rows()


@pytest.mark.parametrize(("kept_bytes", "parsed_again"), [(parsed_events.KEPT_BYTES, 0), (3000, 4), (0, 6)])
def test_a_catch_up_parses_again_only_what_does_not_fit_in_memory(tmp_path, monkeypatch, kept_bytes, parsed_again):
    monkeypatch.setattr(catch_up, "CATCH_UP_BACKLOG", 8)
    monkeypatch.setattr(parsed_events, "KEPT_BYTES", kept_bytes)
    desk, lap = mesh(tmp_path, 2)
    for title in ("old", "new"):
        commit(desk, **dict.fromkeys("abcdef", title))
    with (
        patch.object(event_log, "parse", wraps=event_log.parse) as validated,
        patch.object(event_log, "reparse_event", wraps=event_log.reparse_event) as parsed,
    ):
        assert next(lap.rows() for _ in steps(random.Random(0), Wire(desk, lap)) if lap.rows()) == desk.rows()
    assert (validated.call_count, parsed.call_count) == (0, parsed_again)


@pytest.mark.parametrize("seed", range(3))
def test_two_catch_ups_at_once_show_their_rows_together(tmp_path, monkeypatch, seed):
    rng, (desk, lap, shed) = random.Random(seed), mesh(tmp_path, 3)
    take_turns(rng, desk, lap, lambda node, n: commit(node, **dict.fromkeys(rng.sample(ascii_letters, 5), n)), 16)
    monkeypatch.setattr(catch_up, "CATCH_UP_BACKLOG", 8)
    shown = [shed.rows() for _ in steps(rng, Wire(lap, shed), Wire(desk, shed))]
    assert next(filter(None, shown)) == lap.rows()
