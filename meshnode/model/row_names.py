"""Name a row for a person: by a readable column, not by its key."""

import re
from collections.abc import Mapping
from typing import Any, Final

from meshnode.model.formatting import key_text
from meshnode.model.origin_keys import without_origin
from meshnode.model.tokens import plain_name, without_internal

NAME_CHARACTERS: Final = 48
_NAMING: Final = ("title", "name", "subject", "label", "summary", "email", "slug", "path", "url")
_PROSE: Final = ("text", "body", "content", "description")
_SECRET: Final = re.compile("passw|secret|token|hash|salt|api_?key|private", re.IGNORECASE)
_MACHINE_TEXT: Final = re.compile(r'[0-9a-fA-F-]{16,}$|[\w+/=]{24,}$|[0-9 :.+TZ-]{10,}$|\{\s*["}]|\[\s*["\[\]{0-9]')


def row_name(key: Mapping[str, Any], columns: Mapping[str, Any]) -> str:
    """Return a short name such as `“Bread”`, or the key as in `id=7` if the row has no readable text.

    The name is untrusted text, so escape it for display.
    """
    return readable_name(key, columns) or key_text(without_origin(without_internal(key)))


def readable_name(key: Mapping[str, Any], columns: Mapping[str, Any]) -> str:
    """Return the name of a row that has readable text, or else an empty string."""
    key = without_origin(without_internal(key))
    cells = {**key, **without_origin(without_internal(columns))}
    # Never show columns such as `password` or `token`.
    texts = {name: text for name, value in cells.items() if (text := _first_line(value)) and not _SECRET.search(name)}
    for name in sorted(texts, key=lambda name: _preference(name, in_key=name in key)):
        text = texts[name]
        # Hashes, timestamps and JSON are skipped, except in a column such as `title` or `name`.
        if name.lower() in _NAMING or not _MACHINE_TEXT.match(text):
            return f"“{text}”" if len(text) <= NAME_CHARACTERS else f"“{text[: NAME_CHARACTERS - 1].rstrip()}…”"
    return ""


def row_noun(table: str) -> str:
    """Return the word for one row of a table: `recipe` for `recipes`, and `row` unless the name is a plain plural."""
    name = plain_name(table).rpartition(".")[2].lower().replace("_", " ")
    if not re.fullmatch("[a-z ]{3,24}s", name) or name.endswith(("ss", "us", "is", "ses", "ves", "series", "news")):
        return "row"
    if name.endswith(("ries", "ties", "nies", "lies", "cies", "dies", "pies")):
        return f"{name[:-3]}y"
    return name[:-2] if name.endswith(("xes", "shes", "tches", "nches", "rches")) else name[:-1]


def _first_line(value: Any) -> str:
    """Return the first non-blank line of a text, or "" for any other value. Only the start of a long text is read."""
    return value[: 8 * NAME_CHARACTERS].strip().partition("\n")[0].strip() if isinstance(value, str) else ""


def _preference(column: str, *, in_key: bool) -> tuple[int, int]:
    """Return a sort key for how well a column names its row: usual names first, then the key, then prose."""
    name = column.lower()
    if name in _NAMING:
        return 0, _NAMING.index(name)
    if name.endswith(_NAMING):
        return 1, 0
    return (2 if in_key else 3 if name in _PROSE else 4), 0
