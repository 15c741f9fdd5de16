"""Group commit: queued jobs join the transaction that is about to commit, so that one fsync serves them all.

A write thus becomes durable together with the frames that carry it to each peer. No job completes before the commit
(profile §8.3 to §8.5). If anything fails after a second job has joined, the transaction rolls back and each job reruns
alone. A joinable job must therefore be a single transaction with no other side effects.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from meshnode.engine.core.context import Context
from meshnode.store.sqlite.writer import Job


class _JoinedJobError(Exception):
    """Wraps a joined job's error, so that the host job cannot mistake it for its own."""


def commit_group(context: Context, first: Job, waiting: Iterable[Job]) -> None:
    """Run `first` and any jobs taken from `waiting`, and complete their futures."""
    joined: list[Job] = []
    results: list[Any] = []

    def join() -> None:
        for job in waiting:
            joined.append(job)
            try:
                results.append(job.work())
            except Exception as error:
                raise _JoinedJobError from error

    commits_before = context.commits
    # `join` runs inside the first job's transaction, if that is safe. `attempt` returns a callback that completes the
    # job's future, which must wait until the commit is known to have succeeded.
    complete_first = context.run_sharing_commit(first.attempt, join)
    if joined and context.commits == commits_before:  # the shared transaction was rolled back
        for job in (first, *joined):
            job.run()
        return
    complete_first()
    for job, result in zip(joined, results, strict=True):
        job.future.set_result(result)
