"""Two copies of one device's store write the same row, and a peer returns the events of the one that was lost."""

import random
from contextlib import ExitStack, closing
from itertools import count

import pytest
from support.ancestry import AncestryBench
from support.engines import PLAIN, members
from support.mesh_context import TestTime
from support.older_formats import BACK_TO_FORMAT_11
from support.records import site_key

from meshnode.engine.apply.local_changes import CURRENT
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.core import ancestry_periods
from meshnode.engine.delivery.incarnation import resume
from meshnode.engine.schema import merge_rules
from meshnode.model.tokens import lost_name, parent_name
from meshnode.review.conflicts.causes import Causes
from meshnode.review.conflicts.sides import candidates
from meshnode.store.log import event_log

pytestmark = pytest.mark.slow


@pytest.fixture
def fork(tmp_path):
    """Return the lost copy, the copy that continues, and a peer. All have the row {a: -1, b: -2}."""
    time, membership = TestTime(), members(site_key(number).public_key for number in (1, 2))
    with ExitStack() as stack:

        def open_device(name, number):
            device = AncestryBench(tmp_path, own=number, name=name, time=time, membership=membership)
            stack.enter_context(closing(device.engine))
            device.engine.register_table(PLAIN)
            return device

        lost, kept, peer = open_device("lost.db", 1), open_device("kept.db", 1), open_device("peer.db", 2)
        for each in (kept, peer):
            each.run(ancestry_periods.announce)
        kept.learn(peer)
        kept.write({"a": -1, "b": -2})
        for each in (lost, peer):
            each.learn(kept)
            each.take(kept.log())
        yield lost, kept, peer


def losers(device):
    return device.listed_values() - set(device.shown().values())


def losers_after_sync(lost, kept, peer):
    peer.take(lost.log())
    for event in peer.log():
        kept.take([event])
    peer.learn(kept)
    peer.take(kept.log())
    assert {each.id for each in kept.conflicts()} == {each.id for each in peer.conflicts()}
    assert kept.shown() == peer.shown()
    return losers(peer)


@pytest.mark.parametrize("write", [{"a": 9}, None], ids=["edit", "delete"])
def test_a_copied_back_store_lists_the_last_value_that_it_replaced_unseen(fork, write):
    lost, kept, _ = fork
    for value in (1, 2, 3):
        lost.write({"a": value})
    kept.write(write)
    shown = kept.shown()
    assert 3 in losers_after_sync(*fork)
    assert kept.shown() == shown


@pytest.mark.parametrize(("wait_ms", "winner", "loser"), [(0, 1, 2), (120_000, 2, 1)])
def test_a_restore_after_the_clock_was_ahead_loses_neither_value(fork, wait_ms, winner, loser):
    lost, kept, _ = fork
    lost.time.now_ms += 60_000
    lost.write({"a": 1})
    lost.time.now_ms -= 59_000
    resume(kept.engine.context, bytes(16))
    kept.write({"b": 3})
    kept.time.now_ms += wait_ms
    kept.write({"a": 2})
    assert loser in losers_after_sync(*fork)
    assert kept.shown()["a"] == winner


@pytest.mark.parametrize(
    ("write", "summary"),
    [
        ({"a": 9}, "wrote two competing values for a: 3 and 9."),
        ({"a": "long\n" * 100}, "wrote two competing values for a."),
        (None, "both deleted and edited the "),
    ],
    ids=["edit", "long value", "delete"],
)
def test_a_summary_names_the_forked_device_once(fork, write, summary):
    lost, kept, peer = fork
    lost.write({"a": 3})
    kept.write(write)
    losers_after_sync(*fork)
    entry = peer.conflicts()[0]
    with peer.engine.context.transaction() as tx:
        causes = Causes(tx, peer.engine.context.membership)
        assert causes.summary(entry).startswith(f"{causes.device(entry.write)} {summary}")


def test_a_card_calls_the_lost_value_the_first_although_it_is_signed_last(fork):
    lost, kept, peer = fork
    lost.write({"a": 3})
    kept.write({"a": 9})
    losers_after_sync(*fork)
    entry = peer.conflicts()[0]
    with peer.engine.context.transaction() as tx:
        causes = Causes(tx, peer.engine.context.membership)
        versions = candidates(causes, *causes.groups([entry]))
    assert [(each.owner.split()[-1], each.loaded.value) for each in versions] == [("first", 3), ("second", 9)]


def test_a_foreign_key_keeps_the_cell_that_names_its_parent(fork):
    lost, kept, _ = fork
    parent = parent_name(["a"])
    for value, device in enumerate((lost, kept)):
        device.sql(f'ALTER TABLE t ADD "{parent}"')
        device.write({"a": value, parent: bytes([value])})
    kept.take(lost.log())
    assert event_log.parse(kept.log()[-1]).columns == {lost_name("a"): 0, lost_name(parent): b"\0"}


@pytest.mark.parametrize(
    ("rule", "there", "here", "listed"),
    [("sum", 3, 5, {3, 5}), ("sum", 1, 1, {1}), ("text", "x", "y", {"x", "y"})],
)
def test_an_edit_under_a_merge_rule_is_a_conflict(fork, rule, there, here, listed):
    lost, kept, peer = fork
    for device in fork:
        device.run(merge_rules.declare, "main", "t", {"c": rule})
    lost.write({"c": there})
    kept.write({"c": here})
    losers_after_sync(*fork)
    conflicts = peer.read(lambda tx: list(conflict_store.read_all(tx)))  # unlisted until a node has tried to merge
    assert {side.value for each in conflicts for side in (each.ours, each.theirs)} >= listed


def test_an_edit_that_a_peer_has_only_added_to_is_kept(fork):
    lost, kept, peer = fork
    for device in fork:
        device.run(merge_rules.declare, "main", "t", {"c": "sum"})
    peer.take(lost.write({"c": 1}))
    peer.write({"c": 101})
    kept.write({"c": 10})
    kept.take(peer.log())
    assert event_log.parse(kept.log()[-1]).columns == {lost_name("c"): 1}


def test_other_columns_and_equal_values_are_shown(fork):
    lost, kept, _ = fork
    lost.write({"a": 1, "c": 5})
    kept.write({"b": 2, "c": 5})
    losers_after_sync(*fork)
    assert kept.shown() == {"a": 1, "b": 2, "c": 5}


def test_a_value_with_which_a_peer_replaced_a_lost_one_is_listed(fork):
    lost, kept, peer = fork
    peer.take(lost.write({"a": 1}))
    peer.write({"a": 2})
    kept.write({"a": 3})
    kept.take(peer.log())
    assert 2 in losers_after_sync(*fork)
    assert kept.shown()["a"] == 3


def test_the_latest_value_shows_if_events_return_latest_first(fork):
    lost, kept, _ = fork
    for events in reversed([lost.write({"a": value}) for value in (1, 2, 3)]):
        kept.take(events)
    assert kept.shown()["a"] == 3


@pytest.mark.parametrize("is_upgraded", [False, True], ids=["compacted", "compacted before an upgrade"])
def test_a_compacted_event_that_returns_is_no_conflict(fork, is_upgraded):
    _, kept, _ = fork
    replaced = kept.write({"a": 1})
    kept.write({"a": 2})
    kept.compact()
    if is_upgraded:
        kept.sql("DELETE FROM meshnode_meta WHERE name = 'own_removed'")
        for statement in (*BACK_TO_FORMAT_11, "UPDATE meshnode_meta SET value = 11 WHERE name = 'format'"):
            kept.sql(statement)
        kept.reopen()
    assert replaced[0].data not in kept.log()
    kept.take(replaced)
    assert (replaced[0].data in kept.log(), kept.conflicts()) == (True, [])


def restart(device):
    device.time.now_ms += 1_000
    device.reopen()


def stay_idle(device):
    """Let time pass without a restart, as when a virtual machine is reverted together with its memory."""
    device.time.now_ms += 2 * 3_600_000


def send(sender, recipient):
    recipient.learn(sender)
    recipient.take(sender.log())


@pytest.mark.parametrize("set_back", [restart, stay_idle])
@pytest.mark.parametrize("writers", ["kept kept", "kept peer", "kept peer kept"])
@pytest.mark.parametrize("compacted", ["kept", "peer"])
def test_a_hidden_value_survives_compaction(fork, compacted, writers, set_back):
    lost, kept, peer = fork
    devices = {"kept": kept, "peer": peer}
    peer.take(lost.write({"a": 1}))
    set_back(kept)
    for value, name in enumerate(writers.split(), 2):
        # The peer's write stays in the log for its other cell.
        kept.take(devices[name].write({"a": value, "c" if name == "peer" else "b": value}))
        send(kept, peer)
    kept.take(peer.write({"b": 0}))
    devices[compacted].compact()
    send(peer, kept)
    send(kept, peer)
    assert 1 in losers(kept) & losers(peer)


def test_a_peer_compacts_lost_events_once_their_author_has_them(fork):
    lost, kept, peer = fork
    events = [lost.write({"a": value})[0] for value in (1, 2)]
    peer.take(events)
    restart(kept)
    kept.write({"a": 3})
    for event in events:
        send(kept, peer)
        peer.compact()
        assert event.data in peer.log()
        kept.take([event])
    send(kept, peer)
    for device in (kept, peer):
        device.compact()
        assert {each.data for each in events}.isdisjoint(device.log())
        device.take(events)
        assert 2 in losers(device)


def test_many_short_restarts_do_not_displace_the_pause_of_a_fork(fork):
    lost, kept, peer = fork
    peer.take(lost.write({"a": -3}))
    kept.time.now_ms += 60_000
    for value in range(70):
        restart(kept)
        kept.write({"a": value})
    replaced = kept.log()
    send(kept, peer)
    for device in (kept, peer):
        device.compact()
    assert len(kept.log()) == 2
    kept.take(replaced + peer.log())
    assert -3 in losers(kept)


def test_a_pause_in_which_nothing_was_lost_does_not_hold_up_compaction(fork):
    _, kept, peer = fork
    for value in (1, 2, 3):
        stay_idle(kept)
        kept.write({"a": value, "b": value})
    send(kept, peer)
    peer.compact()
    assert len(peer.log()) == 1


def test_a_value_that_only_the_lost_copy_replaced_stays_replaced_after_compaction(fork):
    lost, kept, peer = fork
    lost.learn(peer)
    lost.take(peer.write({"a": 1, "b": 5}))
    peer.take(lost.write({"a": 2}))
    peer.take(kept.write({"a": 2, "b": 6}))  # includes the lost write, but not the peer's
    peer.compact()
    peer.take(kept.write({"a": 3}))
    assert losers(peer) == {5}


def test_a_value_that_cannot_be_signed_is_reported(fork, monkeypatch):
    lost, kept, _ = fork
    lost.write({"a": 1})
    kept.write({"a": 2})
    monkeypatch.setattr("meshnode.engine.apply.forked_writes.is_writer", lambda _context: False)
    kept.take(lost.log())
    assert "conflicts-dropped" in str(kept.notices())


@pytest.mark.parametrize("seed", range(8))
def test_every_value_that_nobody_replaced_is_shown_or_listed(fork, seed):
    lost, kept, peer = fork
    chance, numbers, written, replaced = random.Random(seed), count(1), set(), set()
    for device in chance.choices([lost, lost, peer], k=5) + chance.choices([kept, kept, peer], k=4):
        if device is peer:
            peer.take(lost.log())
        before = device.shown()
        if before and chance.random() < 0.15:
            device.write(None, CURRENT)
            replaced.update(before.values())
        else:
            cells = {name: next(numbers) for name in chance.sample("abc", chance.randint(1, 3))}
            device.write(cells, CURRENT)
            written.update(cells.values())
            replaced.update(before.get(name) for name in cells)
    assert losers_after_sync(*fork) >= written - replaced - set(peer.shown().values())
