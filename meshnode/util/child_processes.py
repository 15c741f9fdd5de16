"""Start child processes without opening a console window on Windows."""

import asyncio
import subprocess
import sys
from contextlib import suppress
from typing import Any, Final

NO_WINDOW: Final[int] = getattr(subprocess, "CREATE_NO_WINDOW", 0)
"""The `creationflags` of every child process."""


async def start_process(*command: str, **options: Any) -> asyncio.subprocess.Process:
    process = await asyncio.create_subprocess_exec(*command, creationflags=NO_WINDOW, **options)
    if sys.platform == "win32":
        from meshnode.util.windows.processes import end_with_this_process

        # The child does not share our console, so closing that window would leave it running unseen.
        with suppress(OSError):  # it has already exited
            end_with_this_process(process.pid)
    return process
