"""Transactions stay whole through relays and catch-ups, and filtered events do not hold up the rest."""

from unittest.mock import patch

import pytest
from msgspec.structs import replace
from support.bundles import carry
from support.pair import NOTES, Wire, mesh

from meshnode.engine.apply import deferred_merges
from meshnode.engine.apply.commit import commit_events
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.apply.local_writes import write_changes
from meshnode.engine.core.signature_verification import verify_untrusted
from meshnode.engine.delivery import catch_up
from meshnode.engine.delivery.relay_watermarks import save_peer_watermarks_untrusted
from meshnode.engine.schema import registry
from meshnode.mesh.retention import eviction
from meshnode.model.policy import TableClass
from meshnode.model.scope import Scope
from meshnode.offline.bundles import ingest
from meshnode.store.log import event_log
from meshnode.sync.send_window import SendWindow

OTHER = ("main", "other")


@pytest.fixture(autouse=True)
def small_frames():
    with (
        patch.object(SendWindow, "events", 2),
        patch.object(SendWindow, "room", property(lambda s: 1 - len(s._frames))),
    ):
        yield


def commit(node, titles, last_table=NOTES):
    """Write rows in one transaction, the last of them to `last_table`."""
    tables = [NOTES] * (len(titles) - 1) + [last_table]
    changes = [
        LocalChange(*table, {"id": row}, {"title": title})
        for table, (row, title) in zip(tables, titles.items(), strict=True)
    ]
    node.context.transact(lambda tx: write_changes(node.context, tx, changes, changeset=True))
    node.grew()


def add_other_table(*nodes):
    spec = registry.TableSpec(*OTHER, key={"id": "TEXT"}, columns={"title": "TEXT"})
    for node in nodes:
        node.context.transact(lambda tx, node=node: registry.register(node.context, tx, spec))


def store_reported_watermarks(end):
    """Do what a node's session driver does, and `support.pair` leaves out."""
    context, peer, reported = end.node.context, end.other.node.site, end.session.peer_watermarks
    context.transact(lambda tx: save_peer_watermarks_untrusted(context, tx, peer, reported, anew=False))
    context.transact(lambda tx: deferred_merges.step(context, tx))


def steps(*wires):
    """Run the sessions and the nodes' deferred work for some seconds, and yield after every step."""
    ends = [end for wire in wires for end in (wire.left, wire.right)]
    for _ in range(4):
        while ready := [step for wire in wires for step in wire.steps()]:
            ready[0]()
            for context in (end.node.context for end in ends):
                while context.pending.waiting_rows:
                    context.transact(lambda tx, context=context: deferred_merges.step(context, tx))
            yield
        ends[0].node.time.now_ms += 5000
        for end in ends:
            end.timer()
            store_reported_watermarks(end)


def run(*wires):
    for _ in steps(*wires):
        pass


def transfer_often(node):
    for number in range(1, 13):
        commit(node, {"a": str(-3 * number), "b": str(number), "c": str(2 * number)})


def states_shown(node, *wires):
    return {tuple(int(title) for _, title in sorted(node.rows().items())) for _ in steps(*wires)}


@pytest.mark.slow
def test_a_relayed_transaction_is_whole(tmp_path):
    author, relay, reader = mesh(tmp_path, 3)
    transfer_often(author)
    states = states_shown(reader, Wire(relay, reader), Wire(author, relay))
    assert set(map(sum, states)) == {0}
    assert reader.rows() == author.rows()


def test_the_current_rows_of_a_catch_up_appear_together_before_the_history(tmp_path, monkeypatch):
    monkeypatch.setattr(catch_up, "CATCH_UP_BACKLOG", 8)
    author, reader = mesh(tmp_path, 2)
    transfer_often(author)
    for row in "defg":
        author.write(row, "0")
    wire = Wire(author, reader)
    shown = [(reader.rows(), len(reader.events())) for _ in steps(wire)]
    assert next(each for each in shown if each[0]) == (author.rows(), 7)
    assert all(rows in ({}, author.rows()) for rows, _ in shown)


def test_an_author_that_keeps_a_table_private_ends_the_wait(tmp_path):
    author, reader = mesh(tmp_path, 2)
    add_other_table(author)
    author.classify(TableClass.PRIVATE, OTHER)
    commit(author, {"a": "shared", "b": "private"}, OTHER)
    run(Wire(author, reader))
    assert reader.rows() == {"a": "shared"}


@pytest.mark.parametrize("filtered_by", ["author", "reader"])
def test_a_relay_ends_the_wait_for_a_filtered_table(tmp_path, filtered_by):
    author, relay, reader = mesh(tmp_path, 3)
    add_other_table(author, relay)
    if filtered_by == "author":
        author.classify(TableClass.PRIVATE, OTHER)
    else:
        reader.scope = Scope(("main.notes",))
    commit(author, {"a": "shared", "b": "filtered"}, OTHER)
    run(Wire(author, relay), Wire(relay, reader))
    assert reader.rows() == {"a": "shared"}


def test_the_wait_ends_in_a_table_without_watermarks(tmp_path):
    author, reader = mesh(tmp_path, 2)
    add_other_table(author)
    author.classify(TableClass.PRIVATE, OTHER)
    for node in (author, reader):
        node.classify(TableClass.RAW)
        node.take(replace(node.context.policy, replicate_raw_ingress=True, replay_budget_days=7))
    commit(author, {"a": "recent", "b": "private"}, OTHER)
    run(Wire(author, reader))
    assert reader.rows() == {"a": "recent"}


def test_a_relay_with_half_a_transaction_does_not_end_the_wait(tmp_path):
    author, relay, reader = mesh(tmp_path, 3)
    commit(author, dict.fromkeys("abcde", "1"))
    wire = Wire(author, relay)
    next(None for _ in steps(wire) if relay.events())
    wire.cut()
    onward = Wire(relay, reader)
    run(onward)
    assert (len(reader.events()), relay.rows(), reader.rows()) == (2, {}, {})
    run(Wire(author, relay), onward)
    assert reader.rows() == author.rows()


def test_a_bundle_shows_whole_transactions_between_its_frames(tmp_path, monkeypatch):
    author, reader = mesh(tmp_path, 2)
    transfer_often(author)
    sums, commit_frame = [], ingest.commit_frame

    def commit_and_read(*arguments, **options):
        outcome = commit_frame(*arguments, **options)
        if rows := reader.rows():
            sums.append(sum(map(int, rows.values())))
        return outcome

    monkeypatch.setattr(ingest, "commit_frame", commit_and_read)
    carry(author, reader, tmp_path / "transfers.bundle")
    assert (set(sums), reader.rows()) == ({0}, author.rows())
    assert len(sums) > 12


def test_another_member_finishes_the_catch_up_of_a_sender_that_went_away(tmp_path, monkeypatch):
    author, other, reader = mesh(tmp_path, 3)
    transfer_often(author)
    run(earlier := Wire(author, other))
    earlier.cut()
    monkeypatch.setattr(catch_up, "CATCH_UP_BACKLOG", 8)
    wire = Wire(author, reader)
    next(None for _ in steps(wire) if reader.events())
    wire.cut()
    assert reader.rows() == {}
    assert set(map(sum, states_shown(reader, Wire(other, reader)))) == {0}
    assert reader.rows() == author.rows()


def test_a_relay_with_half_of_a_state_does_not_end_the_wait(tmp_path, monkeypatch):
    monkeypatch.setattr(catch_up, "CATCH_UP_BACKLOG", 8)
    author, relay, reader = mesh(tmp_path, 3)
    for number, payee in enumerate("bcdefg", 1):
        commit(author, {payee: "1", "a": str(-number)})
    wire = Wire(author, relay)
    next(None for _ in steps(wire) if relay.events())
    wire.cut()
    run(onward := Wire(relay, reader))
    onward.cut()
    for _ in range(12):  # enough of a backlog for a catch-up
        relay.write("z", "0")
    run(onward := Wire(relay, reader))
    assert reader.rows() == {"z": "0"}
    run(Wire(author, relay), onward)
    assert reader.rows() == author.rows()


def test_the_wait_for_compacted_events_ends(tmp_path):
    author, reader = mesh(tmp_path, 2)
    for number, payee in enumerate("bcde", 1):
        commit(author, {"a": str(-number), payee: "1"})
    sweep = eviction.compaction(author.context, *NOTES)
    while sweep.step():
        pass
    assert len(author.events()) == 5
    run(Wire(author, reader))
    assert reader.rows() == author.rows()


def receive_without(source, node, omitted):
    """Give `node` the log of `source` with a gap, as a relay does that has current rows but no history yet."""
    positions = sorted(set(range(1, source.context.next_position)) - {omitted})
    events = source.context.transact(lambda tx: [event_log.read_at(tx, each) for each in positions])
    checked = verify_untrusted(events, node.context.snapshot)
    node.context.transact(
        lambda tx: commit_events(node.context, tx, checked, author_stream=False, scope=Scope(), peer=source.site)
    )
    node.grew()


@pytest.mark.parametrize("sender_has_part", [False, True])
def test_a_catch_up_does_not_end_the_wait_for_a_transaction_that_its_sender_lacks(
    tmp_path, monkeypatch, sender_has_part
):
    author, sender, reader = mesh(tmp_path, 3)
    commit(author, {"a": "-1", "b": "1"})
    commit(author, {"c": "-2", "d": "2"})
    receive_without(author, sender if sender_has_part else reader, omitted=2)
    if sender_has_part:
        run(onward := Wire(sender, reader))
        onward.cut()
    sender.time.now_ms += 1000
    for _ in range(12):  # enough of a backlog for a catch-up
        sender.write("z", "0")
    monkeypatch.setattr(catch_up, "CATCH_UP_BACKLOG", 8)
    onward = Wire(sender, reader)
    assert set(map(sum, states_shown(reader, onward))) == {0}
    run(Wire(author, sender), onward)
    assert reader.rows() == {**author.rows(), "z": "0"}
