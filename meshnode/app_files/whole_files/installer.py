"""Install a version, with a record in the store from which an interrupted installation is completed or paused."""

import asyncio
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from meshnode.app_files.sqlite import access
from meshnode.app_files.whole_files import inspection, retention, state, status, version_table
from meshnode.app_files.whole_files.handles import ChangedError, is_open
from meshnode.app_files.whole_files.replacement import Replacement, keep_copy, remove_database
from meshnode.app_files.whole_files.snapshots import Copy
from meshnode.app_files.whole_files.state import Defect, FileState, Installation, Reading, Stamp
from meshnode.app_files.whole_files.unit import Unit
from meshnode.app_files.whole_files.versions import Graph, Version
from meshnode.engine.core.context import Context
from meshnode.errors import BusyError, CodecError, StoreError
from meshnode.runtime.storage import wall_ms
from meshnode.store.log import notices
from meshnode.store.sqlite.database import Tx
from meshnode.util.tasks import run_in_thread_shielded
from meshnode.util.temp_files import remove_leftovers


async def install(unit: Unit, graph: Graph, stamps: tuple[Stamp, ...]) -> None:
    """Install the current version, or resume an installation. Raises InUseError or ChangedError to wait."""
    earlier, installation = unit.state, unit.state.installation
    target = installation.version if installation else graph.current
    assert target is not None
    if await unit.in_thread(partial(is_open, unit.paths)):
        raise access.InUseError
    if any(each.wal for each in stamps) and not isinstance(earlier.reading, Defect):
        raise ChangedError  # a crash has left it, so reading checkpoints it
    job = Replacement({path: stamps[unit.paths.index(path)] for path in target.record.content.arrange(unit.paths)})
    copies: list[Path] = []
    try:
        planned = await unit.read_in_thread(partial(_stage, unit, job, target))
        if installation is None and state.needs_copy(earlier, graph, target):
            keep = partial(keep_copy, unit.runtime.home.path, wall_ms(), unit.progress("copying"))
            await unit.in_thread(lambda: copies.extend(filter(None, map(keep, unit.paths))))
            planned = replace(planned, copies=tuple(map(str, copies)), loss="")
        own_formats = earlier.own_formats or (earlier.formats if earlier.base and not installation else ())
        # From here on, only the files' content can tell how far the installation has got.
        await unit.save(replace(earlier, installation=installation or planned, stamps=None, own_formats=own_formats))
        await unit.in_thread(job.install)
    finally:
        try:
            if job.identities:
                new_stamps = tuple(job.new_stamps[each] for each in unit.paths) if job.new_stamps else None
                await _finish(unit, replace(unit.state, stamps=new_stamps, identities=job.identities))
            elif not job.has_begun:
                await unit.save(earlier)
                # Every attempt would leave copies. That of a damaged file stays, since it may have the only WAL.
                for copy in () if isinstance(earlier.reading, Defect) else copies:
                    await asyncio.to_thread(remove_database, copy)
        finally:
            await run_in_thread_shielded(job.close)


async def recover(unit: Unit, read: FileState, reading: Reading) -> None:
    """Record how far an interrupted installation has got, given the files' new digests and reading."""
    assert read.installation is not None
    for path in unit.paths:
        await asyncio.to_thread(remove_leftovers, path.resolve().parent)
    if read.digests == read.installation.after:
        await _finish(unit, read)
    else:
        installation = None if read.installation.is_void(read.digests) else read.installation
        await unit.save(state.with_reading(replace(read, installation=installation), reading))


async def install_repairs(unit: Unit, copy: Copy) -> None:
    """Give closed files the content of their repaired copies. Raises InUseError or ChangedError to wait.

    This needs no record, because a file gives the same reading before and after.
    """
    stamps = {path: stamp for path, stamp in zip(unit.paths, copy.stamps or (), strict=False) if path in copy.repaired}
    if not stamps or any(each.wal for each in stamps.values()):
        raise ChangedError

    def write() -> None:
        with Replacement(stamps) as job:
            for path, content in copy.repaired.items():
                job.stage(path, inspection.chunks_of(copy.files[path]), content, unit.progress("writing"))
            job.install()

    await unit.in_thread(write)
    await unit.save(replace(unit.state, stamps=None))


def _stage(unit: Unit, job: Replacement, version: Version, tx: Tx) -> Installation:
    """Stage the files that differ in a version, and describe its installation. This blocks."""
    content, before = version.record.content, unit.state.digests
    table = version_table.read(tx, unit.file.schema)
    stored = retention.kept(tx, table).get(version.id)
    if stored is None:
        raise BusyError(f"version {version.id} is not stored any more")
    files = dict(zip(content.arrange(unit.paths), content.files, strict=True))
    try:
        for file_no, (path, file) in enumerate(files.items()):
            if file.digest != before[unit.paths.index(path)]:
                job.stage(path, version_table.chunks_of(tx, stored, file_no), file, unit.progress("writing"))
    except CodecError as error:
        raise StoreError(f"version {version.id} cannot be used, because {error}") from error
    drafts = {path: job.staged[path].draft.path if path in job.staged else None for path in files}
    loss = status.loss_notice(table.graph, unit.state.base, content, drafts) if version.record.cause == "edit" else ""
    uncut = tuple(each.uncut_digest for each in job.staged.values())
    formats = dict(zip(unit.paths, unit.state.formats, strict=False))
    formats |= {path: inspection.format_of(each) for path, each in drafts.items() if each and files[path].is_database}
    after = tuple(files[each].digest for each in unit.paths)
    return Installation(version, before, after, uncut, (), loss, tuple(formats.get(each, "") for each in unit.paths))


async def _finish(unit: Unit, finished: FileState) -> None:
    """Record that all files have the version that was being installed."""
    installation = finished.installation
    assert installation is not None
    if installation.copies:
        file = f"the earlier {unit.paths[0]}"
        advice = "release it, put your earlier file back, and adopt it with `--schema`"
        warning = status.foreign_warning(file, finished.fingerprint, installation.version, advice)
        finished = replace(finished, copy=installation.copies[0], warning=warning)
    finished = replace(finished, installation=None, digests=installation.after, formats=installation.formats)
    finished = state.at_version(finished, installation.version)

    def record(context: Context, tx: Tx) -> None:
        state.save(tx, unit.file, finished)
        if copies := " and ".join(installation.copies):
            text = f"{unit.paths[0]} was replaced with another device's version; the earlier file is kept in {copies}"
            context.record_notice(tx, "replaced", None, "; ".join(filter(None, (finished.warning, text))))
        told = notices.latest_of(tx, b"", [status.ROWS_REMOVED])
        if installation.version.record.cause == "revert" and any(f" in {each.name}" in told for each in unit.paths):
            notices.end(tx, status.ROWS_REMOVED)
        if installation.loss:
            context.record_notice(tx, status.ROWS_REMOVED, None, installation.loss)

    await unit.runtime.storage.transact(record)
    unit.state = finished
