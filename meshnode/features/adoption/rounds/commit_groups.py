"""Capture and sign several of the application's small commits in one transaction of the store.

Each is still captured and signed before the next, so it is a changeset and an undo step of its own. Only the store's
commit is shared. That also saves which note was captured last, so a crash leaves the whole *group* done or none of it.

The file is read on the store's writer, which is safe because the round holds a snapshot, and so waits for no lock.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from typing import Final, NamedTuple

from meshnode.features.adoption.authoring import signing
from meshnode.features.adoption.authoring.signing import Signed
from meshnode.features.adoption.rounds.reading import PAGE_BYTES, PAGE_ROWS, FileReader
from meshnode.features.adoption.state.bindings import BoundTable
from meshnode.features.adoption.state.session import Session
from meshnode.features.adoption.state.workspace import Workspace
from meshnode.features.app_files.commits import Part

GROUP_COMMITS: Final = 64  # the store's other jobs wait for a group


class SignedCommit(NamedTuple):
    changed: list[BoundTable]
    is_partial: bool  # see `UndoStack`
    pages: list[Signed]


def sign_group(session: Session, db: sqlite3.Connection, parts: Sequence[Part]) -> list[SignedCommit]:
    """Capture and sign as many of the first parts as fit in a group. That is none if the first has many writes."""
    last_note = session.state.captured_to + PAGE_ROWS
    group = [part for part in parts[:GROUP_COMMITS] if part.until <= last_note]

    def work(inside: Session) -> list[SignedCommit]:
        done, size = [], 0
        for part in group:
            reader = FileReader(inside, db, part)
            reader.capture()
            pages = list[Signed]()
            while not pages or pages[-1].more:
                pages.append(inside.run(lambda workspace: sign_page(inside, workspace, is_commit=True)))
            done.append(SignedCommit(reader.changed, reader.unsynced.has_met_one, pages))
            size += reader.size
            # The next commit needs a millisecond of its own, which may not be in the future.
            if size > PAGE_BYTES or inside.run(_has_signed_just_now):
                break
            if inside.scans or not inside.is_announced:  # the store has asked for long work since the round began
                break
        return done

    return session.in_one_transaction(work) if group else []


def sign_page(session: Session, workspace: Workspace, *, is_commit: bool) -> Signed:
    """Sign a page of rows, and after the last page record when it was signed.

    If the file's version changes soon afterwards, these writes may be part of that migration.
    """
    clock = workspace.context.clock
    # History would list single writes to one table in one millisecond as one transaction.
    signed = signing.sign(workspace, not_before_ms=clock.physical + 1) if is_commit else signing.sign(workspace)
    if signed.events and not signed.more:
        session.signed.append((clock, workspace.context.env.wall_ms()))
        return signed._replace(span=(clock, workspace.context.clock))
    return signed


def _has_signed_just_now(workspace: Workspace) -> bool:
    return workspace.context.clock.physical == workspace.now_ms
