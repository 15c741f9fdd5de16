"""Tell from their schemas whether two databases belong to the same application.

Only the application's own tables count, and not those that a framework gives to every application. Nor do shared
columns such as `id`. The first line that applies decides:

| The two databases                                                                       | Match     |
|-----------------------------------------------------------------------------------------|-----------|
| One has no tables                                                                       | SAME      |
| Have no table in common, or different `application_id`s                                 | DIFFERENT |
| Have the same `application_id`                                                          | SAME      |
| Share most of the smaller's tables and over two thirds of its columns, and are unforked | SAME      |
| Share at most half of the larger's tables and of the smaller's columns                  | DIFFERENT |
| Share at most half of the larger's tables, and are forked                               | DIFFERENT |
| Anything else                                                                           | UNCERTAIN |

Two databases are *forked* if each has a table and a migration that the other lacks. A small database also fits into a
large one by chance, so the fourth line needs ten shared columns, or a fifth of the larger's.
"""

import re
import zlib
from collections.abc import Collection, Iterable, Mapping
from enum import IntEnum
from typing import Final

from msgspec import Struct

from meshnode.model.collations import fold_case

MAX_COLUMNS: Final = 2000  # with more, a fingerprint has only the tables, so that it fits into a version's record
MAX_STEPS: Final = 500  # likewise

_DISTINCTIVE_COLUMNS: Final = 10
_FRAMEWORK_TABLE: Final = re.compile(
    # Django and its usual packages
    r"django_.*|auth_(user|group|permission).*|authtoken_.*|account_email.*|socialaccount_.*|taggit_.*|wagtail.*"
    # Rails
    r"|ar_internal_metadata|(active_storage|action_text|action_mailbox|solid_queue|solid_cache|solid_cable)_.*"
    # Laravel, ASP.NET, Android and Core Data
    r"|failed_jobs|job_batches|cache_locks|password_reset.*|personal_access_tokens|aspnet.*"
    r"|android_metadata|room_master_table|z_(metadata|primarykey|modelcache)"
    # Migration tools
    r"|(.*_)?migrations?(_lock)?|(alembic|schema|db|goose_db)_version|flyway_schema_history|_?yoyo_.*"
    r"|__efmigrations.*|sequelizemeta|migratehistory"
)


class Match(IntEnum):
    """How likely two databases are to belong to one application."""

    DIFFERENT = 0
    UNCERTAIN = 1
    SAME = 2


class Fingerprint(Struct, frozen=True, omit_defaults=True):
    """Hashes of the names in a database's schema."""

    tables: dict[str, tuple[int, ...]] = {}  # the columns by `table_key`; none if they are unknown
    framework: tuple[str, ...] = ()  # those of the tables that are not the application's own
    steps: tuple[int, ...] = ()  # the migrations that its ledgers list
    application_id: int = 0

    @classmethod
    def of(
        cls, tables: Mapping[str, Collection[str]], steps: Collection[bytes] = (), application_id: int = 0
    ) -> Fingerprint:
        """Describe a schema, given the columns of each table and the `steps` of its `FileVersion`."""
        columns = {table_key(name): tuple(sorted(map(_column_key, tables[name]))) for name in tables}
        if sum(map(len, columns.values())) > MAX_COLUMNS:
            columns = dict.fromkeys(columns, ())
        framework = sorted(table_key(name) for name in tables if _FRAMEWORK_TABLE.fullmatch(fold_case(name)))
        short_steps = sorted(int.from_bytes(step[:2], "big") for step in steps) if len(steps) <= MAX_STEPS else []
        return cls(columns, tuple(framework), tuple(short_steps), application_id)


def table_key(name: str) -> str:
    """Return the hash of a table's name (protocol §29)."""
    return f"{zlib.crc32(ascii(name).encode()):08x}"


def _column_key(name: str) -> int:
    return zlib.crc32(ascii(fold_case(name)).encode()) & 0xFFFF


_USUAL_COLUMNS: Final = frozenset(map(_column_key, ("id", "_id", "created_at", "updated_at", "z_pk", "z_ent", "z_opt")))


def compare(one: Fingerprint, other: Fingerprint) -> Match:
    """Apply the module's table."""
    if not (one.tables and other.tables):
        return Match.SAME
    ours, theirs = _own_tables(one, other)
    tables = ours & theirs
    if not tables:
        return Match.DIFFERENT
    if one.application_id and other.application_id:
        return Match.SAME if one.application_id == other.application_id else Match.DIFFERENT

    has_columns = any(one.tables.values()) and any(other.tables.values())
    our_columns = _columns(one, ours) if has_columns else {(table, -1) for table in ours}
    their_columns = _columns(other, theirs) if has_columns else {(table, -1) for table in theirs}
    columns = our_columns & their_columns
    shared = sum(column not in _USUAL_COLUMNS for _, column in columns)
    unshared = min(len(our_columns), len(their_columns)) - len(columns)  # of the smaller database
    is_forked = _diverge(ours, theirs) and _have_forked_ledgers(one, other)

    has_most_tables = 2 * len(tables) > min(len(ours), len(theirs))
    has_most_columns = not unshared or shared > 2 * unshared
    is_distinctive = shared >= _DISTINCTIVE_COLUMNS or 5 * len(columns) >= max(len(our_columns), len(their_columns))
    if has_most_tables and has_most_columns and is_distinctive and not is_forked:
        return Match.SAME
    has_few_tables = 2 * len(tables) <= max(len(ours), len(theirs))
    has_few_columns = unshared > 0 and shared <= unshared
    return Match.DIFFERENT if has_few_tables and (is_forked or has_few_columns) else Match.UNCERTAIN


def best_match(ours: Iterable[Fingerprint], theirs: Collection[Fingerprint]) -> Match:
    """Compare two databases that can each be described in several ways, as by their present and former names."""
    return max(compare(one, other) for one in ours for other in theirs)


def _own_tables(one: Fingerprint, other: Fingerprint) -> tuple[set[str], set[str]]:
    """Return the tables of both without a framework's, unless one would have none left."""
    framework = {*one.framework, *other.framework}
    ours, theirs = one.tables.keys() - framework, other.tables.keys() - framework
    return (ours, theirs) if ours and theirs else (set(one.tables), set(other.tables))


def _columns(fingerprint: Fingerprint, tables: Iterable[str]) -> set[tuple[str, int]]:
    return {(table, column) for table in tables for column in fingerprint.tables[table]}


def _have_forked_ledgers(one: Fingerprint, other: Fingerprint) -> bool:
    # Some tools keep only the latest migration, which differs between any two versions.
    return min(len(one.steps), len(other.steps)) > 1 and _diverge(one.steps, other.steps)


def _diverge(one: Collection[object], other: Collection[object]) -> bool:
    """Return whether each has something that the other lacks."""
    return not (set(one) <= set(other) or set(other) <= set(one))
