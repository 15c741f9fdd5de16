"""Find out from which columns a statement fills others.

SQLite's authorizer lists what a statement reads, but not where each value goes. So the expression of each filled column
is compiled as a query of its own. If a statement cannot be taken apart like that, each column gets all that it reads.
Conditions only choose rows, so they do not count. Nor do triggers, which copy the same values outside a migration.
"""

import re
import sqlite3
from collections.abc import Callable, Collection, Sequence
from typing import Final

from meshnode.app_files.adoption.embedding import Flow
from meshnode.model.sql_tokens import Token, closing_index, split_tokens, text_of, tokenize
from meshnode.node.database.statements import ROW_VERBS
from meshnode.store.tables.adopted_files import LocalName
from meshnode.store.tables.definition import quote

type Reads = Callable[[str], list[LocalName] | None]
type Tokens = Sequence[Token]

_QUERY_OR_UPDATE: Final = re.compile(r"\b(SELECT|UPDATE)\b", re.IGNORECASE)
_AFTER_FROM: Final = ("WHERE", "GROUP", "HAVING", "ORDER", "LIMIT", "RETURNING")
_COMPOUND: Final = ("UNION", "INTERSECT", "EXCEPT")


def may_fill(verb: str, sql: str) -> bool:
    """Return whether a statement may give stored values a new place or name. This spares plain inserts the parsing."""
    return verb in ("CREATE", "ALTER") or (verb in ROW_VERBS and bool(_QUERY_OR_UPDATE.search(sql)))


class DataFlow:
    """One statement that has yet to run. `reads` lists the columns that SQL reads, or None if it does not compile."""

    def __init__(self, db: sqlite3.Cursor, reads: Reads, sql: str) -> None:
        self._db = db
        self._reads = reads
        self._sql = sql
        self._with = ""  # the clause before its verb, which each part needs

    def flows(self) -> list[Flow]:
        if self._reads(self._sql) is None:  # running it will raise the error
            return []
        tokens = [each for each in tokenize(self._sql) if each.word != ";"]
        if tokens[0].word == "CREATE":
            return self._create(tokens)
        if tokens[0].word == "ALTER":
            return self._rename(tokens)
        verb = _find(tokens, ("INSERT", "REPLACE", "UPDATE", "DELETE"))
        self._with = self._text(tokens[:verb])
        statement = _before(tokens[verb:], ("RETURNING",))
        if statement[0].word == "UPDATE":
            return self._update(statement)
        return [] if statement[0].word == "DELETE" else self._insert(statement)

    def _create(self, tokens: Tokens) -> list[Flow]:
        head, query = _partition(tokens, ("AS",))
        if not query or _find(head, ("TABLE",)) == len(head):
            return []
        try:
            found = self._db.execute(f"SELECT * FROM ({self._text(query)}) LIMIT 0").description  # noqa: S608
        except sqlite3.Error:  # it has parameters
            return [Flow(LocalName(head[-1].name), [each]) for each in self._first_reads(self._text(query))]
        return self._fill(head[-1].name, [column for column, *_ in found], query)

    def _rename(self, tokens: Tokens) -> list[Flow]:
        end = 5 if tokens[3].word == "." else 3  # of `ALTER TABLE schema.table`
        table, action = tokens[2:end], tokens[end:]
        if action[0].word != "RENAME":
            return []
        new_name = action[-1].name
        columns = self._reads(f"SELECT * FROM {self._text(table)}") or []  # noqa: S608
        if action[1].word == "TO":
            flows = [Flow(LocalName(new_name, each.column), [each]) for each in columns]
            return [Flow(LocalName(new_name), columns), *flows]
        old_name = quote(action[-3].name)
        sources = self._first_reads(f"SELECT {old_name} FROM {self._text(table)}")  # noqa: S608
        return [Flow(LocalName(table[-1].name, new_name), sources)]

    def _update(self, tokens: Tokens) -> list[Flow]:
        target, rest = _partition(tokens[3 if tokens[1].word == "OR" else 1 :], ("SET",))
        assignments, joined = _partition(_before(rest, _AFTER_FROM), ("FROM",))
        tables = ", ".join(self._text(each) for each in (target, joined) if each)
        table = _before(target, ("AS", "INDEXED", "NOT"))[-1].name
        return self._assign(table, assignments, f"FROM {tables}")

    def _insert(self, tokens: Tokens) -> list[Flow]:
        _, rest = _partition(tokens, ("INTO",))
        target = _before(rest, ("(", "SELECT", "VALUES", "WITH", "DEFAULT"))
        table, rest = _before(target, ("AS",)), rest[len(target) :]
        if rest[0].word == "(":
            end = closing_index(rest, 0)
            columns, rest = _names(rest[:end]), rest[end + 1 :]
        else:
            columns = self._stored_columns(table)
        query, *upserts = _split_upserts(rest)
        flows = self._fill(table[-1].name, columns, query)
        for upsert in upserts:
            _, assignments = _partition(upsert, ("SET",))
            # The inner table takes the unqualified names.
            tables = f"FROM {self._text(target)}) FROM {self._text(table)} AS excluded"
            flows += self._assign(table[-1].name, _before(assignments, ("WHERE",)), tables, start="SELECT (SELECT")
        return flows

    def _stored_columns(self, table: Tokens) -> list[str]:
        schema = table[0].name if len(table) > 1 else None
        found = self._db.execute("SELECT name FROM pragma_table_info(?, ?)", (table[-1].name, schema))
        return [name for (name,) in found.fetchall() if isinstance(name, str)]

    def _assign(self, table: str, assignments: Tokens, tables: str, start: str = "SELECT") -> list[Flow]:
        flows = []
        for assignment in split_tokens(assignments, ",", 0):
            columns, value = _partition(assignment, ("=",))
            if self._text(value) == "?":  # a data migration may run very many of these
                continue
            sources = self._first_reads(f"{start} {self._text(value)} {tables}")
            flows += [Flow(LocalName(table, column), sources) for column in _names(columns)]
        return flows

    def _fill(self, table: str, columns: list[str], query: Tokens) -> list[Flow]:
        """Return the flows of a query's rows into a table, and of its results into the columns."""
        results = self._split_results(query)
        if len(results) != len(columns):
            results = [self._text(query)] * len(columns)
        sources = [self._first_reads(result, self._text(query)) for result in results]
        flows = [Flow(LocalName(table, column), each) for column, each in zip(columns, sources, strict=True)]
        return [Flow(LocalName(table), [name for each in sources for name in each]), *flows]

    def _split_results(self, query: Tokens) -> list[str]:
        """Return a query for each result column of a simple SELECT, or else nothing."""
        start = _find(query, ("SELECT",))
        if start == len(query) or _find(query, _COMPOUND) < len(query):
            return []
        start += 2 if query[start + 1].word in ("DISTINCT", "ALL") else 1
        results, tables = _partition(_before(query[start:], _AFTER_FROM), ("FROM",))
        select = self._text(query[:start])
        source = f"FROM {self._text(tables)}" if tables else ""
        expressions = []
        for result in split_tokens(results, ",", 0):
            if result[-1].word == "*":
                columns = self._first_reads(f"{select} {self._text(result)} {source}")
                expressions += [self._text(result[:-1]) + quote(each.column) for each in columns]
            else:
                expressions.append(self._text(result))
        return [f"{select} {each} {source}" for each in expressions]

    def _first_reads(self, *queries: str) -> list[LocalName]:
        """Return what the first query that compiles reads, or else the whole statement."""
        for query in queries:
            if (found := self._reads(f"{self._with} SELECT * FROM ({query})")) is not None:  # noqa: S608
                return found
        return self._reads(self._sql) or []

    def _text(self, tokens: Tokens) -> str:
        return text_of(self._sql, tokens) if tokens else ""


def _find(tokens: Tokens, words: Collection[str]) -> int:
    """Return the index of the first of these words outside parentheses, or else the number of tokens."""
    for at, token in enumerate(tokens):
        is_comparison = token.word == "FROM" and tokens[at - 1].word == "DISTINCT"  # IS DISTINCT FROM
        if token.word in words and token.depth == 0 and not is_comparison:
            return at
    return len(tokens)


def _before(tokens: Tokens, words: Collection[str]) -> Tokens:
    return tokens[: _find(tokens, words)]


def _partition(tokens: Tokens, words: Collection[str]) -> tuple[Tokens, Tokens]:
    at = _find(tokens, words)
    return tokens[:at], tokens[at + 1 :]


def _split_upserts(tokens: Tokens) -> list[Tokens]:
    """Split the end of an INSERT before each ON CONFLICT."""
    for at in range(1, len(tokens) - 1):
        if (tokens[at].word, tokens[at + 1].word, tokens[at].depth) == ("ON", "CONFLICT", 0):
            return [tokens[:at], *_split_upserts(tokens[at:])]
    return [tokens]


def _names(tokens: Tokens) -> list[str]:
    return [each.name for each in tokens if each.word not in ("(", ",", ")")]
