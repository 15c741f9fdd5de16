"""Runs `meshnode demo`: creates three homes, plays the scenario and prints the result."""

from __future__ import annotations

import asyncio
import shutil
import tempfile
from pathlib import Path

import msgspec
from rich.console import Console

from meshnode.cli.connect import cancel_on_signal
from meshnode.cli.demo.scenario import Scenario
from meshnode.cli.demo.screen import Screen, summary
from meshnode.errors import UsageError


def demonstrate(*, keep: str | None, as_json: bool) -> int:
    """Run the demo. Return 0 only if all nodes end with the same rows."""
    console = None if as_json else Console()
    folder = _folder(keep)
    try:
        result = asyncio.run(cancel_on_signal(Scenario(folder, Screen(console)).run()))
    finally:
        if keep is None:
            shutil.rmtree(folder, ignore_errors=True)
    if console is None:
        print(msgspec.json.encode(result).decode())
    else:
        summary(console, result, keep)
    return 0 if result.converged else 1


def _folder(keep: str | None) -> Path:
    if keep is None:
        return Path(tempfile.mkdtemp(prefix="meshnode-demo-"))
    folder = Path(keep).absolute()
    try:
        if folder.exists() and any(folder.iterdir()):
            raise UsageError(f"{folder} is not empty: pass a new or empty folder to --keep")
        folder.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise UsageError(f"cannot use {folder}: {error.strerror}; pass a new or empty folder to --keep") from error
    return folder
