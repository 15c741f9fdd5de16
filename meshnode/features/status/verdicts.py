"""What each condition of this device, and each state of a database on another, means for every indicator. No I/O.

The *indicators* are `status`, the dashboard, `SyncStatus`, `wait`, `verify` and `doctor`.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import Flag, auto
from pathlib import PurePath
from typing import Final, NamedTuple

from meshnode.api.views.common import AdoptedFileView, DeviceStateView
from meshnode.model.formatting import span
from meshnode.model.problems import Problem
from meshnode.model.schema_records import DatabaseState


class Effect(Flag):
    NONE = 0
    NOTE = auto()  # `wait` and `verify` name it
    CAVEAT = auto()  # it qualifies "Up to date"
    SYNCING = auto()  # the node's state is "syncing"
    ATTENTION = auto()  # the node's state is "needs attention"
    INCOMPLETE = auto()  # `wait` keeps waiting, even if every change is delivered
    UNEQUAL = auto()  # `verify` does not say "equal", even if the stores are


class Rule(NamedTuple):
    effect: Effect
    check: str = ""  # the check of `doctor` that does not pass
    advice: str = ""  # for `doctor`; empty if that check examines the cause itself


_NAMED: Final = Effect.ATTENTION | Effect.NOTE
_STOPPED: Final = Effect.ATTENTION | Effect.INCOMPLETE
_DIFFERS: Final = Effect.SYNCING | Effect.INCOMPLETE | Effect.UNEQUAL

RULES: Final = {  # by the code of a condition of this device
    "retired": Rule(_STOPPED, "membership"),
    "not-a-member": Rule(_STOPPED, "membership"),
    "disk-full": Rule(_STOPPED, "disk"),
    "sending-paused": Rule(_NAMED, "identity"),
    "disabled": Rule(_NAMED, "links", "enable it"),
    "not-running": Rule(Effect.ATTENTION, "node"),
    "network-failed": Rule(_NAMED, "links", "remove the cause, then restart the application"),
    "offline": Rule(_NAMED, "links", "call `set_online(True)` or restart the node"),
    "stalled": Rule(_STOPPED, "streams"),
    "join-request": Rule(Effect.ATTENTION, "membership", "approve or deny it"),
    "clock-problem": Rule(_NAMED, "clock"),
    "folder-problem": Rule(_NAMED, "links", "check that it is mounted, writable and not full; sync then resumes"),
    "database-paused": Rule(_STOPPED | Effect.UNEQUAL, "adopted"),
    "database-incomplete": Rule(_STOPPED | Effect.UNEQUAL, "adopted"),
    "versions-differ": Rule(Effect.ATTENTION | Effect.UNEQUAL, "schema", "upgrade the application where it is behind"),
    "table-cannot-sync": Rule(_NAMED, "schema", "change the table as described"),
    "table-missing": Rule(_NAMED, "held", "create the table"),
    "tables-differ": Rule(Effect.ATTENTION, "schema"),
    "changes-rejected": Rule(_NAMED, "held"),
    "download-stalled": Rule(_STOPPED, "held", "connect a device that has them, or make room for them"),
    "conflict": Rule(_NAMED, "conflicts"),
    "some-data-does-not-sync": Rule(_NAMED, "adopted", "correct that, or tell the application's maker"),
    "some-data-may-differ": Rule(Effect.CAVEAT | Effect.NOTE),
    "restart-needed": Rule(Effect.ATTENTION, "config", "restart the node"),
    "database-behind": Rule(_DIFFERS),
    "upgrade-elsewhere": Rule(Effect.SYNCING | Effect.UNEQUAL, "schema", "check that device"),
    # `wait` follows the delivery itself, since a busy mesh always has something in transit.
    "in-transit": Rule(Effect.SYNCING),
}


class _StateRule(NamedTuple):
    text: str
    connected: Effect
    disconnected: Effect


_STATES: Final = {
    DatabaseState.CURRENT: _StateRule("is current", Effect.NONE, Effect.NONE),
    DatabaseState.NOT_ADDED: _StateRule("is not added", Effect.NOTE, Effect.NOTE),
    DatabaseState.RELEASED: _StateRule("was released", Effect.CAVEAT, Effect.CAVEAT),
    DatabaseState.UNKNOWN: _StateRule("has an unknown state", Effect.NOTE, Effect.NOTE),
    DatabaseState.OPEN: _StateRule("is open", Effect.CAVEAT, Effect.CAVEAT),
    # A device that has received the changes needs no connection to put them into its file.
    DatabaseState.BEHIND: _StateRule("is behind", _DIFFERS, Effect.CAVEAT),
    DatabaseState.UNSENT: _StateRule("has unsent changes", _DIFFERS, _DIFFERS),
    DatabaseState.CONFLICT: _StateRule("has a conflict", _DIFFERS, _DIFFERS),
    DatabaseState.PAUSED: _StateRule("is paused", _DIFFERS, _DIFFERS),
    DatabaseState.OTHER_MODE: _StateRule("syncs in another mode", _DIFFERS, _DIFFERS),
}
# A file that syncs by rows is reported as open only while that keeps its node from reading and writing it.
_STATES_BY_ROWS: Final = _STATES | {DatabaseState.OPEN: _StateRule("is open", _DIFFERS, Effect.CAVEAT)}


class Verdict(NamedTuple):
    problem: Problem
    rule: Rule
    device: DeviceStateView | None = None  # set for the state of a database on another device

    def dated(self, now_ms: int) -> str:
        return self.problem.description + (age_text(self.device, now_ms) if self.device else "")


def on_other_devices(files: Iterable[AdoptedFileView], wanted: Effect) -> list[Verdict]:
    """Judge each state on another device that has any of the wanted effects."""
    found = []
    for file in files:
        for device in file.devices:
            state = (_STATES if file.whole else _STATES_BY_ROWS)[DatabaseState(device.state)]
            if device.is_open and device.state == DatabaseState.BEHIND:
                state = _StateRule("must be closed to get its newer version", _DIFFERS, Effect.CAVEAT)
            effect = state.connected if device.linked else state.disconnected
            if effect & wanted:
                problem = Problem("other-device", f"{PurePath(file.database).name} {state.text} on {device.name}")
                found.append(Verdict(problem, Rule(effect, "adopted", "check the status of that device"), device))
    return found


def age_text(device: DeviceStateView, now_ms: int) -> str:
    """Return a suffix with the age of a state, or "" for a connected device, which reports every change."""
    return "" if device.linked or device.reported_ms is None else f" (as of {span(now_ms - device.reported_ms)} ago)"
