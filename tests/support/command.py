"""Run the `meshnode` program in its own process, with its own standard streams.

Most commands are forked from a preloaded interpreter (`support.forks`), because imports take longer than the command
itself. Real startup is covered by `start_afresh` and by the README and wheel tests.
"""

import asyncio
import json
import os
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from support.forks import PIPE, Running, fork

TIMEOUT_S = 60.0  # far longer than any command takes; turns a hang into a failure


@dataclass(frozen=True, slots=True)
class Result:
    """A command's exit code and output."""

    code: int
    out: str
    err: str

    @property
    def json(self) -> Any:
        """Standard output as JSON."""
        return json.loads(self.out)


async def start(*arguments: str, home: Path, stdin: int = PIPE, env: Mapping[str, str] | None = None) -> Running:
    """Start a command without waiting for it. `env` adds to the current environment."""
    return await fork(["--home", str(home), *arguments], environment(env), stdin=stdin)


async def start_afresh(*arguments: str, home: Path, env: Mapping[str, str] | None = None) -> asyncio.subprocess.Process:
    """Start a command in a new interpreter."""
    return await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "meshnode", "--home", str(home), *arguments),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
        env=environment(env),
        start_new_session=True,  # never prompt on the developer's terminal
    )


def environment(extra: Mapping[str, str] | None = None) -> dict[str, str]:
    """Return the environment for a command."""
    common = {name: value for name, value in os.environ.items() if name != "MESHNODE_HOME"}
    common["MESHNODE_DEBUG"] = "1"  # print a traceback on internal errors
    return common | dict(extra or {})


async def run_code(code: str, *arguments: str) -> Result:
    """Run code in a separate process, like `python -c`."""
    return await ended(await fork(arguments, environment(), code=code))


async def meshnode(*arguments: str, home: Path, stdin: bytes = b"", env: Mapping[str, str] | None = None) -> Result:
    """Run a command to completion."""
    return await ended(await start(*arguments, home=home, env=env), stdin)


async def meshnode_afresh(
    *arguments: str, home: Path, stdin: bytes = b"", env: Mapping[str, str] | None = None
) -> Result:
    """Run a command to completion in a new interpreter."""
    return await ended(await start_afresh(*arguments, home=home, env=env), stdin)


async def ended(process: Running | asyncio.subprocess.Process, stdin: bytes = b"") -> Result:
    """Wait for the process to exit and return its result."""
    try:
        async with asyncio.timeout(TIMEOUT_S):
            out, err = await process.communicate(stdin)
    finally:
        if process.returncode is None:
            process.kill()
    assert process.returncode is not None
    return Result(process.returncode, *(stream.decode().replace(os.linesep, "\n") for stream in (out, err)))
