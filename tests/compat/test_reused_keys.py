"""Typed tables tell an insert by the oldest release from its offline edit, although it marks neither."""

import asyncio
from dataclasses import dataclass
from subprocess import PIPE

import pytest
from support.nodes import loopback
from support.ports import free_port

from compat.builds import OLDEST_RELEASE, TIMEOUT_S, start
from meshnode import Node

pytestmark = [pytest.mark.full("releases"), pytest.mark.needs("git", "tar")]

VERSION_1 = """
import asyncio, dataclasses, sys
from meshnode import Node

Note = dataclasses.make_dataclass("Note", [("id", str), ("title", str), ("body", str)])

async def main(home, invite, peer):
    async with Node.open(home, invite=invite, listen="127.0.0.1", port=0, mdns_enabled=False, peers=[peer]) as node:
        notes = await node.table("notes", Note).create(key="id")
        await node.wait_synced()
        await notes.upsert(Note("reused", "new", "text"))
        await node.wait_synced()
        await node.set_online(False)
        print(flush=True)
        await asyncio.to_thread(input)
        await notes.patch("edited", title="offline")
        await node.set_online(True)
        await node.wait_synced()

asyncio.run(main(*sys.argv[1:]))
"""


@dataclass
class Note:
    id: str
    title: str = ""
    body: str = ""
    pinned: bool = False


async def test_an_older_app_on_the_release_reuses_one_key_and_edits_another(build_of, tmp_path):
    release, port = build_of(OLDEST_RELEASE), free_port()
    async with Node(tmp_path / "new", config=loopback(port=port, name="new")) as node:
        notes = await node.table("notes", Note).create(key="id")
        await notes.upsert(Note("edited", "old", "text", True), Note("reused", "old", "old", True))
        await notes.delete("reused")
        arguments = "-c", VERSION_1, tmp_path / "old", (await node.invite()).invite, f"127.0.0.1:{port}"
        with start(release, *arguments, stdin=PIPE, stdout=PIPE) as old:
            try:
                await asyncio.to_thread(old.stdout.readline)
                await notes.delete("edited")
                await asyncio.to_thread(old.communicate, "\n", TIMEOUT_S)
            finally:
                old.kill()
        assert old.returncode == 0
        assert [row async for row in notes.rows()] == [Note("reused", "new", "text")]
        conflict = next(each for each in await node.conflicts() if each.key == {"id": "edited"})
        await node.resolve_conflict(conflict.id, prefer=conflict.theirs.site)
        assert await notes.get("edited") == Note("edited", "offline", "text", True)
