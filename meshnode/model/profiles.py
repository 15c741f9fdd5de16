"""Application profiles: what an application assumes about its database, and the schema does not say.

docs/reference/profiles.md describes each key. The structures are stored and published under these names.
"""

from collections.abc import Callable, Iterable, Mapping
from enum import StrEnum
from functools import cached_property
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import asdict, replace

from meshnode.model.collations import Collation
from meshnode.model.schema_records import MergeRule

ANY: Final = "*"
"""In a name, this stands for any text. Written twice, it stands for itself."""


class Access(StrEnum):
    """When the node may use the file."""

    LIVE = "live"
    WHEN_CLOSED = "when-closed"


class Ids(StrEnum):
    """Where a table's new integer ids come from."""

    BLOCKS = "blocks"  # each device has its own ranges
    DENSE = "dense"  # the application counts, and a row that loses its id gets the next free one
    OWN = "own"  # the application's ids mean the same row on every device


class Identity(StrEnum):
    """What decides whether a row that the application inserts again is the same row."""

    SQL = "sql"  # the statements that it has used
    KEY = "key"  # the key alone, because the application saves by rewriting


class OnClash(StrEnum):
    """What happens to the later of two rows that claim one unique value."""

    HIDE = "hide"
    CONFLICT = "conflict"  # like HIDE, even if the rows are equal
    MERGE = "merge"
    RENUMBER = "renumber"


class _Section(Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """A device must not follow half of a later release's profile, so unknown keys are errors."""


class Recognition(_Section, frozen=True):
    """What the application's files have in common."""

    application_id: int | None = None
    tables: tuple[str, ...] = ()


class UniqueRule(_Section, frozen=True):
    """Columns that no two rows may share, whether the schema says so or not."""

    columns: tuple[str, ...]
    on_clash: OnClash = OnClash.HIDE
    where: dict[str, int | str] = {}  # the rule is only for the rows that have these values


class TableProfile(_Section, frozen=True):
    """What is stated about a table. None means that nothing is."""

    local: bool | None = None  # the table does not sync
    key: tuple[str, ...] = ()
    ids: Ids | None = None
    identity: Identity | None = None
    references: dict[str, str | tuple[str, ...]] = {}  # each column's parent, its possible parents, or "" for none
    unique: tuple[UniqueRule, ...] = ()
    merge: dict[str, MergeRule] = {}
    together: tuple[tuple[str, ...], ...] = ()  # groups of columns that form one value
    part_of: str = ""  # the reference to a parent whose rows in this table form one value
    defaults: dict[str, str | int | float] = {}  # what the application inserts, and a user may change later
    stock_rows: dict[str, tuple[str | int, ...]] = {}  # from a column to the values that it has in a new file
    local_columns: tuple[str, ...] = ()
    paths: dict[str, str] = {}  # from a column to the name of its root

    @property
    def is_identified_by_key(self) -> bool:
        """Whether replacing a row, or deleting and inserting it, is an ordinary edit."""
        return self.identity is Identity.KEY if self.identity else bool(self.key) or self.ids is Ids.OWN


class Profile(_Section, frozen=True, dict=True):
    """One application's profile. Read `tables` through `table`, because its names may be patterns."""

    name: str = ""
    recognize: Recognition = Recognition()
    access: Access = Access.LIVE
    new_if_empty: tuple[str, ...] = ()  # a file counts as new if these tables have no rows of the user's
    create: tuple[str, ...] = ()  # patterns for the tables that the application creates at run time
    folders: tuple[str, ...] = ()  # in which the application keeps files beside the database
    id_block: int | None = None
    collations: dict[str, Collation] = {}
    tables: dict[str, TableProfile] = {}

    def table(self, name: str) -> TableProfile:
        """Return all that is stated about a table. Its own section overrides patterns, and longer ones shorter ones."""
        if name not in self._table_cache:
            patterns = sorted(self.tables, key=lambda each: (each == literal(name), len(each), each))
            merged = TableProfile()
            for pattern in patterns:
                wildcard_text = match(pattern, name)
                if wildcard_text is not None:
                    merged = overlay(merged, _expand_parent_wildcards(self.tables[pattern], wildcard_text))
            self._table_cache[name] = merged
        return self._table_cache[name]

    def is_local(self, table: str) -> bool:
        return bool(self.table(table).local)

    def with_tables(self, names: Iterable[str], **values: Any) -> Profile:
        return overlay(self, Profile(tables={literal(name): TableProfile(**values) for name in names}))

    def with_references(self, references: Mapping[str, str]) -> Profile:
        """Return the profile with these parents, which are given by `table.column`."""
        profile = self
        for name, parent in references.items():
            table, _, column = name.rpartition(".")
            profile = profile.with_tables([table], references={column: literal(parent)})
        return profile

    def with_renamed_tables(self, renames: Mapping[str, str]) -> Profile:
        """Return a copy whose sections and references use the new names. `renames` maps old table names to new."""
        new_names = {literal(old): literal(new) for old, new in renames.items()}
        tables = {
            new_names.get(name, name): _map_parents(each, lambda parent: new_names.get(parent, parent))
            for name, each in self.tables.items()
            if name in new_names or name not in new_names.values()  # a renamed section replaces the one at its new name
        }
        return replace(self, tables=tables)

    @cached_property
    def _table_cache(self) -> dict[str, TableProfile]:
        return {}


class ChosenProfile(Struct, frozen=True, omit_defaults=True):
    """The profile that a file shares with the other members' files."""

    profile: Profile = Profile()
    by_user: bool = False  # otherwise it was recognized
    at_ms: int = 0  # when it was chosen


def overlay[S: (Profile, TableProfile)](under: S, over: S) -> S:
    """Return `under`, overridden by every setting that differs from its default in `over`."""
    unstated = asdict(type(over)())
    stated = {name: value for name, value in asdict(over).items() if value != unstated[name]}
    return replace(under, **{name: _combined(getattr(under, name), value) for name, value in stated.items()})


def _combined(under: Any, over: Any) -> Any:
    """Lay one setting over another. Dictionaries and table sections merge, and any other value replaces."""
    if isinstance(under, dict):
        return under | {name: _combined(under.get(name), value) for name, value in over.items()}
    return overlay(under, over) if isinstance(under, TableProfile) else over


def literal(name: str) -> str:
    """Return the pattern that matches only this name."""
    return name.replace(ANY, 2 * ANY)


def split_pattern(pattern: str) -> list[str]:
    """Split a pattern at each wildcard `*`. A doubled `**` is a literal asterisk, and does not split."""
    return [part.replace("\0", ANY) for part in pattern.replace(2 * ANY, "\0").split(ANY)]


def match(pattern: str, name: str) -> str | None:
    """Return the text that the wildcard matches, such as `7` for `log_*` and `log_7`, or None for no match."""
    prefix, *suffixes = split_pattern(pattern)
    if not suffixes:  # no wildcard
        return "" if name == prefix else None
    rest = name[len(prefix) :]
    return rest.removesuffix(suffixes[-1]) if name.startswith(prefix) and rest.endswith(suffixes[-1]) else None


def _expand_parent_wildcards(section: TableProfile, text: str) -> TableProfile:
    """Put `text` for the wildcard in referenced tables, so that `link_7` refers to `item_7`, not `item_*`."""
    return _map_parents(section, lambda parent: text.join(split_pattern(parent)))


def _map_parents(section: TableProfile, rename: Callable[[str], str]) -> TableProfile:
    """Apply `rename` to every table that the section's columns refer to. A column names one table or several."""
    renamed = {k: rename(v) if isinstance(v, str) else tuple(map(rename, v)) for k, v in section.references.items()}
    return replace(section, references=renamed)


def parents_of(section: TableProfile) -> list[tuple[str, str]]:
    """Return each column of `references` with each table that it may refer to."""
    pairs = []
    for column, stated in section.references.items():
        parents = [stated] if isinstance(stated, str) else stated
        pairs += [(column, parent) for parent in parents if parent]  # "" says that the column is no reference
    return pairs
