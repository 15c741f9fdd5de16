"""Decide what one captured change does to the store, and what the row's next base is. Nothing is written."""

from msgspec.structs import replace

from meshnode.app_files.adoption.authoring import current_rows, merged_rows, parent_cells, user_views
from meshnode.app_files.adoption.authoring.captured_change import CapturedChange, Decision
from meshnode.app_files.adoption.authoring.parent_cells import Parents, in_mesh_form
from meshnode.app_files.adoption.authoring.payloads import changed_cells, inserted_sums, whole_row
from meshnode.app_files.adoption.row_identity import rival_children
from meshnode.app_files.adoption.row_identity.starter_lists import listed_keys
from meshnode.app_files.adoption.state import exemptions, file_conflicts, references
from meshnode.app_files.adoption.state.base_rows import Action, BaseRow, Unsigned
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.file_conflicts import Version
from meshnode.app_files.adoption.state.shown_parents import FindParent
from meshnode.app_files.adoption.state.store_rows import StoreRow
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import limits
from meshnode.app_files.sqlite.tables import Values, differing, same_value
from meshnode.engine.apply.local_changes import EVERYTHING, LocalChange
from meshnode.engine.apply.local_writes import is_writer
from meshnode.model.hlc import CLOCK_BYTES
from meshnode.store.log import held
from meshnode.store.tables import row_states
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.value_lookup import waiting_events
from meshnode.store.tables.whole_rows import needs_delete_first
from meshnode.store.tables.withholding import Cause, cause_of


def decide(change: CapturedChange, unsigned: Unsigned, find_parent: FindParent) -> Decision:
    """Return the changes to sign, the row's next base, and its conflicts."""
    workspace, table = change.workspace, change.table
    entry = workspace.context.tables.entry(workspace.tx, table.schema, table.name)
    if entry.forgotten and held.is_forgotten(workspace.tx, *change.row):  # erased for good, so nothing is signed
        if unsigned.action not in (Action.INSERT, Action.DELETE):  # an insert gets no base, and stays in the file
            change.decision.base = replace(change.base, unsigned=None)  # the next checkout removes it
    elif _postpone_for_content(change, unsigned):
        change.decision.base = change.base
    elif unsigned.action is Action.DELETE:
        _delete(change)
    else:
        _write(change, unsigned, parent_cells.meant(change, unsigned, find_parent))
    return change.decision


def _postpone_for_content(change: CapturedChange, unsigned: Unsigned) -> bool:
    """Postpone the columns that depend on a large value in transit. Return whether the whole change must wait.

    The store has acknowledged the waiting events, so their authors would assume that a new event had seen them.
    """
    if unsigned.action is Action.FOUND:
        return False  # the file may have the only copy of that value
    tx, decision, stored, (table_no, key) = change.workspace.tx, change.decision, change.stored, change.row
    # A row that lacks its large value looks deleted, so there is nothing to compare with yet.
    if stored and not stored.whole and cause_of(row_states.load(tx, table_no, [key])[key][1]) is Cause.NO_CONTENT:
        decision.lacks_content = True
        return True
    events = waiting_events(tx, change.workspace.context.sites, *change.row) if unsigned.unproven else []
    contested = [name for name in unsigned.unproven if any(name in (each.columns or ()) for each in events)]
    if events and (unsigned.action is not Action.UPDATE or any(each.columns is None for each in events)):
        contested = unsigned.unproven  # an insert or a delete concerns every column
    if not contested:
        return False
    decision.lacks_content = True
    decision.postponed += contested
    is_edit = unsigned.action is Action.UPDATE and stored is not None and stored.whole
    # Only an edit can be signed in part, and only if it has something besides the postponed columns.
    already_postponed = not unsigned.written and contested == unsigned.postponed == unsigned.unproven
    return not is_edit or already_postponed


def _delete(change: CapturedChange) -> None:
    """Delete the row and the hidden duplicates that it stands for, unless an unseen edit wins."""
    workspace, stored = change.workspace, change.stored
    if stored is None:  # a join empties the store, but the twins of a starter row must still learn of its delete
        if not (is_writer(workspace.context) and change.row.key in listed_keys(workspace, change.table)):
            return
    elif _try_listing_delete(change, stored) or not (stored.state.exists and change.comparison.delete_wins()):
        return
    change.decision.changes.append(change.table.change(change.base.values, None))
    for key, base in change.duplicates():
        # A duplicate by a `merge` rule may have values that this row lacks, which are kept as a conflict.
        row, delete = RowId(change.table.no, key), change.table.change(base.values, None)
        merged = merged_rows.find(workspace, row, base)
        change.decision.changes += merged.delete() if merged else user_views.as_user(workspace, row, [delete])


def _try_listing_delete(change: CapturedChange, stored: StoreRow) -> bool:
    """List the file's delete instead of signing it, if the store has another parent's child under its key."""
    workspace, table = change.workspace, change.table
    can_share = stored.whole and rival_children.can_share_keys(table)
    if not (can_share and rival_children.have_other_parents(workspace, table, change.base.values, stored.values)):
        return False
    ours = Version.local(workspace.context.site, change.at_ms, None)
    values = workspace.current_values(table, stored, None)
    theirs = Version(stored.newest(stored.values), workspace.listed_row(table, values))
    parents = [{}, references.cells_in(table.app, values)]
    file_conflicts.keep_value(workspace.tx, change.row, None, ours, theirs, workspace.now_ms, parent_cells=parents)
    return True


def _write(change: CapturedChange, unsigned: Unsigned, parents: Parents) -> None:
    """Work out the events and the next base for an insert, an update or a found row."""
    stored = change.stored
    if stored is None and _try_simple_insert(change, unsigned, parents):
        return
    if stored is not None and stored.whole and _try_listing_as_rival(change, unsigned, stored, parents):
        return
    if stored is None or not stored.whole or unsigned.action is Action.RECREATE:
        _create(change, unsigned, parents)
    else:
        _edit(change, unsigned, stored, parents)
    if stored is not None and change.comparison.conflicts:  # a foreign key that has lost must still name its parent
        own = in_mesh_form(change, parents, change.table.app.columns)
        parent_cells.add_to_insert(change, parents, own, change.decision.parent_cells)


def _try_simple_insert(change: CapturedChange, unsigned: Unsigned, parents: Parents) -> bool:
    """Sign a row that the store lacks exactly as the file has it. Return False if a cell needs a decision.

    This is a shortcut with the same result as `_create`. Most adopted or inserted rows take it.
    """
    table, base, decision = change.table, change.base, change.decision
    own, defaults = base.mesh_row, table.checks.defaults
    # A null needs no event, unless other files would show the column's default instead.
    cells = {name: own.get(name) for name in table.app.columns if own.get(name) is not None or name in defaults}
    is_mapped = base.mapped or any(parent and parent.mapped for parent in parents.values())
    has_rules = table.app.undeclared or table.profile.together
    # A plain insert's base has only the key in `values`, and only the cells to sign in `kept`.
    has_other_cells = len(base.values) > len(table.key_names) or not base.kept.keys() <= cells.keys()
    if is_mapped or has_rules or has_other_cells or unsigned.cleared or decision.lacks_content:
        return False
    parent_cells.add_to_insert(change, parents, own, cells)
    cells.update(unsigned.part_lists)
    # A value may be too large or otherwise unfit for one event.
    if not limits.are_ordinary(cells.values(), len(change.row.key)):
        return False
    decision.changes.append(table.change(own, cells, EVERYTHING))  # the store has no value to read
    decision.uncertain += inserted_sums(change, unsigned)
    decision.base = replace(base, values={**base.values, **cells}, kept={}, unsigned=None)
    decision.is_current = current_rows.is_undisturbed(decision.base, parents)
    return True


def _try_listing_as_rival(change: CapturedChange, unsigned: Unsigned, stored: StoreRow, parents: Parents) -> bool:
    """List the file's row instead of signing it, if the store has another parent's child under its key."""
    workspace, table, base = change.workspace, change.table, change.base
    if not rival_children.can_share_keys(table):
        return False
    own = in_mesh_form(change, parents, table.app.columns)
    parent_cells.add_to_insert(change, parents, own, own)
    # The application may itself have given the row another parent.
    versions = [own] if unsigned.action in (Action.INSERT, Action.FOUND) else [own, base.values]
    is_other = all(rival_children.have_other_parents(workspace, table, each, stored.values) for each in versions)
    if not (is_other or rival_children.is_shared(workspace, change.row)):
        return False
    rival_children.record(workspace, change.row, Version.local(workspace.context.site, change.at_ms, own))
    _set_next_base(change, unsigned, own, [name for name in table.app.columns if name in own])
    return True


def _create(change: CapturedChange, unsigned: Unsigned, parents: Parents) -> None:
    """Write every column, because the store has no live row to edit, or the application has replaced it."""
    workspace, table, stored = change.workspace, change.table, change.stored
    own = in_mesh_form(change, parents, table.app.columns)
    cells = {name: own.get(name) for name in table.app.columns if change.can_carry(name, own.get(name))}
    syncable, values = [*cells], change.base.values | cells
    payload = whole_row(change, unsigned, own, syncable)
    if payload is None:  # the store's delete wins, and a checkout removes the row
        _set_next_base(change, unsigned, values, syncable)
        return
    parent_cells.add_to_insert(change, parents, values, payload)
    payload.update(exemptions.to_sign(workspace, change.row, change.base, whole=True), **unsigned.part_lists)
    values.update(payload)
    change.decision.changes += create_row(workspace, table, stored, values, payload, key_bytes=len(change.row.key))
    if stored is None:  # omit the nulls that have no event, as a checkout would
        values = {name: value for name, value in values.items() if value is not None or name in payload}
    after = _set_next_base(change, unsigned, values, syncable)
    change.decision.is_current = stored is None and _may_skip_checkout(change, after, payload, parents)


def _edit(change: CapturedChange, unsigned: Unsigned, stored: StoreRow, parents: Parents) -> None:
    """Write the file's changed cells that beat the store's."""
    workspace, table, base = change.workspace, change.table, change.base
    captured = [*unsigned.written, *unsigned.unproven]
    own = in_mesh_form(change, parents, captured)
    syncable = [name for name in captured if name in table.app.columns and change.can_carry(name, own.get(name))]
    payload, decided = changed_cells(change, unsigned, stored, own, syncable)
    is_migrated = unsigned.unproven and (unsigned.watched or unsigned.action is Action.UPDATE)
    if is_migrated and not is_writer(workspace.context):
        migrated = payload.keys() & unsigned.unproven
        # No writer will convert a row that is gone, so its values give way, and any that may be typed are kept.
        if change.comparison.shows_deleted_row:
            for name in () if unsigned.watched else migrated:
                change.comparison.record(name, payload[name], stored.state.tombstone)
        elif unsigned.watched:  # they stay in the file until a writer's arrive, and do not hold up the row
            decided = [name for name in decided if name not in migrated or change.comparison.unseen([name])]
        else:  # a user may have typed them, so the row waits like any that a reader has edited
            migrated = set()
        payload = {name: value for name, value in payload.items() if name not in migrated}
    values = {**base.values, **{name: own.get(name) for name in decided}}
    # The other values stay in this file only. Note the store's as seen, or a checkout would overwrite them.
    for name in captured:
        if name not in decided and name not in change.decision.postponed and name in stored.values:
            values[name] = stored.values[name]
    # A reader cannot sign internal cells either, so they alone would hold up a row that it has only migrated.
    if payload or unsigned.written or unsigned.action is not Action.UPDATE or is_writer(workspace.context):
        parent_cells.add_to_edit(change, unsigned, stored, parents, values, payload)
        payload.update(exemptions.to_sign(workspace, change.row, base, whole=False), **unsigned.part_lists)
    if unsigned.action is Action.FOUND:
        values.update(parent_cells.of_found_row(change, stored, parents, own))
    values.update(payload)
    if payload:
        _add_edits(change, values, payload)
    elif unsigned.signs_all and table.app.part_of:  # the key is all that there is to write
        change.decision.changes.append(table.change(values, {}))
    after = _set_next_base(change, unsigned, values, decided)
    if _may_skip_checkout(change, after, payload, parents):
        change.decision.is_current = current_rows.is_plain_edit(workspace, table, after, stored, payload)


def _set_next_base(change: CapturedChange, unsigned: Unsigned, values: Values, decided: list[str]) -> BaseRow:
    """Set and return the base after signing: the same row of the file, with the `decided` cells now in `values`."""
    table, base, stored = change.table, change.base, change.stored
    file_row = base.file_row
    kept = {name: value for name, value in base.kept.items() if name not in decided}
    mapped = {name: file_row.get(name) for name in differing(file_row, {**values, **kept}, table.app.names)}
    after = replace(base, values=values, kept=kept, mapped=mapped, unsigned=None)
    if stored is not None:  # a value that needs no event, because the store has it too, shows the store's write
        equal = (name for name in decided if same_value(stored.values.get(name, ...), values[name]))
        after.set_clocks(change.comparison.clocks | {name: stored.newest([name])[:CLOCK_BYTES] for name in equal})
    if postponed := change.decision.postponed:  # these columns are signed later
        after.unsigned = Unsigned(Action.UPDATE, unproven=postponed, watched=unsigned.watched, postponed=postponed)
    # A row that is exempt from a profile's unique rule no longer claims that value.
    if any(values.get(rule.cell) for rule in table.app.undeclared):
        after.claims = table.checks.claims(after.file_row)
    change.decision.base = after
    return after


def _may_skip_checkout(change: CapturedChange, after: BaseRow, payload: Values, parents: Parents) -> bool:
    """Return whether neither the row's parents nor the profile's unique rules call for a checkout of it.

    `after` is the row's next base, and `payload` has the cells being signed.
    """
    rules = change.table.app.undeclared
    if rules and not payload:  # it may be queued only because a rule is new, which other rows may break too
        return False
    is_exempt = rules and any(after.values.get(rule.cell) for rule in rules)
    return not is_exempt and current_rows.is_undisturbed(after, parents)


def _add_edits(change: CapturedChange, values: Values, payload: Values) -> None:
    """Add the changes that write `payload` to the row and to its hidden duplicates, split to fit in events."""
    table, key_bytes = change.table, len(change.row.key)
    change.decision.changes += [table.change(values, part) for part in limits.payloads(payload, key_bytes) if part]
    for key, duplicate in change.duplicates():
        parts = limits.payloads(merged_rows.shared_cells(table.app, duplicate, payload), key_bytes)
        writes = [table.change(duplicate.values, part) for part in parts if part]
        change.decision.changes += user_views.as_user(change.workspace, RowId(table.no, key), writes)


def create_row(
    workspace: Workspace, table: BoundTable, stored: StoreRow | None, key: Values, cells: Values, *, key_bytes: int = 0
) -> list[LocalChange]:
    """Return the changes that make a row have exactly these cells.

    The delete clears what is left of an earlier row, and tells other devices that the write is not an edit of it.
    `key_bytes` is the size of the encoded key, if the caller has it.
    """
    cleared = stored is None or not needs_delete_first(stored.state, workspace.context.site)
    parts = limits.payloads(cells, key_bytes or len(table.encode_key(key)))
    writes = [table.change(key, part, None if stored else EVERYTHING) for part in parts]
    return writes if cleared else [table.change(key, None), *writes]
