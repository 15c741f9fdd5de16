"""What the state of a database on another device means here. Every indicator reads this one table. No I/O."""

from __future__ import annotations

from collections.abc import Iterable
from enum import Flag, auto
from pathlib import PurePath
from typing import Final, NamedTuple

from meshnode.api.views.common import AdoptedFileView, DeviceStateView
from meshnode.model.formatting import span
from meshnode.model.schema_records import DatabaseState


class Effect(Flag):
    NONE = 0
    NOTE = auto()  # it is normal, and `wait` and `verify` name it
    CAVEAT = auto()  # it qualifies "Up to date"
    DIFFERS = auto()  # the node is not up to date, `wait` keeps waiting, `verify` is not equal, and `doctor` warns
    DO_NOT_OPEN = auto()  # changing a whole file here would probably cause a conflict


class _Rule(NamedTuple):
    text: str
    connected: Effect
    disconnected: Effect


_IN_USE: Final = Effect.CAVEAT | Effect.DO_NOT_OPEN
_CHANGED: Final = Effect.DIFFERS | Effect.DO_NOT_OPEN
_RULES: Final = {
    DatabaseState.CURRENT: _Rule("is current", Effect.NONE, Effect.NONE),
    DatabaseState.NOT_ADDED: _Rule("is not added", Effect.NOTE, Effect.NOTE),
    DatabaseState.RELEASED: _Rule("was released", Effect.CAVEAT, Effect.CAVEAT),
    DatabaseState.UNKNOWN: _Rule("has an unknown state", Effect.NOTE, Effect.NOTE),
    DatabaseState.OPEN: _Rule("is open", _IN_USE, _IN_USE),
    # A device that has received the changes needs no connection to put them into its file.
    DatabaseState.BEHIND: _Rule("is behind", Effect.DIFFERS, Effect.CAVEAT),
    DatabaseState.UNSENT: _Rule("has unsent changes", _CHANGED, _CHANGED),
    DatabaseState.PAUSED: _Rule("is paused", Effect.DIFFERS, Effect.DIFFERS),
    DatabaseState.OTHER_MODE: _Rule("syncs in another mode", Effect.DIFFERS, Effect.DIFFERS),
}
# A file that syncs by rows is reported as open only while that keeps its node from reading and writing it.
_RULES_BY_ROWS: Final = _RULES | {DatabaseState.OPEN: _Rule("is open", Effect.DIFFERS, Effect.CAVEAT)}


class Verdict(NamedTuple):
    device: DeviceStateView
    text: str

    def dated(self, now_ms: int) -> str:
        return self.text + age_text(self.device, now_ms)


def verdicts(files: Iterable[AdoptedFileView], wanted: Effect) -> list[Verdict]:
    """Describe each state on another device that has any of the wanted effects."""
    found = []
    for file in files:
        for device in file.devices:
            rule = (_RULES if file.whole else _RULES_BY_ROWS)[DatabaseState(device.state)]
            if wanted & (rule.connected if device.linked else rule.disconnected):
                found.append(Verdict(device, f"{PurePath(file.database).name} {rule.text} on {device.name}"))
    return found


def age_text(device: DeviceStateView, now_ms: int) -> str:
    """Return a suffix with the age of a state, or "" for a connected device, which reports every change."""
    return "" if device.linked or device.reported_ms is None else f" (as of {span(now_ms - device.reported_ms)} ago)"
