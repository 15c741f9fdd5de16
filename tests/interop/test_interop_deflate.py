"""Compressed batches, checked by an independent peer (protocol §19)."""

from pathlib import Path

from support.foreign_bytes import encode
from support.foreign_node import running
from support.foreign_peer import Got, Link


async def until(link: Link, t: str) -> Got:
    """Return the next frame of this type unacknowledged, after acknowledging those before it."""
    while (got := await link.got()).t != t:
        link.keep(got)
    return got


async def test_batches_are_deflated(tmp_path: Path) -> None:
    async with running(tmp_path) as here:
        peer = await here.member()
        async with here.node.transaction() as rows:
            for number in range(40):
                rows.put("notes", {"id": f"n{number}"}, {"title": "the same text " * 4})
        async with peer.greeted(here.port) as link:
            deflated = await until(link, "batch")
            assert link.deflated == 1
            assert len(link.events_in([deflated])) == 40
            assert len(encode(deflated.frame)) > 2 * len(deflated.data)
