"""Streams `verify` over the control API as progress lines followed by the report."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import msgspec

from meshnode.api.interface import Operations
from meshnode.api.views.reconcile import VerifyProgress, VerifyReport
from meshnode.util.tasks import cancel_and_wait


class VerifyLine(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A progress update or, in the last line, the report."""

    progress: VerifyProgress | None = None
    report: VerifyReport | None = None


async def lines(operations: Operations, arguments: dict[str, Any]) -> AsyncIterator[VerifyLine]:
    """Yield progress and then the report. Closing the generator cancels the comparison."""
    updates: asyncio.Queue[VerifyProgress] = asyncio.Queue(1)

    def tell(progress: VerifyProgress) -> None:
        if updates.full():
            updates.get_nowait()  # a slow client gets only the latest update
        updates.put_nowait(progress)

    work = asyncio.ensure_future(operations.verify(**arguments, tell=tell))
    next_update: asyncio.Future[VerifyProgress] | None = None
    try:
        while not work.done():
            next_update = asyncio.ensure_future(updates.get())
            await asyncio.wait({work, next_update}, return_when=asyncio.FIRST_COMPLETED)
            if next_update.done():
                yield VerifyLine(progress=next_update.result())
            else:
                next_update.cancel()
        yield VerifyLine(report=work.result())
    finally:
        await cancel_and_wait(work, next_update)
