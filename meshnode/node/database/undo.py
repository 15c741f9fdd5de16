"""Undo and redo an application's commits. Both revert a step of one stack, and put the revert on the other."""

from __future__ import annotations

from meshnode.api.views.history import RevertReport
from meshnode.errors import BusyError, NotFoundError, UsageError
from meshnode.features.adoption.embedding import Follower
from meshnode.node.database.own_file import OwnFile
from meshnode.node.services import Services
from meshnode.store.tables.adopted_files import Wait


def has_step(file: OwnFile, *, redo: bool) -> bool:
    """Return whether there is a step, counting a commit that the node has yet to sign. That ends all redoing."""
    follower = file.follower
    if follower is None or file._ended() or file.shared.block or follower.last_step.wait is Wait.MIGRATION:
        return False
    stack = follower.copy.undo_stack
    if _has_unread_commit(file, follower) or stack.is_signing:
        return not redo
    return bool(stack.redo if redo else stack.undo)


async def revert_step(file: OwnFile, services: Services, *, redo: bool) -> RevertReport:
    """Revert the newest step. One that is refused for the second time is dropped, and the next is tried."""
    file.refuse_ended()
    async with file.shared.undoing:
        if (follower := file.follower) is None:
            raise NotFoundError(f"{file.path} is no longer adopted")
        await follower.sign_writes()
        step, stack = follower.last_step, follower.copy.undo_stack
        if step.wait is Wait.MIGRATION or (step.problem and _has_unread_commit(file, follower)):
            raise BusyError(f"nothing can be undone in {file.path} now: {step.problem}")
        source, target = (stack.redo, stack.undo) if redo else (stack.undo, stack.redo)
        while source:
            span = source[-1]
            try:
                report, written = await services.reverts.revert_commit(span)
            except (UsageError, NotFoundError):
                if stack.refused != span:
                    stack.refused = span
                    raise
                report = None
            if span in source:  # a migration may have emptied the stack meanwhile
                source.remove(span)
                target.extend([written] if report and report.changed else ())
            if report:
                return report
    raise NotFoundError(f"there is no commit to {'redo' if redo else 'undo'}")


def _has_unread_commit(file: OwnFile, follower: Follower) -> bool:
    captured = follower.copy.session.state.note  # first, because a checkout clears the notes and then this
    newest = file.readers.query("SELECT seq, at FROM meshnode_notes ORDER BY seq DESC LIMIT 1", (), dict)
    return any((note["seq"], note["at"]) != captured for note in newest)
