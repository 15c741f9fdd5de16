"""Write to a version table: sign its rows, store a version's content, and free that of deleted versions."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import aclosing
from pathlib import Path

import msgspec
from msgspec.structs import replace

from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.apply.local_writes import write_changes
from meshnode.engine.core.context import Context
from meshnode.errors import BusyError, CodecError, DamagedError
from meshnode.features.blobs.upload import Upload
from meshnode.features.retention import eviction, maintenance
from meshnode.features.whole_files import pages, snapshots, version_table
from meshnode.features.whole_files.snapshots import Progress
from meshnode.features.whole_files.versions import (
    ID_BYTES,
    MAX_CHAIN,
    Chain,
    Content,
    Record,
    Version,
    deltas_in,
    successor,
)
from meshnode.model.blobs import Attachment, Blob
from meshnode.runtime.storage import Storage
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.definition import quote
from meshnode.store.tables.whole_files import TABLE, version_tables


def new_id(context: Context) -> str:
    """Return a name for a version or a branch."""
    return context.env.random_bytes(ID_BYTES).hex()


def add_version(context: Context, tx: Tx, schema: str, record: Record, blob: Blob | None) -> Version:
    """Add a version, and delete the rows that are no longer needed."""
    row_id = new_id(context)
    cells = {
        "record": msgspec.json.encode(record).decode(),
        "content": None if blob is None else str(Attachment(blob.hash.hex(), blob.size)),
    }
    write_changes(context, tx, [LocalChange(schema, TABLE, {"id": row_id}, cells)])
    table = version_table.read(tx, schema)
    version = next((each for each in table.graph.versions if each.id == row_id), None)
    if version is None:
        raise BusyError(table.problem)
    _delete(context, tx, schema, [each.id for each in table.graph.unneeded()])
    return version


def repeat_version(
    context: Context, tx: Tx, schema: str, chain: Chain, parents: Sequence[Version], overruling: Sequence[Version]
) -> Version:
    """Add a version with the content that a chain gives. No page is stored or sent."""
    source = next(each for each in reversed(chain) if each.blob is not None)
    record = successor(parents, source.record.content, new_id(context), context.env.wall_ms(), overruling=overruling)
    record = replace(
        record, builds_on=source.id, file_name=source.record.file_name, cause="decision" if overruling else "revert"
    )
    return add_version(context, tx, schema, record, None)


def add_device(context: Context, tx: Tx, schema: str) -> None:
    """Tell the members that this device syncs a file. A new key each time avoids recreating a deleted row."""
    write_changes(
        context, tx, [LocalChange(schema, TABLE, {"id": version_table.DEVICE + new_id(context)}, {"record": None})]
    )


def remove_device(context: Context, tx: Tx, schema: str) -> None:
    devices = version_table.read(tx, schema).devices
    _delete(context, tx, schema, [row_id for row_id, site in devices.items() if site == context.site])


def _delete(context: Context, tx: Tx, schema: str, row_ids: Sequence[str]) -> None:
    if row_ids:
        write_changes(context, tx, [LocalChange(schema, TABLE, {"id": each}, None) for each in row_ids])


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
    sweep = await storage.write(lambda engine: eviction.compaction(engine.context, schema, TABLE))
    await maintenance.run_sweep(storage, sweep)
    await maintenance.collect_blobs(storage, 0)  # attachments that were only just added have not expired by then
