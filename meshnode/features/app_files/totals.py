"""Find the totals that triggers keep in synced tables.

A *total* is a column that a trigger on another table computes from an aggregate, or by adding to or subtracting from
its present value. Two devices that each raise it from 0 to 1 agree on 1, so no conflict shows that it is wrong.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator, Sequence
from typing import Final

from meshnode.features.app_files import schema, sql_text
from meshnode.features.app_files.tables import AppTable
from meshnode.model import sql_tokens
from meshnode.model.collations import fold_case
from meshnode.model.sql_tokens import Token

_AGGREGATES: Final = ("COUNT", "SUM", "TOTAL", "AVG", "MIN", "MAX", "GROUP_CONCAT", "STRING_AGG")
_OTHER_ROWS: Final = ("new", "old", "excluded")
_CLAUSES: Final = ("FROM", "WHERE", "ON")

_Assignment = tuple[str, Sequence[Token]]  # a column's folded name, and the expression that it gets


def find(db: sqlite3.Connection, tables: Sequence[AppTable]) -> list[tuple[str, str]]:
    """Return the table and column of each total that syncs. `tables` are those that sync."""
    synced, found = {fold_case(table.name): table for table in tables}, set[tuple[str, str]]()
    for trigger in sql_text.triggers(db):
        emptied = {name for name, step in trigger.steps if sql_text.verb(step) == "DELETE"}
        for name, step in trigger.steps if trigger.table in synced else ():
            if name == trigger.table or (table := synced.get(name or "")) is None:
                continue
            tokens = sql_tokens.tokenize(step)
            assignments = list(_updated(tokens))
            # A plain INSERT adds a row, as to a log, and changes no total.
            replaces = assignments or name in emptied or "REPLACE" in (token.word for token in tokens[:3])
            if replaces and tokens[0].word in ("INSERT", "REPLACE"):
                assignments += _inserted(tokens, schema.column_names(db, table.name))
            totals = {column for column, value in assignments if _has_aggregate(value) or _adds_to(column, value)}
            found.update((table.name, column) for column in table.columns if fold_case(column) in totals)
    return sorted(found)


def _updated(tokens: Sequence[Token]) -> Iterator[_Assignment]:
    """Yield the assignments of an UPDATE or an upsert."""
    for start in (at + 1 for at, token in enumerate(tokens) if token.word == "SET"):
        for assignment in _terms(tokens[start:]):
            equals = next((at for at, token in enumerate(assignment) if token.word == "="), 0)
            yield from ((target.name, assignment[equals + 1 :]) for target in assignment[:equals])


def _inserted(tokens: Sequence[Token], all_columns: Sequence[str]) -> Iterator[_Assignment]:
    """Yield what an INSERT gives the columns of its first row."""
    start = next((at for at, token in enumerate(tokens) if token.word in ("VALUES", "SELECT") and not token.depth), 0)
    listed = next((at for at, token in enumerate(tokens[:start]) if token.word in ("(", "WITH")), None)
    columns = list(map(fold_case, all_columns))
    if listed is not None and tokens[listed].word == "(":
        columns = [token.name for token in tokens[listed + 1 : sql_tokens.closing_index(tokens, listed) : 2]]
    if tokens[start].word == "VALUES":
        values = sql_tokens.split_tokens(tokens[start + 2 : sql_tokens.closing_index(tokens, start + 1)], ",", 1)
    else:
        values = _terms(tokens[start + 1 :])
    return zip(columns, values, strict=False)


def _terms(tokens: Sequence[Token]) -> Iterator[list[Token]]:
    """Yield what the commas separate, up to the statement's next clause."""
    clauses = (at for at, token in enumerate(tokens) if token.word in _CLAUSES and not token.depth)
    end = next((at for at in clauses if tokens[at - 1].word != "DISTINCT"), len(tokens))  # not IS DISTINCT FROM
    return sql_tokens.split_tokens(tokens[:end], ",", 0)


def _has_aggregate(value: Sequence[Token]) -> bool:
    for at, token in enumerate(value[:-1]):
        if token.word in _AGGREGATES and value[at + 1].word == "(":
            inside = value[at + 2 : sql_tokens.closing_index(value, at + 1)]
            has_several = any(each.word == "," and each.depth == token.depth + 1 for each in inside)
            if not (has_several and token.word in ("MIN", "MAX")):  # those compare their arguments
                return True
    return False


def _adds_to(column: str, value: Sequence[Token]) -> bool:
    reads_itself = any(
        token.name == column and not (at > 1 and value[at - 1].word == "." and value[at - 2].name in _OTHER_ROWS)
        for at, token in enumerate(value)
        if token.word[0] != "'"
    )
    return reads_itself and any(token.word in ("+", "-") for token in value)
