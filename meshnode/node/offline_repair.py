"""`meshnode.repair`, for an application whose node cannot be opened or repaired in place."""

import asyncio
import os

from meshnode.api.views.common import CheckReport
from meshnode.home.directory import Home
from meshnode.home.lock import acquire_lock
from meshnode.node.local import open_local
from meshnode.recovery.integrity.repair_service import repair_home
from meshnode.util.loop_thread import new_loop
from meshnode.util.paths import path_of
from meshnode.util.public_errors import public


@public
def repair(home: Home | str | os.PathLike[str], *, invite: str = "") -> CheckReport:
    """Repair a closed node, and rebuild its damaged databases. This blocks, so call it off the event loop.

    Close the application's own connections first. `invite` supplies the membership if the home has lost that too.
    Raises NotFoundError if the home has no node, and BusyError if it is in use.
    """
    device = (home if isinstance(home, Home) else Home(path_of(home, "home"))).reloaded()

    async def run() -> CheckReport:
        with await acquire_lock(device.lock_path, "check"):
            return await repair_home(device, lambda: open_local(device, writing=True), invite=invite)

    with asyncio.Runner(loop_factory=new_loop) as runner:
        return runner.run(run())
