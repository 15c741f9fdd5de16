"""Runs `meshnode demo`: creates three homes, plays the scenario and prints the result."""

from __future__ import annotations

import asyncio
import shutil
import signal
import tempfile
from contextlib import suppress
from pathlib import Path

import msgspec
from rich.console import Console

from meshnode.cli.demo.result import Result
from meshnode.cli.demo.scenario import Scenario
from meshnode.cli.demo.screen import Screen, summary
from meshnode.errors import UsageError


def demonstrate(*, keep: str | None, as_json: bool) -> int:
    """Run the demo. Return 0 only if all nodes end with the same rows."""
    console = None if as_json else Console()
    folder = _folder(keep)
    try:
        result = asyncio.run(_run_scenario(Scenario(folder, Screen(console))))
    finally:
        if keep is None:
            shutil.rmtree(folder, ignore_errors=True)
    if console is None:
        print(msgspec.json.encode(result).decode())
    else:
        summary(console, result, keep)
    return 0 if result.converged else 1


async def _run_scenario(story: Scenario) -> Result:
    """Run the scenario, and stop its nodes if this process is signalled."""
    task = asyncio.ensure_future(story.run())
    for name in ("SIGTERM", "SIGHUP"):
        if hasattr(signal, name):
            with suppress(NotImplementedError):  # Windows event loops have no signal handlers
                asyncio.get_running_loop().add_signal_handler(getattr(signal, name), task.cancel)
    try:
        return await task
    except asyncio.CancelledError:
        raise KeyboardInterrupt from None


def _folder(keep: str | None) -> Path:
    if keep is None:
        return Path(tempfile.mkdtemp(prefix="meshnode-demo-"))
    folder = Path(keep).absolute()
    if folder.exists() and any(folder.iterdir()):
        raise UsageError(f"{folder} is not empty: pass a new or empty folder to --keep")
    try:
        folder.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise UsageError(f"cannot create {folder}: {error.strerror}") from error
    return folder
