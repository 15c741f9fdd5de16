"""The definition of an application's table: its columns, its key and the constraints that sync must respect.

Clashes and references are both found through claims. Values that SQLite takes for equal give the same claim. Two rows
clash if they have a claim in common, and a foreign key leads to the row that has the claim of its values.
"""

import re
import zlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, Final

from meshnode.app_files.sqlite.paths import Paths
from meshnode.codec.digest import blake3_256
from meshnode.codec.encoders import msgpack_encoder
from meshnode.limits import VALUE_BYTES
from meshnode.model.collations import BUILT_IN, Collation, Compare, comparable_text, fold_case, simplest_equal
from meshnode.model.profiles import OnClash
from meshnode.model.schema_records import Firing
from meshnode.model.tokens import parent_name
from meshnode.store.sqlite.oversized import OversizedValue
from meshnode.store.sqlite.stored_bases import StoredValue
from meshnode.store.tables.affinity import Affinity, reads_as_number
from meshnode.store.tables.definition import Column, quote
from meshnode.store.tables.file_rows import KEY_CLAIMS

type Values = dict[str, Any]
"""A row's values, by column."""

MERGED: Final = parent_name([":merged"])
"""The cell that lists the values which a merged row has passed on."""
OVERSIZED_MARK: Final = -0x4F56_4552_5349_5A45
"""What a query gives instead of a value that is too large to sync. An application's number may equal it."""
_PLACEHOLDERS: Final = frozenset({StoredValue, OversizedValue})
_CLAIM_BYTES: Final = 48  # a longer claim is hashed
_encode = msgpack_encoder(enc_hook=bytes)
_BLANKS: Final = {Affinity.TEXT: "", Affinity.BLOB: b""}

_LARGE: Final = 10**9  # a time in seconds, or a random number
_RANDOM_BYTES: Final = 8
_GENERATED: Final = re.compile(r"[0-9a-fA-F{}-]{8,}|(?=.*[0-9])[\w-]{16,}|\d{4}-\d\d-\d\d[ T]\d\d:.*")


@dataclass(frozen=True)
class Unique:
    """A primary key or a unique index."""

    terms: tuple[str, ...]  # SQL expressions
    collations: tuple[str, ...]
    columns: tuple[str, ...] | None  # None unless every term is a stored column and every row is indexed
    condition: str | None = None
    is_key: bool = False
    stand_ins: tuple[tuple[str, Collation], ...] = field(default=(), repr=False)  # for those of its collations
    own_collations: Mapping[str, Compare] = field(default_factory=dict, repr=False, compare=False)  # from `setup`

    @cached_property
    def _compared_as(self) -> tuple[str, ...]:
        """Each collation, or its stand-in. One from the application's `setup` counts as BINARY, except in `claim`."""
        return tuple(dict(self.stand_ins).get(name, name if name in BUILT_IN else "BINARY") for name in self.collations)

    @property
    def built_in_collations(self) -> list[str]:
        """The nearest of SQLite's own collations. Values that are equal in these are equal in the index too."""
        return ["NOCASE" if each is Collation.CASEFOLD else each for each in self._compared_as]

    @property
    def is_collated(self) -> bool:
        """Whether two different texts can clash."""
        return bool(self.collated_columns) or not {*BUILT_IN, *dict(self.stand_ins)}.issuperset(self.collations)

    @cached_property
    def collated_columns(self) -> tuple[tuple[str, str], ...]:
        """The columns that are not compared byte for byte, each with its built-in collation or its stand-in."""
        pairs = zip(self.columns or (), self._compared_as, strict=False)
        return tuple((name, str(each)) for name, each in pairs if each not in ("BINARY", Collation.BINARY))

    @cached_property
    def prefix(self) -> bytes:
        definition = repr((self.terms, self.collations, self.condition)).encode()
        return KEY_CLAIMS if self.is_key else b"\x01" + zlib.crc32(definition).to_bytes(4, "big")

    def claim(self, values: Sequence[Any]) -> bytes | None:
        """Return bytes that are equal for two rows exactly if this index forbids both, or None if a value is null."""
        if None in values:
            return None
        is_id = len(values) == 1 and type(values[0]) is int  # the usual case, which no collation affects
        if self.own_collations:
            pairs = zip(values, map(self.own_collations.get, self.collations), strict=True)
            values = [simplest_equal(each, own) if own and type(each) is str else each for each, own in pairs]
        claim = _encode(values if is_id else [*map(_comparable, values, self._compared_as, strict=False)])
        return self.prefix + (claim if len(claim) <= _CLAIM_BYTES else blake3_256(claim))

    def claim_in(self, claims: Sequence[bytes]) -> bytes | None:
        return next((each for each in claims if each.startswith(self.prefix)), None)

    def covers(self, row: Mapping[str, Any]) -> bool:
        return True


@dataclass(frozen=True)
class Rule(Unique):
    """Unique values for which the profile says what a clash does."""

    on_clash: OnClash = OnClash.HIDE
    counter: str = ""  # the column that a clash renumbers
    incidental: tuple[str, ...] = ()  # two rows with one renumbered key are one row if only these differ
    where: tuple[tuple[str, int | str], ...] = ()  # the rule covers only rows with these column values
    is_declared: bool = True  # SQLite enforces it

    @cached_property
    def cell(self) -> str:
        """The replicated cell that exempts a row from an undeclared rule."""
        return parent_name([f":exempt-{self.prefix[1:].hex()}"])

    @cached_property
    def names(self) -> tuple[str, ...]:
        return (*(self.columns or ()), *dict(self.where))

    def covers(self, row: Mapping[str, Any]) -> bool:
        """Return whether the rule applies to a row, as it always does if SQLite enforces it."""
        return self.is_declared or (not row.get(self.cell) and all(row.get(name) == each for name, each in self.where))


@dataclass(frozen=True)
class Reference:
    """A foreign key. `columns` are in the order of the parent's index."""

    columns: tuple[str, ...]
    parent: str
    target: Unique  # the parent's key or unique index that it refers to
    on_delete: str  # empty if the user has named the reference, and the schema does not declare it
    integers: tuple[bool, ...]  # whether the parent's column would turn '7' into 7
    is_alternative: bool = field(default=False, repr=False)  # the columns may refer to another table instead

    def __hash__(self) -> int:
        return hash(self.columns)  # the generated method would hash `target` too, for every row

    @cached_property
    def cell(self) -> str:
        """The replicated cell that says which row the columns refer to."""
        return parent_name((*self.columns, f":{self.parent}") if self.is_alternative else self.columns)

    @property
    def parent_columns(self) -> tuple[str, ...]:
        assert self.target.columns is not None
        return self.target.columns

    def parent_values(self, row: Mapping[str, Any]) -> list[Any]:
        """Return the values that the parent must have. For a numeric parent column, '7' becomes 7, as in SQLite."""
        if len(self.columns) == 1 and type(value := row.get(self.columns[0])) is int:
            return [value]
        return [
            as_integer(row.get(name)) if cast else row.get(name)
            for name, cast in zip(self.columns, self.integers, strict=True)
        ]

    def claim(self, row: Mapping[str, Any]) -> bytes | None:
        """Return the claim that the parent must have, or None if the foreign key is null."""
        return self.target.claim(self.parent_values(row))


@dataclass(frozen=True)
class AppTable:
    """A table that can sync."""

    name: str
    sql: str
    key: tuple[Column, ...]
    columns: dict[str, Column]  # the others, without generated and local ones
    uniques: tuple[Unique, ...]  # the key comes first
    rowid_key: bool  # the key is an INTEGER PRIMARY KEY
    checked: frozenset[str]  # the columns that a CHECK reads
    claimed: frozenset[str]  # the columns that a unique index reads
    needs_evaluation: bool  # only SQLite can tell whether a row is valid
    has_nullable_key: bool  # the key is not the primary key, and allows nulls
    references: tuple[Reference, ...] = ()
    part_of: Reference | None = None  # leads to the parent whose rows in this table form one value
    part_lists: tuple[str, ...] = ()  # the cells that list its own parts, one for each table
    has_moving_key: bool = False  # a rule renumbers its key, or that of a parent which its key includes
    stand_ins: dict[str, Collation] = field(default_factory=dict)  # the node's versions of custom collations
    # Each gives a connection one of the definitions from the application's `setup`.
    definitions: Sequence[Callable[[Any], object]] = field(default=(), repr=False, compare=False)
    local: dict[str, Column] = field(default_factory=dict)  # the columns that do not sync
    paths: Paths = field(default_factory=Paths)
    rowid: str = ""  # a name for the rowid, if the profile states the key
    has_loose_key: bool = False  # nothing keeps that key unique; of the rows with one key, only the first syncs
    totals: frozenset[str] = frozenset()  # the columns that triggers write, once `totals.with_totals` has found them
    firing: Firing | None = None  # the writes that fire triggers which write synced rows, likewise
    trigger_verbs: frozenset[str] = frozenset()  # how triggers write it, likewise; an upsert or REPLACE also updates

    @cached_property
    def amounts(self) -> list[str]:
        """The totals that triggers add up. A log has none, since they only insert into it."""
        references = {name for each in self.references for name in each.columns}
        return sorted(self.totals - self.claimed - references) if "UPDATE" in self.trigger_verbs else []

    @property
    def is_tally(self) -> bool:
        """Whether triggers create the rows of its totals."""
        return bool(self.amounts) and "INSERT" in self.trigger_verbs

    @cached_property
    def quoted(self) -> str:
        return "main." + quote(self.name)

    @cached_property
    def key_names(self) -> tuple[str, ...]:
        return tuple(column.name for column in self.key)

    @cached_property
    def names(self) -> tuple[str, ...]:
        return (*self.key_names, *self.columns)

    @cached_property
    def select(self) -> str:
        return f"SELECT {', '.join(map(quote, self.names))} FROM {self.quoted}"  # noqa: S608

    @cached_property
    def select_by_key(self) -> str:
        """The query for one row, without the types and names by which a connection would convert its values."""
        columns = ", ".join(f"+{quote(name)} AS value" for name in self.names)
        return f"SELECT {columns} FROM {self.quoted} WHERE {self.key_condition}"  # noqa: S608

    @cached_property
    def select_syncable(self) -> str:
        """Like `select_by_key` without its condition, but with `OVERSIZED_MARK` for a value that is too long to sync.

        A value that a constraint needs is read in any case.
        """
        terms = {name: f"+{quote(name)}" for name in self.names}
        for name in self.columns.keys() - self.related - self.checked:
            is_oversized = f"length({quote(name)}) > {VALUE_BYTES}"  # SQLite does not read a blob for its length
            terms[name] = f"CASE WHEN {is_oversized} THEN {OVERSIZED_MARK} ELSE {quote(name)} END"
        return f"SELECT {', '.join(f'{term} AS value' for term in terms.values())} FROM {self.quoted}"  # noqa: S608

    @cached_property
    def select_syncable_by_key(self) -> str:
        return f"{self.select_syncable} WHERE {self.key_condition}"

    @cached_property
    def related(self) -> frozenset[str]:
        """The columns that are in the key, a unique index or a foreign key."""
        return self.claimed.union(self.key_names, *(each.columns for each in self.references))

    @cached_property
    def number(self) -> int:
        return table_number(self.name)

    @cached_property
    def key_condition(self) -> str:
        """A WHERE condition that finds a row by its key, with the key's own collations."""
        key = self.uniques[0]
        terms = zip(key.terms, key.collations, strict=True)
        equal = " AND ".join(f"{term} = ? COLLATE {quote(name)}" for term, name in terms)
        if not self.has_loose_key:
            return equal
        # `key_index[1]` is the condition of the node's partial index, which SQLite uses only if it is repeated.
        rowid = quote(self.rowid)
        return f"{rowid} = (SELECT min({rowid}) FROM {self.quoted} WHERE {equal} AND {self.key_index[1]})"  # noqa: S608

    @cached_property
    def key_index(self) -> tuple[str, str]:
        """The terms and condition of the index that the node adds for a loose key.

        No query of the application has that condition, so the index changes neither their plans nor their row order.
        """
        terms = self.uniques[0].terms
        return ", ".join(f"{term} COLLATE BINARY" for term in terms), f"+{terms[0]} NOT NULL"

    @cached_property
    def without_repeats(self) -> str:
        """A WHERE clause that leaves out the rows which repeat an earlier row's key, if there can be any."""
        rowid = quote(self.rowid)
        first = f"SELECT min({rowid}) FROM {self.quoted} GROUP BY {self.key_index[0]}"  # noqa: S608
        return f"WHERE {rowid} IN ({first})" if self.has_loose_key else ""

    @cached_property
    def blanks(self) -> Values:
        """The values that another device's row gets in the unsynced columns that are NOT NULL and have no default."""
        required = (
            each for each in self.local.values() if each.not_null and fold_case(each.default or "null") == "null"
        )
        return {column.name: blank(column) for column in required}

    def named(self, key: Sequence[Any]) -> Values:
        return dict(zip(self.key_names, key, strict=True))

    def key_in_file(self, key: Sequence[Any]) -> tuple[Any, ...]:
        return self.key_of(self.paths.in_file(self.named(key))) if self.paths else tuple(key)

    def key_in_mesh(self, key: Sequence[Any]) -> tuple[Any, ...]:
        return self.key_of(self.paths.in_mesh(self.named(key))) if self.paths else tuple(key)

    @cached_property
    def key_references(self) -> list[Reference]:
        return [each for each in self.references if not set(each.columns).isdisjoint(self.key_names)]

    @cached_property
    def is_keyless_link(self) -> bool:
        """Whether it consists only of references, and may have the same row several times."""
        linked = {name for each in self.references for name in each.columns}
        return self.has_loose_key and not (self.columns or self.local) and linked.issuperset(self.key_names)

    @cached_property
    def rules(self) -> list[Rule]:
        return [each for each in self.uniques if isinstance(each, Rule)]

    @cached_property
    def undeclared(self) -> list[Rule]:
        return [each for each in self.rules if not each.is_declared]

    @cached_property
    def indexes(self) -> list[Unique]:
        """The unique indexes other than the key, without the rules that only the profile states."""
        return [each for each in self.uniques[1:] if each not in self.undeclared]

    @cached_property
    def merges(self) -> list[Rule]:
        return [each for each in self.rules if each.on_clash is OnClash.MERGE]

    @cached_property
    def renumbers(self) -> list[Rule]:
        return [each for each in self.rules if each.counter]

    @cached_property
    def renumbers_key(self) -> bool:
        """Whether the table has ids that are consecutive across devices, or another key with the rule `renumber`."""
        return any(each.is_key for each in self.renumbers)

    @cached_property
    def internal_cells(self) -> tuple[str, ...]:
        """The replicated cells that are not columns of the file.

        They hold the row that each foreign key means, exemptions from the profile's unique rules, the values that a
        merged row has passed on, and the row's parts.
        """
        marks = [*(each.cell for each in self.undeclared), *([MERGED] if self.merges else [])]
        return (*(each.cell for each in self.references), *dict.fromkeys(marks), *self.part_lists)

    def is_merged(self, claims: Sequence[bytes], others: Sequence[bytes]) -> bool:
        return any(each.claim_in(claims) in others for each in self.merges)

    def key_of(self, row: Mapping[str, Any]) -> tuple[Any, ...]:
        return tuple([row.get(name) for name in self.key_names])


def blank(column: Column) -> Any:
    return _BLANKS.get(column.affinity, 0)


def table_number(name: str) -> int:
    """Return the number that stands for a table in capture notes and in the names of its triggers."""
    return zlib.crc32(name.encode()) >> 1


def same_value(one: Any, other: Any) -> bool:
    """Return whether SQLite stores two values alike. In Python, 1 equals 1.0."""
    is_comparable = type(one) is type(other) or type(one) in _PLACEHOLDERS or type(other) in _PLACEHOLDERS
    return is_comparable and bool(one == other)


def same_after_conversion(one: Any, other: Any) -> bool:
    """Return whether two values are the same, or a change of the column's type could have turned one into the other."""
    if type(one) is type(other):
        return bool(one == other)
    numbers = [float(each) if isinstance(each, str) and reads_as_number(each) else each for each in (one, other)]
    return bool(numbers[0] == numbers[1])


def is_time_or_random(value: Any) -> bool:
    """Return whether a value looks like a timestamp or a random id, which would differ between devices."""
    if isinstance(value, str):
        return _GENERATED.fullmatch(value) is not None
    return len(value) >= _RANDOM_BYTES if isinstance(value, bytes) else value is not None and abs(value) >= _LARGE


def differing(one: Mapping[str, Any], other: Mapping[str, Any], names: Iterable[str]) -> list[str]:
    """Return the columns among `names` in which two rows differ. A missing column counts as null."""
    changed = []
    for name in names:
        a, b = one.get(name), other.get(name)
        if a != b if type(a) is type(b) else not same_value(a, b):  # saves a call for most cells
            changed.append(name)
    return changed


def _comparable(value: Any, collation: str) -> Any:
    """Return one form for all values that an index with this collation takes for equal, such as 1 and 1.0."""
    if type(value) is str:
        return comparable_text(value, collation)
    return int(value) if type(value) is float and value.is_integer() and abs(value) < 2**63 else value


def as_integer(value: Any) -> Any:
    """Convert a value as an integer key does, which takes '7' and 7.0 for 7."""
    # Up to 18 digits always fit in 64 bits.
    if type(value) is str and value.isascii() and value.isdigit() and len(value) <= 18:
        return int(value)
    return int(value) if type(value) is float and value.is_integer() and abs(value) < 2**63 else value
