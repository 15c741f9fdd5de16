"""Three-way merges of JSON text: an array as a set, and an object by member."""

import json
from collections.abc import Callable, Hashable
from decimal import Decimal
from typing import Any, Final, NoReturn

import msgspec

from meshnode.codec.encoders import json_encoder
from meshnode.limits import MERGE_JSON_ITEMS
from meshnode.merge.differences import UnmergeableError

_ABSENT: Final = object()


class _Number:
    """A number that keeps its spelling, and is compared by its exact value. Unlike in Python, 1 differs from true."""

    __slots__ = ("text",)

    def __init__(self, text: str) -> None:
        self.text = text

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _Number) and (self.text == other.text or Decimal(self.text) == Decimal(other.text))

    def __hash__(self) -> int:
        return hash(float(self.text))


_encode: Final = json_encoder(enc_hook=lambda number: msgspec.Raw(number.text))


def merge_set(ancestor: str, edit: str, winner: str) -> str:
    """Apply an edit's additions and removals to the winner, whose order is kept. Raises UnmergeableError."""
    return _merge_parsed(_merge_elements, ancestor or "[]", edit, winner)


def merge_json(ancestor: str, edit: str, winner: str) -> str:
    """Apply an edit's changes of object members to the winner, recursively. Raises UnmergeableError."""
    return _merge_parsed(_merge_members, ancestor or "{}", edit, winner)


def changes_number(before: str, after: str) -> bool:
    """Return whether both texts are JSON, and a number has changed from one to the other."""
    try:
        return _changes_number(_parse_untrusted(before), _parse_untrusted(after))
    except UnmergeableError, ValueError, ArithmeticError, RecursionError:
        return False


def _changes_number(old: Any, new: Any) -> bool:
    """Return whether a number in `new` differs from the one in its place in `old`. A missing member counts as zero."""
    if isinstance(new, dict):
        members = old if isinstance(old, dict) else {}
        return any(_changes_number(members.get(name), each) for name, each in new.items())
    if isinstance(new, list):
        return isinstance(old, list) and any(map(_changes_number, old, new, strict=False))
    return isinstance(new, _Number) and new != (old if isinstance(old, _Number) else _Number("0"))


def _merge_parsed(merge: Callable[[Any, Any, Any], Any], ancestor: str, edit: str, winner: str) -> str:
    """Parse the three texts and merge them. A result that equals one side keeps that side's formatting."""
    try:
        old, edited, winning = map(_parse_untrusted, (ancestor, edit, winner))
        merged = merge(old, edited, winning)
        return winner if merged == winning else edit if merged == edited else _encode(merged).decode()
    except (ValueError, ArithmeticError, RecursionError) as error:
        raise UnmergeableError("a version is not valid JSON") from error


def _hashable(item: Any) -> Hashable:
    if isinstance(item, dict):
        return frozenset((name, _hashable(each)) for name, each in item.items())
    return tuple(map(_hashable, item)) if isinstance(item, list) else item


def _merge_elements(old: Any, edited: Any, winning: Any) -> list[Any]:
    """Apply the elements that `edited` has added to or removed from `old` to `winning`, keeping its order."""
    if not all(isinstance(each, list) for each in (old, edited, winning)):
        raise UnmergeableError("a version is not a JSON array")
    before = set(map(_hashable, old))
    after = {_hashable(item): item for item in edited}
    present = {_hashable(item): item for item in winning}
    if (len(before), len(after), len(present)) != (len(old), len(edited), len(winning)):
        raise UnmergeableError("a version repeats an element")  # a change in the number of copies would be lost
    kept = [item for name, item in present.items() if name in after or name not in before]
    known = before.union(present)
    return kept + [item for name, item in after.items() if name not in known]


def _merge_members(old: Any, edited: Any, winning: Any) -> Any:
    """Merge objects member by member. Any other value may have been changed by only one side, or by both alike.

    Two equal changes of a number are a conflict, since both may count (`merge/counts.py`).
    `old` is the common ancestor. `_ABSENT` stands for a member that a side lacks, so removals merge like any change.
    """
    if isinstance(edited, dict) and isinstance(winning, dict) and (old is _ABSENT or isinstance(old, dict)):
        sides: tuple[Any, ...] = ({} if old is _ABSENT else old, edited, winning)
        merged = {name: _merge_members(*[side.get(name, _ABSENT) for side in sides]) for name in winning | edited}
        return {name: value for name, value in merged.items() if value is not _ABSENT}
    if edited == old:
        return winning
    if winning == old:
        return edited
    if edited == winning:
        if _changes_number(old, edited):
            raise UnmergeableError("both changed a number in the same way, and each change may count")
        return winning
    raise UnmergeableError("both changed the same JSON member")


def _parse_untrusted(text: str) -> Any:
    """Parse JSON of limited size, without rounding its numbers."""
    if sum(map(text.count, ",[{")) > MERGE_JSON_ITEMS:
        raise UnmergeableError(f"a version has more than {MERGE_JSON_ITEMS:,} JSON items")
    return json.loads(
        text,
        parse_int=_Number,
        parse_float=_Number,
        parse_constant=_reject_nan,
        object_pairs_hook=_object_without_duplicates,
    )


def _object_without_duplicates(members: list[tuple[str, Any]]) -> dict[str, Any]:
    """Build a JSON object. A repeated name is unmergeable, because only one of its values would survive."""
    if len(unique := dict(members)) < len(members):
        raise UnmergeableError("a version repeats the name of a JSON member")
    return unique


def _reject_nan(_constant: str) -> NoReturn:
    raise ValueError
