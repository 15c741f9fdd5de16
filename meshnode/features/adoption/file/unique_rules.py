"""Add a profile's `unique` rules and dense ids to the descriptions of a file's tables.

A rule says what happens when two devices give different rows one value: hide, merge or renumber one of them. Dense ids
amount to the rule `renumber` on the key.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import fields, replace
from typing import Any

from meshnode.features.adoption.file.tables import AppTable, Rule, Unique
from meshnode.model.profiles import Ids, OnClash, Profile, TableProfile, UniqueRule
from meshnode.model.schema_records import MergeRule
from meshnode.store.tables.definition import quote


def with_rules(tables: Mapping[str, AppTable], profile: Profile) -> dict[str, AppTable]:
    """Return the tables with the profile's `unique` rules attached. Their references must already be set."""
    references = [each for table in tables.values() for each in table.references]
    ruled = {
        name: _with_stated(table, profile.table(name), (each.target for each in references if each.parent == name))
        for name, table in tables.items()
    }
    # A key that includes a parent's renumbered key changes with it. Two rows with the same such key under the same
    # parent are still one row, so by default they merge.
    while children := [each for each in ruled.values() if not each.has_moving_key and _inherits_key(each, ruled)]:
        for table in children:
            key, *others = table.uniques
            key = key if isinstance(key, Rule) else _as_rule(key, on_clash=OnClash.MERGE)
            ruled[table.name] = replace(table, uniques=(key, *others), has_moving_key=True)
    return ruled


def _with_stated(table: AppTable, stated: TableProfile, targets: Iterable[Unique]) -> AppTable:
    """Attach each of the profile's rules to the unique index on its columns, or add it as an undeclared one.

    `targets` are the indexes that other tables refer to.
    """
    # Skip rules on columns that this version of the table lacks.
    rules = [each for each in stated.unique if {*each.columns, *each.where} <= {*table.names}]
    if stated.ids is Ids.DENSE and table.rowid_key:
        rules.append(UniqueRule(table.key_names, OnClash.RENUMBER))
    uniques, claimed = list(table.uniques), set(table.claimed)
    # These columns cannot be renumbered, so a clash just hides a row: foreign keys, and non-key columns that others
    # refer to, because such a reference would not say which of the two rows to follow.
    fixed = {name for each in targets if not each.is_key for name in each.columns or ()}.difference(table.key_names)
    fixed.update(name for each in table.references for name in each.columns)
    # Columns such as modification times. Rows that differ only in these are one row, and are not renumbered.
    latest = tuple(name for name in table.columns if stated.merge.get(name) is MergeRule.LATEST)
    for rule in rules:
        action: dict[str, Any] = {"on_clash": rule.on_clash}
        if rule.on_clash is OnClash.RENUMBER:
            can_move = rule.columns and rule.columns[-1] not in fixed
            action = {**action, "counter": rule.columns[-1], "incidental": latest} if can_move else {}
        terms = tuple(map(quote, rule.columns))
        same_columns = [at for at, each in enumerate(table.uniques) if each.columns and {*each.terms} == {*terms}]
        if same_columns and not rule.where:  # SQLite enforces it already
            for at in same_columns if action else ():
                uniques[at] = _as_rule(table.uniques[at], **action)
        else:
            where = tuple(sorted(rule.where.items()))
            unique = Unique(terms, ("BINARY",) * len(terms), rule.columns, repr(where) if where else None)
            uniques.append(_as_rule(unique, **action, where=where, is_declared=False))
            claimed.update(rule.columns, rule.where)
    has_moving_key = isinstance(uniques[0], Rule) and bool(uniques[0].counter)
    return replace(table, uniques=tuple(uniques), claimed=frozenset(claimed), has_moving_key=has_moving_key)


def _inherits_key(table: AppTable, tables: Mapping[str, AppTable]) -> bool:
    """Return whether a table's key includes that of a parent whose key can be renumbered."""
    return any(each.target.is_key and tables[each.parent].has_moving_key for each in table.key_references)


def _as_rule(unique: Unique, **values: Any) -> Rule:
    return Rule(**{each.name: getattr(unique, each.name) for each in fields(unique)}, **values)
