"""Find the columns that may refer to another table although no foreign key says so.

Everything here is a guess, so it only ever leads to a question. The clues, strongest first:

    trigger   a trigger or view compares the column with the table's key
    name      the column is named after the table: `album`, `album_id`, `parent_album`
    role      its name says that it holds ids, but not whose: `entity_id`, `mid`, `owner`
    values    its values are keys of the table

A column with one of the first two is not tried against other tables. Small integers are keys of almost every table,
so by themselves they count only in bulk or under an index, and never make a likely answer. Nor does a
clue that fits several tables equally.

A *suspect* is a column with a clue. A *plausible* clue is worth a question, and a *likely* one is the suggested answer.
"""

import re
import sqlite3
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import closing
from dataclasses import dataclass, field
from functools import cached_property
from itertools import chain, islice
from typing import Any, Final, NamedTuple

from meshnode.app_files.sqlite import app_file, foreign_keys, ledgers, sql_text
from meshnode.app_files.sqlite.naming import ColumnName, Match, TableName, split_words
from meshnode.app_files.sqlite.schema import application_tables
from meshnode.app_files.sqlite.tables import as_integer
from meshnode.model.collations import fold_case
from meshnode.model.formatting import quoted
from meshnode.model.profiles import Profile
from meshnode.store.tables.adopted_files import is_capture_trigger
from meshnode.store.tables.affinity import Affinity, affinity_of
from meshnode.store.tables.definition import quote

type ValueSets = Mapping[str, Collection[Any]]
"""Values by table, or by `table.column`."""

_SAMPLE_ROWS: Final = 512
_SAMPLE_VALUES: Final = 32  # of one column
_KEY_LENGTH: Final = 512  # a longer value is not sampled
_PARAMETERS: Final = 10_000
_SMALL: Final = 2**20  # an integer below this may equal a key by chance
_BULK: Final = 3  # this many different small integers are a clue
_NO_ROW: Final = frozenset((0, -1, "", b""))  # what applications write instead of null
_NEVER_A_KEY: Final = re.compile("bool|date|time|real|floa|doub")
LONG: Final = 12  # bytes or digits; a shorter key could occur by chance
_FEW: Final = 64  # keys for which a search each is faster than the index
_PIECE: Final = 8
_STRIDE: Final = LONG - _PIECE + 1  # so that one of the pieces that are looked up lies within a key's last LONG bytes


class Suspect(NamedTuple):
    """A column that may be a reference."""

    table: str
    column: str
    parents: tuple[str, ...]  # the tables that it may refer to, likeliest first
    likely: str  # the first of them, or empty if it is more likely no reference
    evidence: str
    tied: tuple[str, ...]  # the tables that would each be likely, if the others did not fit as well

    @property
    def name(self) -> str:
        return f"{self.table}.{self.column}"


@dataclass(eq=False)
class _Table:
    """Any ordinary table, whether it can sync or not."""

    name: str
    naming: TableName
    types: dict[str, str]  # the folded type of each column
    key: str | None  # the one column that a reference would name
    is_primary: bool  # that column is the primary key
    declared: set[str]  # the folded columns of its foreign keys
    indexed: set[str]
    sample: dict[str, set[Any]] = field(default_factory=dict)
    is_complete: bool = False  # the sample has every row


class _Column(NamedTuple):
    table: _Table
    name: str
    naming: ColumnName
    values: set[Any]


class _Clue(NamedTuple):
    score: tuple[float, ...]
    evidence: list[str]
    is_likely: bool
    is_plausible: bool = True  # otherwise it matters only if the column holds the very key that is at stake


class Suspects:
    """Searches one snapshot of a file, apart from the columns in its profile's `references`.

    `incoming` has values that columns are about to get, and `hidden` the keys of rows that the file may not show.
    """

    def __init__(
        self,
        db: sqlite3.Connection,
        profile: Profile,
        incoming: ValueSets | None = None,
        hidden: ValueSets | None = None,
    ) -> None:
        self._db, self._profile = db, profile
        self._incoming, self._hidden = incoming or {}, hidden or {}

    @property
    def all(self) -> list[Suspect]:
        return [each for each, _ in self._found]

    @property
    def plausible(self) -> list[Suspect]:
        return [each for each, is_plausible in self._found if is_plausible]

    def referring_to(self, keys: ValueSets, only_if_likely: Collection[str] = ()) -> list[Suspect]:
        """Return the suspects that hold one of these keys of a table that they may refer to.

        For the tables in `only_if_likely`, a suspect counts only if that table is its likely parent.
        """
        return [
            suspect
            for suspect, _ in self._found
            if any(
                self._holds(suspect, keys[parent])
                for parent in suspect.parents
                if parent in keys and (parent == suspect.likely or parent not in only_if_likely)
            )
        ]

    def containing(self, keys: ValueSets) -> Iterator[Suspect]:
        """Yield the columns whose text or blobs contain one of these keys, if it is long. This reads every row."""
        parents = {key: parent for parent, values in keys.items() for key in values}
        finder = KeyFinder(parents)
        for table, name, _, _ in self._undeclared_columns() if finder.keys else ():
            incoming = finder.inside(self._incoming.get(f"{table.name}.{name}", ()))
            # A row that loses its key may well contain it.
            stored = finder.inside(_long_values(self._db, table, name, skip=keys.get(table.name, ())))
            if (key := next(chain(incoming, stored), None)) is not None:
                evidence = (
                    f"it has the key {quoted(str(key))} of {parents[key]} inside a value, which sync cannot update; to "
                    "keep that link, change the row in the application so that it no longer clashes, and do not answer"
                )
                yield Suspect(table.name, name, (parents[key],), "", evidence, ())

    def possible(self, parents: Collection[str]) -> Iterator[tuple[str, str]]:
        """Yield the table and name of each column that small ids of these tables could make a suspect.

        This judges by the schema alone, so that a developer gets the same answer as any user.
        """
        for column in self._undeclared_columns():
            if any(self._could_refer_to(column, self._tables[name]) for name in parents):
                yield column.table.name, column.name

    def _could_refer_to(self, column: _Column, parent: _Table) -> bool:
        table, match = column.table, column.naming.match(parent.naming, is_own=parent is column.table)
        if table.is_primary and column.name == table.key:
            return match is Match.WHOLE and not column.naming.match(table.naming)
        is_compared = parent.name in self._comparisons.get((table.name, fold_case(column.name)), {})
        may_match_in_bulk = parent is not table and not table.declared and "int" in table.types[column.name]
        has_clue = bool(is_compared or match or column.naming.is_role or may_match_in_bulk)
        return has_clue and _is_comparable(column, parent)

    @cached_property
    def _tables(self) -> dict[str, _Table]:
        return {name: _read_table(self._db, name) for name in application_tables(self._db)}

    @cached_property
    def _found(self) -> list[tuple[Suspect, bool]]:
        """Each column that has a clue, and whether it is plausible enough for a question."""
        found = []
        for column in self._undeclared_columns():
            clues = self._direct_clues(column)
            if not any(each.is_likely for each in clues.values()):  # the name may be a coincidence
                clues = {**self._value_clues(column), **clues}
            if clues:
                found.append(_best(column, clues))
        return found

    def _undeclared_columns(self) -> Iterator[_Column]:
        """Yield each column that could be a reference and is not known to be one, with a sample of its values."""
        for table in self._tables.values():
            stated = self._profile.table(table.name).references
            for column, declared_type in table.types.items():
                name = f"{table.name}.{column}"
                if fold_case(column) in table.declared or column in stated or _NEVER_A_KEY.search(declared_type):
                    continue  # already a known reference, or a type such as DATE or REAL
                seen = {*table.sample.get(column, ()), *islice(self._incoming.get(name, ()), _SAMPLE_ROWS)}
                values = sorted((each for each in seen - _NO_ROW if type(each) in (int, str, bytes)), key=repr)
                yield _Column(table, column, ColumnName(column), set(values[:_SAMPLE_VALUES]))

    def _direct_clues(self, column: _Column) -> dict[str, _Clue]:
        table, naming, values = column.table, column.naming, column.values
        clues = {}
        is_primary = table.is_primary and column.name == table.key
        if is_primary and (naming.abbreviates(table.naming) or naming.match(table.naming)):  # the table's own id
            return {}
        compared = self._comparisons.get((table.name, fold_case(column.name)), {})
        for name, parent in self._tables.items():
            match = naming.match(parent.naming, is_own=parent is table)
            if is_primary and match is not Match.WHOLE:  # a key refers to another only in a one-to-one relation
                continue
            # A table without a single key column can only be meant by a name that clearly says "id".
            can_be_parent = parent.key or (naming.is_id and parent is not table)
            if name not in compared and not (match and can_be_parent):
                continue
            matching_keys = self._keys_among(parent, {*map(as_integer, values), *values})
            if values and parent.key:
                is_plausible, is_likely = bool(matching_keys), 2 * len(matching_keys) >= len(values)
            else:  # with no values to check, `album_id` is clear enough, but `discogs_album_id` is not
                is_clear = match >= Match.MODEL and (naming.is_id or (match is Match.WHOLE and not naming.is_plural))
                is_plausible = is_likely = (name in compared or is_clear) and _is_comparable(column, parent)
            evidence = [compared.get(name, ""), "its name" * bool(match), _matches_text(matching_keys, values, parent)]
            clues[name] = _Clue(
                (is_likely, name in compared, match, len(matching_keys)), evidence, is_likely, is_plausible
            )
        return clues

    def _value_clues(self, column: _Column) -> dict[str, _Clue]:
        table = column.table
        if table.is_primary and column.name == table.key:
            return {}  # a primary key overlaps other tables' keys by chance
        keyed = (each for each in self._tables.values() if each.key and not ledgers.has_tool_name(each.name))
        parents = (each for each in keyed if (each, each.key) != (table, column.name))
        judge = self._role_clue if column.naming.is_role else self._value_clue
        return {each.name: clue for each in parents if (clue := judge(column, each))}

    def _role_clue(self, column: _Column, parent: _Table) -> _Clue | None:
        """Judge a possible parent for a column whose name says that it holds ids, but not whose."""
        table, naming, values = column.table, column.naming, column.values
        keys = self._keys_among(parent, {*map(as_integer, values), *values})
        if not (keys or _is_comparable(column, parent)):
            return None
        evidence = ["its name suggests ids", _matches_text(keys, values, parent)]
        if values:
            is_likely = len(keys) == len(values) or any(map(_is_rare, keys))
        else:
            # No values yet, so only a name like `nid` for `notes` counts.
            is_likely = naming.abbreviates(parent.naming) and "int" in table.types[column.name]
        siblings = ("".join(split_words(each)).removesuffix("id") for each in table.types)
        if not {naming.type_column, "contenttype"}.isdisjoint(siblings):  # as `entity_type` beside `entity_id`
            is_likely, evidence = False, [*evidence, "but another column may say which table it means"]
        # As `order_items` is to `orders`.
        is_related = parent is not table and not parent.naming.stems.isdisjoint(table.naming.words)
        score = (is_likely, len(keys), naming.suggests(parent.naming), is_related, parent is not table)
        return _Clue(score, evidence, is_likely, is_plausible=bool(keys))

    def _value_clue(self, column: _Column, parent: _Table) -> _Clue | None:
        """Judge a possible parent by a column's values alone. Rare values are good evidence, and small ones weak."""
        table, values = column.table, column.values
        keys = self._keys_among(parent, values)
        evidence = [_matches_text(keys, values, parent)]
        if any(map(_is_rare, keys)) and 2 * len(keys) >= len(values):
            is_likely = len(keys) > 1 or int not in map(type, keys)  # two timestamps can be equal by chance
            return _Clue((is_likely, len(keys)), evidence, is_likely)
        # Small integers count only if all are keys, and there are many of them or the column is indexed.
        in_bulk = len(keys) == len(values) >= (1 if column.name in table.indexed else _BULK)
        # A table that declares some foreign keys has probably declared them all.
        if in_bulk and parent is not table and not table.declared:
            return _Clue((False, len(keys)), [*evidence, "as small numbers often are"], is_likely=False)
        return None

    @cached_property
    def _comparisons(self) -> dict[tuple[str, str], dict[str, str]]:
        """For a table and a folded column, the trigger or view that compares it with each table's key."""
        tables = {fold_case(name): each for name, each in self._tables.items()}
        columns = {name: set(map(fold_case, each.types)) for name, each in tables.items()}
        keys = {(name, fold_case(each.key)) for name, each in tables.items() if each.key and each.is_primary}
        found: dict[tuple[str, str], dict[str, str]] = defaultdict(dict)
        sql = "SELECT type, name, tbl_name, sql FROM main.sqlite_master WHERE type IN ('trigger', 'view') ORDER BY 1, 2"
        for kind, name, own_table, text in self._db.execute(sql).fetchall():
            is_readable = all(isinstance(each, str) for each in (name, own_table, text))
            if is_capture_trigger(name) or not is_readable:
                continue
            for pair in sql_text.equated_columns(text, fold_case(own_table), columns):
                # Either side of `=` can be the key. If both are keys, neither is known to be the parent.
                for child, parent in (pair, pair[::-1]):
                    if parent in keys and child not in keys:
                        found[tables[child[0]].name, child[1]].setdefault(tables[parent[0]].name, f"{kind} {name}")
        return found

    def _keys_among(self, parent: _Table, values: set[Any]) -> set[Any]:
        if parent.key is None or not values:
            return set()
        found = values & parent.sample.get(parent.key, set())
        found |= {each for each in values if each in self._hidden.get(parent.name, ())}
        if not parent.is_complete:  # the sample lacks some rows
            found |= values.intersection(_present(self._db, parent.name, parent.key, values - found))
        return found

    def _holds(self, suspect: Suspect, keys: Collection[Any]) -> bool:
        if any(each in keys or as_integer(each) in keys for each in self._incoming.get(suspect.name, ())):
            return True
        return next(_present(self._db, suspect.table, suspect.column, keys), None) is not None


def _best(column: _Column, clues: Mapping[str, _Clue]) -> tuple[Suspect, bool]:
    parents = sorted(clues, key=lambda name: (clues[name].is_plausible, clues[name].score), reverse=True)
    best = clues[parents[0]]
    tied = [name for name in parents[1:] if clues[name].score == best.score]
    evidence = filter(None, [*best.evidence, f"it fits {' and '.join(tied[:3])} as well" * bool(tied)])
    likely_parent = parents[0] if best.is_likely and not tied else ""
    equally_likely = (parents[0], *tied) if best.is_likely and tied else ()
    suspect = Suspect(column.table.name, column.name, (*parents,), likely_parent, ", ".join(evidence), equally_likely)
    return suspect, best.is_plausible


def _matches_text(keys: Collection[Any], values: Collection[Any], parent: _Table) -> str:
    return f"{len(keys)} of {len(values)} values are keys of {parent.name}" if values and parent.key else ""


def _is_rare(value: Any) -> bool:
    """Return whether a value is unlikely to equal a key by chance, as a small integer might."""
    return type(value) is not int or abs(value) >= _SMALL


def _is_comparable(column: _Column, parent: _Table) -> bool:
    """Return whether a column has the affinity of a table's key. NUMERIC, or no declared type, fits any."""
    types = (column.table.types[column.name], parent.types.get(parent.key or "", ""))
    return len({affinity_of(each, strict=False) for each in types if each} - {Affinity.NUMERIC}) <= 1


def _present(db: sqlite3.Connection, table: str, column: str, values: Collection[Any]) -> Iterator[Any]:
    remaining, name = iter(values), f"{quote(column)} COLLATE BINARY"
    with app_file.if_readable():  # even reading the table needs the application's own collation
        while page := list(islice(remaining, _PARAMETERS)):
            sql = f"SELECT DISTINCT {name} FROM main.{quote(table)} WHERE {name} IN ({', '.join('?' * len(page))})"  # noqa: S608
            yield from (value for (value,) in db.execute(sql, page).fetchall())


def _long_values(db: sqlite3.Connection, table: _Table, column: str, skip: Collection[Any]) -> Iterator[Any]:
    """Yield the values of a column that have room for a long key, except in the rows whose keys are in `skip`."""
    key, name = quote(table.key) if table.key else "NULL", quote(column)
    sql = f"SELECT {key}, {name} FROM main.{quote(table.name)} WHERE length(CAST({name} AS BLOB)) >= {LONG}"  # noqa: S608
    with app_file.if_readable(), closing(db.execute(sql)) as rows:  # it may need the application's code
        yield from (value for own_key, value in rows if own_key not in skip)


def _read_table(db: sqlite3.Connection, name: str) -> _Table:
    rows = db.execute("SELECT name, type, pk FROM pragma_table_info(?, 'main')", (name,)).fetchall()
    types = {column: fold_case(str(declared)) for column, declared, _ in rows if isinstance(column, str)}
    primary = [column for column, _, in_key in rows if in_key and column in types]
    indexes = db.execute(
        "SELECT c.name, \"unique\" AND count(*) OVER (PARTITION BY i.name) = 1 FROM pragma_index_list(?, 'main') AS i,"
        " pragma_index_info(i.name, 'main') AS c ORDER BY i.name",
        (name,),
    ).fetchall()
    indexed = {*primary, *(column for column, _ in indexes)}
    unique = [column for column, is_unique_alone in indexes if is_unique_alone and column in types]
    keys = (
        primary or [*unique, *(column for column in types if fold_case(column) == "id" and column not in indexed)][:1]
    )
    table = _Table(
        name=name,
        naming=TableName(name),
        types=types,
        key=keys[0] if len(keys) == 1 else None,
        is_primary=bool(primary),
        declared={fold_case(column) for key in foreign_keys.declared(db, name) for column in key.columns},
        indexed=indexed,
    )
    short = ", ".join(f"CASE WHEN length({quote(each)}) <= {_KEY_LENGTH} THEN {quote(each)} END" for each in types)
    with app_file.if_readable():  # reading it may need the application's own collation
        sample = db.execute(f"SELECT {short} FROM main.{quote(name)} LIMIT {_SAMPLE_ROWS}").fetchall()  # noqa: S608
        table.sample = {column: {row[at] for row in sample} for at, column in enumerate(types)}
        table.is_complete = len(sample) < _SAMPLE_ROWS
    return table


# --- Keys inside text and blobs, as in JSON or a pickled list


class KeyFinder:
    """Searches values for the long ones of some keys, in a time that hardly depends on their number."""

    def __init__(self, keys: Iterable[Any]) -> None:
        self.keys = {data: key for key in keys if len(data := _as_bytes(key)) >= LONG}
        self._by_piece: dict[bytes, list[bytes]] = defaultdict(list)
        for data in self.keys:
            for at in range(_STRIDE):
                self._by_piece[data[-LONG:][at : at + _PIECE]].append(data)

    def inside(self, values: Iterable[Any]) -> Iterator[Any]:
        """Yield the keys that occur in any of these values."""
        for data in (_as_bytes(each) for each in values if self.keys and isinstance(each, str | bytes)):
            candidates: Iterable[bytes] = self.keys
            if len(self.keys) > _FEW:
                pieces = self._by_piece.keys() & (data[at : at + _PIECE] for at in range(0, len(data), _STRIDE))
                candidates = (each for piece in pieces for each in self._by_piece[piece])
            yield from (self.keys[each] for each in candidates if each in data)


def _as_bytes(value: Any) -> bytes:
    return value if isinstance(value, bytes) else str(value).encode()


# --- References to local tables


class MissingParent(NamedTuple):
    """A column of a synced table, and the local table that it refers to.

    Its rows would reach other devices without their parents, and an application may delete them as damage.
    """

    table: str
    column: str
    parent: str
    evidence: str = ""  # empty if the reference is declared

    @property
    def text(self) -> str:
        refers = f"seems to refer to table {self.parent!r} ({self.evidence})"
        return f"{self.table}.{self.column} {refers if self.evidence else f'refers to table {self.parent!r}'}"


def missing_parents(
    db: sqlite3.Connection, tables: Iterable[str], local: Collection[str], profile: Profile
) -> list[MissingParent]:
    """Return the declared and the likely references from `tables` to the `local` ones."""
    children, parents = set(tables), {fold_case(name): name for name in local}
    if not (children and parents):
        return []
    keys = [key for table in children for key in foreign_keys.of_table(db, table, profile)]
    found = [MissingParent(key.table, key.columns[0], key.parent) for key in keys]
    for each in Suspects(db, profile).all:
        # If several tables fit equally well and all are local, it does not matter which is the parent.
        is_local_anyway = each.tied and all(fold_case(name) in parents for name in each.tied)
        parent = each.tied[0] if is_local_anyway else each.likely
        found.append(MissingParent(each.table, each.column, parent, each.evidence))
    return sorted(
        each._replace(parent=parents[fold_case(each.parent)])
        for each in found
        if each.table in children and fold_case(each.parent) in parents
    )
