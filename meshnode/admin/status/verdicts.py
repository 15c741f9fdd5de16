"""Everything that keeps a status from being plainly up to date, each with its rule and its words. No I/O."""

from collections.abc import Iterable, Iterator
from pathlib import PurePath
from typing import Final, NamedTuple

from msgspec.structs import replace

from meshnode.admin.status.evidence import Copy, copies, table_problem
from meshnode.admin.status.node_problems import node_problems
from meshnode.admin.status.rules import RULES, Effect, Rule
from meshnode.admin.status.state import Condition, conditions
from meshnode.api import states
from meshnode.api.views.common import AdoptedFileView, AvailableDatabaseView, DeviceStateView, PeerView, Status
from meshnode.model.formatting import first_names, span
from meshnode.model.problems import Problem, as_problem

_URGENCY: Final = {code: place for place, code in enumerate(RULES)}
_DELIVERIES: Final = (Condition.EXCHANGING, Condition.AWAY, Condition.UNCONFIRMED, Condition.IN_FOLDER)
_SEVERE: Final = (Condition.FAILED, Condition.STALLED)
_DOES_NOT_CONCERN_RELAYS: Final = (Condition.NOT_ADDED_THERE, Condition.RELEASED_THERE, Condition.UNKNOWN_THERE)


class Verdict(NamedTuple):
    code: str  # a `Condition`, or the code of one of the `node_problems`
    problem: Problem
    copy: Copy | None = None  # None for one of the latter

    @property
    def rule(self) -> Rule:
        return RULES[self.code]

    @property
    def peer(self) -> PeerView | None:
        """The other device that it is about, if any."""
        return self.copy.peer if self.copy else None

    def dated(self, now_ms: int) -> str:
        report = self.copy.report if self.copy else None
        return self.problem.description + (age_text(report, now_ms) if report else "")

    def reason(self, now_ms: int) -> str:
        """Say why `wait` waits for the other device, whose name comes before this."""
        return self.problem.detail if self.code in _DELIVERIES else self.dated(now_ms)


def judge(status: Status) -> list[Verdict]:
    """Return the verdicts on the node and on each database on each device, most urgent first."""
    found = [Verdict(each.code, each) for each in node_problems(status)]
    for copy in copies(status):
        for condition in conditions(copy.evidence):
            if not (isinstance(copy.database, AvailableDatabaseView) and condition in _DOES_NOT_CONCERN_RELAYS):
                found += (Verdict(condition, each, copy) for each in _problems(condition, copy, status))
    return sorted(found, key=lambda each: _URGENCY[each.code])


def with_effect(found: Iterable[Verdict], wanted: Effect) -> list[Verdict]:
    """Return the verdicts that have any of the effects, each problem once."""
    unique: dict[tuple[str, str], Verdict] = {}
    for each in found:
        if each.rule.effect & wanted:
            unique.setdefault((each.peer.site if each.peer else "", str(each.problem)), each)
    return [*unique.values()]


def verdicts(status: Status, wanted: Effect) -> list[Verdict]:
    return with_effect(judge(status), wanted)


def _problems(condition: Condition, copy: Copy, status: Status) -> Iterator[Problem]:
    """Put a condition into words, once for each of its causes."""
    rule, database, peer = RULES[condition], copy.database, copy.peer
    file = database if isinstance(database, AdoptedFileView) else None
    device = peer.name or peer.short if peer else ""
    data: dict[str, str | int] = {"device": device, "site": peer.site} if peer else {}
    if file and not peer:
        data["database"] = file.database
    text = rule.text.format(database=_name_of(database), device=device)
    problem = Problem(rule.code or condition.replace("_", "-"), text, data=data, is_severe=condition in _SEVERE)
    if condition is Condition.FAILED:
        failures = (each for each in status.failures if each.database == data.get("database", ""))
        yield from (replace(problem, detail=f"{each.work}: {each.error}") for each in failures)
    elif peer:
        yield replace(problem, detail=_exchange_detail(condition, peer, status))
    elif file:
        yield from _file_problems(condition, file, problem)
    else:
        yield replace(problem, detail=status.unfinished)


def _name_of(database: AdoptedFileView | AvailableDatabaseView | None) -> str:
    if database is None:
        return "your data"
    if isinstance(database, AdoptedFileView):
        return PurePath(database.database).name
    return database.file_name or database.profile or repr(next(iter(database.tables), database.schema))


def _exchange_detail(condition: Condition, peer: PeerView, status: Status) -> str:
    match condition:
        case Condition.STALLED:
            return peer.note
        case Condition.ROWS_DIFFER:
            return "; ".join(peer.differences)
        case Condition.TABLES_DIFFER:
            return table_problem(peer, status)
        case Condition.FOLDER_UNREAD:
            return f"cannot use it: {status.folder_problem}" if status.folder_problem else "it has not been read yet"
        case Condition.ARRIVING:
            return "a file there is incomplete or has not been imported"
    return states.wait_reason(peer) if condition in _DELIVERIES else ""


def _file_problems(condition: Condition, file: AdoptedFileView, problem: Problem) -> Iterator[Problem]:
    match condition:
        case Condition.PAUSED | Condition.LACKS_TABLE:
            yield file_problem(file)
        case Condition.OUTDATED | Condition.VERSIONS_DIFFER:
            yield from (replace(problem, detail=line) for line in file.versions_here)
        case Condition.AWAITS_UPGRADE:
            text = awaited_upgrade(file) or problem.text
            yield replace(problem, text=text, detail="; ".join(file.versions_elsewhere))
        case Condition.AWAITS_TABLE:
            yield replace(problem, detail=first_names([*map(repr, file.lacking)]))
        case Condition.ROWS_LEFT:
            causes = [each for each in file.warnings if each.is_about_rows]
            yield from (
                replace(problem, data=problem.data | {"table": each.table}, detail=each.text) for each in causes
            )
        case Condition.TABLES_LEFT if file.unsyncable:  # a program's own file has a warning for each table instead
            tables = f"table{'s' if file.unsyncable[1:] else ''} {first_names([*map(repr, file.unsyncable)], 3)}"
            yield replace(problem, text=f"the {tables} of {_name_of(file)} cannot sync")
        case Condition.TABLES_LEFT:
            return
        case _:
            reason = file.problem or file.unfinished or "changes are being signed or written"
            yield replace(problem, detail=f"{file.database} is not current: {reason}")


def file_problem(file: AdoptedFileView) -> Problem:
    """Return why a file is paused or incomplete, as a problem of the node."""
    cause = file.cause or as_problem(file.problem)
    text = f"{_name_of(file)} is {file.own_state}" + (f": {cause.text}" if cause.text else "")
    data = cause.data | {"database": file.database, "cause": cause.code}
    return replace(cause, code=f"database-{file.own_state}", text=text, data=data)


def awaited_upgrade(file: AdoptedFileView) -> str:
    """Say whose changes the file lacks until that device is upgraded, or return ""."""
    devices = " and ".join(file.awaits_upgrade)
    return devices and f"{_name_of(file)} gets the changes from {devices} once the application is upgraded there"


def age_text(device: DeviceStateView, now_ms: int) -> str:
    """Return a suffix with the age of a state, or "" for a connected device, which reports every change."""
    return "" if device.linked or device.reported_ms is None else f" (as of {span(now_ms - device.reported_ms)} ago)"
