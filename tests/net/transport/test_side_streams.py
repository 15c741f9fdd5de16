"""Side streams: ordering, back-pressure, closing and limits (protocol §7.3)."""

import asyncio
import random

import pytest
from support.quic import ALICE, PATIENCE_S, station
from support.transport import TRANSPORT
from support.waiting import eventually

from meshnode.errors import CloseCode, TransportError
from meshnode.limits import LARGEST_SIDE_STREAM_WINDOW_BYTES, MIB, PEER_STREAMS

pytestmark = pytest.mark.every_transport
SLOTS = {"quic": PEER_STREAMS, "iroh": 100}[TRANSPORT]


@pytest.fixture(params=["dialer", "acceptor"])
async def ends(request):
    """The recordings of both ends of a link, starting with the one that opens streams."""
    async with asyncio.timeout(PATIENCE_S * 3), station(ALICE) as alice, station() as carol:
        dialed = alice.of(await alice.endpoint.dial("127.0.0.1", carol.endpoint.port))
        pair = [dialed, await carol.first()]
        for seen in pair:
            seen.link.allow_streams()
        yield pair if request.param == "dialer" else pair[::-1]


async def read_all(stream):
    data = bytearray()
    while chunk := await stream.read(50_000):
        data += chunk
    return bytes(data)


async def connected(ends):
    ours = await ends[0].link.open_stream()
    await ours.write(b"?")
    theirs = await ends[1].link.accept_stream()
    assert await theirs.read(1) == b"?"
    return ours, theirs


async def test_bytes_arrive_in_order_in_both_directions(ends):
    async def send(stream, data):
        await stream.write(data)
        stream.write_eof()

    ours, theirs = await connected(ends)
    there, back = random.Random(1).randbytes(MIB), random.Random(2).randbytes(MIB)
    results = await asyncio.gather(read_all(theirs), read_all(ours), send(ours, there), send(theirs, back))
    assert results[:2] == [there, back]


async def test_an_unread_stream_blocks_its_writer_but_not_the_sync_streams(ends):
    ours, theirs = await connected(ends)
    size = LARGEST_SIDE_STREAM_WINDOW_BYTES + MIB  # on a fast machine, the send buffer grows to that window
    writing = asyncio.create_task(ours.write(bytes(size)))
    ends[0].link.send_events(bytes(3 * MIB))
    for seen in ends:
        seen.link.send_control(b"ack")
    await eventually(lambda: len(ends[1].events) == 3 * MIB and ends[1].control == b"ack")
    assert not writing.done()
    reading = asyncio.create_task(read_all(theirs))
    await asyncio.wait_for(writing, PATIENCE_S * 3)
    ours.close()
    assert len(await reading) == size


async def test_closing_delivers_written_bytes_and_fails_the_peers_writes(ends):
    ours, theirs = await connected(ends)
    await theirs.write(b"enough")
    theirs.close()
    with pytest.raises(TransportError, match="stopped reading"):
        await ours.write(bytes(8 * MIB))
    assert await read_all(ours) == b"enough"
    assert await ends[0].link.ping(PATIENCE_S)


async def test_bytes_that_arrive_after_a_close_do_not_use_up_the_connections_window(ends):
    for _ in range(60):
        ours, theirs = await asyncio.wait_for(connected(ends), PATIENCE_S)
        theirs.close()
        with pytest.raises(TransportError, match="stopped reading"):
            await asyncio.wait_for(ours.write(bytes(LARGEST_SIDE_STREAM_WINDOW_BYTES + MIB)), PATIENCE_S)
        ours.close()
    ends[0].link.send_events(bytes(3 * MIB))
    await eventually(lambda: len(ends[1].events) == 3 * MIB)


async def test_an_aborted_stream_is_not_mistaken_for_a_complete_one(ends):
    ours, theirs = await connected(ends)
    await ours.write(bytes(100_000))
    ours.abort()
    with pytest.raises(TransportError, match="aborted"):
        await read_all(theirs)


async def test_slots_are_limited_and_reused(ends):
    total, opened = 150, []

    async def open_all():
        for number in range(total):
            stream = await ends[0].link.open_stream()
            opened.append(number)
            await stream.write(bytes([number]))
            stream.close()

    opening = asyncio.create_task(open_all())
    await eventually(lambda: len(opened) >= SLOTS - 1)
    assert await ends[0].link.ping(PATIENCE_S)
    assert len(opened) <= SLOTS
    received = []
    for _ in range(total):
        stream = await ends[1].link.accept_stream()
        received += await read_all(stream)
        stream.close()
    await opening
    assert sorted(received) == list(range(total))


async def test_a_closed_link_fails_pending_calls(ends):
    ours, theirs = await connected(ends)
    calls = [ours.write(bytes(8 * MIB)), ours.read(1), ends[1].link.accept_stream()]
    pending = asyncio.gather(*calls, return_exceptions=True)
    await asyncio.sleep(0)
    ends[1].link.close()
    assert [type(result) for result in await pending] == [TransportError] * 3
    with pytest.raises(TransportError):
        await read_all(theirs)


async def test_a_stream_that_was_not_allowed_closes_the_link():
    async with station(ALICE) as alice, station() as carol:
        dialed = alice.of(await alice.endpoint.dial("127.0.0.1", carol.endpoint.port))
        await carol.first()
        await (await dialed.link.open_stream()).write(b"?")
        await eventually(lambda: dialed.closed)
        assert dialed.closed[0] is CloseCode.PROTOCOL_ERROR
