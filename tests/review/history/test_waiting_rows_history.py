"""History includes the events of a row that waits for content."""

import pytest
from support.blobs import Note, data, later_than, notes, rows_wait

from meshnode.review.history.revert_plan import CHANGED_SINCE
from meshnode.testing import LocalMesh

pytestmark = pytest.mark.slow


async def start(mesh):
    """Sync one row and leave b without room for content. Return the tables and the time of the row."""
    a, b = mesh
    ours, theirs = await notes(a, b)
    await later_than(first := await ours.upsert(Note("old", "good", b"good")))
    await mesh.wait_synced()
    await b.set_config({"blob_quota_mib": 1})
    return ours, theirs, first.hlc[0]


async def write_large_values(ours, receiver):
    await ours.patch("old", title="bad", data=data(1))
    last = await ours.upsert(Note("new", "bad", data(2)))
    await rows_wait(receiver, 2)
    return last.hlc[0]


async def test_a_revert_skips_waiting_rows_with_a_reason_until_their_content_has_arrived():
    async with LocalMesh() as mesh:
        _, b = mesh
        ours, theirs, before_ms = await start(mesh)
        after_ms = await write_large_values(ours, b)
        for revert in (b.preview_revert, b.revert):
            for key, rows in ((None, 2), ({"id": "old"}, 1), ({"id": "new"}, 1)):
                report = await revert("notes", key, to_ms=before_ms)
                assert (report.changed, report.skipped) == (0, rows)
                assert all("waits for the content" in row.reason for row in report.rows)
            assert (await revert("notes", to_ms=after_ms)).skipped == 0
            assert (await revert("notes", to_ms=before_ms, by="b")).skipped == 0
        await b.set_config({"blob_quota_mib": 0})
        await mesh.wait_synced()
        assert (await b.revert("notes", to_ms=before_ms)).changed == 2
        assert [row async for row in theirs.rows()] == [Note("old", "good", b"good")]


async def test_past_rows_include_waiting_events_and_are_uncertain_without_their_content():
    async with LocalMesh() as mesh:
        _, b = mesh
        ours, _, before_ms = await start(mesh)
        after_ms = await write_large_values(ours, b)
        (page,) = [each async for each in b.find_rows("notes", at_ms=after_ms)]
        assert ([row.columns["title"] for row in page.rows], page.uncertain) == (["bad", "bad"], [0, 1])
        assert "lacks the content" in page.warnings[0]
        (page,) = [each async for each in b.find_rows("notes", at_ms=before_ms)]
        assert ([row.columns["data"] for row in page.rows], page.uncertain, page.warnings) == ([b"good"], [], [])
        (entry,) = (await b.history("notes", {"id": "new"})).entries
        assert (entry.action, entry.certain) == ("insert", False)


async def test_a_row_that_starts_waiting_after_the_plan_is_skipped(monkeypatch):
    async with LocalMesh() as mesh:
        _, b = mesh
        ours, theirs, before_ms = await start(mesh)
        await ours.patch("old", title="edited")
        await mesh.wait_synced()
        read_isolated = b.storage.read_isolated

        async def plan_then_write(job):
            plan = await read_isolated(job)
            await write_large_values(ours, b)
            return plan

        monkeypatch.setattr(b.storage, "read_isolated", plan_then_write)
        report = await b.revert("notes", to_ms=before_ms)
        assert [row.reason for row in report.rows] == [CHANGED_SINCE]
        assert (await theirs.get("old")).title == "edited"
