"""A typed table shows a peer's transaction whole, and stops waiting for events that will not come."""

import random
from itertools import count

import pytest
from support.blobs import data, supply
from support.engines import Bench, members
from support.records import site_key

from meshnode.engine.apply import changesets, merge_gate
from meshnode.engine.apply.changesets import GIVE_UP_MS
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.apply.local_writes import write_changes
from meshnode.engine.apply.rebuild import Rebuild
from meshnode.engine.schema.registry import TableSpec
from meshnode.model.blobs import LargeValue
from meshnode.store.blobs import content
from meshnode.store.delivery import peer_watermarks
from meshnode.store.delivery.peer_watermarks import PeerWatermark, PeerWatermarkRow

TABLES = ("t", "u")


@pytest.fixture
def devices(tmp_path):
    """An author, and the device that receives its events."""
    benches = [Bench(tmp_path, own=own, name=f"{own}.db") for own in (2, 1)]
    for bench in benches:
        for table in TABLES:
            bench.engine.register_table(TableSpec("main", table, key={"id": "TEXT"}, columns={"v": ""}))
    yield benches
    for bench in benches:
        bench.engine.close()


def commit(bench, **values):
    """Write one transaction and return its events. Upper-case rows are in the second table."""
    context = bench.engine.context
    changes = [LocalChange("main", TABLES[key.isupper()], {"id": key}, {"v": value}) for key, value in values.items()]
    return context.transact(lambda tx: write_changes(context, tx, changes, changeset=True))


def shown(bench):
    return dict(bench.sql("SELECT id, v FROM t UNION ALL SELECT id, v FROM u"))


def review(bench):
    bench.engine.context.pending.waiting_rows = True  # as the node's timer does
    while bench.engine.follow_schema():
        pass
    return shown(bench)


def test_the_changes_of_released_events_refer_to_the_log(devices):
    author, reader = devices
    for event in commit(author, a=1, b=2, c=3):
        reader.deliver([event])
    assert reader.sql("SELECT position FROM meshnode_changes ORDER BY 1") == [(1,), (2,), (3,)]
    assert sorted(each.change.values["v"] for each in reader.changes()) == [1, 2, 3]


def test_a_transaction_over_two_tables_waits_across_a_restart(devices):
    author, reader = devices
    first, second, third = commit(author, a=1, B=2, c=3)
    assert reader.deliver([third, first]) == ["applied", "applied"]
    reader.reopen()
    assert (review(reader), reader.changes()) == ({}, [])
    reader.deliver([first, second])
    assert shown(reader) == {"a": 1, "B": 2, "c": 3}
    assert reader.sql("SELECT * FROM meshnode_waiting") == reader.sql("SELECT * FROM meshnode_changesets") == []


def test_a_device_that_slept_through_the_wait_gives_its_peers_one_more_chance(devices):
    author, reader = devices
    completed, abandoned = commit(author, a=1, b=1), commit(author, c=1, d=1)
    reader.deliver([completed[0], abandoned[0]])
    reader.time.now_ms += 2 * GIVE_UP_MS
    assert review(reader) == {}
    reader.deliver(completed[1:])
    assert review(reader) == {"a": 1, "b": 1}
    reader.time.now_ms += 2 * GIVE_UP_MS
    reader.reopen()
    assert review(reader) == {"a": 1, "b": 1, "c": 1}


def test_only_later_transactions_that_share_a_row_wait_too(devices):
    author, reader = devices
    earlier, partial = commit(author, a=1, b=1), commit(author, b=2, c=2)
    later, unrelated = commit(author, b=3, d=3), commit(author, e=4, f=4)
    reader.deliver([*earlier, partial[0], *later, *unrelated])
    assert shown(reader) == {"a": 1, "b": 1, "e": 4, "f": 4}
    reader.deliver(partial[1:])
    assert shown(reader) == shown(author)


def test_a_local_write_goes_ahead_of_a_waiting_event(devices):
    author, reader = devices
    events = commit(author, a=1, b=1)
    reader.deliver(events[:1])
    commit(reader, a="mine")
    assert review(reader) == {"a": "mine"}
    reader.deliver(events[1:])
    assert shown(reader) == {"a": "mine", "b": 1}


def test_a_rebuild_leaves_out_the_waiting_events(devices):
    author, reader = devices
    reader.deliver(commit(author, a=1, b=1))
    events = commit(author, a=2, new=2, b=2)
    reader.deliver(events[:2])
    context = reader.engine.context
    with context.transaction() as tx:
        entry = context.tables.named(tx, "main", "t")
        rebuild = Rebuild(context, tx, entry, context.destination(tx, entry))
        while rebuild.step(tx):
            pass
    assert shown(reader) == {"a": 1, "b": 1}
    reader.deliver(events[2:])
    assert shown(reader) == shown(author)


def test_a_transaction_waits_for_the_large_value_of_one_row(devices):
    author, reader = devices
    reader.deliver(commit(author, a=1, B=data(1)))
    assert review(reader) == {}
    supply(reader.engine, data(1))
    assert shown(reader) == shown(author)


def test_a_later_transaction_can_replace_the_missing_large_value(devices):
    author, reader = devices
    reader.deliver(commit(author, a=1, B=data(1)))
    events = commit(author, B=2, c=2)
    reader.deliver(events[:1])
    assert review(reader) == {}
    reader.deliver(events[1:])
    assert shown(reader) == {"a": 1, "B": 2, "c": 2}


@pytest.mark.parametrize("problem", [content.Problem.NO_ROOM, content.Problem.LOST, content.Problem.UNAVAILABLE])
def test_a_large_value_that_will_not_arrive_delays_only_its_row(devices, problem):
    author, reader = devices
    reader.deliver(commit(author, a=1, B=data(1)))
    reader.engine.context.transact(lambda tx: content.set_problem(tx, [LargeValue.of(data(1)).blob], problem))
    if problem is content.Problem.UNAVAILABLE:  # its sender may come back
        assert review(reader) == {}
        reader.time.now_ms += GIVE_UP_MS + 1000
    assert review(reader) == {"a": 1}


def test_the_wait_for_a_vanished_sender_ends(devices):
    author, reader = devices
    reader.deliver(commit(author, a=1, b=1)[:1])
    reader.time.now_ms += GIVE_UP_MS
    assert review(reader) == {}
    reader.time.now_ms += 1
    assert review(reader) == {"a": 1}


def test_a_restored_author_does_not_wait_for_the_events_that_it_lost(devices, tmp_path):
    author, relay = devices
    first, _lost = commit(author, a=1, b=1)
    restored = Bench(tmp_path, own=2, name="restored.db")
    restored.engine.register_table(TableSpec("main", "t", key={"id": "TEXT"}, columns={"v": ""}))
    restored.deliver([first])
    context = restored.engine.context
    with context.transaction() as tx:
        told = PeerWatermarkRow(context.sites.number(tx, first.site), "main", "t", PeerWatermark(first.hlc, 0))
        peer_watermarks.save(tx, context.sites.number(tx, relay.key.site), [told])
        assert changesets.end_hopeless(context, tx) == []
    restored.engine.close()


def test_the_wait_for_a_retired_author_ends(devices):
    author, reader = devices
    events = commit(author, a=1, b=1)
    reader.deliver(events[:1])
    keys = [site_key(number).public_key for number in (1, 2)]
    retired = members(keys, cutoffs={author.key.site: author.engine.context.tick(author.time.now_ms + 1)})
    reader.engine.context.transact(lambda _tx: reader.engine.context.set_membership(retired))
    reader.engine.follow_schema()
    assert shown(reader) == {"a": 1}


def test_a_transaction_beyond_the_limit_is_shown_as_it_arrives(devices, monkeypatch):
    monkeypatch.setattr(changesets, "WAITING_EVENTS", 3)
    monkeypatch.setattr(merge_gate, "WAITING_EVENTS", 3)
    author, reader = devices
    sizes = []
    for event in commit(author, **dict.fromkeys("abcdef", 1)):
        reader.deliver([event])
        sizes.append(len(shown(reader)))
    assert sizes == [0, 0, 0, 4, 5, 6]


def test_many_incomplete_transactions_are_shown_at_the_limit(devices, monkeypatch):
    monkeypatch.setattr(merge_gate, "WAITING_EVENTS", 2)
    author, reader = devices
    sizes = []
    for key in "abcde":
        reader.deliver(commit(author, **{key: 1, "Z": 1})[:1])
        sizes.append(len(shown(reader)))
    assert sizes == [0, 0, 0, 4, 4]


@pytest.mark.parametrize("seed", range(4))
def test_a_reader_never_sees_a_torn_sum(devices, seed):
    """Transfers update shared balances, and arrive in frames of any size, with repeats and restarts."""
    author, reader = devices
    rng, balances, events, numbers = random.Random(seed), dict.fromkeys("abcDEF", 0), [], count(1)
    for _ in range(60):
        payer, *payees = rng.sample(sorted(balances), rng.randint(2, 4))
        for payee in payees:
            cents = next(numbers)
            balances[payer] -= cents
            balances[payee] += cents
        events += commit(author, **{account: balances[account] for account in (payer, *payees)})
    seen, sent = set(), 0
    while sent < len(events):
        end = sent + rng.randint(1, 7)
        reader.deliver(events[max(sent - rng.randint(0, 2), 0) : end], author_stream=False)
        sent = end
        if rng.random() < 0.1:
            reader.reopen()
        rows = review(reader) if rng.random() < 0.3 else shown(reader)
        assert sum(rows.values()) == 0
        seen.add(tuple(rows.items()))
    assert shown(reader) == balances
    assert len(seen) > 20  # a stream that is always within some transaction still makes progress
