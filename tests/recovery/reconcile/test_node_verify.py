"""`verify` between nodes over QUIC: reports, repair and limits (protocol §15)."""

import asyncio
import sqlite3
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path

import pytest
from support.damage import unguarded
from support.nodes import TABLE, free_port, linked, loopback, note, pair_of_homes, until

from meshnode import Node
from meshnode.api.views.reconcile import VerifyProgress
from meshnode.errors import CloseCode, TransportError, UsageError
from meshnode.mesh.replication.session_driver import SessionDriver
from meshnode.model.formatting import key_text
from meshnode.model.hlc import ZERO, Hlc
from meshnode.recovery.reconcile import coordinator, initiator, service
from meshnode.wire import comparison as words
from meshnode.wire.comparison import Range
from meshnode.wire.frames import Compare, CompareEnd, CompareFrame, CompareRequest, CompareResponse

pytestmark = pytest.mark.slow

ROWS = 300


@asynccontextmanager
async def two(folder: Path) -> AsyncIterator[tuple[Node, Node]]:
    """Run two connected nodes with identical rows."""
    ports = free_port(), free_port()
    homes = await pair_of_homes(folder, ports)
    with closing(sqlite3.connect(homes[0] / "meshnode.db", isolation_level=None)) as connection:
        connection.execute("DELETE FROM meshnode_addresses")  # one side dials, so no duplicate connections
    a = Node(homes[0], config=loopback(port=ports[0], name="a"))
    b = Node(homes[1], config=loopback(ports[0], port=ports[1], name="b"))
    async with a, b:
        await linked(a, b)
        await a.import_rows(TABLE, [note(number) for number in range(ROWS)])
        for node in (a, b):
            assert (await node.wait(timeout_s=60)).complete
        yield a, b


def by_hand(node: Node, sql: str, *values: object) -> None:
    with unguarded(node.home.database_path) as connection:
        connection.execute(sql, values)


def driver(node: Node, peer: Node) -> SessionDriver:
    """Return the node's session driver."""
    assert node._network is not None
    found = node._network.driver_to(peer.storage.engine.context.site)
    assert found is not None
    return found


async def test_differences_are_reported_and_repaired_in_both_directions(tmp_path: Path) -> None:
    async with two(tmp_path) as (a, b):
        told: list[VerifyProgress] = []
        equal = await a.verify("b", tell=told.append)
        assert (equal.equal, equal.fault, equal.counts, equal.exchanges) == (True, False, {}, 1)
        assert [(each.table, each.events_here, each.rows_there) for each in equal.tables] == [(TABLE, ROWS, ROWS)]
        assert {each.state for each in told} == {"waiting", "reading", "comparing"}
        assert told[-1].items == 2 * ROWS

        # No stream stalls, because b does not relay a's events to any peer here.
        by_hand(b, "DELETE FROM meshnode_log WHERE position = 77")
        by_hand(b, f"UPDATE {TABLE} SET title = 'by hand' WHERE id = ?", note(3).key["id"])
        for one, other, where in ((a, "b", "here"), (b, "a", "there")):
            report = await one.verify(other)
            assert report.counts == {"fault": 2}
            assert [(each.kind, each.key, [event.where for event in each.events]) for each in report.rows] == [
                ("fault", note(3).key, []),
                ("fault", note(76).key, [where]),
            ]
        mended = await b.verify("a", repair=True)
        assert (mended.counts, mended.asked_again, mended.sent_again) == ({"fault": 1}, 1, 0)
        assert [each.key for each in mended.rows] == [note(3).key]

        by_hand(b, "DELETE FROM meshnode_log WHERE position = 80")
        mended = await a.verify("b", repair=True)
        assert (mended.counts, mended.asked_again, mended.sent_again) == ({"fault": 1}, 0, 1)

        checked = await b.check(repair=True)  # resending events cannot repair direct edits
        assert (checked.count, [each.where for each in checked.mendings][-1]) == (0, f"row {key_text(note(3).key)}")
        assert (await a.verify("b")).equal


async def test_concurrent_writes_are_not_differences(tmp_path: Path) -> None:
    async with two(tmp_path) as (a, b):
        stop = asyncio.Event()

        async def write() -> None:
            number = ROWS
            while not stop.is_set():
                await a.import_rows(TABLE, [note(number % 400, f"{number}"), note(number)])
                number += 1

        writing = asyncio.ensure_future(write())
        try:
            for _ in range(2):
                report = await b.verify("a")
                assert not report.fault, report
                assert report.counts.keys() <= {"pending"}
        finally:
            stop.set()
            await writing


async def test_an_impossible_comparison_reports_why(tmp_path: Path) -> None:
    async with two(tmp_path) as (a, b):
        await a.add_table("other", {"id": "TEXT"}, {"x": "TEXT"}, table_class="private")
        with pytest.raises(UsageError, match="not fully replicated"):
            await a.verify("b", table="other")
        assert [each.table for each in (await a.verify("b", table=TABLE)).tables] == [TABLE]
        _, refused = await asyncio.gather(a.verify("b"), a.verify("b"), return_exceptions=True)
        assert "already running" in str(refused)
        await b.set_online(False)
        await until(a, lambda: _unlinked(a))
        with pytest.raises(UsageError, match="is not connected"):
            await a.verify("b")


async def _unlinked(node: Node) -> bool:
    return not any(peer.linked for peer in await node.peers())


async def test_a_closed_connection_aborts_the_comparison_unless_replaced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with two(tmp_path) as (a, b):
        real, reading = coordinator.answer_request, asyncio.Event()

        async def never(*_: object) -> tuple[object, ...]:
            reading.set()
            await asyncio.Event().wait()
            return ()

        async def cut() -> None:
            """Close the connection while the peer is scanning. The peer answers on the next connection."""
            reading.clear()
            monkeypatch.setattr(coordinator, "answer_request", never)
            await reading.wait()
            monkeypatch.setattr(coordinator, "answer_request", real)
            driver(b, a).link.close(CloseCode.DONE, "a test")

        monkeypatch.setattr(service, "RELINK_S", 20.0)
        report, _ = await asyncio.gather(a.verify("b"), cut())
        assert report.equal
        monkeypatch.setattr(service, "RELINK_S", 0.0)
        ended, _ = await asyncio.gather(a.verify("b"), cut(), return_exceptions=True)
        assert isinstance(ended, TransportError)
        await until(b, lambda: _served(b))


async def _served(node: Node) -> bool:
    assert node._network is not None
    return not node._network.comparisons._responders


# --- A hostile member that sends arbitrary frames on a real connection.


class Heard:
    """Records the responses to frames that the test sends on a node's behalf."""

    def __init__(self, node: Node, peer: Node) -> None:
        assert node._network is not None
        self.driver = driver(node, peer)
        self.frames: asyncio.Queue[CompareFrame] = asyncio.Queue()
        self.ended = asyncio.Event()
        self._own = self.driver._hooks
        hooks = self.driver._hooks
        self.driver._hooks = type(hooks)(
            **{name: getattr(hooks, name) for name in hooks.__slots__ if name not in ("on_comparison", "on_end")},
            on_comparison=lambda _driver, frame: self.frames.put_nowait(frame),
            on_end=self._closed,
        )

    def _closed(self, driver: SessionDriver, ending: object) -> None:
        self.code = getattr(ending, "code", None)
        self.ended.set()
        self._own.on_end(driver, ending)  # type: ignore[arg-type]

    def say(self, *frames: CompareFrame) -> None:
        for each in frames:
            self.driver.send_comparison(each)

    async def next(self) -> CompareFrame:
        async with asyncio.timeout(60):
            return await self.frames.get()


ID = b"hostile!"
OPEN = Compare(ID, bytes(16), Hlc(2**63, 0), False, ())
FIRST = CompareRequest(ID, 1, words.TABLES, (0,))


@pytest.mark.parametrize(
    "frames",
    [
        [CompareRequest(ID, 2, words.TABLES, (0,))],
        [CompareRequest(ID, 1, words.TABLES, (9,))],
        [FIRST, CompareRequest(ID, 2, words.TABLES, (0,)), CompareRequest(ID, 3, words.TABLES, (0,))],
        [CompareResponse(ID, 1, words.TABLES, ())],
    ],
    ids=["out of turn", "no such table", "two at once", "an answer"],
)
async def test_out_of_order_comparison_frames_close_the_connection(tmp_path: Path, frames: list[CompareFrame]) -> None:
    async with two(tmp_path) as (a, b):
        heard = Heard(a, b)
        heard.say(OPEN)
        assert isinstance(await heard.next(), Compare)
        heard.say(*frames)
        async with asyncio.timeout(60):
            await heard.ended.wait()
        assert heard.code is CloseCode.PROTOCOL_ERROR


async def test_concurrent_and_unknown_comparisons_are_refused(tmp_path: Path) -> None:
    async with two(tmp_path) as (a, b):
        heard = Heard(a, b)
        heard.say(OPEN, Compare(b"another!", bytes(16), ZERO, False, ()))
        answers = {type(each): each.id for each in (await heard.next(), await heard.next())}
        assert answers == {CompareEnd: b"another!", Compare: ID}
        heard.say(FIRST)
        told = await heard.next()
        assert isinstance(told, CompareResponse)
        assert told.of[0].sets[words.EVENTS].size == ROWS
        everything = (Range(words.EVENTS, 0, 0), Range(words.ROWS, 0, 0))
        heard.say(CompareRequest(ID, 2, words.ITEMS, everything))
        told = await heard.next()
        assert isinstance(told, CompareResponse)
        assert [len(each) for each in told.of] == [ROWS * words.ITEM_BYTES, 0]  # no table advertised, so no rows
        heard.say(CompareEnd(ID, "enough"), CompareRequest(ID, 3, words.NAMES, (bytes(16),)))
        assert await heard.next() == CompareEnd(ID, "unknown comparison id")
        assert not heard.ended.is_set()
        await until(b, lambda: _served(b))


async def test_requests_per_comparison_are_limited(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(coordinator, "COMPARE_WORK_S", 0.0)
    async with two(tmp_path) as (a, b):
        heard = Heard(a, b)
        heard.say(OPEN)
        assert isinstance(await heard.next(), Compare)
        heard.say(FIRST)
        assert isinstance(await heard.next(), CompareResponse)
        assert await heard.next() == CompareEnd(ID, "the request or time limit of one comparison was reached")


async def test_total_waiting_time_for_a_slow_peer_is_limited(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(initiator, "COMPARE_WAIT_S", 0.0)
    async with two(tmp_path) as (a, _):
        with pytest.raises(TransportError, match="for all requests"):
            await a.verify("b")


async def test_an_idle_initiator_times_out(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(coordinator, "COMPARE_IDLE_S", 0.05)
    async with two(tmp_path) as (a, b):
        heard = Heard(a, b)
        heard.say(OPEN)
        assert isinstance(await heard.next(), Compare)
        assert await heard.next() == CompareEnd(ID, "timed out waiting for the next request")
