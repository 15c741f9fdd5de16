"""Choose the cells that a captured insert or edit signs, by `Comparison` and by the rules of their columns."""

from collections.abc import Iterator
from typing import Any

from meshnode.app_files.adoption.authoring.captured_change import CapturedChange
from meshnode.app_files.adoption.state.base_rows import Action, Unsigned
from meshnode.app_files.adoption.state.initial_values import group_of, is_initial
from meshnode.app_files.adoption.state.store_rows import StoreRow, has_edited_dropped
from meshnode.app_files.sqlite.tables import Values, differing, same_value
from meshnode.engine.apply.local_writes import is_writer
from meshnode.engine.core.ancestry_periods import derives_conflict_with
from meshnode.model.schema_records import MergeRule


def whole_row(change: CapturedChange, unsigned: Unsigned, own: Values, syncable: list[str]) -> Values | None:
    """Return the payload that creates the row, or None if a delete in the store wins."""
    stored = change.stored
    if stored is not None and stored.whole:  # recreating the row replaces any edits that the file has not shown
        for name in change.comparison.unseen(differing(stored.values, own, syncable)):
            change.comparison.record(name, own.get(name))
    elif stored is not None and not change.comparison.row_wins(unsigned, {k: own.get(k) for k in syncable}):
        return None
    change.decision.uncertain += inserted_sums(change, unsigned)
    # A null that is left out could show as the default, or as part of another device's version of its group.
    explicit = {*change.table.checks.defaults, *unsigned.cleared}
    for group in change.table.profile.together:
        if group and not is_initial(change.table, own, group[0]):
            explicit.update(group)
    if unsigned.action is Action.UPDATE:  # another device may restore the row too, with a value that this edit cleared
        explicit.update(unsigned.written)
    return {name: own.get(name) for name in syncable if own.get(name) is not None or name in explicit}


def changed_cells(
    change: CapturedChange, unsigned: Unsigned, stored: StoreRow, own: Values, syncable: list[str]
) -> tuple[Values, list[str]]:
    """Return the cells of an edit to sign, and all columns that are now decided, whichever side has won."""
    # In a cell without an event, files may show a default or its former name's value, so even a null is a change.
    renamed = change.workspace.bindings[change.table.no].renamed
    carried = (name for name, former in renamed.items() if change.base.values.get(former) is not None)
    computed = _computed_from_own_edit(change, unsigned, stored)
    explicit = {*computed, *(unsigned.cleared if unsigned.action is Action.UPDATE else ())}
    without_event = {*unsigned.written, *change.table.checks.defaults, *carried, *explicit} - stored.values.keys()
    to_merge = _edits_to_merge(change, unsigned, stored)
    changed = {*differing(own, stored.values, syncable), *without_event, *to_merge}
    changed.update(unsigned.written if unsigned.signs_all else ())
    if totals := {name: own.get(name) for name in unsigned.written if name in change.table.app.totals}:
        changed.update(change.workspace.counts_among(change.table, totals))  # even if its changes have cancelled out
    changed.difference_update(_record_sum_conflicts(change, unsigned, stored, own))
    payload = _repeated_cells(change, unsigned, stored, own, syncable)
    for cells in (*_edited_groups(change, unsigned, own), *_added_groups(change, unsigned, stored, own)):
        changed.difference_update(cells)
        if change.comparison.group_wins(unsigned, cells):
            payload.update(cells)
    postponed = change.decision.postponed
    changed.difference_update(postponed)
    defaults = []  # the columns whose value every file shows without an event
    for name in syncable:
        value, is_unproven = own.get(name), name in unsigned.unproven
        if name not in changed or (value is None and _is_unset_null(change, unsigned, stored, name)):
            continue
        may_omit = is_unproven and name not in explicit and name not in stored.state.columns
        if may_omit and _shows_default(change, name, value):
            defaults.append(name)
        elif is_unproven and change.comparison.must_wait(name) and _may_wait(change):
            postponed.append(name)
        elif name in to_merge:  # sign it even if it is the earlier edit, so that the rule has both to merge
            change.comparison.record(name, value)
            payload[name] = value
        elif change.comparison.cell_wins(unsigned, name, value):
            payload[name] = value
    return payload, [name for name in syncable if name not in defaults and name not in postponed]


def _may_wait(change: CapturedChange) -> bool:
    """Return whether a row may stay unsigned until the file's next migration, which can take weeks.

    No checkout writes it meanwhile. If its parent got another id, it would belong to the row that took the former one.
    """
    file_row = change.base.file_row
    return not any(each.claim(file_row) for each in change.table.app.references)


def _repeated_cells(
    change: CapturedChange, unsigned: Unsigned, stored: StoreRow, own: Values, syncable: list[str]
) -> Values:
    """Return the written cells whose value the store has already, from a write that the file has not shown.

    They are signed all the same. Otherwise an edit or a delete by someone who has seen only that other write would
    remove them without a conflict.
    """
    if not is_writer(change.workspace.context):
        return {}
    table, rules, repeated = change.table, change.workspace.merge_rules(change.table), dict[str, Any]()
    for name in (each for each in syncable if each not in change.decision.postponed):
        group = group_of(table, name)
        if rules.get(name, MergeRule.LATEST) is not MergeRule.LATEST or differing(own, stored.values, group):
            continue
        if unsigned.action is Action.INSERT:  # the file has not shown the row at all
            is_typed = name in unsigned.written or change.comparison.is_own_edit(unsigned, name, own.get(name))
            if is_typed and name not in rules and not is_initial(table, own, name):
                repeated[name] = own.get(name)
        elif unsigned.action is Action.UPDATE and change.comparison.is_own_edit(unsigned, name, own.get(name)):
            repeated.update({each: own.get(each) for each in group})  # part of a group could join another version
    return repeated


def _is_unset_null(change: CapturedChange, unsigned: Unsigned, stored: StoreRow, name: str) -> bool:
    """Return whether the file's null only means that a new or found row never had a value, and is not signed."""
    is_found = unsigned.action is Action.FOUND and name in unsigned.unproven and name not in unsigned.cleared
    never_set = unsigned.action is Action.INSERT or is_found
    # Without any event, other files would show the column's default instead of the null.
    needs_event = name not in stored.state.columns and name in change.workspace.implied_defaults(change.table)
    return never_set and not needs_event


def _shows_default(change: CapturedChange, name: str, value: Any) -> bool:
    """Return whether every file shows this value in the column without an event."""
    if name in change.workspace.bindings[change.table.no].renamed:
        return False  # other files show the value under the former name, rather than a default
    if value is None:
        return name not in change.table.checks.defaults
    if change.comparison.declared_migration:
        return False  # it is a result, which another device's different one must not silently replace
    return same_value(value, change.workspace.implied_defaults(change.table).get(name))


def _computed_from_own_edit(change: CapturedChange, unsigned: Unsigned, stored: StoreRow) -> list[str]:
    """Return the columns that a migration may have computed from a dropped one which this device has edited.

    Even a null or default needs an event there, because a device that has missed the edit computes another value.
    """
    tx, site = change.workspace.tx, change.workspace.context.site
    return unsigned.unproven if unsigned.unproven and has_edited_dropped(tx, change.table, stored, site) else []


# --- Groups of columns


def _added_groups(change: CapturedChange, unsigned: Unsigned, stored: StoreRow, own: Values) -> Iterator[Values]:
    """Yield the file's cells for each `together` group in which an inserted or found row differs from the store's.

    A column that the profile lists in `defaults` counts as a group of one.
    """
    if unsigned.action not in (Action.INSERT, Action.FOUND):
        return
    table = change.table
    captured = unsigned.written if unsigned.action is Action.INSERT else unsigned.unproven
    in_profile = set(table.profile.defaults).union(*table.profile.together)
    for group in dict.fromkeys(tuple(group_of(table, name)) for name in captured if name in in_profile):
        is_complete = set(group) <= set(captured).difference(change.decision.postponed)
        if stored.values.keys().isdisjoint(group) or any(map(change.comparison.must_wait, group)) or not is_complete:
            continue  # there are no two whole versions to compare, so each cell is decided alone
        if differing(own, stored.values, group) and all(change.can_carry(name, own.get(name)) for name in group):
            yield {name: own.get(name) for name in group}


def _edited_groups(change: CapturedChange, unsigned: Unsigned, own: Values) -> Iterator[Values]:
    """Yield the cells of each edited `together` group.

    Its unchanged cells are signed too, to replace a concurrent version. A group with an unproven or postponed cell
    is skipped, and its cells are decided one by one.
    """
    undecided = {*unsigned.unproven, *change.decision.postponed}
    for group in change.table.profile.together if unsigned.action is Action.UPDATE else ():
        cells = {name: own.get(name) for name in group if name in change.table.app.columns}
        if undecided.isdisjoint(cells) and not cells.keys().isdisjoint(unsigned.written):
            yield {name: value for name, value in cells.items() if change.can_carry(name, value)}


# --- Merge rules


def _edits_to_merge(change: CapturedChange, unsigned: Unsigned, stored: StoreRow) -> list[str]:
    """Return the edited columns whose rule will merge in a value that the file has not shown."""
    workspace, ranks = change.workspace, stored.state.columns
    rules = workspace.merge_rules(change.table) if unsigned.action is Action.UPDATE else {}
    merged = [name for name in unsigned.written if rules.get(name, MergeRule.LATEST) is not MergeRule.LATEST]
    unseen = change.comparison.unseen(name for name in merged if name in ranks)
    # A rule merges two writes only if every device can tell that they were concurrent.
    return [name for name in unseen if derives_conflict_with(workspace.context, workspace.tx, ranks[name])]


def _record_sum_conflicts(change: CapturedChange, unsigned: Unsigned, stored: StoreRow, own: Values) -> list[str]:
    """Handle the `sum` columns whose value may or may not be an increment, and return those not to be signed.

    If the store has changed one too, the two cannot be added up, so they conflict even if they are equal.
    Otherwise it is signed with the mark `uncertain`.
    """
    conflicting = []
    for name in _uncertain_sums(change, unsigned, stored):
        if change.comparison.unseen([name]):
            change.comparison.record(name, own.get(name))
            conflicting.append(name)
        else:
            change.decision.uncertain.append(name)
    return conflicting


def inserted_sums(change: CapturedChange, unsigned: Unsigned) -> list[str]:
    """Return the `sum` columns to which an insert has given an amount other than zero."""
    rules = change.workspace.merge_rules(change.table) if unsigned.action is Action.INSERT else {}
    sums = [name for name, rule in rules.items() if rule is MergeRule.SUM and name in unsigned.written]
    return [name for name in sums if change.base.mesh_row.get(name)]


def _uncertain_sums(change: CapturedChange, unsigned: Unsigned, stored: StoreRow) -> Iterator[str]:
    """Yield the `sum` columns that an insert or a migration has set, and that may also hold a user's increment.

    If two devices each insert a row with `plays = 1`, that may be one starting value or two plays. So such a value is
    neither added to another device's, nor taken for the same write. An `unproven` one, which a migration may have
    written, is in the same doubt.
    """
    inserted = inserted_sums(change, unsigned)
    yield from (name for name in inserted if same_value(stored.values.get(name), change.base.mesh_row[name]))
    workspace = change.workspace
    rules = workspace.merge_rules(change.table) if unsigned.action is Action.UPDATE else {}
    for name in (each for each in unsigned.unproven if rules.get(each) is MergeRule.SUM):
        # A new or renamed column is compared like any other, unless it equals a user's edit and would pass for it.
        rank = stored.state.columns.get(name)
        is_edit = rank is not None and not workspace.provenance(change.table).came_with_migration(rank)
        is_equal = is_edit and same_value(stored.values[name], change.base.mesh_row.get(name))
        existed_before = name in change.base.values
        # A postponed value is from an earlier migration, and is not decided here.
        if (existed_before or is_equal) and name not in unsigned.postponed:
            yield name
