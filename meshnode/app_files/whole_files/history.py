"""List the versions of whole files, save one, and plan to bring one back. Importing this does not load the engine."""

import re
from collections.abc import Sequence
from contextlib import ExitStack, closing, suppress
from pathlib import Path, PurePath
from typing import Final, NamedTuple

from msgspec.structs import replace

from meshnode.api.times import local_iso
from meshnode.api.views.history import CellChange, ChangedRow, RevertedRow, RevertReport, TransactionView
from meshnode.app_files.adoption.profiles.applications import application_of
from meshnode.app_files.whole_files import repair, retention, version_table
from meshnode.app_files.whole_files.conflicts import NOT_ARRIVED
from meshnode.app_files.whole_files.version_table import VersionTable, device_names
from meshnode.app_files.whole_files.versions import Stored, Version, line_of
from meshnode.codec import cbor
from meshnode.engine.members.membership import stored_membership
from meshnode.errors import NotFoundError, UsageError
from meshnode.home.directory import Home
from meshnode.home.output_file import OutputFile, check_output_path
from meshnode.model.formatting import first_names, pluralize, quoted
from meshnode.model.membership import Membership
from meshnode.model.site import site_text
from meshnode.store.log import event_log
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableNumbers
from meshnode.store.tables import whole_files
from meshnode.store.tables.whole_files import TABLE

CHANGED_SINCE: Final = "it has changed since the preview"

_CAUSES: Final = {"edit": "edit of", "revert": "revert of", "decision": "decision on"}


class FileRevert(NamedTuple):
    """What a revert does to one file. Without a `target`, the file is skipped for `reason`."""

    schema: str
    name: str
    current: Version | None
    target: Stored | None = None
    reason: str = ""


def version_views(tx: Tx, membership: Membership) -> list[TransactionView]:
    """Describe the versions of all files that can be brought back, newest first."""
    tables, views = version_table.read_all(tx), []
    names = device_names(tx, membership) if tables else {}
    for table in tables:
        name, known = _file_name(tx, table.schema), {each.id: each for each in _known(tx, table)}
        application = application_of(table.graph.file_name, table.schema)
        for version in {each.name: each for each in reversed(known.values())}.values():  # once, if stored again
            site = table.graph.origin(version).site
            size = pluralize(version.record.content.size, "byte")
            parent = known.get(version.record.parent or "")
            unchanged = parent.record.content.parts if parent else ()
            changed = [each.name for each in version.record.content.parts if each not in unchanged]
            subject = application.title if application else first_names(changed) or name
            label = f"{_CAUSES[version.record.cause]} {subject}, {size}"
            row = ChangedRow(table="", key={"id": version.id}, label=label, action="version")
            views.append(
                TransactionView(
                    id=version.id,
                    time_ms=version.record.time_ms,
                    site=site_text(site),
                    name=names.get(site, ""),
                    tables=[table.text],
                    rows=[row],
                    count=1,
                )
            )
    return sorted(views, key=lambda each: (each.time_ms, each.id), reverse=True)


def plan_bringing_back(tx: Tx, version_id: str, previewed: int | None) -> list[FileRevert]:
    """Plan to make a version the current one. Return nothing if no version has this id."""
    return [
        _plan(tx, table, version, previewed)
        for table in version_table.read_all(tx)
        for version in _known(tx, table)
        if version.id == version_id
    ][:1]


def plan_going_back(tx: Tx, schemas: Sequence[str], to_ms: int, previewed: int | None) -> list[FileRevert]:
    """Plan to give files the version from which the current one descends, and that was the latest at a time."""
    plans = []
    for table in (version_table.read(tx, each) for each in schemas):
        current = table.graph.current
        line = line_of(current, _known(tx, table)) if current else []
        plans.append(_plan(tx, table, next((each for each in line if each.record.time_ms <= to_ms), None), previewed))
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
    return FileRevert(schema, _file_name(tx, schema), None, reason=reason)


def schemas_named(tx: Tx, home: Path, table: str | None, file: Path | None) -> list[str]:
    """Return the whole files that a table's name or a path selects, or without either, all that this device syncs."""
    if file is not None:
        return [found.schema] if (found := whole_files.find(tx, home, file)) else []
    if table is not None:
        return [each.schema for each in whole_files.version_tables(tx) if table in (each.text, f"main.{each.text}")]
    return [each.schema for each in whole_files.read_all(tx)]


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
    )


def _known(tx: Tx, table: VersionTable) -> list[Version]:
    """Return the versions whose content is here, or may come from another device. Some may come twice."""
    known = [each.version for each in retention.kept(tx, table).values()]
    own = stored_membership(tx).by_site.get(meta.read_bytes(tx, meta.SITE))
    for version in table.graph.versions:
        chain = table.graph.chain_of(version)
        if chain and (own is None or chain[0].hlc > own.admitted_at):
            known.append(version)
    return known


def _plan(tx: Tx, table: VersionTable, target: Version | None, previewed: int | None) -> FileRevert:
    graph = table.graph
    plan = FileRevert(table.schema, _file_name(tx, table.schema), graph.current)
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
    stored = retention.kept(tx, table).get(target.id)
    return plan._replace(target=stored) if stored else plan._replace(reason=NOT_ARRIVED)


def _reported(revert: FileRevert) -> RevertedRow | None:
    label = application.title if (application := application_of(revert.name, revert.schema)) else ""
    row = RevertedRow(key={"file": revert.name}, label=label, action="skip", reason=revert.reason)
    if revert.target is None or revert.current is None:
        return row if revert.reason else None
    old, new = revert.current, revert.target.version
    written = CellChange(column="written", old=local_iso(old.record.time_ms), new=local_iso(new.record.time_ms))
    return replace(row, action="update", changes=[CellChange(column="version", old=old.id, new=new.id), written])


def _file_name(tx: Tx, schema: str) -> str:
    return next((PurePath(each.path).name for each in whole_files.read_all(tx) if each.schema == schema), schema)


def _position(tx: Tx, schema: str, version: Version) -> int:
    """Return when a version arrived, as a position in the log."""
    table_no = TableNumbers().entry(tx, schema, TABLE).no or 0
    return max((at for at, _ in event_log.of_row(tx, table_no, cbor.encode({"id": version.id}))), default=0)
