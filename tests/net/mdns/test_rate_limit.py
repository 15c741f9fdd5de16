"""mDNS processing time is limited per host and in total (protocol §11, §12)."""

from random import Random

import pytest

from meshnode.net.mdns.rate_limit import BURST_S, CORE, HOST, HOSTS, RateLimitedProtocol, TimeBudget

pytestmark = pytest.mark.slow

WORK_S = 0.001  # processing time per datagram


def worked(budget: TimeBudget, hosts: list[str], seconds: float, per_s: int) -> dict[str, float]:
    """Let the hosts send in turn, and return the processing seconds spent on each."""
    done = dict.fromkeys(hosts, 0.0)
    for step in range(int(seconds * per_s)):
        now = step / per_s
        for host in hosts:
            if budget.admits(host, now):
                budget.spent(host, WORK_S, now)
                done[host] += WORK_S
    return done


def test_one_host_is_limited_to_its_budget() -> None:
    assert worked(TimeBudget(), ["a"], 10, 2000)["a"] == pytest.approx(BURST_S + 10 * HOST, rel=0.02)


def test_all_hosts_are_limited_to_the_total_budget() -> None:
    done = worked(TimeBudget(), [str(host) for host in range(300)], 10, 200)
    assert sum(done.values()) == pytest.approx(BURST_S + 10 * CORE, rel=0.02)


def test_a_quiet_host_is_served_during_a_flood() -> None:
    budget, heard = TimeBudget(), 0
    for step in range(20_000):
        now = step / 2000
        if budget.admits("flood", now):
            budget.spent("flood", WORK_S, now)
        if step % 200 == 0:
            heard += budget.admits("quiet", now)
            budget.spent("quiet", WORK_S, now)
    assert heard == 100


def test_spoofed_addresses_use_bounded_memory() -> None:
    budget, random = TimeBudget(), Random(1)
    for step in range(5000):
        host = random.randbytes(4).hex()
        budget.admits(host, step / 1e6)
        budget.spent(host, WORK_S, step / 1e6)
    assert len(budget._hosts) <= HOSTS + 1
    assert budget.admits("quiet", 100.0)


def test_dropped_datagrams_are_free_and_the_rest_are_forwarded() -> None:
    class Reader:
        read = 0

        def datagram_received(self, _data: bytes, _addr: object) -> None:
            self.read += 1
            clock[0] += BURST_S

    clock, reader = [0.0], Reader()
    paced = RateLimitedProtocol(reader, TimeBudget(), lambda: clock[0])
    for _ in range(5):
        paced.datagram_received(b"", ("10.0.0.1", 5353))
    assert reader.read == 1
    clock[0] += BURST_S / HOST
    paced.datagram_received(b"", ("10.0.0.1", 5353))
    assert reader.read == 2
