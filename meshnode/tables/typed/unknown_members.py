"""Keep the members of nested objects that a row type has no field for, such as those that a newer version added.

A save involves three JSON values: the *stored* one, the part of it that is *known* to the type, and the *saved* one.
What the stored value has beyond the known one is copied into the saved one. If an object with unknown members is gone
while another has appeared, the two may be the same object, so the save is refused.
"""

import json
from collections import defaultdict
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, Final

from meshnode.errors import RowError
from meshnode.model.event import Scalar
from meshnode.store.tables.queries import Row
from meshnode.tables.typed.row_fields import json_text
from meshnode.tables.typed.row_types import RowType

_REFUSED: Final = (
    "this save could lose nested fields that another version of the application wrote; upgrade the application, or "
    "add, remove and edit items in separate saves"
)


def with_unknown_members(row_type: RowType[Any], row: Row, columns: Mapping[str, Scalar]) -> dict[str, Scalar]:
    """Return these JSON `columns` with the row's unknown members. Raises RowError if some have no sure place."""
    completed, copier = dict(columns), _Copier()
    known_texts = {name: _known_text(row_type, row, name) for name in columns}
    if all(known in (None, row.columns.get(name)) for name, known in known_texts.items()):
        return completed
    for name, text in columns.items():
        known = known_texts[name]
        stored = None if known is None else row.columns.get(name)
        try:
            value = copier.complete(*(json.loads(str(each or "null")) for each in (stored, known, text)))
            if stored and text:
                completed[name] = stored if text == known else json_text(value)
        except (ValueError, RecursionError) as error:
            raise RowError(row_type.table, name, f"{_REFUSED} ({error})", row.key) from error
        if (copier.removes_unknown and copier.adds_objects) or not _reads_alike(
            row_type, row, name, text, completed[name]
        ):
            raise RowError(row_type.table, name, _REFUSED, row.key)
    return completed


def _known_text(row_type: RowType[Any], row: Row, name: str) -> Scalar:
    """Return a cell as the row type reads it, or None if it cannot. A save then replaces it."""
    with suppress(RowError):
        return row_type.rewritten(name, row)
    return None


def _reads_alike(row_type: RowType[Any], row: Row, name: str, text: Scalar, completed: Scalar) -> bool:
    """Return whether the copied members leave the caller's value as it is. A validator may read them, for example."""
    return completed == text or _known_text(row_type, row._replace(columns={name: completed}), name) == text


class _Copier:
    """Copies unknown members, and notes the objects that have no counterpart."""

    def __init__(self) -> None:
        self.removes_unknown = False  # whether an object with unknown members is gone
        self.adds_objects = False

    def complete(self, stored: Any, known: Any, saved: Any) -> Any:
        """Return `saved` with the unknown members. None stands for a value that one of the three lacks."""
        if stored == known == saved:
            return saved
        if type(stored) is type(known) is type(saved) is dict:
            both = {name: self.complete(stored.get(name), known.get(name), saved.get(name)) for name in known | saved}
            return {name: stored[name] for name in stored.keys() - known.keys()} | {name: both[name] for name in saved}
        if type(stored) is type(known) is type(saved) is list:
            return self._complete_items(stored, known, saved)
        self.removes_unknown |= _has_unknown(stored, known)
        self.adds_objects |= isinstance(saved, dict | list) and bool(saved) and saved != known
        return saved

    def _complete_items(self, stored: list[Any], known: list[Any], saved: list[Any]) -> list[Any]:
        stored = _in_order_of(known, stored)
        origins = _pair_items(stored, known, saved)
        for index in set(range(len(known))).difference(origins.values()):
            self.complete(stored[index], known[index], None)
        sources = {index: (stored[origin], known[origin]) for index, origin in origins.items()}
        items = [self.complete(*sources.get(index, (None, None)), item) for index, item in enumerate(saved)]
        return items + stored[len(known) :]  # the further fields of an object that is stored as an array


def _has_unknown(stored: Any, known: Any) -> bool:
    if type(stored) is type(known) is dict:
        return any(name not in known or _has_unknown(value, known[name]) for name, value in stored.items())
    if type(stored) is type(known) is list:
        return len(stored) > len(known) or any(map(_has_unknown, stored, known, strict=False))
    return False


def _in_order_of(known: list[Any], stored: list[Any]) -> list[Any]:
    """Return the stored item for each known one, and then the rest. A set or a validator may have sorted them."""
    names = {name for item in known if isinstance(item, dict) for name in item}
    visible = [
        {name: item[name] for name in names & item.keys()} if isinstance(item, dict) else item for item in stored
    ]
    origins = _pair_items(visible, visible, known)
    paired = set(origins.values())
    rest = (item for index, item in enumerate(stored) if index not in paired)
    ordered = [stored[origins[index]] if index in origins else next(rest, None) for index in range(len(known))]
    return [*ordered, *rest]


def _pair_items(stored: list[Any], known: list[Any], saved: list[Any]) -> dict[int, int]:
    """Return, by index in `saved`, the index of the known item that each comes from, if that can be told."""
    old, new = dict(enumerate(known)), dict(enumerate(saved))  # the items that are not paired yet
    origins: dict[int, int] = {}

    def pair_by(identity: Callable[[int, Any], object]) -> None:
        candidates = _grouped(old, identity)
        for key, indexes in _grouped(new, identity).items():
            found = candidates[key]
            # If one of several items that look alike is gone, it matters which.
            if len(found) <= len(indexes) or all(stored[each] == stored[found[0]] for each in found):
                for index, origin in zip(indexes, found, strict=False):
                    origins[index] = origin
                    del new[index], old[origin]

    if len(known) == len(saved):
        pair_by(lambda index, item: [index, item])
    pair_by(lambda _, item: [item])
    pair_by(lambda _, item: _id(item))
    pair_by(lambda _, item: _texts(item) if _id(item) is None else None)
    if len(old) == len(new) == 1:  # one item was edited in its place
        pair_by(lambda index, item: [index, _id(item)])
    return origins


def _grouped(items: Mapping[int, Any], identity: Callable[[int, Any], object]) -> dict[str, list[int]]:
    """Return the indexes of the items that have an identity, by its JSON text."""
    groups = defaultdict(list)
    for index, item in items.items():
        if (key := identity(index, item)) is not None:
            groups[json_text(key)].append(index)
    return groups


def _id(item: Any) -> object:
    return item.get("id") if isinstance(item, dict) else None


def _texts(item: Any) -> dict[str, str] | None:
    """Return an object's text members, which tend to stay the same when it is ticked, counted or renumbered."""
    members = item.items() if isinstance(item, dict) else ()
    return {name: value for name, value in members if value and isinstance(value, str)} or None
