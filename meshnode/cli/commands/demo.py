"""The demo command."""

import argparse
import asyncio
import shutil
import tempfile
from pathlib import Path

import msgspec

from meshnode.cli import connect
from meshnode.cli.arguments import argument, flag
from meshnode.errors import UsageError


@argument("--keep", metavar="DIR", help="keep the three homes in this folder, for use with other commands")
@flag("--json", "print only one line of JSON")
def run_demo(options: argparse.Namespace) -> int:
    """Run three local devices that pair, load a table, survive a partition and a crash, and converge.

    The devices use a temporary folder and communicate only over loopback.
    """
    from rich.console import Console

    from meshnode.cli.demo.scenario import Scenario
    from meshnode.cli.demo.screen import Screen, summary

    console = None if options.json or options.as_json else Console()
    folder = _folder(options.keep)
    try:
        result = asyncio.run(connect.cancel_on_signal(Scenario(folder, Screen(console)).run()))
    finally:
        if options.keep is None:
            shutil.rmtree(folder, ignore_errors=True)
    if console is None:
        print(msgspec.json.encode(result).decode())
    else:
        summary(console, result, options.keep)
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
