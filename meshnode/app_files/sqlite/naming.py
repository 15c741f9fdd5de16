"""What the names of tables and columns suggest about references between them."""

import re
from enum import IntEnum
from typing import Final

from meshnode.model.collations import fold_case

_ID_WORDS: Final = frozenset(("id", "guid", "uuid", "uid", "key", "ref", "fk"))
_NUMBER_WORDS: Final = frozenset(("no", "nr", "num", "number", "code"))
_PERSON_ROLES: Final = frozenset(("owner", "author", "creator", "assignee", "user", "sender", "recipient", "by"))
_ROLE_WORDS: Final = _PERSON_ROLES | {"parent", "source", "target"}
_PERSONS: Final = frozenset(("user", "person", "member", "account", "contact", "employee"))
_NOT_IDS: Final = frozenset(("paid", "valid", "invalid", "void", "grid", "solid", "uuid", "guid", "uid"))
_IRREGULAR: Final = {"people": "person", "children": "child"}


class Match(IntEnum):
    """How clearly a column is named after a table."""

    NONE = 0
    LAST_WORD = 1  # `root_account` and `accounts`
    MODEL = 2  # `product_id` and `shop_product`
    WHOLE = 3  # `album`, `album_id` or `album_no`, and `albums`


class TableName:
    """The forms in which a column's name may contain a table's."""

    def __init__(self, name: str) -> None:
        self.words = split_words(name)
        self.stems = singulars("".join(self.words))
        self.model_stems = singulars(self.words[-1])


class ColumnName:
    """The hints in a column's name: whether the column holds ids, and of which table."""

    def __init__(self, name: str) -> None:
        words = split_words(name)
        letters, last = "".join(words), words[-1]
        ends_in_id = last.endswith("id") and last not in _NOT_IDS
        # A bare `key` or `uuid` is not a reference, but `album_key` and `fk_album` are.
        self.is_id = ends_in_id or (len(words) > 1 and not _ID_WORDS.isdisjoint((words[0], last)))
        self.is_role = self.is_id or last in _ROLE_WORDS  # `owner` suggests a reference without naming a table
        self.is_plural = last.endswith("s") or last in _IRREGULAR
        self._initial = letters[0] if ends_in_id and len(letters) in (3, 4) else None  # as in `nid` for `notes`
        subject = [word for word in words if word not in _ID_WORDS] or words
        self.type_column = f"{subject[0]}type"  # `entity_type` would name the table of `entity_id`
        self._is_person = subject[-1] in _PERSON_ROLES
        # Candidates for the table's name: `album` in `album_id`, in `album_no`, and in `first_album`.
        self._subjects = {letters, letters.removesuffix("id"), "".join(subject)}
        self._before_number = "".join(words[:-1]) if last in _NUMBER_WORDS else None
        self._last_word = subject[-1].removesuffix("id") if len(subject) > 1 and not self.is_plural else None

    def match(self, table: TableName, *, is_own: bool = False) -> Match:
        """Return how clearly the column is named after a table. `is_own` says that it belongs to that table.

        `stems` are the singular forms of the table's name. `model_stems` are those of its last word, as in
        `shop_product`.
        """
        if is_own and "parent" in self._subjects:
            return Match.WHOLE  # `parent_id` refers to its own table
        if not self._subjects.isdisjoint(table.stems) or self._before_number in table.stems:
            return Match.NONE if is_own else Match.WHOLE  # `tags.tag` is the tag itself
        if not self._subjects.isdisjoint(table.model_stems):
            return Match.NONE if is_own else Match.MODEL
        return Match.LAST_WORD if self._last_word in table.stems or self._last_word in table.model_stems else Match.NONE

    def suggests(self, table: TableName) -> bool:
        """Return whether the name hints at a table, as `nid` does at `notes`, and `owner` at `users`."""
        return self.abbreviates(table) or (self._is_person and not _PERSONS.isdisjoint(table.model_stems))

    def abbreviates(self, table: TableName) -> bool:
        """Return whether the name is the table's initial and `id`, as `fid` is for `folder`."""
        return self._initial == table.words[0][:1]


def split_words(name: str) -> list[str]:
    return [fold_case(word) for word in re.findall(r"[A-Z]+(?![a-z])|[A-Z]?[^\W_A-Z]+", name)] or [name or "_"]


def singulars(word: str) -> set[str]:
    regular = (word.removesuffix("s"), word.removesuffix("es"), re.sub("ies$", "y", word))
    return {word, _IRREGULAR.get(word, word), *regular} - {""}
