"""The problems of this device that belong to no one database. Each code has a rule in `rules.py`. No I/O."""

from collections.abc import Iterator
from typing import Final

from meshnode.api.views.common import Status
from meshnode.api.views.schema import MismatchView
from meshnode.home.config import DISABLED, ENABLE_HINT
from meshnode.model.formatting import as_code, first_names, pluralize, quoted, size_text
from meshnode.model.notice_kinds import DISK_FULL, DISK_FULL_TEXT
from meshnode.model.problems import Problem, Remedy

_CAVEATS: Final = {  # by the code of a `TableWarning`
    "unkept-reference": "a foreign key of {table!r} is not kept",
    "skipped-trigger": "a trigger on {table!r} cannot run for other devices' changes, so they wait",
}


def node_problems(status: Status) -> Iterator[Problem]:
    yield from _reasons_not_to_sync(status)
    for who in status.asking:
        name, approve = who.name or who.short, Remedy(f"invite approve {who.short}", after="or `deny`")
        yield Problem("join-request", f"{name} is asking to join", approve, {"device": name})
    if status.clock_warning:
        yield Problem("clock-problem", "Check the clock", detail=status.clock_warning)
    if status.folder_problem:
        yield Problem("folder-problem", "Cannot use the sync folder", detail=status.folder_problem)
    if count := status.conflicts.to_decide:
        text = f"{pluralize(count, 'conflict')} to decide"
        yield Problem("conflict", text, Remedy("conflicts", "see"), {"count": count})
    if status.restart_required:
        yield Problem("restart-needed", "Restart to apply the new settings", detail=as_code(status.restart_required))
    if status.blobs.missing and status.blobs.problem:
        yield Problem("download-stalled", f"{download_text(status)} cannot be downloaded", detail=status.blobs.problem)
    elif status.blobs.missing:
        yield Problem("downloading", f"Syncing: {download_text(status)} to download", detail=status.unfinished)
    yield from _table_problems(status)
    yield from _schema_warnings(status)


def download_text(status: Status) -> str:
    return f"{size_text(status.blobs.missing_bytes)} of data"


def _reasons_not_to_sync(status: Status) -> Iterator[Problem]:
    """Yield the reasons why the whole node does not sync. `moved` is set after its identity has been exported."""
    if status.retired or status.role == "none":
        what = "retired" if status.retired else "not a member"
        text = f"This device is {what} and no longer syncs, but its data is kept"
        yield Problem("retired" if status.retired else "not-a-member", text, is_severe=True)
    if status.disk_full:
        yield Problem(DISK_FULL, DISK_FULL_TEXT, is_severe=True)
    if status.moved:
        yield Problem("sending-paused", "Writing and sending are disabled", detail=status.moved, is_severe=True)
    elif not status.publishing:
        text = "Sending is paused because this device may be a copy"
        yield Problem("sending-paused", text, Remedy("identity --help", "see"), is_severe=True)
    if not status.enabled:
        yield Problem("disabled", "Sync is turned off", ENABLE_HINT, detail=DISABLED)
    elif not status.running:
        yield Problem("not-running", "The node is not running", Remedy("up", "start it with"))
    elif status.network_problem:
        yield Problem("network-failed", "The network could not start", detail=status.network_problem, is_severe=True)
    elif not status.online:
        yield Problem("offline", "Sync is paused on this device")


def _table_problems(status: Status) -> Iterator[Problem]:
    """Yield the problems with tables."""
    for table, why in status.unusable.items():
        yield Problem("table-cannot-sync", f"Table {table} cannot sync", None, {"table": table}, why, is_severe=True)
    for table, held in status.waiting.items():
        if table not in status.unusable and table not in _not_adopted(status):
            text = f"{pluralize(held, 'change')} waiting for missing table {table}"
            yield Problem("table-missing", text, Remedy(f"table add {table} …"), {"table": table, "count": held})
    for mismatch in unexpected_mismatches(status):
        if not mismatch.fix_elsewhere:
            text = f"Table {mismatch.table} differs between devices"
            yield Problem("tables-differ", text, data={"table": mismatch.table}, detail=mismatch.message)
        else:
            text = f"table {mismatch.table} differs on {mismatch.name}"
            yield Problem("tables-differ-there", text, data={"table": mismatch.table}, detail=mismatch.message)
    for name in sorted({group.name or group.site[:8] for group in status.lagging if group.reason == "rejected"}):
        text = f"Changes from {name} were rejected"
        yield Problem("changes-rejected", text, Remedy("doctor", "see"), {"device": name})
    for table, columns in status.unsigned_columns.items():
        text = f"Some data in table {table!r} cannot be sent"
        detail = f"SQL has put values that do not sync in column {first_names([*map(quoted, columns)])}"
        remedy = Remedy("table add", after="for that table to send them")
        yield Problem("unsigned-values", text, remedy, {"table": table}, detail)
    for table, count in status.withheld.items():
        text = f"table {table} has rejected {pluralize(count, 'row')}"
        yield Problem("rows-rejected", text, data={"table": table, "count": count})


def _schema_warnings(status: Status) -> Iterator[Problem]:
    """Yield what a program's schema keeps from syncing, and the warnings that need no attention."""
    for file in status.files:
        for each in file.warnings:
            data: dict[str, str | int] = {"database": each.database, "table": each.table}
            if each.code in _CAVEATS:
                yield Problem("some-data-may-differ", _CAVEATS[each.code].format(table=each.table), data=data)
            elif each.is_unsynced and not each.is_about_rows:
                text = f"Some data in table {each.table!r} stays on this device"
                yield Problem("some-data-does-not-sync", text, data=data, detail=each.text)


def _not_adopted(status: Status) -> set[str]:
    """Return the tables of the databases that this device only relays."""
    return {table for database in status.available for table in database.tables}


def unexpected_mismatches(status: Status) -> Iterator[MismatchView]:
    """Yield the mismatches, except those that come from not adding a database."""
    for each in status.mismatches:
        if each.table not in _not_adopted(status):
            yield each
