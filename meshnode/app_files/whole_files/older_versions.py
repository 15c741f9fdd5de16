"""Erase the older versions of a whole file from this device (the `forget` command).

Each side is stored again as a snapshot, so that it needs no older page. All other rows are then deleted for the whole
mesh, as when the table is pruned. Other devices keep the versions that they have pinned.
"""

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial

from msgspec.structs import replace

from meshnode.api.views.common import ForgetReport, table_text
from meshnode.app_files.whole_files import retention, state, version_table, writing
from meshnode.app_files.whole_files.pages import Progress
from meshnode.app_files.whole_files.replacement import remove_database
from meshnode.app_files.whole_files.state import Step
from meshnode.app_files.whole_files.versions import Stored, Version
from meshnode.engine.core.context import Context
from meshnode.errors import BusyError
from meshnode.mesh.retention import adoption_copies, erasure
from meshnode.model.blobs import Blob
from meshnode.runtime.runtime import Runtime
from meshnode.store.blobs import references
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files, whole_files
from meshnode.store.tables.whole_files import TABLE, WholeFile


async def forget(runtime: Runtime, file: WholeFile, progress: Progress) -> ForgetReport:
    """Erase the versions and the copies in `before-adopt`. Call this between the file's rounds."""
    storage, home = runtime.storage, runtime.home.path
    snapshots = {}
    for stored in await storage.read(partial(_sides, file=file)):
        snapshots[stored.version.id] = await writing.store_snapshot(storage, home, stored, progress)
    dropped = await runtime.transact(partial(_keep_only_sides, file, snapshots), rows_of=())
    await writing.free_deleted(storage, file.schema)
    await storage.transact(lambda _context, tx: erasure.record_erasure(tx, erasure.REWRITE))
    await storage.write(lambda engine: erasure.erase(engine.context))
    others = await storage.read(partial(_other_paths, file=file))
    left = await asyncio.to_thread(_remove_copies, runtime, file, others)
    return ForgetReport(table=table_text(file.schema, TABLE), events=dropped, copies=left)


def _sides(tx: Tx, file: WholeFile) -> list[Stored]:
    """Return one version of each side. Raises BusyError unless the file is one of them, and all are stored here."""
    graph, known = version_table.read(tx, file.schema).graph, state.load(tx, file)
    sides = [graph.stored(version) for version, *_ in graph.sides]
    is_settled = state.next_step(known, graph) in (Step.NOTHING, Step.AWAIT_DECISION)
    if known.error or not is_settled or None in sides:
        raise BusyError(f"{file.path} is not up to date, so its older versions may be needed: see `meshnode status`")
    return list(filter(None, sides))


def _keep_only_sides(file: WholeFile, snapshots: Mapping[str, Blob], context: Context, tx: Tx) -> int:
    """Add the snapshots, and let go of all other content. Return the number of versions that are dropped."""
    schema, sides = file.schema, _sides(tx, file)
    if snapshots.keys() != {each.version.id for each in sides}:
        raise BusyError(f"{file.path} has got a new version meanwhile: try again")
    table = version_table.read(tx, schema)
    heads = [head for side in table.graph.sides for head in side]
    dropped = retention.kept(tx, table).keys() - {each.id for each in heads}
    copies = [writing.add_copy(context, tx, schema, each.version, snapshots[each.version.id]) for each in sides]
    _keep_only_rows(context, tx, schema, [*heads, *copies])
    for key in meta.read_records(tx, Stored, whole_files.pin_key(schema)):
        meta.remove(tx, key)
    state.save(tx, file, replace(state.load(tx, file), copy="", warning=""))
    return len(dropped)


def _keep_only_rows(context: Context, tx: Tx, schema: str, kept: Sequence[Version]) -> None:
    """Delete the other rows. A head's own delta can stay, because it has only pages of that head."""
    rows = version_table.read(tx, schema).graph.rows
    writing.delete_rows(context, tx, schema, [each.id for each in rows if each not in kept])
    # Compaction alone would keep the content that an absent member has not confirmed.
    table_no = context.tables.number(tx, context.tables.entry(tx, schema, TABLE))
    references.release_others(tx, table_no, {each.blob for each in kept if each.blob is not None})


def _remove_copies(runtime: Runtime, file: WholeFile, others: Sequence[str]) -> list[str]:
    """Delete the file's copies. Return those that may be of another file, and the stores that may have its versions."""
    home = runtime.home.path
    copies = adoption_copies.copies_of(home, file.paths(home))
    doubtful = copies & adoption_copies.copies_of(home, (home / each for each in others))
    for copy in copies - doubtful:
        remove_database(copy)
    adoption_copies.remove_damaged(home, [TABLE.encode()], is_encrypted=runtime.storage.file.key is not None)
    return list(
        map(
            str,
            [*sorted(doubtful), *adoption_copies.replaced_homes(home), *adoption_copies.merge_backups(runtime.home)],
        )
    )


def _other_paths(tx: Tx, file: WholeFile) -> list[str]:
    """Return the paths of the other files that this device syncs, or has synced by rows."""
    by_rows = [each.path for each in adopted_files.read_all(tx, released=True) if each.path != file.path]
    whole = [path for each in whole_files.read_all(tx) if each != file for path in (each.path, *each.companions)]
    return [*by_rows, *whole]
