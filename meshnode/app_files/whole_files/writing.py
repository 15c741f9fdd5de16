"""Write to a version table: sign its rows, store a version's content, and free that of deleted versions."""

from collections.abc import AsyncIterator, Sequence
from contextlib import aclosing, asynccontextmanager
from functools import partial
from pathlib import Path

import msgspec
from msgspec.structs import replace

from meshnode.app_files.whole_files import inspection, pages, retention, version_table, versions
from meshnode.app_files.whole_files.pages import Progress
from meshnode.app_files.whole_files.versions import ID_BYTES, MAX_CHAIN, Chain, Content, Graph, Record, Stored, Version
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.apply.local_writes import write_changes
from meshnode.engine.core.context import Context
from meshnode.engine.schema.registry import TableSpec
from meshnode.errors import BusyError, CodecError, DamagedError
from meshnode.home.temp_folders import scratch_folder
from meshnode.mesh.blobs.upload import Upload
from meshnode.mesh.retention import eviction, maintenance
from meshnode.model.blobs import Attachment, Blob
from meshnode.runtime.storage import Storage
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.definition import quote
from meshnode.store.tables.whole_files import TABLE, version_tables
from meshnode.util.paths import file_size


def spec(schema: str) -> TableSpec:
    """Define the table for the versions of the file with this name."""
    return TableSpec(schema, TABLE, version_table.KEY, version_table.COLUMNS)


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
    version = next((each for each in table.graph.rows if each.id == row_id), None)
    if version is None:
        raise BusyError(table.problem)
    unneeded = retention.unneeded(table.graph, retention.budget(tx, table.graph.versions))
    delete_rows(context, tx, schema, [each.id for each in unneeded])
    return version


def add_copy(context: Context, tx: Tx, schema: str, version: Version, snapshot: Blob) -> Version:
    """Add a row that has a version's content as a snapshot, and so builds on no older version."""
    return add_version(context, tx, schema, replace(version.record, builds_on=None, is_copy=True), snapshot)


def repeat_version(
    context: Context, tx: Tx, schema: str, chain: Chain, parents: Sequence[Version], overruling: Sequence[Version]
) -> Version:
    """Add a version with the content that a chain gives. No page is stored or sent."""
    source = next(each for each in reversed(chain) if each.blob is not None)
    record = replace(repeated(context, source, parents, overruling), builds_on=source.id)
    return add_version(context, tx, schema, record, None)


def repeated(context: Context, source: Version, parents: Sequence[Version], overruling: Sequence[Version]) -> Record:
    """Describe a new version with the content of another."""
    is_absorbing = not overruling and source.digest == parents[0].digest  # which keeps the date of the edit
    time_ms = 0 if is_absorbing else context.env.wall_ms()
    record = versions.successor(parents, source.record.content, new_id(context), time_ms, overruling=overruling)
    cause = "edit" if is_absorbing else "decision" if overruling else "revert"
    return replace(record, file_name=source.record.file_name, fingerprint=source.record.fingerprint, cause=cause)


def add_device(context: Context, tx: Tx, schema: str) -> None:
    """Tell the members that this device syncs a file. A new key each time avoids recreating a deleted row."""
    write_changes(
        context, tx, [LocalChange(schema, TABLE, {"id": version_table.DEVICE + new_id(context)}, {"record": None})]
    )


def remove_device(context: Context, tx: Tx, schema: str) -> None:
    devices = version_table.read(tx, schema).devices
    delete_rows(context, tx, schema, [row_id for row_id, site in devices.items() if site == context.site])


def delete_rows(context: Context, tx: Tx, schema: str, row_ids: Sequence[str]) -> None:
    if row_ids:
        write_changes(context, tx, [LocalChange(schema, TABLE, {"id": each}, None) for each in row_ids])


async def store(
    storage: Storage, graph: Graph, base: Version | None, copies: Sequence[Path], content: Content, progress: Progress
) -> tuple[str | None, Blob]:
    """Store copies in a scratch folder, if possible as a delta from `base`. Return `builds_on` and the blob."""
    builds_on, delta = None, copies[0].with_name("delta")
    if base is not None and (chain := graph.chain_of(base, stored=True)):
        builds_on = await storage.read_isolated(lambda tx: _write_delta(tx, chain, copies, content, delta))
    return builds_on, await _upload(storage, [delta] if builds_on else copies, progress)


async def store_snapshot(storage: Storage, home: Path, stored: Stored, progress: Progress) -> Blob:
    """Return a blob with all pages of a stored version, and no others."""
    if len(stored.blobs) == 1:
        return stored.blobs[0]
    async with written_out(storage, home, stored) as copies:
        return await _upload(storage, copies, progress)


@asynccontextmanager
async def written_out(storage: Storage, home: Path, stored: Stored) -> AsyncIterator[list[Path]]:
    """Write a version's files to a scratch folder, and yield their paths."""
    with scratch_folder(home) as folder:
        write = partial(version_table.write_copy, stored=stored, folder=folder)
        yield [await storage.read_isolated(partial(write, file_no=at)) for at in range(len(stored.sizes))]


async def _upload(storage: Storage, paths: Sequence[Path], progress: Progress) -> Blob:
    size, job = sum(map(file_size, paths)), Upload(storage)
    chunks = (chunk for path in paths for chunk in inspection.chunks_of(path))
    async with aclosing(job.run(chunks, size)) as steps:
        async for done in steps:
            progress(done, size)
    assert job.blob is not None
    return job.blob


def _write_delta(tx: Tx, chain: Chain, copies: Sequence[Path], content: Content, delta: Path) -> str | None:
    """Write the pages in which copies differ from a chain, and return the id of the row that they build on.

    Return None if a new snapshot is due, because the deltas would outgrow the last or the file has shrunk to half.
    """
    snapshot = chain[0].record.content
    has_same_layout = content.page_size == snapshot.page_size and len(content.files) == len(snapshot.files)
    if not has_same_layout or 2 * content.size <= snapshot.size:
        return None
    room = snapshot.size - sum(each.blob.size for each in chain[1:] if each.blob is not None)
    if len(chain) >= MAX_CHAIN - 1:  # leaves room for a row that repeats the new version
        chain = chain[:1]  # one delta replaces all of them
    try:
        with delta.open("wb") as file:
            for file_no, copy in enumerate(copies):
                old = version_table.chunks_of(tx, Stored.of(chain[-1], chain), file_no)
                for entry in pages.delta(old, inspection.chunks_of(copy), content.page_size, file_no):
                    room -= file.write(entry)
                    if room < 0:
                        return None
    except CodecError, DamagedError:
        return None
    return chain[-1].id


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
