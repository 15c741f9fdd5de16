"""Path MTU discovery, black hole fallback and tracking of overdue acks (protocol §7.6)."""

import random

import pytest
from aioquic.quic.events import ConnectionTerminated
from support.quic_wire import Wire

from meshnode.limits import DATAGRAM_BYTES


def sizes(wire: Wire) -> tuple[int, int]:
    return wire.client.quic.datagram_bytes, wire.server.quic.datagram_bytes


def ended(wire: Wire) -> bool:
    return any(isinstance(event, ConnectionTerminated) for side in (wire.client, wire.server) for event in side.events)


@pytest.mark.parametrize(("carried", "found"), [(1200, 1200), (1252, 1200), (1392, 1300), (1472, 1452), (9000, 8952)])
def test_both_ends_find_the_size_without_signalling_congestion(carried: int, found: int) -> None:
    wire = Wire(lambda size, now: size <= carried)
    windows = [side.quic._loss.congestion_window for side in (wire.client, wire.server)]
    wire.run(10.0)
    assert sizes(wire) == (found, found)
    assert max(wire.handshake) == DATAGRAM_BYTES
    sent = len(wire.sent)
    wire.run(10.0)
    assert len(wire.sent) == sent < 100, "a silent link stays silent"
    for side, window in zip((wire.client, wire.server), windows, strict=True):
        assert side.quic._loss.congestion_window >= window
        assert side.quic._loss.bytes_in_flight == side.quic._loss._pto_count == 0
        assert side.quic.unanswered_since is None
    wire.send(wire.client, 100_000)
    wire.until(lambda: wire.server.received == 100_000)


def test_lost_probes_do_not_shrink_the_congestion_window() -> None:
    wire = Wire(lambda size, now: size <= DATAGRAM_BYTES)
    wire.send(wire.client, 1_000_000)
    wire.until(lambda: wire.server.received == 1_000_000)
    assert wire.client.quic._loss._cc._congestion_recovery_start_time == 0.0
    assert wire.sent.count(1452) >= 3


@pytest.mark.slow
@pytest.mark.parametrize("limit", [1200, 1250])
def test_a_transfer_recovers_quickly_from_an_mtu_drop(limit: int) -> None:
    wire = Wire()
    wire.run(5.0)
    assert sizes(wire) == (8952, 8952)
    wire.send(wire.client, 2_000_000)
    wire.until(lambda: wire.server.received > 500_000)
    wire.carries = lambda size, now: size <= limit
    assert wire.until(lambda: wire.client.quic.datagram_bytes == DATAGRAM_BYTES) < 1.0
    wire.until(lambda: wire.server.received == 2_000_000, within_s=5.0)
    assert not ended(wire)
    assert sizes(wire)[0] == DATAGRAM_BYTES


def test_random_losses_are_not_a_black_hole() -> None:
    """5 % each way: neither end falls back for longer than the probes of one search."""
    source = random.Random(7)
    wire = Wire(lambda size, now: size <= 1472 and source.random() >= 0.05, delay_s=0.05)
    wire.send(wire.client, 1_000_000)
    fell = 0
    while wire.server.received < 1_000_000:
        before = wire.client.quic.datagram_bytes
        wire.run(0.05)
        fell += wire.client.quic.datagram_bytes < before
    assert wire.client.quic.datagram_bytes == 1452
    assert fell == 0
    assert not ended(wire)


def test_a_client_that_moves_is_followed_and_the_new_path_is_measured() -> None:
    wire = Wire()
    wire.run(5.0)
    wire.carries = lambda size, now: size <= 1300
    wire.client.address = ("192.0.2.77", 7)
    wire.client.quic.rerouted()
    wire.send(wire.client, 50_000)
    wire.until(lambda: wire.server.received == 50_000, within_s=2.0)
    assert wire.server.quic.get_peer_address() == ("192.0.2.77", 7)
    wire.run(5.0)
    assert sizes(wire) == (1300, 1300)
    wire.send(wire.server, 50_000)
    wire.until(lambda: wire.client.received == 50_000, within_s=2.0)


def test_the_age_of_an_outstanding_ack_is_tracked() -> None:
    wire = Wire()
    wire.run(5.0)
    assert wire.client.quic.unanswered_since is None, "probes of sizes are no question"
    wire.carries = lambda size, now: False
    wire.run(1.0)
    asked = wire.now
    wire.send(wire.client, 10_000)
    wire.run(3.0)
    assert wire.client.quic.unanswered_since == asked
    wire.carries = lambda size, now: True
    wire.until(lambda: wire.server.received == 10_000)
    wire.run(5.0)
    assert wire.client.quic.unanswered_since is None
