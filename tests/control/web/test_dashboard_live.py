"""The dashboard's event streams: content, rate limits and slow clients."""

import asyncio
import http.client
from collections.abc import AsyncIterator, Iterator
from contextlib import closing, contextmanager
from typing import Any

import pytest
from support.cases import CasesInMemory, notice
from support.dashboard import MeshInMemory, Served, large_mesh, peer

from meshnode.api.views.metrics import GAUGE, labelled
from meshnode.control.web import live
from meshnode.control.web.live import (
    MIN_INTERVAL_S,
    Hub,
    LiveFragment,
    LiveResponse,
    RefreshTrigger,
    Throttle,
    event_text,
)
from meshnode.control.web.page_context import CachedQuery
from meshnode.control.web.throughput import Rate, Throughput
from meshnode.errors import BusyError
from meshnode.util import supervisor
from meshnode.util.tasks import ChangeNotifier


@contextmanager
def opened(served: Served, stream_of: str = "mesh") -> Iterator[http.client.HTTPResponse]:
    """Open a page's event stream."""
    host, _, login_url = served.login_url().removeprefix("http://").partition("/")
    with (
        closing(http.client.HTTPConnection(host, timeout=60)) as entering,
        closing(http.client.HTTPConnection(host, timeout=60)) as stream,
    ):
        entering.request("GET", f"/{login_url}")
        entered = entering.getresponse()
        entered.read()
        cookie = str(entered.getheader("set-cookie")).partition(";")[0]
        stream.request("GET", f"{served.root}/live/{stream_of}", headers={"Cookie": cookie})
        with stream.getresponse() as answer:
            yield answer


def events(stream: http.client.HTTPResponse) -> Iterator[tuple[str, str]]:
    """Yield each event with its data."""
    name, data = "", []
    while line := stream.readline().decode():
        field, _, value = line.rstrip("\n").partition(": ")
        if field == "event":
            name = value
        elif field == "data":
            data.append(value)
        elif not field and name:
            yield name, "\n".join(data)
            name, data = "", []


def test_stream_keeps_the_page_number() -> None:
    node = CasesInMemory([notice(at, "joined") for at in range(25)])
    with Served(node) as served, opened(served, "notices?page=2") as stream:
        told = events(stream)
        assert "21 to 25 of 25" in dict(next(told) for _ in range(3))["notices"]


def test_stream_sends_initial_state_then_changes_until_shutdown(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(live, "TICK_S", 0.05)
    node = MeshInMemory([peer(0), peer(1)])
    with Served(node) as served, opened(served) as stream:
        assert stream.getheader("content-type") == "text/event-stream; charset=utf-8"
        told = events(stream)
        first = dict(next(told) for _ in range(3))
        assert set(first) == {"state", "nav", "mesh"}
        assert "2 of 2 connected, up to date" in first["state"]
        node.changed(0, linked=False)
        assert "1 of 2 connected" in next(html for name, html in told if name == "state")
        served.stop()
        for _ in told:
            pass


def test_stream_count_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(live, "STREAMS", 2)
    with Served(MeshInMemory()) as served, opened(served) as first, opened(served) as second, opened(served) as third:
        assert (first.status, second.status, third.status) == (200, 200, 503)


async def test_slow_client_gets_only_the_latest_state() -> None:
    """A thousand wake-ups while the first send is blocked result in one event with the latest state."""
    hub, state, sent = Hub(large_mesh(1), asyncio.Event()), [0], []
    awake, stalled, latest = asyncio.Event(), asyncio.Event(), asyncio.Event()

    async def html() -> str:
        return str(state[0])

    async def send(message: dict[str, Any]) -> None:
        sent.append(bytes(message.get("body", b"")))
        if b"data: 0" in sent[-1]:
            stalled.set()
            await awake.wait()
        if b"data: 1000" in sent[-1]:
            latest.set()

    async def receive() -> dict[str, Any]:
        await asyncio.Event().wait()
        raise AssertionError

    response = LiveResponse(hub, [LiveFragment("count", frozenset({RefreshTrigger.CHANGES}), html)])
    stream = asyncio.create_task(response({}, receive, send))  # type: ignore[arg-type]
    await stalled.wait()
    for number in range(1, 1001):
        state[0] = number
        hub.wake(RefreshTrigger.CHANGES)
        await asyncio.sleep(0)
    awake.set()
    async with asyncio.timeout(60):
        await latest.wait()
    assert len(sent) == 4  # headers, reconnect delay, first state and last state
    hub.stopping.set()
    await stream


async def test_subscriptions_run_only_while_a_page_is_open() -> None:
    hub = Hub(MeshInMemory(), asyncio.Event())
    before = asyncio.all_tasks()
    async with hub.watching(), hub.watching():
        assert len(asyncio.all_tasks() - before) == 4
    assert asyncio.all_tasks() == before


async def test_flood_of_changes_is_drained_and_triggers_twice() -> None:
    """Consuming one change per refresh would keep refreshing long after the flood."""
    taken, ended = [0], asyncio.Event()

    class Flooded(MeshInMemory):
        async def changes(self, *, since: int | None = None, table: str | None = None) -> AsyncIterator[Any]:
            for number in range(10_000):
                taken[0] = number + 1
                yield number
                if number == 5_000:
                    await asyncio.sleep(0.01)
            ended.set()
            await asyncio.Event().wait()

    hub = Hub(Flooded(), asyncio.Event())
    async with hub.watching():
        async with asyncio.timeout(60):
            await ended.wait()
        assert taken == [10_000]
        assert hub.seen[RefreshTrigger.CHANGES] == 1
        async with asyncio.timeout(60):
            while hub.seen[RefreshTrigger.CHANGES] < 2:
                await hub.notifier.wait(hub.notifier.listen(), 1.0)


def test_fragments_are_throttled_and_sent_only_when_changed() -> None:
    async def html() -> str:
        return ""

    fragment = LiveFragment("rows", frozenset({RefreshTrigger.CHANGES}), html)
    pace, seen = Throttle([fragment]), dict.fromkeys(RefreshTrigger, 0)
    assert pace.take_due(seen, 0.0) == [fragment]
    assert pace.update(fragment, "a", 0.0)
    assert pace.take_due(seen, 10.0) == []
    seen[RefreshTrigger.TICK] += 1
    assert pace.take_due(seen, 10.0) == []
    seen[RefreshTrigger.CHANGES] += 1
    assert pace.take_due(seen, MIN_INTERVAL_S / 2) == []
    assert pace.wait_s(seen, MIN_INTERVAL_S / 2) == MIN_INTERVAL_S / 2
    assert pace.take_due(seen, MIN_INTERVAL_S) == [fragment]
    assert not pace.update(fragment, "a", MIN_INTERVAL_S)
    assert pace.update(fragment, "b", MIN_INTERVAL_S)


def test_newlines_in_a_fragment_do_not_end_the_event() -> None:
    assert event_text("x", "a\r\n\n\rb") == "event: x\ndata: a\ndata: \ndata: \ndata: b\n\n"


def test_throughput_is_derived_from_counter_increases() -> None:
    def reading(sent: float, received: float) -> list[object]:
        values = {("aa", "sent"): sent, ("aa", "received"): received}
        return [labelled("meshnode_link_bytes", GAUGE, "", ["peer", "direction"], values)]

    passing = Throughput()
    passing.take(reading(1000, 0), 10.0)  # type: ignore[arg-type]
    assert passing.of("aa") == Rate()
    passing.take(reading(3000, 50), 12.0)  # type: ignore[arg-type]
    assert passing.of("aa") == Rate(1000.0, 25.0)
    assert not passing.due(12.5)
    passing.take(reading(10, 50), 13.0)  # type: ignore[arg-type]
    assert passing.of("aa") == Rate(10.0, 0.0)
    passing.take([], 14.0)
    assert passing.of("aa") == Rate()


async def test_stream_renews_its_session_and_ends_when_it_expires(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(live, "ALIVE_S", 0.0)
    monkeypatch.setattr(live, "TICK_S", 0.01)
    answers: Iterator[bool] = iter([True, True, False])
    sent: list[bytes] = []

    async def send(message: dict[str, Any]) -> None:
        sent.append(bytes(message.get("body", b"")))

    async def receive() -> dict[str, Any]:
        await asyncio.Event().wait()
        raise AssertionError

    hub = Hub(MeshInMemory(), asyncio.Event())
    async with asyncio.timeout(60):
        await LiveResponse(hub, [], lambda: next(answers))({}, receive, send)  # type: ignore[arg-type]
    assert b"event: ended\ndata: \n\n" in sent
    assert next(answers, None) is None


def test_failed_source_is_resubscribed(monkeypatch: pytest.MonkeyPatch) -> None:
    """The node was busy for a moment: open pages must keep updating."""
    monkeypatch.setattr(supervisor, "FIRST_RETRY_S", 0.01)
    monkeypatch.setattr(live, "SUBSCRIBED_S", 0.01)

    class Busy(MeshInMemory):
        failures = 2

        async def changes(self, *tables: str, **_options: Any) -> AsyncIterator[Any]:
            if self.failures:
                self.failures -= 1
                raise BusyError("another program holds the database")
            yield None
            await asyncio.Event().wait()

    async def scenario() -> None:
        hub = Hub(node := Busy(), asyncio.Event())
        async with hub.watching(), asyncio.timeout(60):
            while node.failures or hub.seen[RefreshTrigger.CHANGES] < 2:  # the change, and the catch-up
                await ChangeNotifier.wait(hub.notifier.listen(), 0.05)

    asyncio.run(scenario())


async def test_identical_streams_share_one_rendering() -> None:
    """Otherwise sixteen identical pages would render each change sixteen times and delay writes."""
    hub, drawn = Hub(MeshInMemory(), asyncio.Event()), [0]

    async def html() -> str:
        drawn[0] += 1
        return str(hub.seen[RefreshTrigger.CHANGES])

    async def looks(fragment: LiveFragment, *, first: bool = False) -> set[str | None]:
        return set(await asyncio.gather(*(hub.html(fragment, first=first) for _ in range(16))))

    shared = LiveFragment("count", frozenset({RefreshTrigger.CHANGES}), html, ("count", "page"))
    assert (await looks(shared, first=True), drawn) == ({"0"}, [16])  # pages may have loaded at different times
    hub.wake(RefreshTrigger.CHANGES)
    assert (await looks(shared), drawn) == ({"1"}, [17])
    hub.wake(RefreshTrigger.TICK)  # irrelevant to this page
    assert (await looks(shared), drawn) == ({"1"}, [17])
    other = LiveFragment("count", frozenset({RefreshTrigger.CHANGES}), html, ("count", "page", ("table", "notes")))
    assert (await looks(other), drawn) == ({"1"}, [18])
    assert (await looks(LiveFragment("count", frozenset({RefreshTrigger.CHANGES}), html)), drawn) == ({"1"}, [34])


async def test_read_that_began_before_a_change_is_not_cached():
    values, release = iter(["old", "new"]), asyncio.Event()

    async def read():
        value = next(values)
        await release.wait()
        return value

    query = CachedQuery(read, lambda: 0.0)
    running = asyncio.create_task(query())
    await asyncio.sleep(0)
    query.invalidate()
    release.set()
    assert (await running, await query(), await query()) == ("old", "new", "new")
