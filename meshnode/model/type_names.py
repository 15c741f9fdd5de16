"""Recognize the column type names that may appear in generated SQL."""

from __future__ import annotations

import re
from typing import Final

_TYPE: Final = re.compile(r"[A-Za-z][A-Za-z0-9_ ]{0,63}(?:\([0-9]{1,9}(?:, ?[0-9]{1,9})?\))?\Z")
_CONSTRAINTS: Final = frozenset(
    ("AS", "CHECK", "COLLATE", "CONSTRAINT", "DEFAULT", "GENERATED", "NOT", "NULL", "PRIMARY", "REFERENCES", "UNIQUE")
)


def is_type_name(declared: str) -> bool:
    """Return whether text is empty or a plain SQLite type, and so is safe in a CREATE TABLE statement."""
    return not declared or (_TYPE.match(declared) is not None and _CONSTRAINTS.isdisjoint(declared.upper().split()))
