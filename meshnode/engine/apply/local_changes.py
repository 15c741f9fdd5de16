"""A local write before it is signed, and what its author was looking at."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, Final

import msgspec

from meshnode.model.ancestry import Ranges
from meshnode.model.event import Cell, KeyValue

DELETED: Final = object()
"""Stands for the value of a stale column if the author saw the row as deleted."""
UNSEEN: Final = object()
"""Stands for the value of a stale column if the write is to replace no other."""


class View(msgspec.Struct, frozen=True):
    """What the author of a write had seen of its row. By default that is the current values, and no conflict."""

    # The columns whose current version it had not seen, each with the write that it had (`Shown`), or else that value.
    stale: Mapping[str, Any] = {}
    sees_conflicts: bool = False  # the write ends the conflicts about the row, and about its columns without a rule
    settles: frozenset[bytes] = frozenset()  # the IDs of further conflicts that it ends
    merges: frozenset[bytes] = frozenset()  # in a write-back, the IDs of the conflicts whose edits it has applied
    repeats: Mapping[str, tuple[bytes, ...]] = {}  # and for columns without a rule, the clocks of the edits it repeats
    edits: Collection[str] | None = ()  # the columns in which a user changed the value shown; None for all
    uncertain: Collection[str] = ()  # the sums that an insert or a migration has set, and that may hold an increment
    deliberate: Collection[str | None] = ()  # the columns in which it closes a cycle or decides; None: a chosen delete
    undoes: Mapping[str, Ranges] = {}  # the columns with a merge rule that get an inverse, with the writes it undoes


API_VIEW: Final = View(sees_conflicts=True, edits=None)
"""The view of a write through the API that names no base."""


class LocalChange(msgspec.Struct, frozen=True, gc=False):
    """A write to one row. Only the given columns change; `columns=None` deletes the row."""

    schema: str
    table: str
    key: Mapping[str, KeyValue]
    columns: Mapping[str, Cell] | None
    missing_ok: bool = False  # for a delete: the row need not exist
    view: View | None = None  # None for the default of the write's source
    # Values that have lost already, in a delete or an empty write. Unless None, the empty write is an annotation.
    lost: Mapping[str, Cell] | None = None
    ancestry: bytes | None = None  # the cell that says what the write includes; the engine fills it in


def starting_from(change: LocalChange, defaults: Mapping[str, Cell]) -> list[LocalChange]:
    """Return an edit, preceded by a write of the column defaults that it started from.

    A merge rule takes an unwritten cell for empty. If two devices raise a sum from its default of 10 to 11, the result
    would be 22 instead of 12. Defaults that are themselves zero or empty need no write.
    """
    cells = {name: each for name, each in defaults.items() if each and each not in ("[]", "{}")}
    return [msgspec.structs.replace(change, columns=cells, view=View()), change] if cells else [change]
