"""The few parts of CREATE statements that SQLite's pragmas do not report.

SQLite has already accepted every statement seen here, so a tokenizer that tracks parentheses is enough. Many keywords,
such as DESC, BEGIN and RAISE, can also be names, so only a reserved word means the same everywhere.
"""

import re
import sqlite3
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from functools import lru_cache
from itertools import takewhile
from typing import Final, NamedTuple

from meshnode.model.sql_tokens import Token, closing_index, has_keyword, scan, split_tokens, text_of, tokenize, unquoted
from meshnode.store.sqlite.database import Queryable
from meshnode.util import own_connections

_CACHED: Final = 1024  # statements, which every checkout reads again
_CONFLICT_CLAUSE: Final = 3  # tokens in `ON CONFLICT IGNORE`
# `id = new.id`, either way round, with a space between any two tokens
_SAME_AS_IN_ROW: Final = re.compile(
    r"(?:\( )?(?:(?:\S+ \. )?(.+) (?:=|= =|is) (?:new|old) \. \1"
    r"|(?:new|old) \. (.+) (?:=|= =|is) (?:\S+ \. )?\2)(?: \))?"
)


class StoredTrigger(NamedTuple):
    database: str  # "main", or "temp" for one that the application's `setup` has created
    rowid: int
    name: str
    sql: str | bytes  # bytes if it is not UTF-8


class Trigger(NamedTuple):
    """A trigger, split into its header and the statements of its body."""

    header: str  # from the trigger's name up to and including BEGIN
    table: str  # folded
    is_after: bool  # and not BEFORE or INSTEAD OF
    steps: list[tuple[str | None, str]]  # the folded name of the table that each writes, if any, and its SQL


def names_in(sql: str) -> set[str]:
    """Return the folded words of an expression, which include the columns that it reads."""
    return {token.name for token in tokenize(sql)}


def verb(statement: str) -> str:
    """Return the first keyword of a statement in upper case, or an empty string."""
    return next((each[0].upper() for each in scan(statement) if each[0] != ";"), "")


def split_script(script: str) -> Iterator[str]:
    """Yield a script's statements. The last one may be empty."""
    start = 0
    for token in scan(script):
        if token[0] == ";" and sqlite3.complete_statement(script[start : token.end()]):  # not so within a trigger
            yield script[start : token.end()]
            start = token.end()
    yield script[start:]


def strings_in(sql: str) -> list[str]:
    return [unquoted(token[0]) for token in scan(sql) if token[0].startswith("'")]


def expression_names(create_table: str, keyword: str) -> list[set[str]]:
    """Return the folded words in the parentheses after each `keyword`, which is CHECK or AS."""
    tokens = tokenize(create_table) if has_keyword(create_table, keyword) else []
    starts = [at + 1 for at, token in enumerate(tokens[:-1]) if token.word == keyword and tokens[at + 1].word == "("]
    return [{token.name for token in tokens[start : closing_index(tokens, start)]} for start in starts]


def generated_columns(create_table: str) -> dict[str, str]:
    """Return the expression of each generated column, by its folded name."""
    found = {}
    for column in _definitions(tokenize(create_table)):
        for at, token in enumerate(column[:-1]):
            if (token.word, token.depth, column[at + 1].word) == ("AS", 1, "("):
                found[column[0].name] = text_of(create_table, column[at + 2 : closing_index(column, at + 1)])
    return found


def virtual_module(create_table: str) -> tuple[str, dict[str, str]]:
    """Return a virtual table's module, and its arguments of the form `name = value`, all folded."""
    tokens = tokenize(create_table)
    using = next(at for at, token in enumerate(tokens) if token.word == "USING")
    options = (each for each in _definitions(tokens) if len(each) > 1 and each[1].word == "=")
    return tokens[using + 1].name, {each[0].name: "".join(token.name for token in each[2:]) for each in options}


def virtual_arguments(create_table: str) -> Iterator[tuple[str, str]]:
    """Yield the folded name and the SQL of each argument of a virtual table. A column's name is left empty."""
    for each in _definitions(tokenize(create_table)):
        is_option = len(each) > 1 and (each[1].word == "=" or each[0].word == "TOKENIZE")  # FTS3 needs no `=`
        yield each[0].name if is_option else "", text_of(create_table, each)


@lru_cache(maxsize=_CACHED)
def index_parts(create_index: str) -> tuple[tuple[str, ...], str | None]:
    """Return an index's expressions without their sort orders, and its WHERE condition."""
    # After a parenthesis, WITH would begin a subquery. An index has none, so there it is a name.
    for token in (each for each in reversed(tokenize(create_index)) if each.word == "WITH"):
        create_index = f"{create_index[: token.start]}[with]{create_index[token.end :]}"
    tokens = tokenize(create_index)
    start = next(at for at, token in enumerate(tokens) if token.word == "(")
    end = closing_index(tokens, start)
    terms = (
        term[:-1] if term[-1].word in ("ASC", "DESC") and not _is_expression(text_of(create_index, term)) else term
        for term in split_tokens(tokens[start + 1 : end], ",", 1)
    )
    condition = tokens[end + 2 :]  # after `) WHERE`
    return tuple(text_of(create_index, term) for term in terms), text_of(create_index, condition) if condition else None


def stored_triggers(db: Queryable) -> list[StoredTrigger]:
    """Return the triggers of the main database, and the temporary ones."""
    query = "SELECT '{0}', rowid, name, sql FROM {0}.sqlite_master WHERE type = 'trigger'"
    return [StoredTrigger(*row) for name in ("main", "temp") for row in db.execute(query.format(name)).fetchall()]


def triggers(db: Queryable) -> list[Trigger]:
    """Return the triggers of the main database, except those whose SQL is not valid text."""
    return [split_trigger(x.sql) for x in stored_triggers(db) if x.database == "main" and isinstance(x.sql, str)]


@lru_cache(maxsize=_CACHED)
def split_trigger(create_trigger: str) -> Trigger:
    """Split a trigger as `sqlite_master` stores it, which always begins with CREATE TRIGGER."""
    tokens = tokenize(create_trigger)
    first_words = ("INSERT", "REPLACE", "UPDATE", "DELETE", "SELECT", "WITH", "VALUES")
    on = next(at for at, token in enumerate(tokens) if token.word == "ON")
    # BEGIN may also be a name, so look for the one that a statement follows.
    begins = (at for at in range(on, len(tokens)) if tokens[at].word == "BEGIN" and not tokens[at].depth)
    begin = next(at for at in begins if tokens[at + 1].word in first_words)
    body = tokens[begin + 1 : max(at for at, token in enumerate(tokens) if token.word == "END")]
    steps = [(_written_table(step), text_of(create_trigger, step)) for step in split_tokens(body, ";", 0)]
    table = tokens[on + 3 if tokens[on + 2].word == "." else on + 1].name  # `ON schema.table` or `ON table`
    return Trigger(text_of(create_trigger, tokens[2 : begin + 1]), table, tokens[3].word == "AFTER", steps)


@lru_cache(maxsize=_CACHED)
def updated_columns(create_trigger: str) -> list[str]:
    """Return the names in a trigger's UPDATE OF clause, with their case."""
    tokens = tokenize(create_trigger)
    words = [token.word for token in tokens]
    return [
        unquoted(create_trigger[each.start : each.end])
        for each in tokens[words.index("OF") + 1 : words.index("ON") : 2]
    ]


def only_assigning(statement: str, columns: Collection[str]) -> str | None:
    """Return an UPDATE that sets only these folded columns. Return None if it sets none of them, or is no UPDATE."""
    tokens = tokenize(statement) if columns else []
    if not tokens or tokens[0].word != "UPDATE":
        return None
    start = next(at for at, token in enumerate(tokens) if token.word == "SET") + 1
    clauses = (at for at in range(start, len(tokens)) if tokens[at].word in ("FROM", "WHERE") and not tokens[at].depth)
    # Not the FROM of IS DISTINCT FROM.
    end = next((at for at in clauses if tokens[at - 1].word != "DISTINCT"), len(tokens))
    kept = []
    for assignment in split_tokens(tokens[start:end], ",", 0):
        # An assignment can set several columns, as in `(a, b) = (1, 2)`. It is kept only if all are in `columns`.
        targets = takewhile(lambda token: token.word != "=", assignment)
        if all(each.name in columns for each in targets if each.word not in ("(", ",", ")")):
            kept.append(text_of(statement, assignment))
    rest = statement[tokens[end - 1].end :]
    return f"{text_of(statement, tokens[:start])} {', '.join(kept)} {rest}" if kept else None


def is_stamp(statement: str, keys: Iterable[Collection[str]], columns: Collection[str]) -> bool:
    """Return whether a step that writes its trigger's table sets only that row, from none of its other `columns`.

    `keys` has each set of columns that identifies a row. All names are folded.
    """
    tokens = tokenize(statement)
    words = [token.word if token.depth == 0 else "" for token in tokens]
    if words[0] != "UPDATE" or "WHERE" not in words or "OR" in words[words.index("WHERE") :]:
        return False
    assignments, condition = tokens[words.index("SET") + 1 : words.index("WHERE")], tokens[words.index("WHERE") + 1 :]
    assigned = {each[0].name for each in split_tokens(assignments, ",", 0)}
    if any(each.word == "FROM" or (each.name in columns and each.name not in assigned) for each in assignments):
        return False
    terms = (" ".join(token.name for token in each) for each in split_tokens(condition, "AND", 0))
    fixed = {found[1] or found[2] for each in terms if (found := _SAME_AS_IN_ROW.fullmatch(each))}
    return any(fixed.issuperset(key) for key in keys)


def raises(sql: str) -> set[str]:
    return {kind for kind, _, _ in _raises(sql)}


def replace_raises(sql: str, replacements: Mapping[str, str]) -> str:
    """Return a statement with an expression in place of each RAISE of the given kinds."""
    for kind, start, end in reversed(_raises(sql)):
        if kind in replacements:
            sql = sql[:start] + replacements[kind] + sql[end:]
    return sql


@lru_cache(maxsize=_CACHED)
def without_on_conflict(create_table: str) -> str:
    """Return a table's definition without its ON CONFLICT clauses, so that every constraint aborts."""
    tokens = tokenize(create_table)
    for at in reversed(range(len(tokens) - _CONFLICT_CLAUSE)):
        if (tokens[at].word, tokens[at + 1].word) == ("ON", "CONFLICT"):
            create_table = f"{create_table[: tokens[at].start]} {create_table[tokens[at + _CONFLICT_CLAUSE - 1].end :]}"
    return create_table


def equated_columns(
    sql: str, own_table: str, tables: Mapping[str, Collection[str]]
) -> Iterator[tuple[tuple[str, str], tuple[str, str]]]:
    """Yield the pairs of tables and columns that a trigger or view compares with `=` or `IN (SELECT`.

    `own_table` is the one that OLD and NEW stand for, and `tables` has the columns of each. All names are folded.
    """
    tokens = tokenize(sql)
    names = [token.name for token in tokens] + [""] * 4  # padding for looking ahead
    sources = {
        at + 1: names[at + 1]
        for at, token in enumerate(tokens)
        if token.word in ("FROM", "JOIN", "UPDATE", ",") and names[at + 1] in tables and names[at + 2] != "."
    }
    aliases = {names[at + (2 if names[at + 1] == "as" else 1)]: table for at, table in sources.items()}
    aliases.update({"old": own_table, "new": own_table}, **{table: table for table in sources.values()})

    def column_at(at: int, *, is_selected: bool = False) -> tuple[str, str] | None:
        """Return the table and column that a token names: by its qualifier, or else the nearest table that has it."""
        if names[at - 1] == ".":
            candidates = [aliases.get(names[at - 2], "")]
        elif is_selected:
            # In `SELECT column FROM table`, the table comes after the column.
            candidates = [table for start, table in sources.items() if start > at][:1]
        else:
            candidates = [table for start, table in sources.items() if start < at][::-1]
        return next(((table, names[at]) for table in candidates if names[at] in tables.get(table, ())), None)

    for at, token in enumerate(tokens):
        is_subquery = token.word == "IN" and names[at + 1 : at + 3] == ["(", "select"]
        if token.word == "=" or is_subquery:
            operator_tokens = 3 if is_subquery else 2 if names[at + 1] == "=" else 1  # `IN (SELECT`, `==` or `=`
            right = at + operator_tokens
            if names[right + 1] == ".":  # skip the qualifier of `table.column`
                right += 2
            one = column_at(at - 1)
            other = column_at(right, is_selected=is_subquery)
            if one and other and one != other:
                yield one, other


def autoincrement_offset(create_table: str) -> int:
    """Return where AUTOINCREMENT belongs in the definition of a table whose key is a rowid alias."""
    tokens = tokenize(create_table)
    at = next(at for at, token in enumerate(tokens) if token.word == "PRIMARY") + 1
    if tokens[at + 1].word == "(":  # PRIMARY KEY (id AUTOINCREMENT)
        return tokens[closing_index(tokens, at + 1) - 1].end
    # id INTEGER PRIMARY KEY [ASC] [ON CONFLICT action] AUTOINCREMENT
    if tokens[at + 1].word == "ASC":
        at += 1
    if tokens[at + 1].word == "ON":
        at += _CONFLICT_CLAUSE
    return tokens[at].end


def _raises(sql: str) -> list[tuple[str, int, int]]:
    tokens = tokenize(sql) if "RAISE" in sql.upper() else []
    return [
        (tokens[at + 2].word, token.start, tokens[closing_index(tokens, at + 1)].end)
        for at, token in enumerate(tokens[:-2])
        if (token.word, tokens[at + 1].word) == ("RAISE", "(") and tokens[at - 1].word != "INTO"
    ]


def _is_expression(sql: str) -> bool:
    """Ask SQLite whether a text has the syntax of one expression, whatever its names mean."""
    with closing(own_connections.connect(":memory:", sqlite3)) as db:
        try:
            db.execute(f"CREATE VIEW v AS SELECT ({sql})")
        except sqlite3.OperationalError:
            return False
    return True


def _definitions(tokens: Sequence[Token]) -> Iterator[list[Token]]:
    """Yield what the commas separate within a statement's first parentheses."""
    start = next((at for at, token in enumerate(tokens) if token.word == "("), None)
    return split_tokens([] if start is None else tokens[start + 1 : closing_index(tokens, start)], ",", 1)


def _written_table(step: Sequence[Token]) -> str | None:
    if step[0].word == "UPDATE":
        return step[3 if step[1].word == "OR" else 1].name  # as in UPDATE OR IGNORE name
    if step[0].word in ("INSERT", "REPLACE", "DELETE"):
        return step[next(at for at, token in enumerate(step) if token.word in ("INTO", "FROM")) + 1].name
    return None
