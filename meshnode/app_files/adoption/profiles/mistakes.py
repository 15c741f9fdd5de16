"""Find the mistakes that a profile has by itself, whether a user wrote it or a member sent it."""

import math
from collections import Counter
from collections.abc import Iterable, Iterator
from difflib import get_close_matches
from typing import Any, Final

import msgspec
from msgspec import inspect

from meshnode.errors import UsageError
from meshnode.limits import ID_BLOCK, SMALLEST_ID_BLOCK
from meshnode.model.formatting import quoted
from meshnode.model.profiles import OnClash, Profile, TableProfile, split_pattern
from meshnode.model.schema_records import MergeRule

type KeyPath = tuple[str | int, ...]

_FORMS: Final[dict[type[inspect.Type], tuple[type, str]]] = {
    inspect.StructType: (dict, "a table, as in { key = value }"),
    inspect.DictType: (dict, "a table, as in { key = value }"),
    inspect.VarTupleType: (list, "a list in square brackets"),
    inspect.EnumType: (str, "text in quotes"),
    inspect.StrType: (str, "text in quotes"),
    inspect.IntType: (int, "a whole number"),
    inspect.FloatType: (float, "a fraction"),
    inspect.BoolType: (bool, "true or false"),
}


class ProfileError(UsageError):
    """A mistake in the value at `path`."""

    def __init__(self, path: KeyPath, text: str) -> None:
        super().__init__(text)
        self.path = path


def checked(data: object) -> Profile:
    """Return the profile that decoded TOML or JSON describes. Raises ProfileError."""
    _check_form(data, inspect.type_info(Profile), ())
    profile = msgspec.convert(data, Profile)
    for mistake in _contradictions(profile):
        raise mistake
    return profile


def suggestion(name: str, known: Iterable[str]) -> str:
    """Return the known name that was probably meant, or else all of them, as the end of a message."""
    by_folded = {each.casefold(): each for each in known}
    if near := get_close_matches(name.casefold(), by_folded, n=1):
        return f"did you mean {quoted(by_folded[near[0]])}?"
    return f"use one of {', '.join(map(quoted, by_folded.values()))}"


def _check_form(value: Any, expected: inspect.Type, path: KeyPath) -> None:
    """Raise ProfileError unless a parsed value has the expected type. `path` is its place in the profile.

    `msgspec.convert` checks the same, but its messages name neither the table nor an alternative.
    """
    members = expected.types if isinstance(expected, inspect.UnionType) else (expected,)
    forms = [(each, *_FORMS[type(each)]) for each in members if type(each) in _FORMS]
    subject = _subject(path)
    match next((each for each, kind, _ in forms if type(value) is kind), None):
        case None:
            raise ProfileError(path, f"{subject} must be {', or '.join(text for _, _, text in forms)}")
        case inspect.StructType(fields=fields):
            _check_keys(value, {each.encode_name: each for each in fields}, path)
        case inspect.DictType(value_type=inner):
            for name, item in value.items():
                _check_form(item, inner, (*path, name))
        case inspect.VarTupleType(item_type=inner):
            for at, item in enumerate(value):
                _check_form(item, inner, (*path, at))
        case inspect.EnumType(cls=choices) if value not in (names := [each.value for each in choices]):
            raise ProfileError(path, f"{subject} cannot be {quoted(value)}: {suggestion(value, names)}")
        case inspect.IntType() if not -(2**63) <= value < 2**63:
            raise ProfileError(path, f"{subject} must fit in 64 bits")
        case inspect.FloatType() if not math.isfinite(value):
            raise ProfileError(path, f"{subject} must be a finite number")


def _subject(path: KeyPath) -> str:
    if not path:
        return "a profile"
    return quoted(path[-1]) if isinstance(path[-1], str) else f"each item of {_subject(path[:-1])}"


def _check_keys(values: dict[str, Any], fields: dict[str, inspect.Field], path: KeyPath) -> None:
    for name, value in values.items():
        if name not in fields:
            advice = suggestion(name, fields)
            if name in Profile.__struct_fields__:
                advice = "move it above the first [section]"
            elif name in TableProfile.__struct_fields__:
                advice = "move it below a line such as [tables.NAME]"
            raise ProfileError((*path, name), f"there is no key {quoted(name)} here: {advice}")
        _check_form(value, fields[name].type, (*path, name))
    if missing := [name for name, field in fields.items() if field.required and name not in values]:
        raise ProfileError(path, f"{_subject(path)} needs the key {quoted(missing[0])}")


def _contradictions(profile: Profile) -> Iterator[ProfileError]:
    if profile.id_block is not None and not SMALLEST_ID_BLOCK <= profile.id_block <= ID_BLOCK:
        yield ProfileError(("id_block",), f"the id block must be between {SMALLEST_ID_BLOCK} and {ID_BLOCK}")
    # A pattern's place is its index in the list `create`, or the pattern itself as a key of `tables`.
    for key, patterns in (("create", enumerate(profile.create)), ("tables", zip(profile.tables, profile.tables))):  # noqa: B905
        for place, pattern in patterns:
            if len(split_pattern(pattern)) > 2:
                yield ProfileError((key, place), f"{quoted(pattern)} has several wildcards: use one * at most")
    for name, table in profile.tables.items():
        yield from _table_contradictions(table, ("tables", name))


def _table_contradictions(table: TableProfile, path: KeyPath) -> Iterator[ProfileError]:
    if len(set(table.key)) < len(table.key):
        yield ProfileError((*path, "key"), "the key names a column twice")
    for at, rule in enumerate(table.unique):
        if rule.on_clash is OnClash.RENUMBER and not rule.columns:
            yield ProfileError((*path, "unique", at), "name the column to renumber, last in `columns`")
    grouped = Counter(name for group in table.together for name in group)
    for name, count in grouped.items():
        if count > 1:
            yield ProfileError((*path, "together"), f"{quoted(name)} is listed twice: make one group of its partners")
        if table.merge.get(name, MergeRule.LATEST) is not MergeRule.LATEST:
            yield ProfileError((*path, "together"), f"{quoted(name)} merges by itself: take it out of the group")
    unique = [name for rule in table.unique for name in rule.columns]
    for key, columns in {"key": table.key, "unique": unique, "merge": table.merge, "paths": table.paths}.items():
        for name in sorted(set(table.local_columns).intersection(columns)):
            yield ProfileError((*path, key), f"{quoted(name)} does not sync: take it out of `{key}` or `local_columns`")
