"""Bugs to patch into the product, so that each checker is known to be able to fail."""

from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager
from typing import Any
from unittest.mock import patch

from msgspec.structs import replace

from meshnode.admin.status import evidence
from meshnode.app_files.adoption import resolution
from meshnode.app_files.adoption.authoring import signing
from meshnode.app_files.adoption.capturing.capture import Capture
from meshnode.app_files.adoption.migrations import blocks
from meshnode.app_files.adoption.rounds.working_copy import WorkingCopy
from meshnode.app_files.adoption.row_identity.originals import UsersData
from meshnode.app_files.adoption.service import AdoptionService
from meshnode.app_files.adoption.showing import checkout
from meshnode.app_files.adoption.state import base_rows, file_conflicts, references
from meshnode.app_files.adoption.state.base_rows import Action, Unsigned
from meshnode.app_files.adoption.state.views import FileView
from meshnode.app_files.sqlite import checkout_schema, writer
from meshnode.app_files.sqlite.tables import Rule
from meshnode.engine.apply import changesets
from meshnode.engine.conflicts import conflict_store
from meshnode.merge import rules
from meshnode.merge.heads import RowHeads
from meshnode.mesh.replication import peer_status
from meshnode.model import event
from meshnode.model.conflict import SITE_OF_RANK, Status
from meshnode.model.hlc import Hlc
from meshnode.review.conflicts import resolution as cell_resolution
from meshnode.store.delivery import peers
from meshnode.store.delivery.backlog import Backlog
from meshnode.store.tables.pending_rows import RowId

Patch = AbstractContextManager[object]


def _around(owner: Any, name: str, wrapper: Callable[..., Any]) -> Patch:
    """Replace a function by a wrapper that gets the original as its first argument."""
    original = getattr(owner, name)
    return patch.object(owner, name, lambda *args, **options: wrapper(original, *args, **options))


def _thrown_away(is_affected: Callable[[Unsigned], bool]) -> Patch:
    def settle(original, workspace, page, row, *more):
        base = page.base(row)
        if base is not None and base.unsigned is not None and is_affected(base.unsigned):
            is_delete = base.unsigned.action is Action.DELETE
            page.finish(row, None if is_delete else replace(base, values=base.mesh_row, kept={}, unsigned=None))
        return original(workspace, page, row, *more)

    return _around(signing, "_sign_row", settle)


def reference_edits_thrown_away(references: Iterable[str] = ("r0", "r1")) -> Patch:
    """An UPDATE of nothing but foreign keys is not signed, and the next checkout undoes it. The files converge."""
    return _thrown_away(lambda each: each.action is Action.UPDATE and set() < set(each.written) <= set(references))


def deletes_thrown_away() -> Patch:
    """A DELETE is not signed, and the next checkout puts the row back."""
    return _thrown_away(lambda each: each.action is Action.DELETE)


def seen_values_conflict() -> Patch:
    """Overwriting another device's value lists a conflict, although the file showed that value."""

    def changes(original, view, edited=(), uncertain=()):
        ranks, site = view._stored.state.columns, view._workspace.context.site
        view._unseen |= {name: ranks[name] for name in edited if name in ranks and ranks[name][SITE_OF_RANK] != site}
        return original(view, edited, uncertain)

    return _around(FileView, "changes", changes)


def losing_nulls_unlisted() -> Patch:
    """A null that loses to a concurrent edit gets no conflict."""

    def clashes(original, heads, columns):
        found = original(heads, columns)
        return [each for each in found if each.column is None or each.heads[each.column].cells[each.column] is not None]

    return _around(RowHeads, "clashes", clashes)


def conversions_undone() -> Patch:
    """A migration's changes to existing cells are not signed, and the next checkout puts the old values back."""
    return _thrown_away(lambda each: each.action is Action.UPDATE and bool(each.unproven))


def increments_dropped() -> Patch:
    """Of two concurrent increments, only the later one counts."""
    return patch.object(rules, "_add", lambda _ancestor, _edit, winner: winner)


def hidden_rows_recorded_as_resolved() -> Patch:
    """The conflict of every hidden row is closed from the start."""
    closed = {"status": Status.RESOLVED}
    return _around(
        file_conflicts, "set_problem", lambda original, *args, **options: original(*args, **options | closed)
    )


def updates_not_checked_out(column: str = "a") -> Patch:
    """A checkout leaves out the updates of one column."""

    def update(original, db, edit):
        if edit.before.get(column) == edit.after.get(column):
            original(db, edit)

    return _around(writer, "_update", update)


def hidden_row_delays_checkout() -> Patch:
    """A file with a hidden row waits forever for the rest of a transaction."""

    def plan(original, workspace, *more):
        found = original(workspace, *more)
        found.delayed |= file_conflicts.any_active(workspace.tx)
        return found

    return _around(checkout, "plan", plan)


def birth_tokens_ignored() -> Patch:
    """A child belongs to any row with its parent's id."""
    return patch.object(references, "decode", lambda *_: None)


def versions_not_checked() -> Patch:
    """A file shows converted values before its own migration, which converts them again."""
    return _around(AdoptionService, "adopt_file", lambda original, *args, **_: original(*args, check_versions=False))


def local_triggers_skipped() -> Patch:
    """A checkout runs none of the application's triggers."""

    def load(original, db, definitions, triggers):
        original(db, definitions, [each for each in triggers if each.name != "added"])

    return _around(checkout_schema, "_load", load)


def attachments_not_announced() -> Patch:
    """Events carry an attachment's description as plain text, so no peer downloads it."""
    return patch.object(event.Event, "references", lambda _: {})


def start_writes_a_row() -> Patch:
    """The first round after a start signs a row's `w` again."""

    def rewrite(workspace):
        for table_no, key in workspace.tx.execute("SELECT table_no, key FROM meshnode_base LIMIT 1").fetchall():
            base, table = base_rows.get(workspace.tx, RowId(table_no, key)), workspace.tables[table_no]
            if "w" in table.app.columns and not base.hidden:
                resolution.sign_now(workspace, [table.change(base.values, {"w": base.values.get("w")})])

    def check_out(original, self, *args, **options):
        if not hasattr(self, "has_started"):
            self.has_started = True
            self.session.run(rewrite)
        return original(self, *args, **options)

    return _around(WorkingCopy, "_check_out", check_out)


def resolving_writes_nothing() -> Patch:
    """Resolving closes a conflict about a cell without writing the chosen side."""
    return patch.object(cell_resolution, "changes_for", lambda *_: [])


def conflicts_only_at_the_loser() -> Patch:
    """The author of a cell's winning value does not record its conflict."""

    def put_unless_won(put, tx, conflict):
        return (conflict.column is None or conflict.ours.rank < conflict.theirs.rank) and put(tx, conflict)

    return _around(conflict_store, "put", put_unless_won)


def undeclared_rules_ignored() -> Patch:
    """A profile's `unique` rule applies only if the schema declares it too."""
    return patch.object(Rule, "covers", lambda rule, _row: rule.is_declared)


def closing_entries_ignore_their_clock() -> Patch:
    """A peer that has sent an author's earlier transactions also ends the wait for later ones."""
    return _around(changesets, "end_up_to", lambda end, tx, site, hlc: end(tx, site, Hlc(2 * hlc.physical, 0)))


def failed_migrations_count_as_complete() -> Patch:
    """A block that raises is published like one that completes."""
    return _around(blocks, "end", lambda end, *args, **options: end(*args, **options | {"completed": True}))


def accepts_ignored() -> Patch:
    """Every release is taken to read all older versions."""
    return _around(blocks, "end", lambda end, *args, **options: end(*args, **options | {"accepts": 0}))


def checksums_count_as_generated() -> Patch:
    """Two migrations' rows are taken for one if they differ only in values that come from users' rows."""
    return patch.object(UsersData, "may_explain", return_value=False)


def computed_defaults_unsigned() -> Patch:
    """A default that a migration's UPDATE wrote, such as position 0, is not signed."""
    return patch.object(Capture, "_may_have_computed", return_value=False)


def background_task_raises() -> Patch:
    """Saving a peer's address fails, which is only logged."""
    return patch.object(peers, "save_address", side_effect=ValueError)


def unread_commits_ignored() -> Patch:
    """The status does not ask whether the file has commits that the node has yet to read."""
    return patch.object(AdoptionService, "unfinished", return_value={})


def backlog_ignored() -> Patch:
    """Every peer counts as having confirmed all events."""
    return patch.object(peer_status, "backlog", return_value=Backlog())


def reports_ignored() -> Patch:
    """The status does not count the events that a peer is known to have."""
    return patch.object(peer_status, "_count_missing_here", return_value=0)


def unwritten_rows_ignored() -> Patch:
    """A change counts as shown once it is in the store."""
    return _around(evidence, "_own_file", lambda original, *args: replace(original(*args), has_unwritten_rows=False))
