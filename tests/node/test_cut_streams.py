"""If the node closes, a subscription ends, and any other stream gives its whole result or an error."""

import asyncio

import pytest
from support.attached import serving_node
from support.blobs import data

from meshnode import BlockingAttached, BlockingNode, ClosedError, Home, MeshError, Node, TransportError
from meshnode.api.interface import OPERATIONS
from meshnode.control.client import ControlClient
from meshnode.review.history.queries import HistoryQueries

pytestmark = pytest.mark.slow

LOCAL = {"listen": "127.0.0.1", "mdns_enabled": False, "freeze": False}
STREAMS = {
    "read_attachment": lambda node, scan, _: node.read_attachment(scan),
    "export_attachment": lambda node, scan, folder: node.export_attachment(scan, folder / "copy"),
    "export_text": lambda node, *_: node.export_text("notes"),
    "export_table": lambda node, _, folder: node.export_table("notes", folder / "notes.csv"),
    "export_events": lambda node, _, folder: node.export_events(folder / "bundle"),
    "find_rows": lambda node, *_: node.find_rows("notes"),
    "follow": lambda node, scan, _: node.follow(lambda inner: inner.read_attachment(scan)),
}


def test_only_the_operations_that_wait_for_news_are_subscriptions():
    endless = {each.name for each in OPERATIONS if each.endless}
    following = {"follow_notices", "follow_query", "follow_status", "follow_unsynced"}
    assert endless == {"changes", "conflict_changes", "project", *following}


def test_a_blocking_iterator_raises_and_a_subscription_ends(tmp_path):
    with BlockingNode.open(tmp_path / "home", **LOCAL) as node:
        node.add_table("notes", {"id": "TEXT"}, {})
        scan = node.add_attachment(data(1))
        started = node.read_attachment(scan)
        next(started)
        streams = [started, *(each(node, scan, tmp_path) for each in STREAMS.values())]
        subscriptions = [node.changes(), node.follow_status(), node.table("notes").changes(), node.live("SELECT 1")]
    for stream in streams:
        with pytest.raises(ClosedError):
            next(stream)
    assert [list(each) for each in subscriptions] == [[]] * 4


def test_the_closing_of_an_attached_app_raises_too(tmp_path):
    with BlockingNode.open(tmp_path / "home", control=True, **LOCAL) as node:
        with BlockingAttached.open(tmp_path / "app.db", schema="notes", home=tmp_path / "home") as app:
            pieces = app.read_attachment(node.add_attachment(data(1)))
            next(pieces)
        with pytest.raises(ClosedError):
            next(pieces)


async def test_an_async_read_raises_and_an_export_leaves_no_file(tmp_path):
    async with Node.open(tmp_path / "home", **LOCAL) as node:
        scan = await node.add_attachment(data(1))
        streams = [node.read_attachment(scan), node.export_attachment(scan, tmp_path / "copy")]
        for stream in streams:
            await anext(stream)
    for stream in streams:
        with pytest.raises(MeshError):
            await anext(stream)
    assert [each.name for each in tmp_path.iterdir()] == ["home"]


async def test_the_control_api_ends_an_unfinished_result_with_an_error(tmp_path, monkeypatch):
    is_reading = asyncio.Event()

    async def slow_pages(*_, **__):
        is_reading.set()
        yield await asyncio.Event().wait()

    monkeypatch.setattr(HistoryQueries, "find_rows", slow_pages)
    async with serving_node(tmp_path):
        client = await ControlClient.connect(Home(tmp_path))
        states = client.follow_status()
        await anext(states)
        page = asyncio.ensure_future(anext(client.find_rows("notes")))
        await is_reading.wait()
    with pytest.raises(TransportError, match="stopped during the request"):
        await page
    async for _ in states:  # a subscription ends without one
        pass
