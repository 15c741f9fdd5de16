"""List the versions of whole files, and plan to bring one back. Importing this does not load the engine."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path, PurePath
from typing import Final, NamedTuple

from msgspec.structs import replace

from meshnode.api.views.history import CellChange, ChangedRow, RevertedRow, RevertReport, TransactionView
from meshnode.codec import cbor
from meshnode.features.whole_files import version_table
from meshnode.features.whole_files.conflicts import NOT_ARRIVED
from meshnode.features.whole_files.version_table import VersionTable, device_names
from meshnode.features.whole_files.versions import Version
from meshnode.model.formatting import pluralize
from meshnode.model.membership import Membership
from meshnode.model.site import site_text
from meshnode.store.log import event_log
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
    target: Version | None = None
    reason: str = ""


def version_views(tx: Tx, membership: Membership) -> list[TransactionView]:
    """Describe the versions of all files that can be brought back, newest first."""
    tables, views = version_table.read_all(tx), []
    names = device_names(tx, membership) if tables else {}
    for table in tables:
        name = _file_name(tx, table.schema)
        for version in _listed(table):
            size = pluralize(version.record.content.size, "byte")
            label = f"{_CAUSES[version.record.cause]} {name}, {size}"
            row = ChangedRow(table="", key={"id": version.id}, label=label, action="version")
            views.append(
                TransactionView(
                    id=version.id,
                    time_ms=version.record.time_ms,
                    site=site_text(version.site),
                    name=names.get(version.site, ""),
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
        for version in table.graph.versions
        if version.id == version_id
    ]


def plan_going_back(tx: Tx, schemas: Sequence[str], to_ms: int, previewed: int | None) -> list[FileRevert]:
    """Plan to give files the version from which the current one descends, and that was the latest at a time."""
    plans = []
    for table in (version_table.read(tx, each) for each in schemas):
        current = table.graph.current
        line = (each for each in _listed(table) if current and (each == current or current.descends_from(each)))
        plans.append(_plan(tx, table, next((each for each in line if each.record.time_ms <= to_ms), None), previewed))
    return plans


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


def _listed(table: VersionTable) -> Iterator[Version]:
    """Yield each version whose content exists, once and newest first."""
    seen = set()
    for version in table.graph.versions:
        if version.name not in seen and table.graph.chain_of(version):
            seen.add(version.name)
            yield version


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
    return plan._replace(target=target) if graph.chain_of(target, stored=True) else plan._replace(reason=NOT_ARRIVED)


def _reported(revert: FileRevert) -> RevertedRow | None:
    row = RevertedRow(key={"file": revert.name}, action="skip", reason=revert.reason)
    if revert.target is None or revert.current is None:
        return row if revert.reason else None
    return replace(
        row, action="update", changes=[CellChange(column="version", old=revert.current.id, new=revert.target.id)]
    )


def _file_name(tx: Tx, schema: str) -> str:
    return next((PurePath(each.path).name for each in whole_files.read_all(tx) if each.schema == schema), schema)


def _position(tx: Tx, schema: str, version: Version) -> int:
    """Return when a version arrived, as a position in the log."""
    table_no = TableNumbers().entry(tx, schema, TABLE).no or 0
    return max((at for at, _ in event_log.of_row(tx, table_no, cbor.encode({"id": version.id}))), default=0)
