"""The card for a cell with a merge rule."""

import threading
from dataclasses import dataclass

import pytest

from meshnode.limits import INLINE_MERGE_CHARACTERS
from meshnode.merge import edits
from meshnode.testing import LocalMesh

pytestmark = pytest.mark.slow


@dataclass
class Note:
    id: str
    body: str = ""


async def test_explaining_a_long_text_merges_nothing_on_the_writer_thread(monkeypatch):
    filler, threads, merged_value = "x" * INLINE_MERGE_CHARACTERS, set(), edits.merged_value

    def watched(*values, **options):
        threads.add(threading.get_ident())
        return merged_value(*values, **options)

    async with LocalMesh("desk", "lap") as mesh:
        tables = [await node.table("notes", Note).create(key="id", merge={"body": "text"}) for node in mesh]
        await tables[0].upsert(Note("n", f"pay them 100\n{filler}"))
        await mesh.wait_synced()
        await mesh.partition()
        for table, amount in zip(tables, (150, 200), strict=True):
            await table.patch("n", body=f"pay them {amount}\n{filler}")
        await mesh.heal()
        await mesh.wait_synced()
        desk, _ = mesh
        monkeypatch.setattr(edits, "merged_value", watched)
        (card,) = await desk.explain_conflicts([each.id for each in await desk.conflicts()])
        assert "because both changed the same words" in card.summary
        assert threads
        assert await desk.storage.write(lambda _: threading.get_ident()) not in threads
        await desk.resolve_conflict(card.conflicts[0], prefer="desk")
        assert (await tables[0].get("n")).body == f"pay them 150\n{filler}"
