"""Formatting of the old and new values in a row's history and in the preview of a revert."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from meshnode.api.views.history import CellChange
from meshnode.control.web.display.texts import shown
from meshnode.control.web.display.values import DisplayValue, display_value

INSIDE: Final = 4000  # characters of the expanded values of one change together


@dataclass(frozen=True, slots=True)
class DisplayChange:
    """A column's values before and after a change."""

    column: str
    old: DisplayValue
    new: DisplayValue


def display_changes(changes: Sequence[CellChange]) -> list[DisplayChange]:
    """Format the changed cells of one row."""
    room = INSIDE // max(len(changes), 1)
    return [
        DisplayChange(shown(each.column, 40), display_value(each.old, room), display_value(each.new, room))
        for each in changes
    ]
