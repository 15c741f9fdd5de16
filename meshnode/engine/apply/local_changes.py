"""A local write before it is signed, and its *view*: what its author had seen of the row.

A write replaces only the values that its view says were `read`. Any other value that it overwrites or deletes becomes a
conflict, exactly as if that had arrived after the write. A view that says nothing has read nothing, so a forgotten case
costs a conflict and never a value. `View.unseen` applies this rule to every write.

| The author                        | Has read                                     | Stated by                         |
|-----------------------------------|----------------------------------------------|-----------------------------------|
| A caller of the API               | The store's row, or the base that it passes  | `API_VIEW`, `tables/typed/`    |
| An application with a file        | The writes that the file showed              | `Comparison.view`                 |
| A user who decides a conflict     | Those, and the sides of that conflict        | `authoring/user_views.py`         |
| The node, in a repair or a merge  | The columns that it has copied or examined   | The repair, as it makes its write |

Suppose that `desk` gives a row another id, by copying it and deleting the old key. It has read `title`, which it
copies. `lap` runs a newer application, and has set `due`, a column that `desk` lacks. The delete does not name `due`,
so that value conflicts with it, and is kept.
"""

from collections.abc import Collection, Container, Iterable, Mapping
from typing import Any, Final

import msgspec

from meshnode.model.ancestry import Ranges
from meshnode.model.event import Cell, KeyValue

DELETED: Final = object()
"""Stands for the value of a stale column if the author saw the row as deleted."""
UNSEEN: Final = object()
"""Stands for the value of a stale column if the write is to replace no other."""
WINNER: Final = object()
"""Stands for the value of a stale column if the author saw that, but not the delete that it has outlived."""


class AllExcept(msgspec.Struct, frozen=True):
    """Every column but these, including the columns that this device lacks."""

    names: Collection[str]

    def __contains__(self, name: object) -> bool:
        return name not in self.names


EVERYTHING: Final = AllExcept(())


class View(msgspec.Struct, frozen=True):
    """What the author of a write had seen of its row, and what else the write says to other devices."""

    read: Container[str] = ()  # the columns whose current value it had seen, unless they are `stale`
    # The columns in which it had another version: a write (`Shown`), a value, DELETED, UNSEEN or WINNER.
    stale: Mapping[str, Any] = {}
    settles: frozenset[bytes] = frozenset()  # the IDs of the conflicts that it decides; a row shows none of them
    merges: frozenset[bytes] = frozenset()  # in a write-back, the IDs of the conflicts whose edits it has applied
    repeats: Mapping[str, tuple[bytes, ...]] = {}  # and for columns without a rule, the clocks of the edits it repeats
    edits: Collection[str] | None = ()  # the columns in which a user changed the value shown; None for all
    uncertain: Collection[str] = ()  # the sums that an insert or a migration has set, and that may hold an increment
    deliberate: Collection[str | None] = ()  # the columns in which it closes a cycle or decides; None: a chosen delete
    undoes: Mapping[str, Ranges] = {}  # the columns with a merge rule that get an inverse, with the writes it undoes
    follows: Collection[bytes] = ()  # the clocks of writes to other columns that its author's triggers have seen

    def unseen(self, replaced: Iterable[str], *, is_delete: bool) -> dict[str, Any]:
        """Return the `stale` columns, and the unread ones among those whose values the write has `replaced`."""
        unread = (name for name in replaced if name not in self.read)
        return {**dict.fromkeys(unread, DELETED if is_delete else UNSEEN), **self.stale}


CURRENT: Final = View(EVERYTHING)
"""The view of an author that has seen all of the row's current values, and none of its conflicts."""
API_VIEW: Final = View(EVERYTHING, edits=None)
"""The view of a write through the API that names no base. It is `CURRENT`, and each column is a user's edit."""


class LocalChange(msgspec.Struct, frozen=True, gc=False):
    """A write to one row. Only the given columns change; `columns=None` deletes the row."""

    schema: str
    table: str
    key: Mapping[str, KeyValue]
    columns: Mapping[str, Cell] | None
    missing_ok: bool = False  # for a delete: the row need not exist
    # None takes the writer's default: `API_VIEW` in `write_changes`, and elsewhere a view that has seen nothing.
    view: View | None = None
    # Values that have lost already, in a delete or an empty write. Unless None, the empty write is an annotation.
    lost: Mapping[str, Cell] | None = None
    ancestry: bytes | None = None  # the cell that says what the write includes; the engine fills it in

    def marked(self, **fields: Any) -> LocalChange:
        """Return the change with these fields set in its view."""
        return msgspec.structs.replace(self, view=msgspec.structs.replace(self.view or View(), **fields))


def starting_from(change: LocalChange, defaults: Mapping[str, Cell]) -> list[LocalChange]:
    """Return an edit, preceded by a write of the column defaults that it started from.

    A merge rule takes an unwritten cell for empty. If two devices raise a sum from its default of 10 to 11, the result
    would be 22 instead of 12. Defaults that are themselves zero or empty need no write.
    """
    cells = {name: each for name, each in defaults.items() if each and each not in ("[]", "{}")}
    return [msgspec.structs.replace(change, columns=cells, view=CURRENT), change] if cells else [change]
