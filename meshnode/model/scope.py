"""Scopes: patterns that select the tables a peer receives. The last matching pattern wins (protocol §8)."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from meshnode.errors import ProtocolError
from meshnode.limits import NAME_BYTES
from meshnode.model.tokens import plain_name

WILDCARD: Final = "*"
_MAX_COMPARED_PAIRS: Final = 4096  # limit on the (schema, table) pairs checked when comparing two scopes
_EVERYTHING: Final = ("*.*",)


def _parse_pattern(pattern: object) -> tuple[str, str, bool]:
    """Return the pattern's schema and table, and whether it includes rather than excludes."""
    if type(pattern) is not str:
        raise ProtocolError("a scope pattern must be text")
    excludes = pattern.startswith("!")
    schema, dot, table = pattern.removeprefix("!").partition(".")
    if not dot:
        raise ProtocolError("a scope pattern must be schema.table, where each part is an exact name or *")
    for part in (schema, table):
        size = len(part.encode())
        # Partial wildcards such as `log_*` are not supported.
        if not 0 < size <= NAME_BYTES or (WILDCARD in part and part != WILDCARD):
            raise ProtocolError("a scope pattern must be schema.table, where each part is an exact name or *")
    return schema, table, not excludes


@dataclass(frozen=True, slots=True)
class Scope:
    """An ordered list of patterns. An empty list matches every table."""

    patterns: tuple[str, ...] = ()
    _rules: tuple[tuple[str, str, bool], ...] = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        # Latest first, so that the first match decides.
        rules = [_parse_pattern(pattern) for pattern in (self.patterns or _EVERYTHING)]
        object.__setattr__(self, "_rules", tuple(reversed(rules)))

    def contains(self, schema: str, table: str) -> bool:
        """Return whether the table is in scope. Names are compared byte for byte."""
        table = plain_name(table)  # patterns use the name without the protocol's internal suffix
        for rule_schema, rule_table, includes in self._rules:
            if rule_schema in (WILDCARD, schema) and rule_table in (WILDCARD, table):
                return includes
        return False

    def names(self) -> tuple[set[str], set[str]]:
        """Return the schema names and table names in the patterns. Both sets include the wildcard."""
        return {rule[0] for rule in self._rules} | {WILDCARD}, {rule[1] for rule in self._rules} | {WILDCARD}


def added_patterns(before: Scope, after: Scope) -> list[tuple[str, str]]:
    """Return the (schema, table) patterns that `after` includes and `before` did not.

    All names that neither scope mentions behave alike, so `*` represents them. If there are too many pairs to check,
    the result matches every table.
    """
    if before.patterns == after.patterns:
        return []
    schemas, tables = (one | other for one, other in zip(before.names(), after.names(), strict=True))
    if len(schemas) * len(tables) > _MAX_COMPARED_PAIRS:
        return [(WILDCARD, WILDCARD)]
    pairs = [(schema, table) for schema in sorted(schemas) for table in sorted(tables)]
    added = [pair for pair in pairs if after.contains(*pair) and not before.contains(*pair)]
    # Leave out the pairs that a wider one already matches.
    return [pair for pair in added if not any(_covers(other, pair) for other in added if other != pair)]


def _covers(wide: tuple[str, str], narrow: tuple[str, str]) -> bool:
    """Return whether the (schema, table) pattern `wide` matches everything that `narrow` does."""
    return all(one in (WILDCARD, other) for one, other in zip(wide, narrow, strict=True))


def parse_scope_untrusted(patterns: Sequence[object]) -> Scope:
    """Parse the scope in a peer's `hello`. Raises ProtocolError if it is malformed."""
    # `_parse_pattern` filters nothing out: it raises for a malformed pattern.
    return Scope(tuple(pattern for pattern in patterns if _parse_pattern(pattern)))  # type: ignore[misc]
