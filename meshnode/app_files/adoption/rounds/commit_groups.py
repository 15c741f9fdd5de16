"""Capture and sign several of the application's small commits in one transaction of the store.

Each stays a changeset and an undo step of its own. The store's commit also saves which note was captured last, so a
crash leaves the whole *group* done or none of it.

Commits that only insert or update different rows, as an importer's do, are captured and signed *together*, in one pass
over their rows. Any others are taken *in turn*, each signed before the next is captured.

The file is read on the store's writer, which is safe because the round holds a snapshot, and so waits for no lock.
"""

import sqlite3
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from meshnode.app_files.adoption.authoring import signing
from meshnode.app_files.adoption.authoring.signing import Signed
from meshnode.app_files.adoption.migrations import announce
from meshnode.app_files.adoption.rounds.reading import PAGE_BYTES, PAGE_ROWS, FileReader
from meshnode.app_files.adoption.rounds.undo_stack import Barrier
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.session import Session
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import app_file, commits
from meshnode.app_files.sqlite.commits import NotedRow, Part

GROUP_COMMITS: Final = 64  # the store's other jobs wait for a group


class SignedCommit(NamedTuple):
    changed: list[BoundTable]
    undo_barrier: Barrier | None
    pages: list[Signed]


class _NotSeparateError(Exception):
    """Rolls back the capture of commits that turn out to concern more than their own rows, as a REPLACE may."""


def sign_group(session: Session, db: sqlite3.Connection, parts: Sequence[Part]) -> list[SignedCommit]:
    """Capture and sign as many of the first parts as fit in a group. That is none if the first has many writes."""
    after, tables = session.state.captured_to, {table.app.number: table.app for table in session.tables}
    group = [part for part in parts if part.until <= after + PAGE_ROWS]
    may_group = len(group) > 1 and not session.has_deferred
    separate = list(commits.rows_of_separate_parts(db, tables, after, group)) if may_group else []
    if 2 * len(separate) > len(group):  # a few would not be worth a transaction
        with suppress(_NotSeparateError):
            return session.in_one_transaction(partial(_sign_together, db, group[: len(separate)], separate))
    return session.in_one_transaction(partial(_sign_in_turn, db, group)) if group else []


def _sign_together(
    db: sqlite3.Connection, parts: Sequence[Part], rows: list[list[NotedRow]], session: Session
) -> list[SignedCommit]:
    count = session.run(partial(_count_signable_now, parts))
    reader = FileReader(session, db, parts[count - 1]._replace(images={}))
    reader.capture()
    signed = session.run(lambda workspace: signing.sign_commits(workspace, rows[:count]))
    if signed is None or reader.undo_barrier:
        raise _NotSeparateError
    session.signed.extend((each.span[0], session.now_ms) for each in signed if each.span)
    return [SignedCommit(reader.changed, None, [each]) for each in signed]


def _count_signable_now(parts: Sequence[Part], workspace: Workspace) -> int:
    """Return how many commits can each get a millisecond of its own that is not in the future, but at least one."""
    at_ms = workspace.context.clock.physical
    if at_ms <= workspace.now_ms:  # otherwise a peer's clock is ahead, and waiting would not help
        for count, part in enumerate(parts):
            at_ms = max(at_ms + 1, app_file.note_ms(part.end[1]) if part.end else 0)
            if at_ms > workspace.now_ms:
                return max(count, 1)
    return len(parts)


def _sign_in_turn(db: sqlite3.Connection, parts: Sequence[Part], session: Session) -> list[SignedCommit]:
    done, size = [], 0
    for part in parts[: session.run(partial(_count_signable_now, parts))]:
        reader = FileReader(session, db, part)
        reader.capture()
        pages = list[Signed]()
        while not pages or pages[-1].more:
            pages.append(session.run(lambda workspace: sign_page(session, workspace, is_commit=True)))
        done.append(SignedCommit(reader.changed, reader.undo_barrier, pages))
        size += reader.size
        if size > PAGE_BYTES or session.scans or not session.is_announced:  # the store may have asked for long work
            break
    return done


def sign_page(session: Session, workspace: Workspace, *, is_commit: bool) -> Signed:
    """Sign a page of rows, and after the last page record when it was signed.

    If the file's version changes soon afterwards, these writes may be part of that migration.
    """
    if announce.correct_version(workspace, session.state.version):
        session.is_announced = False  # the published tables may be of that other version too
    clock = workspace.context.clock
    # History would list single writes to one table in one millisecond as one transaction.
    not_before_ms = clock.physical + 1 if is_commit else 0
    signed = signing.sign(workspace, not_before_ms, session.check_stop)
    if signed.events and not signed.more:
        session.signed.append((clock, workspace.context.env.wall_ms()))
        return signed._replace(span=(clock, workspace.context.clock))
    return signed
