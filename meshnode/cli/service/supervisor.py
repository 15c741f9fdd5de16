"""Run a node and restart it after a crash, by the same rules as the systemd unit.

The Task Scheduler's restart setting may cover only a failure to launch. A repeating trigger would cover crashes, but
would also undo `meshnode stop`.
"""

import asyncio
import sys
import time
from collections.abc import Sequence
from contextlib import suppress

from meshnode.cli.service.manager import program_command
from meshnode.util.child_processes import start_process

RESTART_S = 10.0
MAX_FAILURES = 10
_FAILURE_WINDOW_S = 600.0
_FINAL_CODES = (0, 2)  # a requested stop, and a usage error that would only recur


async def supervise(command: Sequence[str]) -> int:
    """Run the command until it stops on purpose or fails too often, and return its last exit code."""
    failures: list[float] = []
    while True:
        code = await _run(command)
        now = time.monotonic()
        failures = [*(at for at in failures if now - at < _FAILURE_WINDOW_S), now]
        if code in _FINAL_CODES or len(failures) >= MAX_FAILURES:
            return code
        print(f"The node exited with code {code}; restarting in {RESTART_S:g} s.", file=sys.stderr)
        await asyncio.sleep(RESTART_S)


async def _run(command: Sequence[str]) -> int:
    """Run the command once and copy its output, since on Windows it does not share this console."""
    process = await start_process(
        *command, stdin=asyncio.subprocess.DEVNULL, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT
    )
    assert process.stdout is not None
    while output := await process.stdout.read(4096):
        sys.stdout.buffer.write(output)
        sys.stdout.buffer.flush()
    return await process.wait()


if __name__ == "__main__":
    with suppress(KeyboardInterrupt):
        sys.exit(asyncio.run(supervise([*program_command(sys.executable), *sys.argv[1:]])))
