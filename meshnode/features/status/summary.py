"""The state of the whole node: its problems in order of urgency, and the sentence that `status` begins with."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import PurePath
from typing import Final

from msgspec.structs import replace

from meshnode.api import states
from meshnode.api.views.common import AdoptedFileView, PeerView, Status
from meshnode.api.views.replication import SyncStatus
from meshnode.api.views.schema import MismatchView
from meshnode.features.status.verdicts import RULES, Effect, Verdict, on_other_devices
from meshnode.home.config import DISABLED, ENABLE_HINT
from meshnode.model.formatting import pluralize, size_text, span
from meshnode.model.notice_kinds import DISK_FULL, DISK_FULL_TEXT
from meshnode.model.problems import Problem, Remedy, as_problem

_LABELS: Final = {"retired": "this device is retired", "not-a-member": "this device is not a member"}
_CAVEATS: Final = {  # by the code of a `TableWarning`
    "repeated-key": "rows that repeat a key in {table!r} stay on this device",
    "unkept-reference": "a foreign key of {table!r} is not kept",
    "skipped-trigger": "a trigger on {table!r} cannot run for other devices' changes, so they wait",
}
_CALLS: Final = {  # by the code of a problem, or of its cause
    "retired": "node.join(invite)",
    "not-a-member": "node.join(invite)",
    "question-folder": "node.adopt_file(database, roots=...)",
    "sending-paused": "node.resume() on one copy, and node.join(invite) on the other",
    "offline": "node.set_online(True)",
    "network-failed": "node.set_online(True)",
    "join-request": "node.decide(device, approve=...)",
    "clock-problem": "node.repair_clock()",
    "stalled": "node.check(repair=True)",
    "conflict": "node.explain_conflicts(), then node.settle_conflicts(...)",
    "question-existing": "node.adopt_file(database, existing=...)",
    "question-root": "node.adopt_file(database, existing='replace')",
    "question-references": "node.adopt_file(database, references=...)",
    "question-missing": "node.adopt_file(database, missing=...)",
    "unfinished-migration": "db.migration()",
}


def with_states(status: Status) -> Status:
    status = replace(status, peers=peers_with_states(status), available=[] if status.retired else status.available)
    if problem := next(problems(status), None):
        return replace(status, state=states.NEEDS_ATTENTION, summary=f"{problem}.")
    if work := _first(status, Effect.SYNCING):
        reason = f" ({work.detail})" if work.detail else ""
        return replace(status, state=states.SYNCING, summary=f"Syncing: {work.text}{reason}.")
    # An unreachable node runs in an application without a control socket, so its connections are unknown.
    absent = unreached(status) if status.reachable else []
    why = "offline" if all(peer.state == states.OFFLINE for peer in absent) else "not connected"
    caveat = f", apart from any new changes on {_names(absent)} ({why})" if absent else ""
    caveat += f"; {other.text}" if (other := _first(status, Effect.CAVEAT)) else ""
    return replace(status, state=states.UP_TO_DATE, summary=f"Up to date{caveat}.", transfers=[])


def unreached(status: Status) -> list[PeerView]:
    """Return the members that may have newer changes, whatever a relay has reported about them."""
    return [peer for peer in status.peers if not (peer.linked or peer.retired)]


def in_brief(status: Status) -> SyncStatus:
    """Reduce the result of `with_states` to what an application's window shows."""
    peers = [peer for peer in status.peers if not peer.retired]
    if problem := next(problems(status), None):
        is_outdated = problem.code == "versions-differ" and any(file.needs_upgrade for file in status.files)
        label = "update this application" if is_outdated else problem_label(problem)
        text = "; ".join([label[0].upper() + label[1:], *filter(None, map(_awaited_upgrade, status.files))])
    elif work := _first(status, Effect.SYNCING):
        text = states.transfer_text(status.transfers[0]) if status.transfers else f"Syncing: {work.text}"
    else:
        text = status.summary.removesuffix(".") if peers else "Only on this device"
    return SyncStatus(
        state=status.state,
        text=text,
        connected=sorted(peer.name or peer.short for peer in peers if peer.linked),
        offline=sorted(peer.name or peer.short for peer in peers if not peer.linked),
        conflicts=status.conflicts.to_decide,
        warnings=[each for file in status.files for each in file.warnings],
        problems=[_with_call(each) for each in problems(status)],
        transfers=status.transfers,
    )


def _with_call(problem: Problem) -> Problem:
    return replace(problem, call=_CALLS.get(str(problem.data.get("cause", problem.code)), ""))


def peers_with_states(status: Status) -> list[PeerView]:
    """Fill in each peer's state. If this device is retired, nothing remains to be synced."""
    has_connection = any(peer.linked for peer in status.peers)
    elsewhere = on_other_devices(status.files, Effect.SYNCING)
    differing = {each.device.site: each.problem.text for each in elsewhere if each.device}
    in_conflict = {each.device.site for each in elsewhere if each.device and each.device.state == states.CONFLICT}
    described = []
    for peer in status.peers:
        problem = _table_problem(peer, status)
        owed = replace(peer, behind=0, ahead=0, blobs_behind=0) if status.retired else peer
        state, detail = states.peer_state(owed, problem, has_connection=has_connection)
        if state == states.UP_TO_DATE and peer.site in differing:  # its node has everything, but its file does not
            state, detail = states.CONFLICT if peer.site in in_conflict else states.SYNCING, differing[peer.site]
        described.append(replace(peer, state=state, detail=detail))
    return described


def verdicts(status: Status, wanted: Effect) -> list[Verdict]:
    """Judge everything in a status that has any of the wanted effects, most urgent first."""

    def judged(*conditions: Problem) -> list[Verdict]:
        return [Verdict(each, RULES[each.code]) for each in conditions if RULES[each.code].effect & wanted]

    here = judged(*_own_problems(status), *_work_in_progress(status), *_caveats(status))
    return here + on_other_devices(status.files, wanted) + judged(*_waiting_work(status))


def _first(status: Status, wanted: Effect) -> Problem | None:
    return next((each.problem for each in verdicts(status, wanted)), None)


def problems(status: Status) -> Iterator[Problem]:
    """Yield what the user of this device must attend to, most urgent first."""
    return (each.problem for each in verdicts(status, Effect.ATTENTION))


def _own_problems(status: Status) -> Iterator[Problem]:
    yield from _node_problems(status)
    for peer in status.peers:
        if peer.state == states.STALLED:
            name = _names([peer])
            text = f"Sync with {name} is stalled"
            yield Problem("stalled", text, data={"device": name, "site": peer.site}, detail=peer.detail, is_severe=True)
    for who in status.asking:
        name, approve = who.name or who.short, Remedy(f"invite approve {who.short}", after="or `deny`")
        yield Problem("join-request", f"{name} is asking to join", approve, {"device": name})
    if status.clock_warning:
        yield Problem("clock-problem", "Check the clock", detail=status.clock_warning)
    if status.folder_problem:
        yield Problem("folder-problem", f"Cannot use the sync folder {status.folder_problem}")
    yield from _data_problems(status)
    if count := status.conflicts.to_decide:
        text = f"{pluralize(count, 'conflict')} to decide"
        yield Problem("conflict", text, Remedy("conflicts", "see"), {"count": count})
    for file in status.files:
        for each in (each for each in file.warnings if each.is_unsynced):
            yield Problem("some-data-does-not-sync", each.text, data={"database": each.database, "table": each.table})
    if status.restart_required:
        yield Problem("restart-needed", f"Restart to apply: {', '.join(status.restart_required)}")


def _caveats(status: Status) -> Iterator[Problem]:
    """Yield the warnings that qualify "Up to date". An application may be built that way, so they need no attention."""
    for each in (each for file in status.files for each in file.warnings if each.code in _CAVEATS):
        text = _CAVEATS[each.code].format(table=each.table)
        yield Problem("some-data-may-differ", text, data={"database": each.database, "table": each.table})


def problem_label(problem: Problem) -> str:
    """Name one of `problems` in a few words, for a badge."""
    if problem.code == "conflict":
        return pluralize(int(problem.data["count"]), "conflict")
    return _LABELS.get(problem.code, problem.code.replace("-", " "))


def file_problem(file: AdoptedFileView) -> Problem:
    """Return why a file is not current, as a problem of the node."""
    cause = file.cause or as_problem(file.problem)  # a node of an earlier release reports only the sentence
    text = f"{PurePath(file.database).name} is {file.state}" + (f": {cause.text}" if cause.text else "")
    data = cause.data | {"database": file.database, "cause": cause.code}
    return replace(cause, code=f"database-{file.state}", text=text, data=data)


def _node_problems(status: Status) -> Iterator[Problem]:
    """Yield the reasons why the whole node does not sync. `moved` is set after its identity has been exported."""
    if status.retired or status.role == "none":
        what = "retired" if status.retired else "not a member"
        text = f"This device is {what} and no longer syncs. Its rows are kept"
        yield Problem("retired" if status.retired else "not-a-member", text, is_severe=True)
    if status.disk_full:
        yield Problem(DISK_FULL, DISK_FULL_TEXT, is_severe=True)
    if status.moved:
        yield Problem("sending-paused", "Writing and sending are disabled", detail=status.moved, is_severe=True)
    elif not status.publishing:
        text = "Sending is paused because this device may be a copy"
        yield Problem("sending-paused", text, Remedy("identity --help", "see"), is_severe=True)
    if not status.enabled:
        yield Problem("disabled", f"Not syncing, because {DISABLED}", ENABLE_HINT)
    elif not status.running:
        yield Problem("not-running", "The node is not running", Remedy("up", "start it with"))
    elif status.network_problem:
        yield Problem("network-failed", "The network could not start", detail=status.network_problem, is_severe=True)
    elif not status.online:
        yield Problem("offline", "This device is offline, because syncing was paused here")


def _data_problems(status: Status) -> Iterator[Problem]:
    """Yield the problems with adopted files, tables and downloads, except mismatches that another device must fix."""
    for file in status.files:
        name = PurePath(file.database).name
        if file.state in (states.PAUSED, states.INCOMPLETE):
            yield file_problem(file)
        for line in file.versions_here:  # differences in application versions that this device can fix
            yield Problem(
                "versions-differ", f"Versions of {name} differ", data={"database": file.database}, detail=line
            )
    for table, why in status.unusable.items():
        yield Problem("table-cannot-sync", f"Table {table} cannot sync", None, {"table": table}, why, is_severe=True)
    for table, held in status.waiting.items():
        if table not in status.unusable and table not in _not_adopted(status):
            text = f"{pluralize(held, 'change')} waiting for missing table {table}"
            yield Problem("table-missing", text, Remedy(f"table add {table} …"), {"table": table, "count": held})
    for mismatch in unexpected_mismatches(status):
        if not mismatch.fix_elsewhere:
            yield Problem("tables-differ", f"Mismatch in {mismatch.message}", data={"table": mismatch.table})
    for name in sorted({group.name or group.site[:8] for group in status.lagging if group.reason == "rejected"}):
        text = f"Changes from {name} were rejected"
        yield Problem("changes-rejected", text, Remedy("doctor", "see"), {"device": name})
    if status.blobs.missing and status.blobs.problem:
        yield Problem("download-stalled", download_text(status), detail=status.blobs.problem)


def _not_adopted(status: Status) -> set[str]:
    """Return the tables of the databases that this device only relays."""
    return {table for database in status.available for table in database.tables}


def unexpected_mismatches(status: Status) -> Iterator[MismatchView]:
    """Yield the mismatches, except those that come from not adding a database, or from releasing it."""
    released_on = {each.site for file in status.files for each in file.devices if each.state == "released"}
    for each in status.mismatches:
        if not (each.table in _not_adopted(status) or (each.kind == "table" and each.site in released_on)):
            yield each


def download_text(status: Status) -> str:
    return f"{size_text(status.blobs.missing_bytes)} of large values or attachments to download"


def progress_lines(status: Status, most_gaps: int) -> Iterator[str]:
    """Yield a sentence for each transfer and catch-up, then for the largest gaps in what this device has applied."""
    for transfer in status.transfers:
        yield f"{states.transfer_text(transfer)}."
    for each in status.catching_up:
        done = f"the current rows ({each.done:,} of {pluralize(each.total, 'change')})"
        part = done if each.phase == "state" else "history; the rows are current"
        yield f"Catching up from {each.name}{'' if each.linked else ' (offline)'}: {each.percent}% of {part}."
    # A watermark trails the last delivery for a moment, which is no reason to contradict "Up to date".
    least_ms = 1000 if status.state == states.UP_TO_DATE else 0
    lagging = [lag for lag in status.lagging if lag.gap_ms is None or lag.gap_ms >= least_ms]
    for lag in lagging[:most_gaps]:
        gap = "" if lag.gap_ms is None else f" by {span(lag.gap_ms)}"
        yield f"Table {lag.table} is behind {lag.name or lag.site[:8]}{gap}: {states.lag_reason(lag)}."
    if more := len(lagging[most_gaps:]) + status.lagging_more:
        yield f"And {pluralize(more, 'more gap')}: see `meshnode status --output json`."


def _work_in_progress(status: Status) -> Iterator[Problem]:
    """Yield what is on its way between the devices, the store and the files, most important first."""
    exchanging = (peer for peer in status.peers if peer.incoming or not states.is_delivered(peer))
    if syncing := [peer for peer in exchanging if peer.state == states.SYNCING]:
        yield Problem("in-transit", f"exchanging changes with {_names(syncing)}")
    if unread := [peer for peer in status.peers if peer.site in status.folder_unread and not peer.linked]:
        yield Problem("in-transit", f"changes from {_names(unread)} are arriving through the sync folder")
    for file in status.files:
        name = PurePath(file.database).name
        for line in file.versions_elsewhere:
            text = _awaited_upgrade(file) or f"{name} waits for an upgrade on another device"
            yield Problem("upgrade-elsewhere", text, detail=line)
        if file.problem and file.state not in (states.PAUSED, states.INCOMPLETE):
            yield Problem("database-behind", name, detail=file.problem)
        elif status.role == "reader" and file.unsigned:
            yield Problem("in-transit", f"{name} (local changes stay on this device while it is a reader)")
        elif file.state != states.UP_TO_DATE:
            yield Problem("in-transit", name, detail="changes are being signed or written")


def _awaited_upgrade(file: AdoptedFileView) -> str:
    """Say whose changes the file lacks until that device is upgraded, which no other problem may hide."""
    name, devices = PurePath(file.database).name, " and ".join(file.awaits_upgrade)
    return devices and f"{name} gets the changes from {devices} once the application is upgraded there"


def _waiting_work(status: Status) -> Iterator[Problem]:
    if status.blobs.missing:
        yield Problem("in-transit", download_text(status))
    if away := [peer for peer in status.peers if peer.state == states.OFFLINE and not states.is_delivered(peer)]:
        if all(peer.in_folder for peer in away):
            yield Problem("in-transit", f"changes were {states.LEFT_IN_FOLDER} for {_names(away)}")
        else:
            yield Problem("in-transit", f"waiting for {_names(away)}" + (" (offline)" if status.reachable else ""))
    if differing := [peer for peer in status.peers if peer.state == states.TABLES_DIFFER]:
        yield Problem("in-transit", f"some changes wait, because the tables here and on {_names(differing)} differ")


def _table_problem(peer: PeerView, status: Status) -> str:
    """Return why delivered events cannot be applied, or "" if no cause is known.

    In a group where the peer is "ahead", this device has yet to apply events. Where it is "behind", the peer has.
    """
    unusable, held = status.unusable, status.waiting
    for group in peer.groups:
        if group.side == "ahead" and group.table in unusable:
            return f"table {group.table} cannot sync: {unusable[group.table]}"
        if group.side == "ahead" and group.table in held:
            return f"{pluralize(held[group.table], 'change')} waiting for table {group.table}, which is missing here"
        # The peer has received everything and still has not applied it, so its table may be missing or differ.
        if group.side == "behind" and not peer.behind and not peer.unconfirmed:
            for mismatch in status.mismatches:
                if (mismatch.site, mismatch.table) == (peer.site, group.table) and mismatch.kind in ("table", "key"):
                    return mismatch.message
    return ""


def _names(peers: Sequence[PeerView]) -> str:
    names = sorted(peer.name or peer.short for peer in peers)
    return " and ".join(names) if len(names) <= 2 else pluralize(len(names), "device")
