"""Formatting of the keys and values on a conflict card.

Values are truncated because all cards on a page are resent whenever one changes.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from meshnode.api.views.common import Value
from meshnode.api.views.conflicts import ConflictView, SideView

CHARACTERS: Final = 4000  # per value; `meshnode conflicts -o json` prints it in full
CHARACTERS_OF_ROW: Final = 800  # per value, when a whole row is shown
COLUMNS: Final = 16  # columns shown per row
KEY_CHARACTERS: Final = 60  # per key column
_WITHOUT_ROW: Final = {"orphan": "the parent row is missing", "invalid": "no row"}


@dataclass(frozen=True, slots=True)
class ConflictValue:
    """A formatted value. If `text` is empty, `kind` alone describes it."""

    kind: str
    text: str = ""
    left_out: str = ""  # how much was truncated
    name: str = ""  # the column name, when a whole row is shown


def written(value: Value, most: int = CHARACTERS, name: str = "") -> ConflictValue:
    """Format a value with its type, so that `1`, `1.0`, `true` and the text `1` are distinguishable."""
    if value is None:
        return ConflictValue("no value (null)", name=name)
    if isinstance(value, bool):
        return ConflictValue("boolean", "true" if value else "false", name=name)
    if isinstance(value, int | float):
        return ConflictValue("integer" if isinstance(value, int) else "real", repr(value), name=name)
    if isinstance(value, bytes):
        more = f"{len(value) - most // 2:,} more bytes" if len(value) > most // 2 else ""
        return ConflictValue(
            f"{len(value):,} byte{'' if len(value) == 1 else 's'}", value[: most // 2].hex(), more, name
        )
    if not value:
        return ConflictValue("empty text", name=name)
    more = f"{len(value) - most:,} more characters" if len(value) > most else ""
    return ConflictValue("text", value[:most], more, name)


def values_of(conflict: ConflictView, side: SideView) -> list[ConflictValue]:
    """Format one side's write: a value, the columns of a row, or a delete."""
    if not side.kept:
        return [ConflictValue("no longer available: removed from the log and too large for the conflict record")]
    if side.left_out:
        return [ConflictValue("too large for this list; see `meshnode events`")]
    if conflict.column is not None:
        return [written(side.value)]
    value: object = side.value
    if not isinstance(value, Mapping):
        return [ConflictValue(_WITHOUT_ROW.get(conflict.kind, "deleted the row"))]
    shown = [written(each, CHARACTERS_OF_ROW, name) for name, each in list(value.items())[:COLUMNS]]
    more = [ConflictValue(f"and {len(value) - COLUMNS} more columns")] if len(value) > COLUMNS else []
    return [*shown, *more] or [ConflictValue("wrote only the row's key")]


def key_of(conflict: ConflictView) -> str:
    """Format the row's key, with column names if it is composite."""
    parts = {name: _short(value) for name, value in conflict.key.items()}
    if not parts:
        return "a key too large to show"
    return (
        next(iter(parts.values())) if len(parts) == 1 else ", ".join(f"{name} {text}" for name, text in parts.items())
    )


def _short(value: Value) -> str:
    if isinstance(value, bytes):
        value = value[:KEY_CHARACTERS].hex()
    text = value if isinstance(value, str) else str(value)
    return text if len(text) <= KEY_CHARACTERS else f"{text[:KEY_CHARACTERS]}…"
