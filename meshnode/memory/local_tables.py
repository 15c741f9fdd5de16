"""The tables that never leave this device: local IDs, and hot, warm and cold storage.

Triggers on the replicated tables maintain them. An ID is therefore allocated, and a memory moved or erased, in the
transaction that applies the event, even while no program has the library open. Their names are reserved, so no peer can
define or write them.
"""

# ruff: noqa: S608  # all SQL here is built from constants

from collections.abc import Iterator
from contextlib import closing
from typing import Final

from meshnode import Home, StoreError, open_database
from meshnode.memory.rows import GROUND_TRUTHS, MEMORIES, ORIGIN, TABLES
from meshnode.memory.snapshots import Tier

IDS: Final = "meshnode_memory_ids"
_FIELDS: Final = ", ".join(MEMORIES.columns)


def tier_table(tier: Tier) -> str:
    return f"meshnode_memory_{tier}"


def select_ground_truths() -> str:
    return f"SELECT id, content_id, origin, {', '.join(GROUND_TRUTHS.columns)} FROM {_with_ids(GROUND_TRUTHS.name)}"


def select_memories(*tiers: Tier) -> str:
    return " UNION ALL ".join(f"SELECT * FROM {tier_table(tier)}" for tier in tiers)


def install(home: Home) -> None:
    """Create the tables and triggers, and catch up with rows that arrived without them. Blocks on disk access."""
    with closing(open_database(home, adopted=False)) as database:
        try:
            database.executescript(";\n".join(["BEGIN IMMEDIATE", *_schema(), *_catch_up(), "COMMIT"]))
        except database.Error as error:
            raise StoreError(f"cannot set up the memory tables: {error}") from error


def _schema() -> Iterator[str]:
    """Yield the statements that create the local tables and their triggers."""
    yield (
        f"CREATE TABLE IF NOT EXISTS {IDS} (id INTEGER PRIMARY KEY AUTOINCREMENT, content_id TEXT NOT NULL,"
        " origin TEXT NOT NULL, UNIQUE (content_id, origin))"
    )
    columns = ", ".join(f"{name} {declared}" for name, declared in MEMORIES.columns.items())
    for table in map(tier_table, Tier):
        yield f"CREATE TABLE IF NOT EXISTS {table} (id INTEGER PRIMARY KEY, content_id TEXT, origin TEXT, {columns})"
        yield f"CREATE UNIQUE INDEX IF NOT EXISTS {table}_content ON {table} (content_id, origin)"
    # Conditions that match a trigger's row. `{}` is the origin column, whose name differs in the local tables.
    old, new = (f"content_id = {row}.content_id AND {{}} = {row}.{ORIGIN}" for row in ("old", "new"))
    remove = [f"DELETE FROM {tier_table(tier)} WHERE {old.format('origin')}" for tier in Tier]
    store = [_store(tier, new.format(ORIGIN)) for tier in Tier]
    yield _trigger("insert", "INSERT", MEMORIES.name, [_allocate(MEMORIES.name, new.format(ORIGIN)), *store])
    yield _trigger("update", "UPDATE", MEMORIES.name, [*remove, *store])
    yield _trigger("delete", "DELETE", MEMORIES.name, remove)
    yield _trigger("ground_truth", "INSERT", GROUND_TRUTHS.name, [_allocate(GROUND_TRUTHS.name, new.format(ORIGIN))])


def _catch_up() -> Iterator[str]:
    """Yield statements that give IDs to rows that arrived without the triggers, and bring each tier up to date."""
    for table in TABLES:
        yield _allocate(table.name, "true")
    for tier in Tier:
        stored = tier_table(tier)
        yield f"DELETE FROM {stored} WHERE id IN (SELECT id FROM (SELECT * FROM {stored} EXCEPT {_in_tier(tier)}))"
        yield _store(tier, "true")


def _trigger(name: str, event: str, table: str, statements: list[str]) -> str:
    body = "; ".join(statements)
    return f'CREATE TRIGGER IF NOT EXISTS meshnode_memory_{name} AFTER {event} ON "{table}" BEGIN {body}; END'


# These two avoid INSERT OR IGNORE, because the statement that fires a trigger overrides its conflict clauses.
def _allocate(table: str, condition: str) -> str:
    """Return SQL that gives a local ID to each matching row that has none."""
    known = f"SELECT 1 FROM {IDS} WHERE content_id = s.content_id AND origin = s.{ORIGIN}"
    rows = f'SELECT content_id, {ORIGIN} FROM "{table}" AS s WHERE {condition} AND NOT EXISTS ({known})'
    return f"INSERT INTO {IDS} (content_id, origin) {rows}"


def _store(tier: Tier, condition: str) -> str:
    """Return SQL that copies the matching memories of a tier into its table, unless they are there already."""
    stored = f"SELECT 1 FROM {tier_table(tier)} WHERE id = ids.id"
    return f"INSERT INTO {tier_table(tier)} {_in_tier(tier)} AND {condition} AND NOT EXISTS ({stored})"


def _in_tier(tier: Tier) -> str:
    return f"SELECT id, content_id, origin, {_FIELDS} FROM {_with_ids(MEMORIES.name)} AND tier = '{tier}'"


def _with_ids(table: str) -> str:
    """Return a join of a replicated table with its local IDs. It ends in a WHERE clause that callers may extend."""
    return f'{IDS} AS ids JOIN "{table}" USING (content_id) WHERE origin = {ORIGIN}'
