"""A random profile, and what it lets the application and the checkers assume."""

import json
import sqlite3
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from sim.chance import Chance

LOCAL: Final = "pane"  # a column in which each device writes its own name
LOCAL_ID: Final = "no"  # of the junction table, if the profile states its key


class Rule(NamedTuple):
    """A `unique` rule. The schema may happen to declare it too."""

    columns: tuple[str, ...]
    on_clash: str

    def claim(self, row: Mapping[str, Any]) -> tuple[Any, ...] | None:
        values = tuple(map(row.get, self.columns))
        return None if None in values else values

    def repeats(self, rows: Iterable[Mapping[str, Any]]) -> Counter[tuple[Any, ...]]:
        """Count the rows that have the claim of an earlier one."""
        claims = Counter(filter(None, map(self.claim, rows)))
        return claims - Counter(set(claims))


RULES: Final = (
    Rule(("u",), "hide"),
    Rule(("u",), "merge"),
    Rule(("u",), "merge"),
    Rule(("r0", "u"), "merge"),
    Rule(("w",), "renumber"),
    Rule(("u", "w"), "renumber"),
)


@dataclass(frozen=True, slots=True)
class Profile:
    rules: dict[str, Rule] = field(default_factory=dict)
    dense: tuple[str, ...] = ()
    stated: dict[str, str] = field(default_factory=dict)  # the parent of each table whose r1 has no foreign key
    with_local: tuple[str, ...] = ()  # the tables that have the column LOCAL
    states_key: bool = False
    when_closed: bool = False

    @property
    def toml(self) -> str:
        lines = [
            *['access = "when-closed"'] * self.when_closed,
            *['tables.j.key = ["x", "y"]'] * self.states_key,
            *(f'tables.{name}.ids = "dense"' for name in self.dense),
            *(f'tables.{name}.references.r1 = "{parent}"' for name, parent in self.stated.items()),
            *(f'tables.{name}.local_columns = ["{LOCAL}"]' for name in self.with_local),
        ]
        for name, (columns, on_clash) in self.rules.items():
            lines.append(f'tables.{name}.unique = [{{ columns = {json.dumps(columns)}, on_clash = "{on_clash}" }}]')
        return "\n".join(lines)

    def dangling(self, db: sqlite3.Connection) -> set[tuple[Any, ...]]:
        """Return the table, id and value of each stated reference that has no parent."""
        sql = "SELECT '{0}', id, r1 FROM {0} AS c WHERE r1 NOT NULL AND NOT EXISTS (SELECT 1 FROM {1} WHERE id = c.r1)"
        return {row for pair in self.stated.items() for row in db.execute(sql.format(*pair))}


def random_profile(chance: Chance, parents: Mapping[str, str], numbered: list[str]) -> Profile:
    """Choose a profile for some tables, given the parent of each one's r1."""
    names = list(parents)
    return Profile(
        rules={name: chance.pick(RULES) for name in chance.some(names, 0.6)},
        dense=tuple(chance.some(numbered, 0.6)),
        stated={name: parents[name] for name in chance.some(names, 0.3)},
        with_local=tuple(chance.some(names, 0.3)),
        states_key=chance.hit(0.3),
        when_closed=chance.hit(0.2),
    )
