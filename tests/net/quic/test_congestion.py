"""The congestion controller, on a simulated path in virtual time."""

from itertools import count

from support.quic_wire import Wire

MTU = 1472


def settled_wire(delay_s):
    wire = Wire(lambda size, _now: size <= MTU, delay_s=delay_s)
    wire.run(1)
    return wire


def test_a_short_lossy_path_carries_about_what_tcp_would():
    wire, numbers = settled_wire(0.001), count(1)
    wire.carries = lambda size, _now: size < 1000 or (size <= MTU and next(numbers) % 50 > 0)
    wire.send(wire.client, 1_000_000)
    seconds = wire.until(lambda: wire.server.received == 1_000_000)
    tcp_rate = 1.22 * MTU / (0.002 * 0.02**0.5)  # by the formula of Mathis et al.
    assert 0.6 < 1_000_000 / seconds / tcp_rate < 1.5


def test_sparse_traffic_neither_grows_the_window_nor_ends_slow_start():
    wire = settled_wire(0.01)
    controller = wire.client.quic._loss._cc
    before = controller.congestion_window
    for _ in range(100):
        wire.send(wire.client, 500)
        wire.run(0.1)
    assert controller.congestion_window < 1.5 * before
    assert controller.ssthresh is None
