"""Group commit: jobs that wait when a transaction is about to commit are done in it, and one fsync serves them all.

So a write is on disk together with the frames that carry it to each peer. No job is answered before that commit (NEOTH
commit contract), and none fails for another: where anything goes wrong once a second one has begun, all of it is undone
and each is done by itself. Such a job is one transaction, and has no effect beside it.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from meshnode.engine.core.context import Context
from meshnode.store.sqlite.writer import Job


class _SpoiledError(Exception):
    """A job failed in another one's transaction, which must not take that error for its own."""


def commit_group(context: Context, first: Job, waiting: Iterable[Job]) -> None:
    """Do and answer `first`, and every job that is taken from `waiting`."""
    joined: list[Job] = []
    results: list[Any] = []

    def join() -> None:
        for job in waiting:
            joined.append(job)
            try:
                results.append(job.work())
            except Exception as error:
                raise _SpoiledError from error

    commits, context.before_commit = context.commits, join
    answer = first.attempt()
    context.before_commit = None
    if joined and context.commits == commits:
        for job in (first, *joined):
            job.run()
        return
    answer()
    for job, result in zip(joined, results, strict=True):
        job.future.set_result(result)
