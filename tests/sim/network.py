"""Simulated connections that show network faults as they appear through QUIC (protocol §7).

Streams are reliable and ordered. Lost, duplicated and reordered datagrams therefore appear as delay, arbitrary
chunking, one stream overtaking the other, or a broken connection that loses the data in flight. A cut direction stalls.
A side that receives nothing for `SILENCE_S` closes its own end only.
"""

from collections import Counter, deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Protocol

from meshnode.errors import CloseCode
from meshnode.limits import SILENCE_S
from sim.chance import Chance
from sim.schedule import MS, SECOND, Schedule

Direction = tuple[int, int]
"""The numbers of the sending and receiving hosts."""


@dataclass(frozen=True, slots=True)
class Weather:
    """The network conditions of one connection."""

    latency_us: int
    jitter_us: int
    loss: float  # probability of a retransmission
    bytes_per_ms: int


class Driver(Protocol):
    """A host's handler for its side of a connection."""

    def control(self, data: bytes) -> None: ...

    def events(self, data: bytes) -> None: ...

    def closed(self, code: CloseCode | None, reason: str, *, local: bool) -> None: ...


class Host(Protocol):
    """An endpoint of connections."""

    number: int

    @property
    def site(self) -> bytes: ...

    @property
    def public_key(self) -> bytes: ...

    @property
    def is_up(self) -> bool: ...

    def refuses(self, peer: Host) -> bool:
        """Return whether this host rejects the peer during the handshake (protocol §7)."""

    def is_linked(self, peer: Host) -> bool:
        """Return whether this host considers itself connected to the peer."""

    def linked(self, side: Side) -> Driver | None:
        """Accept a connection, replacing any to the same peer. Return None if the host is down."""


class Pipe:
    """One stream in one direction."""

    def __init__(self, side: Side, deliver: Callable[[bytes], None]) -> None:
        self._side = side
        self._deliver = deliver
        self._under_way: deque[bytes] = deque()
        self._arrived = 0
        self._last_us = 0

    def send(self, data: bytes) -> None:
        """Send bytes in order, occasionally split in two."""
        network, weather = self._side.network, self._side.weather
        chance = network.chance
        if len(data) > 1 and chance.hit(0.05):
            cut = chance.between(1, len(data) - 1)
            self._send(data[:cut], weather, chance)
            data = data[cut:]
        self._send(data, weather, chance)

    def _send(self, data: bytes, weather: Weather, chance: Chance) -> None:
        schedule = self._side.network.schedule
        delay = weather.latency_us + chance.spread(weather.jitter_us)
        while chance.hit(weather.loss):
            delay += 2 * weather.latency_us + chance.spread(200 * MS)
        at_us = max(self._last_us, schedule.now_us + int(delay)) + len(data) * MS // weather.bytes_per_ms
        self._last_us = at_us
        self._under_way.append(data)
        schedule.after(at_us - schedule.now_us, self._arrive)

    def drain(self) -> None:
        """Deliver the bytes that have arrived, unless the direction is cut."""
        side = self._side
        if self._arrived and not side.broken and not side.network.is_cut(side.direction):
            data = b"".join(self._under_way.popleft() for _ in range(self._arrived))
            self._arrived = 0
            self._deliver(data)

    def _arrive(self) -> None:
        self._arrived += 1
        self.drain()


class Side:
    """One host's side of a connection."""

    def __init__(self, network: Network, host: Host, peer: Host, weather: Weather) -> None:
        self.network, self.host, self.peer, self.weather = network, host, peer, weather
        self.direction = (host.number, peer.number)
        self.made_us = network.schedule.now_us
        self.alive = True
        self.broken = False  # if set, even data in flight is lost
        self.sent = Counter[str]()
        self._other: Side
        self._driver: Driver | None = None
        self._control = Pipe(self, lambda data: self._other._receive_control(data))
        self._events = Pipe(self, lambda data: self._other._receive_events(data))

    def join(self, other: Side) -> None:
        """Pair this side with the other end."""
        self._other = other

    def start(self) -> None:
        """Hand the connection to the host."""
        self._driver = self.host.linked(self)

    def send_control(self, data: bytes) -> None:
        """Send bytes on the control stream."""
        if self.alive:
            self.sent["control"] += len(data)
            self._control.send(data)

    def send_events(self, data: bytes) -> None:
        """Send bytes on the event stream."""
        if self.alive:
            self.sent["events"] += len(data)
            self._events.send(data)

    def close(self, code: CloseCode, reason: str) -> None:
        """Close the connection, notifying the other side if it is reachable."""
        if self.alive:
            self._end(code, reason, local=True)
            schedule, delay = self.network.schedule, self.weather.latency_us
            schedule.after(delay, lambda: self._other._told(code, reason))

    def vanish(self) -> None:
        """Drop the connection without notice, as a crash does."""
        self.alive = False
        self.network.forget(self)
        self._other.listen()

    def lost(self) -> None:
        """Notify this side that the connection broke."""
        self._end(None, "the connection was lost", local=False)

    def listen(self) -> None:
        """Start the idle timeout."""
        self.network.schedule.after(SILENCE_S * SECOND, self._silent, idle=True)

    def drain(self) -> None:
        """Deliver the data that was stalled by a cut."""
        self._control.drain()
        self._events.drain()

    def _silent(self) -> None:
        if self.alive and (self.broken or not self._other.alive or self.network.is_cut(self._other.direction)):
            self.close(CloseCode.DONE, "silence")

    def _told(self, code: CloseCode, reason: str) -> None:
        if self.broken or self.network.is_cut(self._other.direction):
            self.listen()
        else:
            self._end(code, reason, local=False)

    def _end(self, code: CloseCode | None, reason: str, *, local: bool) -> None:
        if self.alive:
            self.alive = False
            self.network.forget(self)
            if self._driver is not None:
                self._driver.closed(code, reason, local=local)

    def _receive_control(self, data: bytes) -> None:
        if self.alive and self._driver is not None:
            self._driver.control(data)

    def _receive_events(self, data: bytes) -> None:
        if self.alive and self._driver is not None:
            self._driver.events(data)


class Network:
    """The topology and its open connections."""

    def __init__(self, schedule: Schedule, chance: Chance) -> None:
        self.schedule, self.chance = schedule, chance
        self.bytes: Counter[str] = Counter()
        self.links = 0
        self._hosts: dict[int, Host] = {}
        self._edges: dict[Direction, Weather] = {}
        self._cut: Counter[Direction] = Counter()
        self.sides: list[Side] = []  # of all open connections
        self._looking: set[Direction] = set()

    def edge(self, left: Host, right: Host, weather: Weather) -> None:
        """Make two hosts keep trying to connect to each other."""
        self._hosts.update({left.number: left, right.number: right})
        self._edges[(left.number, right.number)] = weather
        self._look_again(left.number, right.number)

    @property
    def edges(self) -> list[Direction]:
        """The pairs of hosts that try to connect."""
        return list(self._edges)

    def holds_together(self, hosts: Iterable[Host], through: Iterable[Host]) -> bool:
        """Return whether there are at least two hosts and all are connected by the relays in `through`."""
        listed, relays = list(hosts), list(through)
        return len(listed) > 1 and len(self.reached(listed, relays[:1], through=relays)) == len(listed)

    def reached(self, hosts: Iterable[Host], starts: Iterable[Host], *, through: Iterable[Host]) -> set[int]:
        """Return the numbers of the hosts reachable from `starts` by the relays in `through`."""
        left, relays = {host.number for host in hosts}, {host.number for host in through}
        reached: set[int] = set()
        waiting = sorted({host.number for host in starts} & left)
        while waiting:
            at = waiting.pop()
            reached.add(at)
            if at in relays:
                near = [pair[at == pair[0]] for pair in self._edges if at in pair]
                waiting += [number for number in near if number in left - reached]
        return reached

    def is_cut(self, direction: Direction) -> bool:
        """Return whether the direction is blocked."""
        return self._cut[direction] > 0

    def cut(self, directions: Iterable[Direction], for_us: float) -> None:
        """Block these directions for `for_us` microseconds."""
        listed = list(directions)
        for direction in listed:
            self._cut[direction] += 1
            for side in self.sides:
                if side.direction == direction[::-1]:
                    side.listen()
        self.schedule.after(for_us, lambda: self._heal(listed))

    def heal(self) -> None:
        """Unblock all directions."""
        self._heal([direction for direction, times in self._cut.items() for _ in range(times)])

    def break_link(self, left: int, right: int) -> None:
        """Break any connection between two hosts. Each side notices after its own delay."""
        for side in list(self.sides):
            if set(side.direction) == {left, right} and side.alive:
                side.broken = True
                self.schedule.after(self.chance.spread(2 * SECOND), side.lost)

    def forget(self, side: Side) -> None:
        """Remove a closed side and schedule a reconnect."""
        self.bytes.update(side.sent)
        side.sent.clear()
        self.sides = [each for each in self.sides if each is not side]
        self._look_again(*side.direction if side.direction in self._edges else side.direction[::-1])

    def _heal(self, directions: Iterable[Direction]) -> None:
        for direction in directions:
            self._cut[direction] = max(self._cut[direction] - 1, 0)
            if not self._cut[direction]:
                for side in list(self.sides):
                    if side.direction == direction:
                        self.schedule.after(self.chance.spread(50 * MS), side.drain)

    def _look_again(self, left: int, right: int) -> None:
        """Schedule a dial with jitter, unless one is pending."""
        if (left, right) not in self._looking:
            self._looking.add((left, right))
            delay_us = 100 * MS + self.chance.spread(400 * MS)
            self.schedule.after(delay_us, lambda: self._look(left, right), idle=True)

    def _look(self, left: int, right: int) -> None:
        """Keep dialing until both hosts are connected."""
        self._looking.discard((left, right))
        one, other = self._hosts[left], self._hosts[right]
        if one.is_linked(other) and other.is_linked(one):
            return
        if one.is_up and other.is_up:
            open_both_ways = not (self.is_cut((left, right)) or self.is_cut((right, left)))
            if open_both_ways and not (one.refuses(other) or other.refuses(one)):
                self._connect(one, other, self._edges[(left, right)])
        self._look_again(left, right)

    def _connect(self, one: Host, other: Host, weather: Weather) -> None:
        left, right = Side(self, one, other, weather), Side(self, other, one, weather)
        left.join(right)
        right.join(left)
        self.sides += [left, right]
        self.links += 1
        for side in (left, right):
            self.schedule.after(weather.latency_us, side.start)
