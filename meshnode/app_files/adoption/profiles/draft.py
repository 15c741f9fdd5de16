"""Draft a profile from a file's schema and a sample of its rows.

Every setting is a guess, so each is commented out and has its evidence beside it: a draft that is used unread changes
nothing. Nothing is guessed about a table without rows.
"""

import json
import re
import sqlite3
from collections.abc import Iterator, Sequence
from itertools import combinations
from pathlib import Path, PurePosixPath
from typing import Any, Final

from meshnode.app_files.adoption.profiles import catalog
from meshnode.app_files.sqlite import app_file, foreign_keys, ledgers, nearby_files, schema
from meshnode.app_files.sqlite.naming import split_words
from meshnode.app_files.sqlite.tables import AppTable
from meshnode.app_files.sqlite.undeclared import Suspect, Suspects
from meshnode.model.formatting import pluralize
from meshnode.model.profiles import Profile, literal
from meshnode.store.tables.definition import quote

_SAMPLE_ROWS: Final = 512
_SAMPLE_LENGTH: Final = 16_384  # a longer value is left out
_SIGNS: Final = 3  # tables by which to recognize the application
_KEY_CANDIDATES: Final = 6  # the first columns of a table without a key

# These match a name's words, joined by spaces.
_IDENTIFYING: Final = re.compile(r"\b(guid|uuid|ur[il]|slug|isbn|e?mail|hash|checksum|(file ?)?path)$|^(name|tag|key)$")
_MODIFIED: Final = re.compile(
    r"(modif|updat|chang|edit)\w* ?(at|on|time|date|ts)\b|(modified|updated)$|\b(mod|mtime)\b"
)
_LAST_USED: Final = re.compile(
    r"\blast ?(update|change|edit|access|seen|visit|play|open|used|sync|fetch|retriev|check|login)"
)
_COUNTER: Final = re.compile(r"\b(play|skip|visit|view|use|hit)( ?count|s)$")
_DEVICE_STATE: Final = re.compile(
    r"\b(caches?|cached|dirty|dirtied|locks?|windows?|geometry|thumbnails?|temp|tmp|recent|undo|pid|hostname)\b"
)
_ABSOLUTE_PATH: Final = re.compile(r"(file://)?(/[^/\n]+/|/?[A-Za-z]:[\\/])[^\n]*")


def draft_profile(path: Path) -> str:
    """Return a commented draft for a database, which is only read."""
    with app_file.open_file(path) as db, app_file.transaction(db):
        names = [name for name in schema.application_tables(db) if not ledgers.has_tool_name(name)]
        tables, unfit = schema.describe(db, names, Profile())
        described = {table.name: table for table in tables}
        suspects = Suspects(db, Profile()).plausible
        drafts = [_TableDraft(db, name, described.get(name), suspects) for name in names]
        lines = [*_file_lines(db, path, drafts), *_folder_lines(db, path, tables), *_collation_lines(db, names)]
        for draft in drafts:
            reason = [_comment(f"This table cannot sync yet: {unfit[draft.name]}.")] if draft.name in unfit else []
            if body := [*reason, *(draft.lines() if draft.rows else ())]:
                lines += ["", f"[tables.{_key(literal(draft.name))}]", *body]
    return "\n".join(lines) + "\n"


def _file_lines(db: sqlite3.Connection, path: Path, drafts: Sequence[_TableDraft]) -> Iterator[str]:
    yield "# A draft: check each line against the application, and remove the # from the settings that are right."
    yield "# Then run `meshnode adopt FILE --profile THIS_FILE --dry-run`."
    if shipped := catalog.recognize(db):
        yield f"# The shipped profile {_text(shipped.name)} recognizes this file, so you may not need one of your own."
    yield f"name = {_text(path.stem)}"
    main = [each.name for each in sorted(drafts, key=lambda each: -len(each.columns))]
    ((application_id,),) = db.execute("PRAGMA main.application_id").fetchall()
    signs = f"application_id = {application_id}, " if application_id else ""
    yield _guess(f"recognize = {{ {signs}tables = {_list(main[:_SIGNS])} }}", "the widest tables")
    yield _guess('access = "when-closed"', "if the application locks the file, or keeps its rows in memory")
    yield _guess(
        f"new_if_empty = {_list([each.name for each in drafts])}",
        "a file is replaced if these are empty, so remove only the tables that have rows in a new database",
    )
    if empty := [each.name for each in drafts if not each.rows]:
        yield _comment(f"No rows, so no guesses: {', '.join(empty)}. Use them in the application, and draft again.")


def _folder_lines(db: sqlite3.Connection, path: Path, tables: Sequence[AppTable]) -> Iterator[str]:
    if examples := nearby_files.named_files(db, path, tables):
        folders = {PurePosixPath(each).parts[0] if "/" in each else "." for each in examples.values()}
        yield _guess(f"folders = {_list(sorted(folders))}", f"files there are named in {', '.join(examples)}")


def _collation_lines(db: sqlite3.Connection, tables: Sequence[str]) -> Iterator[str]:
    """Suggest a replacement for each collation that an index uses and SQLite does not provide."""
    sql = "SELECT lower(coll) FROM pragma_index_list(?, 'main') AS i, pragma_index_xinfo(i.name, 'main')"
    used = {str(name) for table in tables for (name,) in db.execute(sql, (table,))}
    for name in sorted(used - {"binary", "nocase", "rtrim"}):
        yield _guess(f'collations.{_key(name)} = "casefold"', "if the application's collation only ignores case")


class _TableDraft:
    """The guesses about one table. `table` is None if it cannot sync without a profile."""

    def __init__(self, db: sqlite3.Connection, name: str, table: AppTable | None, suspects: Sequence[Suspect]) -> None:
        self.name, self._table = name, table
        table_info = db.execute("SELECT name, pk FROM pragma_table_info(?, 'main')", (name,)).fetchall()
        self.columns = [column for column, _ in table_info if isinstance(column, str)]
        self._key = table.key_names if table else tuple(column for column, in_key in table_info if in_key)
        self._suspects = [each for each in suspects if each.table == name]
        self._references = [key.columns[0] for key in foreign_keys.declared(db, name) if key.columns[0] in self.columns]
        self._references += [each.column for each in self._suspects if each.likely]
        self._plain = [each for each in self.columns if each not in (*self._key, *self._references)]
        self.rows: list[dict[str, Any]] = []
        short = (f"CASE WHEN length({each}) <= {_SAMPLE_LENGTH} THEN {each} END" for each in map(quote, self.columns))
        with app_file.if_readable():  # reading it needs the application's own collation
            rows = db.execute(f"SELECT {', '.join(short)} FROM main.{quote(name)} LIMIT {_SAMPLE_ROWS}")  # noqa: S608
            self.rows = [dict(zip(self.columns, row, strict=True)) for row in rows]

    def lines(self) -> Iterator[str]:
        """Yield the settings for the table's section of the draft. The table must have rows."""
        if _is_named(self.name, _DEVICE_STATE):
            yield _guess("local = true", "its name suggests the state of one device")
        elif state := [name for name in self._plain if _is_named(name, _DEVICE_STATE)]:
            yield _guess(f"local_columns = {_list(state)}", "the name suggests the state of one device")
        if not self._key:
            yield self._key_line()
        for each in (each for each in self._suspects if self._values(each.column)):
            setting = f"references.{_key(each.column)} = {_text(literal(each.parents[0]))}"
            yield _guess(setting, f'{each.evidence}; write "" if it is no reference')
        if rules := list(self._unique_rules()):
            yield from ("unique = [", *(f"    {each}" for each in rules), "]")
        for name in filter(self._values, self.columns):
            yield from self._column_lines(name)

    def _values(self, column: str) -> list[Any]:
        return [row[column] for row in self.rows if row[column] not in (None, "", b"")]

    def _key_line(self) -> str:
        """Suggest a key for a table without one: the first few columns whose sampled values never repeat."""
        first = self.columns[:_KEY_CANDIDATES]
        choices = [each for size in (1, 2, 3) for each in combinations(first, size)]
        if len(self._references) == len(self.columns):  # it only links other rows
            choices.insert(0, tuple(self.columns))
        key = next(filter(self._is_distinct, choices), self.columns)
        evidence = self._distinct_text if self._is_distinct(key) else "but some rows seem to be equal"
        return _guess(f"key = {_list(key)}", f"the columns that identify a row; {evidence}")

    def _unique_rules(self) -> Iterator[str]:
        """Yield a rule for each UNIQUE index, and for the columns that seem unique by name and by sample."""
        declared = [each.columns for each in self._table.uniques[1:] if each.columns] if self._table else []
        rules = dict.fromkeys(declared, "declared UNIQUE; without a rule, the later row is hidden")
        for name in (each for each in self._plain if len(self.rows) > 1 and _is_named(each, _IDENTIFYING)):
            # A name may be unique in the whole table, or only among the children of one parent.
            columns = next(filter(self._is_distinct, ((name,), *((each, name) for each in self._references))), None)
            if columns and not any(name in each for each in declared):
                rules[columns] = f"the name suggests an identity, and {self._distinct_text}"
        for columns, evidence in rules.items():
            yield _guess(f'{{ columns = {_list(columns)}, on_clash = "merge" }},', evidence)

    def _column_lines(self, name: str) -> Iterator[str]:
        values = self._values(name)
        texts = [each.decode(errors="replace") if isinstance(each, bytes) else str(each) for each in values]
        if all(map(_ABSOLUTE_PATH.fullmatch, texts)):
            yield _guess(f'paths.{_key(name)} = "files"', "absolute paths; adopt with --root files=DIR on each device")
        if name not in self._plain:
            return
        if all(map(_is_json_object, values)):
            yield _guess(f'merge.{_key(name)} = "json"', f"JSON objects in {pluralize(len(values), 'row')}")
        elif _is_named(name, _MODIFIED) or _is_named(name, _LAST_USED):
            yield _guess(f'merge.{_key(name)} = "latest"', "the name suggests the time of the last change or use")
        elif _is_named(name, _COUNTER):
            yield _guess(f'merge.{_key(name)} = "sum"', "the name suggests a counter")

    def _is_distinct(self, columns: Sequence[str]) -> bool:
        """Return whether these columns identify each sampled row: no value is null, and no combination repeats."""
        values = {tuple(row[name] for name in columns) for row in self.rows}
        return len(values) == len(self.rows) and not any(None in each for each in values)

    @property
    def _distinct_text(self) -> str:
        return f"no value repeats in a sample of {pluralize(len(self.rows), 'row')}"


def _is_named(name: str, pattern: re.Pattern[str]) -> bool:
    return pattern.search(" ".join(split_words(name))) is not None


def _is_json_object(value: object) -> bool:
    try:
        return isinstance(value, str) and isinstance(json.loads(value), dict)
    except ValueError, RecursionError:
        return False


# --- TOML. Names come from the file, so they are escaped in comments too.


def _guess(setting: str, evidence: str) -> str:
    return f"# {setting}  {_comment(evidence)}"


def _comment(text: str) -> str:
    return f"# {_escaped(text)}"


def _key(name: str) -> str:
    return name if re.fullmatch("[A-Za-z0-9_-]+", name) else _text(name)


def _list(names: Sequence[str]) -> str:
    return f"[{', '.join(map(_text, names))}]"


def _text(text: str) -> str:
    return _escaped(json.dumps(text, ensure_ascii=False))


def _escaped(text: str) -> str:
    """Replace unprintable characters with TOML escapes."""
    return "".join(each if each.isprintable() else f"\\U{ord(each):08x}" for each in text)
