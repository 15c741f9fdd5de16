"""Health checks for a home whose node is stopped or unresponsive, using whichever files can be opened."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

from meshnode.admin.doctor.context import DiagnosticContext
from meshnode.admin.doctor.service import ProgressCallback, diagnose
from meshnode.api.views.doctor import DoctorView
from meshnode.errors import ConfigError, MeshError
from meshnode.home.config import Config
from meshnode.home.database_file import database_of
from meshnode.home.directory import Home
from meshnode.home.passphrase import Passphrase
from meshnode.node.local import LocalNode
from meshnode.runtime.storage import Storage, wall_ms


async def diagnose_offline(
    path: Path,
    checks: Sequence[str] = (),
    *,
    passphrase: Passphrase | None = None,
    unanswered: str = "",
    tell: ProgressCallback = lambda _name: None,
) -> DoctorView:
    """Run checks on a home. `unanswered` is the reason why its node does not respond, if one is running."""
    try:
        home, readable = Home(path, passphrase=passphrase), True
    except ConfigError:  # reported by a check
        home, readable = Home(path, Config(), passphrase=passphrase), False
    context = DiagnosticContext(home, wall_ms(), home.config, settings_readable=readable, unanswered=unanswered)
    async with _with_database(context) as opened:
        return await diagnose(opened, checks, tell)


@asynccontextmanager
async def _with_database(context: DiagnosticContext) -> AsyncIterator[DiagnosticContext]:
    """Add the database to the context, if it can be opened."""
    home = context.home
    if not context.founded:  # the home has no mesh yet
        yield context
        return
    try:
        file = await asyncio.to_thread(database_of, home)
        storage = await asyncio.to_thread(Storage.open, file, None)
    except MeshError, OSError:  # reported by a check
        if home.passphrase.said() is None:  # no passphrase was given
            home.passphrase = Passphrase()  # do not prompt again in every check
        yield context
        return
    try:
        yield replace(context, node=LocalNode(home, storage), file=file)
    finally:
        await storage.close()
