"""Run a system command without a shell or stdin, with limits on its time and output."""

import asyncio
import os
import subprocess
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from meshnode.errors import TransportError
from meshnode.limits import TOOL_BYTES, TOOL_S
from meshnode.util.child_processes import NO_WINDOW
from meshnode.util.tasks import start_in_daemon_thread

ToolRunner = Callable[[Sequence[str]], Awaitable[bytes]]

_LINE_CHARACTERS = 200  # of stderr to include in an error


async def run_tool(command: Sequence[str], *, timeout_s: float = TOOL_S) -> bytes:
    """Return a command's stdout. Raises TransportError if it is missing, fails, times out or prints too much."""
    return await asyncio.wrap_future(start_in_daemon_thread(partial(_run, command, timeout_s), "meshnode-tool"))


def _run(command: Sequence[str], timeout_s: float) -> bytes:
    name = command[0]
    try:
        done = subprocess.run(  # noqa: S603 - our own arguments, no shell
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            env={**os.environ, "LC_ALL": "C"},
            timeout=timeout_s,
            check=False,
            creationflags=NO_WINDOW,
        )
    except FileNotFoundError as error:
        raise TransportError(f"{name} is not installed") from error
    except subprocess.TimeoutExpired:
        raise TransportError(f"{name} did not answer within {timeout_s:g} s") from None
    except OSError as error:
        raise TransportError(f"{name} cannot be run: {error}") from error
    if done.returncode != 0:
        reason = _first_line_untrusted(done.stderr)
        raise TransportError(f"{name} exited with code {done.returncode}" + (f": {reason}" if reason else ""))
    if len(done.stdout) > TOOL_BYTES:
        raise TransportError(f"{name} printed more than {TOOL_BYTES} bytes")
    return done.stdout


def _first_line_untrusted(output: bytes) -> str:
    """Return the first line, truncated and with control characters replaced."""
    line = output.decode("utf-8", "replace").strip().partition("\n")[0].rstrip()
    return "".join(each if each.isprintable() else "?" for each in line[:_LINE_CHARACTERS])
