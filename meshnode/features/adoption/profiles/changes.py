"""Put a profile into effect in a file that may sync already.

Most keys need nothing here: a round describes the tables anew whenever the options change.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from meshnode.engine.schema import merge_rules
from meshnode.features.adoption.sync.bindings import Binding, Scan
from meshnode.features.adoption.sync.workspace import Workspace
from meshnode.model.profiles import ChosenProfile, Ids
from meshnode.store.tables.adopted_files import FileOptions, FileState


def with_profile(options: FileOptions, chosen: ChosenProfile) -> FileOptions:
    """Return the options with another profile, and without the tables that it keeps local."""
    options = replace(options, chosen=chosen)
    return replace(options, tables=[name for name in options.tables if not options.profile.is_local(name)])


def refusal(before: FileOptions, after: FileOptions, bindings: Iterable[Binding]) -> str:
    """Return why the tables that sync already cannot follow a change of options, or an empty string."""
    stand_ins = {name.upper(): each for name, each in after.profile.collations.items()}
    with_new_flags = replace(before, flags=after.flags).profile
    # A table with `Scan.MATCH` has not synced yet, so it can take any options.
    for binding in (each for each in bindings if each.scan is not Scan.MATCH and each.name in after.tables):
        for name, stand_in in binding.key_stand_ins:
            if stand_ins.get(name) is not stand_in:
                return f"the key of table {binding.name!r} already syncs with the stand-in collation {stand_in.value!r}"
        old = before.profile.table(binding.name)
        new = after.profile.table(binding.name)
        if new.key != old.key and set(new.key) != set(binding.key):
            return f"table {binding.name!r} already syncs with the key ({', '.join(binding.key)}), which cannot change"
        for column, root in old.paths.items():
            keeps_syncing = column in (*binding.key, *binding.columns) and column not in new.local_columns
            if keeps_syncing and new.paths.get(column) != root:
                return f"the paths in {binding.name}.{column} already sync relative to the root {root!r}"
        if in_key := set(new.local_columns).intersection(binding.key):
            return f"the column {binding.name}.{min(in_key)} cannot be local, because it identifies the rows"
        # The user may make this change with `--own-numbers`, but a profile may not.
        has_own_ids = new.ids is Ids.OWN
        is_changed = has_own_ids != (old.ids is Ids.OWN)
        follows_flags = has_own_ids == (with_new_flags.table(binding.name).ids is Ids.OWN)
        if is_changed and not follows_flags:
            return f'table {binding.name!r} already syncs, so its ids cannot change to or from "own"'
    return ""


def declare_merge_rules(workspace: Workspace, options: FileOptions, state: FileState) -> None:
    """Declare the profile's merge rules, and withdraw those that only the previous profile had.

    Their revision comes from the profile. Every device then declares the same, and a rule set later by hand wins.
    """
    # The highest revision wins, so a profile that the node chose by recognizing the application gets the lowest.
    revision = options.chosen.at_ms if options.chosen.by_user else 1
    for no, table in workspace.tables.items():
        rules = {name: rule.value for name, rule in options.profile.table(table.app.name).merge.items()}
        earlier = state.profile_rules.pop(no, {})
        if rules or earlier:
            withdrawn = {name: rule for name, rule in earlier.items() if name not in rules}
            merge_rules.declare_at(workspace.context, workspace.tx, no, revision, rules, withdrawn)
        if rules:
            state.profile_rules[no] = rules
