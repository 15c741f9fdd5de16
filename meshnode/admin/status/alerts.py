"""Keep a notice for each kind of trouble that a person must hear of without asking, for as long as it lasts.

The log, the notice streams and desktop notifications all follow from that notice.
"""

import asyncio
import time
from functools import partial
from pathlib import PurePath
from typing import Final

from meshnode.admin.status.changes import status_change
from meshnode.admin.status.verdicts import file_problem
from meshnode.api import states
from meshnode.app_files.adoption import status as by_rows
from meshnode.app_files.whole_files import conflicts as whole_conflicts
from meshnode.app_files.whole_files import status as whole
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.core.context import Context
from meshnode.model.notice_kinds import ALERTS, CONFLICT, NEWER_VERSION, PAUSED
from meshnode.review.conflicts import versions
from meshnode.review.conflicts.conflict_queries import count_open
from meshnode.runtime.runtime import Runtime
from meshnode.store.log import notices
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files, whole_files
from meshnode.util.supervisor import report_success

# Trouble counts only once two readings in a row agree, so that a burst makes one notice.
_REST_S: Final = (1.0, 10.0)  # the shortest and longest pause between them
_REST_FACTOR: Final = 20  # keeps the readings to a twentieth of the reader's time


Trouble = dict[str, int]
"""The sentences of one kind of notice, each with the number of cases behind it."""


async def follow(runtime: Runtime) -> None:
    """Record and end the notices until cancelled. An idle node neither reads nor writes."""
    storage = runtime.storage
    told: dict[str, Trouble] = {}
    previous: dict[str, Trouble] = {}
    while True:
        notified, has_changed, began = storage.changed.listen(), status_change(runtime), time.monotonic()
        now: dict[str, Trouble] = {kind: {} for kind in ALERTS}
        if may_have_trouble := await storage.read(_may_have_trouble):
            now = await storage.read(partial(_read, runtime))
        told = told or await storage.read(partial(_told_before_start, now))
        for kind, trouble in now.items():
            if trouble == previous.get(kind) and trouble != told[kind]:
                await storage.transact(partial(_update, kind, told[kind], trouble))
                told[kind] = trouble
        if previous or now == told:  # a first reading records nothing
            report_success()
        previous = now
        await asyncio.sleep(min(max(_REST_S[0], _REST_FACTOR * (time.monotonic() - began)), _REST_S[1]))
        if now == told:
            await (notified.wait() if may_have_trouble else storage.changed.until(has_changed))


def _may_have_trouble(tx: Tx) -> bool:
    """Return whether `_read` may find anything, now or after a mere write to rows."""
    has_problem = any(file.state.problem for file in adopted_files.read_all(tx))
    has_conflicts_in_rows = bool(whole_files.version_tables(tx)) or versions.may_exist(tx)
    return has_problem or has_conflicts_in_rows or any(conflict_store.count_open(tx))


def _read(runtime: Runtime, tx: Tx) -> dict[str, Trouble]:
    found: dict[str, Trouble] = {kind: {} for kind in ALERTS}
    home, membership = runtime.home.path, runtime.membership(tx)
    of_files = whole_conflicts.open_conflicts(tx, membership)
    found[CONFLICT] = {f"{each.title}, so it has a conflict to decide.": 1 for each in of_files}
    if of_rows := sum(count_open(tx)) - len(of_files):
        found[CONFLICT]["Some rows have a conflict to decide."] = of_rows
    for file in (*by_rows.file_views(tx, home), *whole.file_views(tx, home, membership)):
        is_behind = file.pending or (file.cause and file.cause.code == NEWER_VERSION)
        if file.own_state in (states.PAUSED, states.INCOMPLETE):
            found[PAUSED][f"{file_problem(file).text}."] = 1
        elif file.waits_for == "close" and is_behind:
            holder = f" It is open in {file.held_by}." if file.held_by else ""
            found[NEWER_VERSION][f"Close {PurePath(file.database).name} to get its newer version.{holder}"] = 1
    return found


def _told_before_start(now: dict[str, Trouble], tx: Tx) -> dict[str, Trouble]:
    """Return what the stored notices say, so that a restart repeats none and ends those that are over."""
    told = {}
    for kind, trouble in now.items():
        stored = notices.latest_of(tx, b"", [kind])
        told[kind] = trouble if stored == " ".join(trouble) else {stored: 1}
    return told


def _update(kind: str, before: Trouble, now: Trouble, context: Context, tx: Tx) -> None:
    if not now:
        notices.end(tx, kind)
    elif any(count > before.get(text, 0) for text, count in now.items()):
        context.record_notice(tx, kind, None, " ".join(now))
    else:
        notices.reword(tx, kind, " ".join(now))
