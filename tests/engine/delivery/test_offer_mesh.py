"""Feature `offer` delivers each event once and promptly in several mesh topologies (protocol §14)."""

from collections import Counter
from collections.abc import Iterable
from pathlib import Path

import pytest
from support.bundles import carry
from support.pair import Node, Wire
from support.pair import mesh as nodes
from support.timed_mesh import TimedMesh, full

from meshnode.codec import cbor
from meshnode.codec.framing import FrameReader
from meshnode.engine.delivery.outbox import reopen, stream_of
from meshnode.limits import GENESIS_REWIND_MS, LINKS_MS, OFFER_WAIT_MS, QUIET_WATERMARKS_MS
from meshnode.store.delivery.backlog import backlog
from meshnode.sync.effects import RolledBack, SendEvents
from meshnode.wire.frames import OFFERED_ID_BYTES
from meshnode.wire.stream_state import PATH

pytestmark = pytest.mark.slow

LINE = [(0, 1), (1, 2)]
STAR = [(0, 1), (0, 2), (0, 3), (0, 4)]
RING = [(0, 1), (1, 2), (2, 3), (0, 3)]
PENDANT = [*full(4), (0, 4)]  # a full mesh, plus an author connected to only one of its nodes
PAUSE_MS = 2_000  # after which the first side offers what it has delayed
AT_MOST_WAITED_MS = OFFER_WAIT_MS * 3 // 2


def started(folder: Path, count: int, pairs: Iterable[tuple[int, int]], **options: tuple[str, ...]) -> TimedMesh:
    """Return a connected, idle mesh."""
    mesh = TimedMesh(folder, count, pairs, **options)
    mesh.run(10 * OFFER_WAIT_MS)
    mesh.forget_sent()
    return mesh


def meet(left: Node, right: Node) -> None:
    """Connect the nodes, sync until idle, and disconnect."""
    wire = Wire(left, right)
    wire.settle()
    wire.cut()


def everywhere(mesh: TimedMesh, *nodes: int) -> bool:
    return len({frozenset(mesh.nodes[each].events()) for each in nodes or range(len(mesh.nodes))}) == 1


def copies(mesh: TimedMesh) -> Counter[tuple[bytes, bytes]]:
    """Count how many times each node was sent each full event."""
    found: Counter[tuple[bytes, bytes]] = Counter()
    for end in mesh.ends:
        sent = b"".join(each.data for each in end.effects if isinstance(each, SendEvents))
        for frame in FrameReader().feed(sent):
            value = cbor.decode_untrusted(frame)
            assert isinstance(value, dict)
            if value["t"] == "batch":
                found.update((end.peer.site, event) for event in value["events"])  # type: ignore[misc,union-attr]
    return found


def settled(node: Node, peer: Node) -> bool:
    with node.context.transaction() as tx:
        return backlog(tx, peer.site, PATH, lambda *_: True).settled


@pytest.mark.parametrize(
    ("pairs", "writers"),
    [(LINE, [0]), (LINE, [2, 0]), (STAR, [0]), (STAR, [3, 1]), (full(4), [0, 1, 2]), (PENDANT, [4])],
    ids=["line", "line both ways", "star's centre", "star's leaves", "full", "full with a pendant"],
)
def test_each_node_is_sent_each_event_once(tmp_path: Path, pairs: list[tuple[int, int]], writers: list[int]) -> None:
    count = 1 + max(max(pair) for pair in pairs)
    mesh = started(tmp_path, count, pairs)
    for number in range(12):
        mesh.nodes[writers[number % len(writers)]].write(f"n{number}", "x")
        mesh.run(700)
    mesh.run(10 * OFFER_WAIT_MS)
    assert everywhere(mesh)
    assert set(copies(mesh).values()) == {1}
    assert sum(copies(mesh).values()) == 12 * (count - 1)
    assert all(settled(end.node, end.peer) for end in mesh.ends)


@pytest.mark.parametrize("pairs", [LINE, STAR, RING, full(4), PENDANT])
def test_an_event_reaches_every_node_without_a_delay(tmp_path: Path, pairs: list[tuple[int, int]]) -> None:
    count = 1 + max(max(pair) for pair in pairs)
    mesh = started(tmp_path, count, pairs)
    mesh.nodes[-1].write("n", "x")
    mesh.rest()
    assert everywhere(mesh)


def test_a_late_joiner_gets_everything_at_once_from_any_peer(tmp_path: Path) -> None:
    mesh = started(tmp_path, 4, LINE)
    for number in range(9):
        mesh.nodes[number % 3].write(f"n{number}", "x")
        mesh.run(1_000)
    mesh.wires[(2, 3)] = Wire(mesh.nodes[2], mesh.nodes[3])
    mesh.rest()
    assert everywhere(mesh)


def test_offers_wait_for_the_peers_connection_list(tmp_path: Path) -> None:
    """Otherwise a new connection in a full mesh would offer events that other nodes are already sending."""
    mesh = started(tmp_path, 3, full(3))
    mesh.wires[(1, 2)].cut()
    mesh.rest()
    mesh.nodes[0].write("n", "x")
    mesh.run(OFFER_WAIT_MS * 4)
    mesh.forget_sent()
    mesh.wires[(1, 2)] = Wire(mesh.nodes[1], mesh.nodes[2])
    mesh.rest()
    assert mesh.carried().frames["offer"] == 0
    mesh.run(OFFER_WAIT_MS * 4)
    assert mesh.carried().frames["offer"] == 1
    assert copies(mesh) == {}


def test_only_one_of_two_neighbours_offers_an_event(tmp_path: Path) -> None:
    mesh = started(tmp_path, 3, full(3))
    for number in range(5):
        mesh.nodes[0].write(f"n{number}", "x")
        mesh.run(100)
    assert mesh.carried().frames["offer"] == 0, "they wait while the author is linked"
    mesh.run(AT_MOST_WAITED_MS)
    assert mesh.carried().frames["offer"] == 1, "and are gathered"
    assert all(settled(end.node, end.peer) for end in mesh.ends)


def test_events_from_a_relay_are_confirmed_once_writes_pause(tmp_path: Path) -> None:
    mesh = started(tmp_path, 4, [*full(3), (0, 3)])
    _, left, right, author = mesh.nodes
    for number in range(5):
        author.write(f"n{number}", "x")
        mesh.run(1_000)
        assert not settled(left, right), "their offers are gathered"
    mesh.run(3_000)
    assert all(settled(end.node, end.peer) for end in mesh.ends)
    assert set(copies(mesh).values()) == {1}


def test_an_event_is_offered_at_once_when_its_author_disconnects(tmp_path: Path) -> None:
    mesh = started(tmp_path, 3, full(3))
    author, forwarder, peer = mesh.nodes
    author.write("n", "x")
    while not forwarder.events():
        mesh.wires[(0, 1)].settle()
    assert not peer.events(), "the author's link to the peer is slow"
    mesh.wires[(1, 2)].settle()
    assert not peer.events(), "the forwarder waits for the author"
    mesh.wires[(0, 2)].cut()
    mesh.run(LINKS_MS)
    assert everywhere(mesh)


def test_an_event_arrives_after_the_delay_if_the_authors_connection_stalls(tmp_path: Path) -> None:
    mesh = started(tmp_path, 3, full(3))
    author, _, peer = mesh.nodes
    stalled = mesh.wires.pop((0, 2))  # stalls without either side noticing
    author.write("n", "x")
    mesh.run(PAUSE_MS // 2)
    assert everywhere(mesh, 0, 1)
    assert not peer.events()
    mesh.run(4 * PAUSE_MS)
    assert everywhere(mesh)
    assert not stalled.is_cut


def test_waiting_for_delivery_is_not_slowed_by_delayed_offers(tmp_path: Path) -> None:
    mesh = started(tmp_path, 3, full(3))
    mesh.nodes[0].write("n", "x")
    mesh.rest()
    for number in (1, 2):
        node = mesh.nodes[number]
        for end in node.ends:
            end.carry_out(end.session.hurry(mesh.now_ms))
        mesh.rest()
        assert all(settled(node, end.peer) for end in node.ends)


def test_waiting_with_an_empty_log_does_not_hurry_the_first_offer(tmp_path: Path) -> None:
    mesh = started(tmp_path, 3, full(3))
    for end in mesh.ends:
        end.carry_out(end.session.hurry(mesh.now_ms))
    mesh.rest()
    mesh.wires.pop((0, 2))  # so that only an offer can deliver the event
    mesh.nodes[0].write("n", "x")
    mesh.run(PAUSE_MS // 2)
    assert everywhere(mesh, 0, 1)
    assert not mesh.nodes[2].events()


# --- Peers with lost or restored databases.


def test_a_restored_node_gets_lost_events_from_any_neighbour(tmp_path: Path) -> None:
    mesh = started(tmp_path, 3, full(3))
    first, second, third = mesh.nodes
    copy = third.backup()
    first.write("n", "x")
    mesh.run(8 * OFFER_WAIT_MS)
    assert settled(second, third)
    third.lose(copy)
    assert not third.events()
    mesh.wires = {(1, 2): Wire(second, third)}  # the author is gone for good
    mesh.run(GENESIS_REWIND_MS)
    assert third.events() == second.events() != set()


def test_a_node_that_lost_its_stream_requests_everything(tmp_path: Path) -> None:
    """Nothing was sent to the node after the backup, so its inbound stream state looks current."""
    mesh = started(tmp_path, 3, [(0, 2), (1, 2)])
    first, second, third = mesh.nodes
    copy = third.backup()
    first.write("n", "x")
    mesh.run(4 * OFFER_WAIT_MS)
    assert everywhere(mesh), "the third sent it on"
    third.lose(copy)
    wire = Wire(second, third)
    mesh.wires = {(1, 2): wire}
    mesh.rest()
    assert RolledBack(None, everything=True) in wire.right.effects
    assert not any(isinstance(each, RolledBack) for each in wire.left.effects)
    assert third.events() == second.events() != set()


def test_everything_is_requested_even_if_the_epoch_changed_before_connecting(tmp_path: Path) -> None:
    """This happens after an upgrade, when the backup's staged frames have an older format."""
    mesh = started(tmp_path, 3, [(0, 2), (1, 2)])
    first, second, third = mesh.nodes
    copy = third.backup()
    first.write("n", "x")
    mesh.run(4 * OFFER_WAIT_MS)
    assert everywhere(mesh), "the third sent it on"
    third.lose(copy)
    with third.context.transaction() as tx:
        reopen(third.context, tx, stream_of(third.context, tx, second.site, PATH))
    mesh.wires = {(1, 2): Wire(second, third)}
    mesh.rest()
    assert third.events() == second.events() != set()


@pytest.mark.parametrize("way", ["relay", "relay after the hello", "bundle"])
def test_a_restored_node_that_kept_writing_gets_its_events_from_an_indirect_peer(tmp_path: Path, way: str) -> None:
    """No reported clock exceeds the node's newest event, and no hello names an unknown frame."""
    mesh = TimedMesh(tmp_path, 3, [])
    author, relay, holder = mesh.nodes
    copy = author.backup()
    author.write("lost", "x")
    if way == "bundle":
        carry(author, holder, tmp_path / "x.bundle")
    else:
        meet(author, relay)
    if way == "relay":
        meet(relay, holder)
    author.lose(copy)
    holder.crash()
    mesh.run(1_000)
    author.write("later", "y")
    mesh.wires = {(0, 2): Wire(author, holder)}
    mesh.rest()
    if way == "relay after the hello":
        mesh.wires[(1, 2)] = Wire(relay, holder)
        mesh.run(8 * OFFER_WAIT_MS)
    assert author.rows() == holder.rows() == {"lost": "x", "later": "y"}


def test_an_author_is_not_offered_events_from_its_stream_or_sent_duplicates(tmp_path: Path) -> None:
    mesh = TimedMesh(tmp_path, 3, [])
    author, relay, holder = mesh.nodes
    event = author.write("n", "x")
    meet(author, relay)
    meet(relay, holder)
    relay.crash()
    mesh.wires = {(0, 1): Wire(author, relay), (0, 2): Wire(author, holder)}
    mesh.run(8 * OFFER_WAIT_MS)
    name = event.event_id[:OFFERED_ID_BYTES]
    named = [
        end.node for end in mesh.ends for each in end.effects if isinstance(each, SendEvents) and name in each.data
    ]
    assert named == [holder]
    assert (author.site, event.data) not in copies(mesh)


# --- Watermarks.


def test_watermarks_cross_a_chain_within_two_seconds(tmp_path: Path) -> None:
    mesh = started(tmp_path, 3, LINE)
    event = mesh.nodes[0].write("n", "x")
    mesh.run(2_000)
    told = mesh.wires[(1, 2)].right.session.peer_watermarks
    assert told[(event.site, "main", "notes")].hlc == event.hlc
    ((physical,),) = mesh.nodes[2].query(
        "SELECT physical FROM meshnode_watermarks JOIN meshnode_sites ON no = site_no WHERE site = ?", event.site
    )
    assert physical == event.hlc.physical


def test_watermarks_in_a_full_mesh_are_infrequent_and_reach_every_node(tmp_path: Path) -> None:
    mesh = started(tmp_path, 3, full(3))
    mesh.forget_sent()
    event = None
    for number in range(20):
        event = mesh.nodes[0].write(f"n{number}", "x")
        mesh.run(1_000)
    assert mesh.carried().frames["watermarks"] <= len(mesh.ends)
    mesh.run(2 * QUIET_WATERMARKS_MS)
    assert event is not None
    for end in mesh.ends:
        assert end.session.peer_watermarks[(event.site, "main", "notes")].hlc == event.hlc


def test_the_backlog_does_not_end_before_the_relayed_events_have_arrived(tmp_path: Path) -> None:
    author, relay, far = nodes(tmp_path, 3)
    author.write("n1", "x")
    meet(author, relay)
    wire = Wire(relay, far)
    while steps := wire.right.steps() + wire.left.steps()[::-1]:  # the relay reads `links` as late as possible
        steps[0]()
        assert far.rows() or wire.right.session.hello is None or wire.right.session.awaits_backlog
    assert (far.rows(), wire.right.session.awaits_backlog) == ({"n1": "x"}, False)
