"""Undo and redo an application's commits. Both revert a step of one stack, and put the revert on the other."""

from collections.abc import Iterator
from contextlib import contextmanager

from meshnode.api.views.history import RevertReport
from meshnode.app_files.adoption.embedding import Barrier, Follower, UndoGroup, UndoStep
from meshnode.app_files.sqlite.app_file import NoteId
from meshnode.errors import BusyError, ErrorText, NotFoundError, UsageError
from meshnode.node.database.own_file import OwnFile
from meshnode.node.services import Services
from meshnode.store.tables.adopted_files import Wait


def next_step(file: OwnFile, *, redo: bool) -> UndoStep | None:
    """Return the step to try, counting a commit that is not signed yet. Such a commit leaves nothing to redo."""
    follower = file.follower
    if follower is None or file._ended() or file.shared.block or follower.last_step.wait is Wait.MIGRATION:
        return None
    stack, newest = follower.copy.undo_stack, _newest_note(file)
    if expected := newest and stack.expected_step(newest):
        return None if redo else expected
    if newest and _has_unread_commit(file, follower):
        return None
    step = _newest_step(file, follower, redo=redo)
    return None if stack.refused == (step, file.storage.engine.context.next_position) else step


def next_name(file: OwnFile, *, redo: bool) -> str:
    step = next_step(file, redo=redo)
    return step.group.name if step and step.group else ""


def begin_step(file: OwnFile, name: str, *, is_block: bool = False) -> None:
    if not isinstance(name, str):
        raise UsageError(f"the name of an undo step must be a string, not {type(name).__name__}")
    file.undo_group = UndoGroup(name, is_block)


@contextmanager
def step_block(file: OwnFile, name: str) -> Iterator[None]:
    outer = file.undo_group
    if outer and outer.is_block:
        yield
        return
    begin_step(file, name, is_block=True)
    try:
        yield
    finally:
        file.undo_group = _renewed(outer)


def _renewed(group: UndoGroup | None) -> UndoGroup | None:
    """Return a group that goes on after an interruption, without joining the step from before it."""
    return group and UndoGroup(group.name, group.is_block)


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
            report, written = await services.reverts.revert_commits(step.spans)
        except UsageError, NotFoundError:
            stack.refused = step, file.storage.engine.context.next_position
            raise
        file.undo_group = _renewed(file.undo_group)
        stack.reverted(step, written if report.changed else None, redo=redo)
        return report


def _newest_step(file: OwnFile, follower: Follower, *, redo: bool) -> UndoStep | None:
    """Return the newest step, unless the user has since changed one of the file's tables through the node."""
    stack, user_writes = follower.copy.undo_stack, file.storage.engine.context.user_writes
    if (step := stack.newest(redo=redo)) is None:
        return None
    start, _ = step.spans[0]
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
