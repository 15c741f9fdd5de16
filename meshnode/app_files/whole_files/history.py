"""Save a version of a whole file, and plan to bring one back. Importing this does not load the engine."""

import re
from collections.abc import Sequence
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from meshnode.api.times import local_iso
from meshnode.api.views.common import table_text
from meshnode.api.views.history import CellChange, FileRevertView, RevertedRow, RevertReport
from meshnode.app_files.adoption.profiles.applications import application_of
from meshnode.app_files.whole_files import repair, retention, version_table
from meshnode.app_files.whole_files.conflicts import NOT_ARRIVED
from meshnode.app_files.whole_files.timeline import FileHistory, Timeline
from meshnode.app_files.whole_files.versions import Stored, Version
from meshnode.codec import cbor
from meshnode.errors import NotFoundError, UsageError
from meshnode.home.directory import Home
from meshnode.home.output_file import OutputFile, check_output_path
from meshnode.model.formatting import quoted
from meshnode.model.membership import Membership
from meshnode.store.log import event_log
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableNumbers
from meshnode.store.tables import whole_files
from meshnode.store.tables.whole_files import TABLE

CHANGED_SINCE: Final = "it has changed since the preview"


class FileRevert(NamedTuple):
    """What a revert does to one file. Without a `target`, the file is skipped for `reason`."""

    schema: str
    name: str
    current: Version | None
    target: Stored | None = None
    reason: str = ""
    warning: str = ""
    preview: FileRevertView | None = None


def plan_bringing_back(tx: Tx, version_id: str, previewed: int | None) -> list[FileRevert]:
    """Plan to make a version the current one. Return nothing if no version has this id."""
    for table in version_table.read_all(tx):
        file = FileHistory(tx, table)
        if version := file.by_id.get(version_id):
            plan = _plan(tx, file, version, previewed)
            return [plan._replace(warning=_current_warning(file, version))]
    return []


def plan_going_back(tx: Tx, schemas: Sequence[str], to_ms: int, previewed: int | None) -> list[FileRevert]:
    """Plan to give files the version from which the current one descends, and that was the latest at a time."""
    plans = []
    for file in (FileHistory(tx, version_table.read(tx, each)) for each in schemas):
        current = file.table.graph.current
        line = file.line(current) if current else []
        plans.append(_plan(tx, file, next((each for each in line if each.record.time_ms <= to_ms), None), previewed))
    return plans


def save(tx: Tx, home: Home, version_id: str, path: Path) -> list[Path]:
    """Write a version to a new file, or its files into a folder. Return their paths."""
    found = (retention.kept(tx, table).get(version_id) for table in version_table.read_all(tx))
    if (stored := next(filter(None, found), None)) is None:
        raise NotFoundError(f"this device does not have the version {quoted(version_id)}: see `meshnode history`")
    paths = [path]
    if stored.content.parts or path.is_dir():
        names = [each.name or stored.version.record.file_name for each in stored.content.files]
        names = [re.sub(r"[^\w .+-]|^\.|^$", "_", each) for each in names]  # any member may have chosen them
        are_distinct = len(set(map(str.casefold, names))) == len(names)
        paths = [path / (name if are_distinct else f"{number}-{name}") for number, name in enumerate(names, 1)]
        with suppress(OSError):  # writing the files reports it
            path.mkdir(mode=0o700)
    if taken := next(filter(Path.exists, paths), None):
        raise UsageError(f"{taken} already exists: choose another name")
    for each in paths:
        check_output_path(home, each)
    with ExitStack() as stack:
        outputs = [stack.enter_context(closing(OutputFile(each, force=False))) for each in paths]
        for file_no, (output, content) in enumerate(zip(outputs, stored.content.files, strict=True)):
            version_table.write_file(tx, stored, file_no, repair.repairing_header(output.write, content))
        for output in outputs:
            output.commit()
    return paths


def skipped(tx: Tx, schema: str, reason: str) -> FileRevert:
    return FileRevert(schema, version_table.file_name(tx, version_table.read(tx, schema)), None, reason=reason)


def schemas_named(tx: Tx, home: Path, table: str | None, file: Path | None) -> list[str]:
    """Return the whole files that a table's name or a path selects, or without either, all that this device syncs."""
    if file is not None:
        return [found.schema] if (found := whole_files.find(tx, home, file)) else []
    if table is not None:
        return [each.schema for each in whole_files.version_tables(tx) if table in (each.text, f"main.{each.text}")]
    return [each.schema for each in whole_files.read_all(tx)]


def with_previews(tx: Tx, membership: Membership, reverts: Sequence[FileRevert]) -> list[FileRevert]:
    """Add to each plan what it would change in its file."""
    if not reverts:
        return []
    timeline, plans = Timeline(tx, membership), []
    for plan in reverts:
        preview = None
        if plan.current and plan.target:
            preview = timeline.preview(table_text(plan.schema, TABLE), plan.current, plan.target.version)
        plans.append(plan._replace(preview=preview))
    return plans


def with_reverts(report: RevertReport, reverts: Sequence[FileRevert]) -> RevertReport:
    """Add whole files to the report of a revert, each as one row."""
    rows = list(filter(None, map(_reported, reverts)))
    skipped = sum(each.action == "skip" for each in rows)
    changed = len(rows) - skipped
    return replace(
        report,
        rows=[*rows, *report.rows],
        updated=report.updated + changed,
        skipped=report.skipped + skipped,
        files=changed,
        warnings=[*report.warnings, *(each.warning for each in reverts if each.warning)],
    )


def _plan(tx: Tx, file: FileHistory, target: Version | None, previewed: int | None) -> FileRevert:
    table, graph = file.table, file.table.graph
    plan = FileRevert(table.schema, file.name, graph.current)
    if graph.current is None:
        return plan._replace(reason="it has a conflict: see `meshnode conflicts`" if graph.sides else "")
    if target is None:
        return plan._replace(reason="no version from that time is kept")
    if target.digest == graph.current.digest:
        return plan
    if previewed is not None and _position(tx, table.schema, graph.current) > previewed:
        return plan._replace(reason=CHANGED_SINCE)
    if len(target.record.content.files) != len(graph.current.record.content.files):
        return plan._replace(reason=f"it had other files then: use `meshnode history {target.id} --save PATH`")
    stored = file.kept.get(target.id)
    return plan._replace(target=stored) if stored else plan._replace(reason=NOT_ARRIVED)


def _reported(revert: FileRevert) -> RevertedRow | None:
    label = application.title if (application := application_of(revert.name, revert.schema)) else ""
    row = RevertedRow(key={"file": revert.name}, label=label, action="skip", reason=revert.reason)
    if revert.target is None or revert.current is None:
        return row if revert.reason else None
    old, new = revert.current, revert.target.version
    written = CellChange(column="written", old=local_iso(old.record.time_ms), new=local_iso(new.record.time_ms))
    changes = [CellChange(column="version", old=old.id, new=new.id), written]
    return replace(row, action="update", changes=changes, file=revert.preview)


def _current_warning(file: FileHistory, version: Version) -> str:
    """Point from the current version to the one before. Its own id stays harmless for a script that has noted it."""
    way_back = file.way_back(version)
    if way_back is None or way_back is version:
        return ""
    return f"that is the current version: to go back to the one before it, run `meshnode revert {way_back.id}`"


def _position(tx: Tx, schema: str, version: Version) -> int:
    """Return when a version arrived, as a position in the log."""
    table_no = TableNumbers().entry(tx, schema, TABLE).no or 0
    return max((at for at, _ in event_log.of_row(tx, table_no, cbor.encode({"id": version.id}))), default=0)
