"""Rows, changes and events are paged by size, forward and backward."""

import itertools
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from support.nodes import loopback

from meshnode.api.interface import PAGE_BYTES
from meshnode.api.views.common import RowChange, RowView
from meshnode.api.views.events import EventPage, EventQuery
from meshnode.errors import UsageError
from meshnode.node.local import LocalNode, open_local
from meshnode.node.node import Node
from meshnode.tables.typed import change_feed

LARGE, ROWS = PAGE_BYTES // 4, 11  # value size in bytes, number of rows
IDS = [f"n{number:02}" for number in range(ROWS)]


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[LocalNode]:
    config = loopback(name="desk")
    async with Node(tmp_path / "n", config=config) as running:
        home = running.home
    async with open_local(home, writing=True) as found:
        await found.add_table("notes", {"id": "TEXT"}, {"text": "TEXT", "raw": "BLOB"})
        for each in IDS:
            value = {"text": each * (LARGE // 3)} if each[-1] in "02468" else {"raw": b"\xff" * LARGE}
            await found.import_rows("notes", [RowChange(key={"id": each}, columns=value)])
        yield found


def ids(page: list[RowView]) -> list[str]:
    return [row.key["id"] for row in page]


async def test_row_pages_are_limited_by_bytes_and_end_with_an_empty_page(node: LocalNode) -> None:
    page, seen = await node.rows("notes"), []
    while page:
        assert len(page) <= 4
        seen += ids(page)
        page = await node.rows("notes", after=page[-1].key)
    assert seen == IDS


async def test_rows_page_backward_from_a_key(node: LocalNode) -> None:
    assert ids(await node.rows("notes", before={"id": "n05"}, limit=2)) == ["n03", "n04"]
    assert ids(await node.rows("notes", before={"id": "zzz"})) == IDS[-4:]
    assert await node.rows("notes", before={"id": "n00"}) == []
    with pytest.raises(UsageError, match="not both"):
        await node.rows("notes", before={"id": "n05"}, after={"id": "n01"})


async def test_change_and_snapshot_pages_are_limited_by_bytes(node: LocalNode) -> None:
    for since in (0, -2):  # from the change feed, then as a snapshot
        place, sizes, told = change_feed.ChangeCursor(since), [], []
        if since < 0:
            place = change_feed.ChangeCursor(0, change_feed.RowPlace(0, 0, b""))
        for _ in range(20):
            page, after = await node.storage.read(
                lambda tx, at=place: change_feed.read_next_page(tx, at, lambda _: True, 256)
            )  # type: ignore[misc]
            sizes.append(len(page))
            told += [change.key["id"] for change in page]
            if after == place or (after.rows is None and since < 0):
                break
            place = after
        assert max(sizes) <= 5
        assert told[:ROWS] == IDS


async def test_events_page_backward_newest_first(node: LocalNode) -> None:
    newest = (await node.events(before=2**62, limit=1)).position
    pages: list[EventPage] = []
    at = newest + 1
    while not pages or pages[-1].more:
        pages.append(await node.events(before=at, limit=100))
        at = pages[-1].position
    positions = [event.position for page in pages for event in page.events]
    assert positions == sorted(positions, reverse=True)
    assert len(positions) == ROWS
    assert max(len(page.events) for page in pages) <= 5
    forth = [event for page in pages[::-1] for event in page.events[::-1]]
    assert [event.id for event in forth] == [event.id for event in await everything(node)]
    with pytest.raises(UsageError, match="not both"):
        await node.events(before=5, after=1)
    assert (await node.events(EventQuery(verdict="held"), before=2**62)).events == []


async def everything(node: LocalNode) -> list[object]:
    found, after = [], 0
    for _ in itertools.count():
        page = await node.events(after=after)
        found += page.events
        after = page.position
        if not page.more:
            break
    return found
