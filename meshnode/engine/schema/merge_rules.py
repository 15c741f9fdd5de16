"""Declare the merge rules of columns, and agree on them with the other members (protocol §21.1).

The rules in effect are `ReplicatedTable.merge_rules`. Each member repeats them in its own definition, so that they
outlive the device that declared them.

A *declaration* is a column's rule with a revision number, of which the highest wins. An empty rule means none.
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from meshnode.engine.apply.local_writes import require_table
from meshnode.engine.core.context import Context
from meshnode.errors import CorruptStateError, NotFoundError, RegistrationError, UsageError
from meshnode.model.formatting import quoted
from meshnode.model.record import READER
from meshnode.model.schema_records import MAX_REVISION, MergeRule, TableDefinition
from meshnode.model.tokens import is_internal
from meshnode.store.log import schema_records
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import declared_rules, origins
from meshnode.store.tables.affinity import Affinity
from meshnode.store.tables.declared_rules import UNDECLARED, Declaration
from meshnode.store.tables.definition import Column, ReplicatedTable

_NONE: Final = "none"
_UNFIT: Final[Mapping[str, tuple[Affinity, ...]]] = {
    MergeRule.SUM: (Affinity.TEXT,),
    **dict.fromkeys((MergeRule.TEXT, MergeRule.SET, MergeRule.JSON), (Affinity.INTEGER, Affinity.REAL)),
}


def parse_rules(merge: Mapping[str, str] | None) -> dict[str, str]:
    """Check a `merge` argument, and return it with an empty name for `none`. Raises UsageError."""
    if merge is None:
        return {}
    if not isinstance(merge, Mapping):
        raise UsageError('`merge` must map columns to rules, as in {"body": "text"}')
    for rule in merge.values():
        if rule not in (*MergeRule, _NONE):
            raise UsageError(f"unknown merge rule {quoted(str(rule))}: use {', '.join(MergeRule)} or {_NONE}")
    return {name: "" if rule == _NONE else str(rule) for name, rule in merge.items()}


def declare(context: Context, tx: Tx, schema: str, name: str, rules: Mapping[str, str]) -> None:
    """Set the rules of some columns. Raises NotFoundError for an unknown column, or RegistrationError.

    A reader's declarations have no effect, so that it can run the same application as the other members.
    """
    if not rules:
        return
    # A new revision must be higher than any that a member has published.
    learn_published(context, tx)
    entry, table = require_table(context, tx, schema, name)
    known = declared_rules.read(tx, table.no, table.aliases)
    changed = {}
    for given, rule in rules.items():
        column = table.current_name(given)
        _check_fit(table, column, rule)
        if (before := known.get(column, UNDECLARED)).rule != rule:
            changed[column] = Declaration(min(before.revision + 1, MAX_REVISION), rule)
    if changed and _may_declare(context, context.site):
        if _mirrors_remote_files(context, tx, entry, table):
            raise RegistrationError(
                f"table {table.text!r} belongs to an adopted file: set its merge rules on a device that has the file"
            )
        _store(context, tx, table, known | changed)


def declare_at(
    context: Context, tx: Tx, table_no: int, revision: int, rules: Mapping[str, str], withdrawn: Mapping[str, str]
) -> None:
    """Declare an application profile's rules at `revision`, and end the `withdrawn` ones that it no longer has.

    A rule is skipped if it does not suit its column, or if a higher revision is known.
    """
    table = context.destination(tx, context.tables.numbered(tx, table_no))
    if table is None or not _may_declare(context, context.site):
        return
    known = declared_rules.read(tx, table_no, table.aliases)
    after = dict(known)
    for name, rule in rules.items():
        if name in table.columns and not (is_internal(name) or misfit(table.text, table.columns[name], rule)):
            after[name] = max(known.get(name, UNDECLARED), Declaration(revision, rule))
    for name, rule in withdrawn.items():
        if name in known and known[name].rule == rule:
            after[name] = max(known[name], Declaration(revision, ""))
    if after != known:
        _store(context, tx, table, after)


def inherit(context: Context, tx: Tx, table_no: int, formers: Mapping[str, str]) -> None:
    """Give renamed columns the rules of their old names. `formers` maps new names to old ones.

    A rename in an adopted file adds a new column to the store, which would otherwise have no rule.
    """
    table = context.destination(tx, context.tables.numbered(tx, table_no))
    if table is not None and formers:
        known = declared_rules.read(tx, table_no, table.aliases)
        if inherited := {name: known[old] for name, old in formers.items() if old in known and name not in known}:
            _store(context, tx, table, known | inherited)


def learn_published(context: Context, tx: Tx) -> None:
    """Store the members' declarations that beat the known ones."""
    with suppress(CorruptStateError):  # reported where the renames are learned
        for site, definition in schema_records.definitions(tx):
            if any(column.merge_revision for column in definition.columns) and _may_declare(context, site):
                _learn(context, tx, definition)


def with_rules(context: Context, tx: Tx, entry: TableEntry, definition: TableDefinition) -> TableDefinition:
    """Return this site's definition of a table with the known declarations."""
    table = context.destination(tx, entry)
    if table is None or not (known := declared_rules.read(tx, table.no, table.aliases)):
        return definition
    columns = []
    for column in definition.columns:
        revision, rule = known.get(table.current_name(column.name), UNDECLARED)
        columns.append(replace(column, merge=rule, merge_revision=revision))
    return replace(definition, columns=tuple(columns))


def _learn(context: Context, tx: Tx, definition: TableDefinition) -> None:
    """Take over the rules in a member's definition that have a higher revision than the known ones."""
    table = context.destination(tx, context.tables.entry(tx, definition.schema, definition.table))
    if table is None:
        return
    known = declared_rules.read(tx, table.no, table.aliases)
    newer = dict[str, Declaration]()
    for column in definition.columns:
        name = table.current_name(column.name)
        declaration = Declaration(column.merge_revision, column.merge)
        # Revision 0 means that no rule was ever declared.
        is_valid = declaration.revision and name in table.columns and not is_internal(name)
        if is_valid and declaration > newer.get(name, known.get(name, UNDECLARED)):
            newer[name] = declaration
    if newer:
        _store(context, tx, table, known | newer)


def _store(context: Context, tx: Tx, table: ReplicatedTable, declarations: Mapping[str, Declaration]) -> None:
    declared_rules.write(tx, table.no, declarations)
    context.schema.definitions.pop(table.no, None)


def _may_declare(context: Context, site: bytes) -> bool:
    """Return whether the site is an unretired member that may write."""
    member = context.membership.by_site.get(site)
    return member is not None and member.cutoff is None and member.role != READER


def _mirrors_remote_files(context: Context, tx: Tx, entry: TableEntry, table: ReplicatedTable) -> bool:
    """Return whether the table only mirrors other devices' files, so that this device publishes no definition."""
    if table.no in context.adopted:
        return False
    is_automatic = origins.read(tx).get(table.no, origins.Origin()).automatic
    sources = schema_records.definitions_of(tx, entry.schema, entry.name)
    # Only tables from adopted files have a token in their key. An automatic one was created from members' definitions.
    return table.has_token or (is_automatic and all(each.file or each.removed for each in sources))


def _check_fit(table: ReplicatedTable, name: str, rule: str) -> None:
    """Raise unless `name` is one of the application's non-key columns, and its type suits the rule."""
    if name in table.key_names:
        raise RegistrationError(f"column {quoted(name)} is part of the key of {table.text!r}, which cannot merge")
    if name not in table.columns or is_internal(name):
        raise NotFoundError(f"table {table.text!r} has no column {quoted(name)} to give a merge rule")
    if problem := misfit(table.text, table.columns[name], rule):
        raise RegistrationError(problem)


def misfit(table: str, column: Column, rule: str) -> str:
    """Return why a column's type does not suit a rule, or an empty string."""
    if column.affinity not in _UNFIT.get(rule, ()):
        return ""
    needed = "numbers" if rule == MergeRule.SUM else "text"
    return f"the merge rule '{rule}' needs {needed}, but column {quoted(column.name)} of {table!r} is {column.affinity}"
