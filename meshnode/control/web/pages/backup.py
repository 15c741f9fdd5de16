"""The Backup page, which writes a verified backup to a file on this device."""

import asyncio
import os
import time
from pathlib import Path
from typing import Final, Protocol, runtime_checkable

from starlette.requests import Request
from starlette.responses import Response

from meshnode.api.views.backup import BackupView, Progress
from meshnode.control.web.display.texts import typed_path
from meshnode.control.web.live import RefreshTrigger
from meshnode.control.web.page_context import Context, Form, Fragment, Page, Query, Web, action_response
from meshnode.errors import BusyError, ClosedError, UsageError
from meshnode.recovery.backup import last_backup


@runtime_checkable
class SupportsBackup(Protocol):
    """A node in this process. `backup` is not one of the operations that clients can call."""

    async def backup(self, file: str, *, passphrase: str | None, progress: Progress) -> BackupView: ...


async def _context(web: Web, _query: Query) -> Context:
    last = await asyncio.to_thread(last_backup.read, Path((await web.reads.status()).home))
    folder = os.path.dirname(last.file) if last else "~"
    name = time.strftime("meshnode-%Y-%m-%d-%H%M.backup")
    return {"progress": web.backup.progress, "last": last, "suggested": os.path.join(folder, name)}


async def _write(web: Web, request: Request, form: Form) -> Response:
    file, passphrase = typed_path(form.get("file", ""), "~/meshnode.backup"), form.get("passphrase", "")
    if passphrase != form.get("repeated", ""):
        raise UsageError("the two passphrases differ")
    if not (passphrase or form.get("unencrypted")):
        raise UsageError("enter a passphrase, or choose to back up without one")
    if await asyncio.to_thread(os.path.lexists, file):
        raise UsageError(f"{file} already exists: enter the name of a new file")
    if not isinstance(web.operations, SupportsBackup):
        raise UsageError("the node runs in another process: run `meshnode backup`")
    if web.backup.progress:
        raise BusyError("a backup is already being written")

    def report(step: str, done: int, total: int) -> None:
        if web.hub.stopping.is_set():
            raise ClosedError("the backup was cancelled, because the node is stopping")
        web.backup.progress = step, done, total

    report("starting", 0, 1)
    try:
        view = await web.operations.backup(file, passphrase=passphrase or None, progress=report)
    finally:
        web.backup.progress = None
    if view.left_out:
        return action_response(web, request, f"The backup lacks {', '.join(view.left_out)}.", kind="bad", back=PAGE.url)
    return action_response(web, request, "The backup was written and verified.", back=PAGE.url)


PAGE: Final = Page(
    "backup",
    "Backup",
    "",
    fragments=(Fragment("backup", frozenset({RefreshTrigger.TICK}), _context),),
    actions={"write": _write},
    under="settings",
)
