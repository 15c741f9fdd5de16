"""Describe how a starter row began, in a form that is the same on every device, and find rows that began alike."""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any, Final

import msgspec

from meshnode.app_files.adoption.state import references
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import limits
from meshnode.app_files.sqlite.tables import Values
from meshnode.codec import cbor
from meshnode.codec.digest import blake3_256
from meshnode.codec.encoders import msgpack_encoder

type Digests = dict[str, bytes]  # by column

_DIGEST_BYTES: Final = 6
_DAY_S: Final = 86_400
_RECENT_S: Final = 2 * _DAY_S  # allows for a date without a time, in any time zone
_MIGRATION_S: Final = 600  # how long before its capture a migration may have read the clock
_JULIAN_1970: Final = 2_440_587.5
_RANDOM_INTEGER: Final = 2**52  # more than any count, or time in microseconds
_UUID_BYTES: Final = 16
_UUID4: Final = re.compile(r"[0-9a-f]{8}-?[0-9a-f]{4}-?4[0-9a-f]{3}-?[89ab][0-9a-f]{3}-?[0-9a-f]{12}", re.IGNORECASE)
_TIME_ID: Final = re.compile(r"(?i:[0-9a-f]{8}-[0-9a-f]{4}-[167][0-9a-f-]{21})|[0-7][0-9A-Z]{25}")  # a UUID, or a ULID
_RANDOM_TEXT: Final = re.compile(
    r"(?i:(?=.*[a-f])[0-9a-f]{16,}|[0-9a-f]{8}(-[0-9a-f]{4}){4}[0-9a-f]{8})"  # hexadecimal, or a UUID
    r"|[0-7][0-9A-Z]{25}"  # a ULID
    r"|(?=.*\d)(?=.*[a-z])(?=.*[A-Z])[\w-]{20,}"  # base64url
)
_encode = msgpack_encoder(enc_hook=repr)


class Original(msgspec.Struct, frozen=True, array_like=True):
    """A starter row as a migration left it. A column without a digest may have had any value."""

    key: bytes
    born_ms: int  # when a device generated that key, or 0 if any device may produce it
    digests: Digests
    generated: tuple[str, ...] = ()
    derived: tuple[str, ...] = ()  # the columns that may be computed from users' data, unless they look generated

    def may_be_same_row(self, other: Original) -> bool:
        """Return whether a shared UNIQUE value can identify the two. A running number may lead to other data."""
        return all(self.may_equal(other, name) for name in (*self.derived, *other.derived))

    def may_equal(self, other: Original, name: str) -> bool:
        """Return whether the two may have one value in a column, apart from how each device generated it."""
        if name not in self.digests or name not in other.digests:
            return True
        return self.digests[name] == other.digests[name] or (name in self.generated and name in other.generated)


def digest(value: Any) -> bytes:
    return blake3_256(_encode(value))[:_DIGEST_BYTES]


def row_digest(table: BoundTable, key: bytes) -> bytes:
    """Return the digest of a foreign key that refers to this row."""
    return digest([table.name, key])


def digests_of(workspace: Workspace, table: BoundTable, row: Values) -> Digests:
    """Return the digests of a row in the mesh's form, without an id that SQLite chose."""
    row = workspace.implied_defaults(table) | row
    digests = {name: digest(row.get(name)) for name in (table.app.columns if table.is_numbered else table.app.names)}
    for reference in table.app.references:
        parent, values = workspace.parent_table(reference), reference.parent_values(row)
        if reference.target.is_key and limits.is_valid_key(values):
            key = dict(zip(reference.parent_columns, values, strict=True))
            if parent.token is not None:
                key[parent.token] = references.decode(reference, row)
            digests.update(dict.fromkeys(reference.columns, row_digest(parent, cbor.encode(key))))
    return digests


def mesh_form(workspace: Workspace, table: BoundTable, file_row: Values) -> Values:
    """Return a row of the file with the foreign keys and reference cells that signing would give it."""
    row = workspace.in_mesh(table, file_row)
    for reference in table.app.references:
        parent = workspace.shown_parent(reference, file_row)
        row[reference.cell] = references.encode(
            reference, row, workspace.token_of(reference, parent) if parent else None
        )
    return row


def generated_columns(table: BoundTable, row: Values, now_ms: int | None) -> tuple[str, ...]:
    """Return the columns that have a random id or a time near `now_ms`, or any time if that is unknown.

    A migration has taken any other time from its code or from a user's data.
    """
    foreign_keys = {name for each in table.app.references for name in each.columns}
    names = (name for name in table.app.names if name not in foreign_keys)
    return tuple(name for name in names if _is_random(row.get(name)) or _times(row.get(name), now_ms))


def plain_forms(value: Any, now_ms: int) -> list[object]:
    """Return a random id or a recent time without its format, followed by what else a migration may make of it.

    An id loses its hyphens and letter case. A time becomes whole seconds, and may be cut to its date.
    """
    if _is_random(value):
        return [value.hex() if isinstance(value, bytes) else str(value).replace("-", "").lower()]
    with suppress(TypeError, ValueError):  # a TEXT column stores a number as text
        value = value if _times(value, now_ms) else float(value)
    return [form for each in map(int, _times(value, now_ms)) for form in (each, each - each % _DAY_S)]


@dataclass
class UsersData:
    """What a migration may have computed a value from, although that looks generated."""

    removed: set[object] = field(default_factory=set)  # the `plain_forms` of what it has removed or overwritten
    held: set[object] = field(default_factory=set)  # the `held_form` of its values that a user's row had
    exists: bool = False  # the file had any user's row

    def may_explain(self, value: Any, now_ms: int, *, is_key: bool) -> bool:
        """Return whether a random id or a recent time may follow from it.

        Any removed value of the same kind may be the source, unless it is a version 4 UUID or what the clock shows.
        """
        form = plain_forms(value, now_ms)[0]
        if form in self.removed or held_form(value, now_ms) in self.held:
            return True
        if self.exists and not is_key and _may_be_digest(value, form):
            return True
        return not (_is_now(value, now_ms) or is_uuid4(form)) and type(form) in map(type, self.removed)


def held_form(value: Any, now_ms: int) -> object:
    """Return a value's plain form, if any. The present time stays exact, since many rows share its second by chance."""
    return value if _is_now(value, now_ms) else next(iter(plain_forms(value, now_ms)), None)


def _is_now(value: Any, now_ms: int) -> bool:
    return any(abs(each - now_ms / 1000) < _MIGRATION_S for each in _times(value, now_ms))


def _may_be_digest(value: Any, form: object) -> bool:
    """Return whether a value looks random, and has none of the forms that an id generator gives it."""
    return _is_random(value) and not (is_uuid4(form) or (isinstance(value, str) and _TIME_ID.fullmatch(value)))


def is_uuid4(value: object) -> bool:
    return isinstance(value, str) and _UUID4.fullmatch(value) is not None


def _is_random(value: Any) -> bool:
    if isinstance(value, str):
        return _RANDOM_TEXT.fullmatch(value) is not None
    if isinstance(value, bytes):
        return len(value) == _UUID_BYTES
    return isinstance(value, int) and abs(value) > _RANDOM_INTEGER


def _times(value: Any, now_ms: int | None) -> list[float]:
    """Return the times near `now_ms` that a value may mean, in seconds since 1970."""
    readings = []
    if isinstance(value, int | float):
        readings = [value, value / 1e3, value / 1e6, (value - _JULIAN_1970) * _DAY_S]
    elif isinstance(value, str):
        with suppress(ValueError, OverflowError, OSError):
            time = datetime.fromisoformat(value)
            readings = [time.replace(tzinfo=UTC).timestamp()]
            readings.append(time.timestamp())  # in its own zone, or the local one
    return [each for each in readings if now_ms is None or abs(each - now_ms / 1000) < _RECENT_S]


class TwinIndex:
    """Looks up originals of one table. Those of different releases are compared in the columns that both have."""

    def __init__(self, table: BoundTable, originals: Iterable[Original]) -> None:
        self._uniques = [frozenset(each.columns) for each in table.app.indexes if each.columns]
        self._key = frozenset(table.app.key_names)
        self._by_shape: dict[tuple[frozenset[str], frozenset[str]], list[Original]] = defaultdict(list)
        self._indexes: dict[object, dict[tuple[bytes, ...], list[Original]]] = {}
        for each in originals:
            self._by_shape[frozenset(each.digests), frozenset(each.generated)].append(each)

    def twins(self, original: Original) -> Iterator[tuple[int, bytes]]:
        """Yield the strength of each match, with the twin's key. An equal key is strongest, then more equal values."""
        not_null = {name for name, each in original.digests.items() if each != digest(None)}
        for shape in self._by_shape:
            names, generated = shape
            compared = names.intersection(original.digests) - generated.intersection(original.generated)
            criteria = [each for each in (self._key, *self._uniques) if each <= names & not_null]
            if compared & not_null or names == original.digests.keys():
                criteria.append(compared)
            for columns in criteria:
                strength = len(original.digests) + 1 if columns == self._key else len(columns)
                for each in self._equal_in(shape, tuple(sorted(columns)), original):
                    if columns == self._key or each.may_be_same_row(original):
                        yield strength, each.key

    def _equal_in(
        self, shape: tuple[frozenset[str], frozenset[str]], columns: tuple[str, ...], original: Original
    ) -> list[Original]:
        if (shape, columns) not in self._indexes:
            index = self._indexes[shape, columns] = defaultdict(list)
            for each in self._by_shape[shape]:
                index[tuple(each.digests[name] for name in columns)].append(each)
        return self._indexes[shape, columns].get(tuple(original.digests[name] for name in columns), [])
