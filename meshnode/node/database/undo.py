"""Undo and redo an application's commits. Both revert a step of one stack, and put the revert on the other."""

from meshnode.api.views.history import RevertReport
from meshnode.app_files.adoption.embedding import Barrier, Follower, UndoStep
from meshnode.app_files.sqlite.app_file import NoteId
from meshnode.errors import BusyError, ErrorText, NotFoundError, UsageError
from meshnode.node.database.own_file import OwnFile
from meshnode.node.services import Services
from meshnode.store.tables.adopted_files import Wait


def has_step(file: OwnFile, *, redo: bool) -> bool:
    """Return whether there is a step, counting a commit that the node has yet to sign. That ends all redoing."""
    follower = file.follower
    if follower is None or file._ended() or file.shared.block or follower.last_step.wait is Wait.MIGRATION:
        return False
    stack, newest = follower.copy.undo_stack, _newest_note(file)
    if newest and stack.expects_step(newest):
        return not redo
    if newest and _has_unread_commit(file, follower):
        return False
    step = _newest_step(file, follower, redo=redo)
    return step is not None and stack.refused != (step, file.storage.engine.context.next_position)


async def revert_step(file: OwnFile, services: Services, *, redo: bool) -> RevertReport:
    """Revert the newest step. One that is refused stays the newest, since its obstacle may go away."""
    file.refuse_ended()
    async with file.shared.undoing:
        if (follower := file.follower) is None:
            raise NotFoundError(f"{file.path} is no longer adopted")
        follower.copy.session.next_count_ms.clear()  # rows that a REPLACE has removed must be found now
        await follower.sign_writes()
        last_round, stack = follower.last_step, follower.copy.undo_stack
        if last_round.wait is Wait.MIGRATION or (last_round.problem and _has_unread_commit(file, follower)):
            raise BusyError(f"nothing can be undone in {file.path} now: {last_round.problem}")
        if (step := _newest_step(file, follower, redo=redo)) is None:
            since = f" since {stack.barrier}" if stack.barrier and not redo else ""
            raise NotFoundError(
                f"there is no commit to {'redo' if redo else 'undo'}{since}",
                text=ErrorText.NOTHING_TO_REDO if redo else ErrorText.NOTHING_TO_UNDO,
            )
        try:
            report, written = await services.reverts.revert_commit(step.span)
        except UsageError, NotFoundError:
            stack.refused = step, file.storage.engine.context.next_position
            raise
        stack.reverted(step, written if report.changed else None, redo=redo)
        return report


def _newest_step(file: OwnFile, follower: Follower, *, redo: bool) -> UndoStep | None:
    """Return the newest step, unless the user has since changed one of the file's tables through the node."""
    stack, user_writes = follower.copy.undo_stack, file.storage.engine.context.user_writes
    if (step := stack.newest(redo=redo)) is None:
        return None
    start, _ = step.span
    if any(user_writes.get(table.no, start) > start for table in follower.copy.session.tables):
        stack.barrier = Barrier.NODE_WRITE
        return None
    return step


def _has_unread_commit(file: OwnFile, follower: Follower) -> bool:
    captured = follower.copy.session.state.note  # first, because a checkout clears the notes and then this
    return _newest_note(file) not in (captured, None)


def _newest_note(file: OwnFile) -> NoteId | None:
    rows = file.readers.query("SELECT seq, at FROM meshnode_notes ORDER BY seq DESC LIMIT 1", (), dict)
    return (rows[0]["seq"], rows[0]["at"]) if rows else None
