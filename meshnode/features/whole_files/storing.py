"""Store the content of a new version as a delta or a snapshot, and free the content of deleted versions."""

from __future__ import annotations

from contextlib import aclosing
from functools import partial
from pathlib import Path

from meshnode.errors import CodecError, DamagedError
from meshnode.features.blobs.upload import Upload
from meshnode.features.retention import eviction, maintenance
from meshnode.features.whole_files import pages, snapshots, version_table
from meshnode.features.whole_files.snapshots import Progress
from meshnode.features.whole_files.versions import MAX_CHAIN, Chain, Content, deltas_in
from meshnode.model.blobs import Blob
from meshnode.runtime.storage import Storage
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.definition import quote
from meshnode.store.tables.whole_files import TABLE, version_tables


def write_delta(tx: Tx, chain: Chain, copy: Path, content: Content, delta: Path) -> str | None:
    """Write the pages in which a copy differs from a chain, and return the id of the row that they build on.

    Return None if a new snapshot is due, because the deltas would outgrow the last or the file has shrunk to half.
    """
    snapshot = chain[0].record.content
    if content.page_size != snapshot.page_size or 2 * content.size <= snapshot.size:
        return None
    room = snapshot.size - sum(each.size for each in deltas_in(chain))
    if len(chain) >= MAX_CHAIN - 1:  # leaves room for a row that repeats the new version
        chain = chain[:1]  # one delta replaces all of them
    try:
        with delta.open("wb") as file:
            for entry in pages.delta(version_table.chunks_of(tx, chain), snapshots.chunks_of(copy), content.page_size):
                room -= file.write(entry)
                if room < 0:
                    return None
    except (CodecError, DamagedError):
        return None
    return chain[-1].id


async def upload(storage: Storage, path: Path, progress: Progress) -> Blob:
    """Add a snapshot or delta to the blob store."""
    size, job = path.stat().st_size, Upload(storage)  # noqa: ASYNC240
    async with aclosing(job.run(snapshots.chunks_of(path), size)) as steps:
        async for done in steps:
            progress(done, size)
    assert job.blob is not None
    return job.blob


def count_deleted(tx: Tx) -> dict[str, int]:
    """Count the deleted versions whose content is still stored, for each schema that has any."""
    counts = {}
    for entry in version_tables(tx):
        if not version_table.read(tx, entry.schema).graph.versions:
            continue
        sql = (
            "SELECT (SELECT count(DISTINCT key) FROM meshnode_blob_refs WHERE table_no = ?)"  # noqa: S608
            f" - (SELECT count(content) FROM main.{quote(entry.text)})"
        )
        counts[entry.schema] = tx.execute(sql, (entry.no,)).fetchone()[0]
    return {schema: count for schema, count in counts.items() if count > 0}


async def free_deleted(storage: Storage, schema: str) -> None:
    """Compact one version table, and remove the blobs that only its deleted rows referred to.

    Nobody edits a version, so a deleted one need not be kept for the members that have not seen the delete.
    """
    compaction = partial(eviction.compaction, schema=schema, name=TABLE)
    await maintenance.run_sweep(storage, await storage.write(lambda engine: compaction(engine.context)))
    await maintenance.collect_blobs(storage, 0)  # attachments that were only just added have not expired by then
