"""Sum up the verdicts: the state of the node, of each database and of each device, and a sentence for a person."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from meshnode.admin.status.rules import Effect
from meshnode.admin.status.state import Condition
from meshnode.admin.status.verdicts import Verdict, awaited_upgrade, judge, verdicts, with_effect
from meshnode.api import states
from meshnode.api.views.common import AdoptedFileView, AvailableDatabaseView, PeerView, Status, table_text
from meshnode.api.views.replication import SyncStatus
from meshnode.model.formatting import first_names, pluralize, span
from meshnode.model.problems import Problem

_JUST_NOW_MS: Final = 60_000  # counting seconds would change the sentence at every reading
_NAMED_DEVICES: Final = 3
_LABELS: Final = {
    "retired": "this device is retired",
    "not-a-member": "this device is not a member",
    "offline": "sync is paused",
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
    "question-name": "node.adopt_file(database, schema=...)",
    "question-existing": "node.adopt_file(database, existing=...)",
    "question-root": "node.adopt_file(database, existing='replace')",
    "question-references": "node.adopt_file(database, references=...)",
    "question-missing": "node.adopt_file(database, missing=...)",
    "unfinished-migration": "db.migration()",
}


def with_states(status: Status, now_ms: int) -> Status:
    """Fill in all states and sentences. They follow from the other fields alone."""
    status = replace(status, available=[] if status.retired else status.available)
    found = judge(status)
    peers = [_with_peer_state(peer, found) for peer in status.peers]
    files = [replace(file, state=_label(_on_file(file, found))) for file in status.files]
    status = replace(status, peers=peers, files=files)
    for effect, state in (Effect.ATTENTION, states.NEEDS_ATTENTION), (Effect.SYNCING, states.SYNCING):
        if pressing := with_effect(found, effect):
            problem = pressing[0].problem
            detail = ": ".join(map(str, filter(None, (problem.detail, problem.remedy))))
            return replace(status, state=state, summary=sentence(pressing), detail=detail)
    return replace(status, state=states.UP_TO_DATE, summary=_up_to_date(status, found, now_ms), transfers=[])


def table_states(status: Status, tables: Iterable[str]) -> dict[str, str]:
    """Return the states of tables in the node's store."""
    found = judge(status)
    return {table: _label(each for each in found if _concerns_table(each, table)) for table in tables}


def _concerns_table(verdict: Verdict, table: str) -> bool:
    database = verdict.copy.database if verdict.copy else None
    if database is None:
        return verdict.problem.data.get("table", table) == table
    if isinstance(database, AvailableDatabaseView):
        return table in database.tables
    return verdict.code == Condition.AWAITS_TABLE and table in _names_in_store(database, database.lacking)


def _names_in_store(file: AdoptedFileView, tables: Iterable[str]) -> set[str]:
    return {table_text(file.schema, name) for name in tables}


def _on_file(file: AdoptedFileView, found: Sequence[Verdict]) -> list[Verdict]:
    """Return the verdicts on a file on all devices, and those on the whole node."""
    tables = _names_in_store(file, file.tables)

    def concerns_file(verdict: Verdict) -> bool:
        if verdict.copy is None:
            return verdict.problem.data.get("table") in (None, *tables)
        is_failure_of_node = verdict.copy.database is None and verdict.code == Condition.FAILED
        return verdict.copy.database is file or is_failure_of_node

    def is_own_problem(verdict: Verdict) -> bool:
        is_problem = verdict.code == Condition.FAILED or Effect.UNEQUAL in verdict.rule.effect
        return verdict.peer is None and is_problem

    # A file's own problem says more about it than that the node is paused.
    return sorted(filter(concerns_file, found), key=lambda each: not is_own_problem(each))


def _label(found: Iterable[Verdict]) -> str:
    return next((each.rule.label for each in found if each.rule.label), states.UP_TO_DATE)


def _with_peer_state(peer: PeerView, found: Sequence[Verdict]) -> PeerView:
    if peer.retired:
        return replace(peer, state=states.RETIRED)
    first = next((each for each in found if each.peer is peer and each.rule.label), None)
    if first is None and (peer.linked or peer.relay):
        return _with_own_state(peer, found)
    state = first.rule.label if first else states.UP_TO_DATE
    if state == states.NEEDS_UPGRADE:
        return replace(peer, state=state, detail=peer.note)
    if state in (states.STALLED, states.TABLES_DIFFER) and first:
        return replace(peer, state=state, detail=first.problem.detail)
    detail = "" if first is None else states.remaining_work(peer) or first.problem.text
    if not (peer.linked or peer.relay):
        return replace(peer, state=states.OFFLINE, detail=detail)
    return replace(peer, state=states.SYNCING if state == states.WAITING else state, detail=detail)


def _with_own_state(peer: PeerView, found: Sequence[Verdict]) -> PeerView:
    """Judge a peer that has confirmed all that was sent. It still lacks what this device has not been able to send."""
    own = (each for each in found if each.copy and each.peer is None)
    held = next((each for each in own if each.rule.effect & (Effect.UNSENT | Effect.UNEQUAL)), None)
    if held is None:
        return replace(peer, state=states.UP_TO_DATE, detail="")
    state = states.INCOMPLETE if held.rule.label == states.INCOMPLETE else states.SYNCING
    return replace(peer, state=state, detail=held.problem.text)


def sentence(found: Sequence[Verdict]) -> str:
    """Say the first of the verdicts, and what follows from it."""
    first = found[0]
    devices = sorted(str(each.problem.data["device"]) for each in found if each.code == first.code and each.peer)
    names = first_names(devices, _NAMED_DEVICES)
    if first.code == Condition.AWAY and len(devices) > 1:
        return f"{names} are off or out of reach. Your changes will be sent when they are back."
    if first.code == Condition.EXCHANGING:
        return f"{first.rule.text.format(device=names)}."
    outlook = first.rule.outlook.format(device=names)
    return " ".join(f"{part}." for part in (first.problem.text, outlook) if part)


def _up_to_date(status: Status, found: Sequence[Verdict], now_ms: int) -> str:
    text = "Up to date"
    if not status.reachable:  # without a control socket, not even a pause shows
        text += ", as far as can be seen from outside the application"
    elif absent := unreached(status):
        described = [f"{peer.name or peer.short} ({_absence(peer, now_ms)})" for peer in absent]
        text += f", apart from any new changes on {first_names(described, _NAMED_DEVICES)}"
    if caveats := with_effect(found, Effect.CAVEAT):
        text += f"; {caveats[0].problem.text}"
    return f"{text}."


def _absence(peer: PeerView, now_ms: int) -> str:
    if peer.relay:
        return f"reached through {peer.relay}"
    if peer.confirmed_ms is None:
        return "not connected"
    age_ms = now_ms - peer.confirmed_ms
    return "last synced just now" if age_ms < _JUST_NOW_MS else f"last synced {span(age_ms)} ago"


def unreached(status: Status) -> list[PeerView]:
    """Return the members that may have newer changes, whatever a relay has reported about them."""
    absent = (peer for peer in status.peers if not (peer.linked or peer.retired))
    return sorted(absent, key=lambda peer: peer.name or peer.short)


def in_brief(status: Status) -> SyncStatus:
    """Reduce the result of `with_states` to what an application's window shows."""
    peers = [peer for peer in status.peers if not peer.retired]
    sentences = [status.summary]
    if status.state == states.NEEDS_ATTENTION:  # no other problem may hide whose changes are missing
        sentences += (f"{text}." for file in status.files if (text := awaited_upgrade(file)))
    elif status.transfers:
        sentences = [states.transfer_text(status.transfers[0])]
    elif status.state == states.UP_TO_DATE and not peers:
        sentences = ["Only on this device"]
    text = " ".join(sentences)
    return SyncStatus(
        state=status.state,
        text=text if ". " in text else text.removesuffix("."),
        connected=sorted(peer.name or peer.short for peer in peers if peer.linked),
        offline=sorted(peer.name or peer.short for peer in peers if not peer.linked),
        conflicts=status.conflicts.to_decide,
        warnings=[each for file in status.files for each in file.warnings],
        problems=[_with_call(each) for each in problems(status)],
        transfers=status.transfers,
    )


def _with_call(problem: Problem) -> Problem:
    return replace(problem, call=_CALLS.get(str(problem.data.get("cause", problem.code)), ""))


def problems(status: Status) -> Iterator[Problem]:
    """Yield what the user of this device must attend to, most urgent first."""
    return (each.problem for each in verdicts(status, Effect.ATTENTION))


def problem_label(problem: Problem) -> str:
    """Name one of `problems` in a few words, for a badge."""
    if problem.code == "conflict":
        return pluralize(int(problem.data["count"]), "conflict")
    return _LABELS.get(problem.code, problem.code.replace("-", " "))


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
