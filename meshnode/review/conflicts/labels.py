"""The words that a card uses for tables, columns and rows."""

import re
from collections.abc import Iterable, Mapping
from typing import Any, Final

from meshnode.errors import UsageError
from meshnode.model.row_names import readable_name, row_name, row_noun
from meshnode.model.tokens import without_internal
from meshnode.review.conflicts.value_display import brief

_ID: Final = re.compile(r"(?i:(.*_)?(id|uuid|guid|pk))|.*[a-z]I[dD]")
_VALUES: Final = 2  # that stand in for a row's name


class Labels:
    """The schema's own names, with a row's key where it has no text."""

    shows_keys = True

    def noun(self, table: str) -> str:
        return row_noun(table)

    def one(self, table: str) -> str:
        """Return the words for one row in a sentence. If the table's name gives no noun, they are `TABLE row`."""
        return f"{table} row" if self.noun(table) == "row" else self.noun(table)

    def several(self, table: str) -> str:
        return f"{table} rows" if self.noun(table) == "row" else table

    def column(self, table: str, name: str) -> str:
        return name

    def shows(self, table: str, column: str) -> bool:
        """Return whether a column's plain value means something to the reader."""
        return True

    def row(self, table: str, key: Mapping[str, Any], values: Mapping[str, Any], parents: Iterable[str]) -> str:
        """Name a row. `parents` has the names of the rows that it refers to, and is read only if needed."""
        return row_name(key, values)


class ApplicationLabels(Labels):
    """The names that an application's users know, by `table` and `table.column`. Those users never see an id."""

    shows_keys = False

    def __init__(self, names: Mapping[str, str]) -> None:
        if not (isinstance(names, Mapping) and all(isinstance(each, str) for each in (*names, *names.values()))):
            raise UsageError("`labels` must map each `table` or `table.column` to a text")
        self._names = names

    def noun(self, table: str) -> str:
        return self._names.get(table, "").partition("/")[0] or super().noun(table)

    def several(self, table: str) -> str:
        singular, _, plural = self._names.get(table, "").partition("/")
        return plural or (f"{singular}s" if singular else super().several(table))

    def column(self, table: str, name: str) -> str:
        return self._names.get(f"{table}.{name}", name)

    def shows(self, table: str, column: str) -> bool:
        return f"{table}.{column}" in self._names or not _ID.fullmatch(column)

    def row(self, table: str, key: Mapping[str, Any], values: Mapping[str, Any], parents: Iterable[str]) -> str:
        known = {name: each for name, each in without_internal({**key, **values}).items() if self.shows(table, name)}
        if name := readable_name({name: key[name] for name in key if name in known}, known):
            return name
        if parent := next(iter(parents), None):
            return f"of {parent}"
        labelled = (name for name in known if f"{table}.{name}" in self._names and known[name] is not None)
        facts = [f"{self.column(table, name)} {text}" for name in labelled if (text := brief(known[name]))]
        return f"({', '.join(facts[:_VALUES]) or 'unnamed'})"
