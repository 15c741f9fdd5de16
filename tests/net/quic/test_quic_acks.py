"""Delayed acknowledgements and pacing, in virtual time (protocol §7)."""

import pytest
from aioquic.quic.recovery import QuicPacketPacer
from support.quic_wire import Wire

from meshnode.net.quic import aioquic_private
from meshnode.net.quic.aioquic_private import _ACK_PACKETS, _ACK_S, _BURST_BYTES, _LanPacer

DELAY_S = 0.002  # one-way delay, shorter than the ack delay


def quiet() -> Wire:
    """Return an idle connection with an open stream."""
    wire = Wire(lambda size, now: size <= 1452, delay_s=DELAY_S)  # pacing counts any packet as a full-sized one
    wire.send(wire.client, 1)
    wire.run(5.0)
    wire.sent.clear()
    return wire


def owed(wire: Wire) -> int:
    """Bytes that the server has not acknowledged."""
    return wire.client.quic.unacknowledged(0)


def test_a_lone_packet_is_acknowledged_after_a_moment() -> None:
    wire = quiet()
    wire.send(wire.client, 100)
    took = wire.until(lambda: owed(wire) == 0)
    assert took == pytest.approx(2 * DELAY_S + _ACK_S)
    wire.run(1.0)
    assert len(wire.sent) == 2


def test_an_answer_carries_the_acknowledgement() -> None:
    wire = quiet()
    wire.send(wire.client, 100)
    wire.until(lambda: wire.server.received == 101)
    wire.run(_ACK_S / 2)
    wire.send(wire.server, 100)
    wire.until(lambda: wire.client.received == 100)
    assert owed(wire) == 0
    assert len(wire.sent) == 2, "one datagram each way"
    wire.run(1.0)
    assert len(wire.sent) == 3, "and the acknowledgement of the answer"


def test_many_packets_are_acknowledged_at_once() -> None:
    wire = quiet()
    for _ in range(_ACK_PACKETS):
        wire.send(wire.client, 100)
    assert wire.until(lambda: owed(wire) == 0) == pytest.approx(2 * DELAY_S, abs=1e-4)
    for _ in range(_ACK_PACKETS - 1):  # the count restarts
        wire.send(wire.client, 100)
    assert wire.until(lambda: owed(wire) == 0) == pytest.approx(2 * DELAY_S + _ACK_S, abs=1e-4)


def test_a_gap_is_acknowledged_immediately() -> None:
    wire = quiet()
    wire.carries = lambda size, now: False
    wire.send(wire.client, 100)
    wire.carries = lambda size, now: True
    wire.send(wire.client, 50)
    assert wire.until(lambda: owed(wire) < 150 or len(wire.sent) >= 3) == pytest.approx(DELAY_S, abs=1e-4)
    wire.until(lambda: wire.server.received == 151)


def test_handshake_acks_are_not_delayed() -> None:
    """aioquic's default delay applies until confirmation. Later acks wait so that a reply can carry them."""
    wire = Wire(delay_s=DELAY_S)
    assert wire.now - 1000.0 < 10 * DELAY_S


def test_pacing_allows_large_bursts() -> None:
    ours, theirs = _LanPacer(max_datagram_size=1452), QuicPacketPacer(max_datagram_size=1452)
    for pacer in (ours, theirs):
        pacer.update_rate(congestion_window=1_000_000, smoothed_rtt=0.001)
        pacer.update_bucket(now=100.0)
        sent = 0
        while pacer.next_send_time(now=100.0) is None:
            pacer.update_after_send(now=100.0)
            sent += 1452
        if pacer is ours:
            assert _BURST_BYTES <= sent <= _BURST_BYTES + 2 * 1452
        else:
            assert sent < _BURST_BYTES / 3


def test_no_burst_is_larger_than_the_congestion_window() -> None:
    pacer = _LanPacer(max_datagram_size=1200)
    pacer.update_rate(congestion_window=12_000, smoothed_rtt=0.1)
    pacer.update_bucket(now=100.0)
    sent = 0
    while pacer.next_send_time(now=100.0) is None:
        pacer.update_after_send(now=100.0)
        sent += 1200
    assert sent <= 12_000 + 1200


def test_the_ack_delay_is_below_the_advertised_maximum() -> None:
    """The advertised `max_ack_delay` is 25 ms. A later ack would make the peer send needless probes."""
    wire = quiet()
    assert wire.client.quic._loss.max_ack_delay > 2 * _ACK_S
    assert aioquic_private._TICK_S < _ACK_S


@pytest.mark.parametrize("pings_first", [False, True])
@pytest.mark.parametrize(("paused_s", "has_ended"), [(20, False), (86_400, True)])
def test_an_ack_does_not_revive_a_connection_that_timed_out_during_a_pause(paused_s, has_ended, pings_first) -> None:
    wire = quiet()
    wire.send(wire.client, 100)
    wire.run(DELAY_S / 2)
    wire.send(wire.server, 100)
    wire.send(wire.client, 100)
    wire.until(lambda: wire.client.received == 100)
    wire.send(wire.server, 100)  # it carries the acks
    assert owed(wire) == 200
    wire.now += paused_s
    if pings_first:
        wire.ping(wire.client)
    wire.run(1.0)
    assert (wire.client.quic.closing_event is not None) == has_ended
    assert wire.client.quic._loss.get_probe_timeout() < 30
