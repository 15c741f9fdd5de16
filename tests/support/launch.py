"""Starts the support programs (`python -m support.NAME '{options}'`) inside hosts of a LAN."""

import json
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from support.lan import Lan
from support.lines import Lines

TESTS = Path(__file__).parent.parent


def launch(lan: Lan, host: int, program: str, **options: Any) -> Lines:
    """Start a support program in a host and wait for its `started` event."""
    command = [sys.executable, "-m", f"support.{program}", json.dumps(options)]
    pipe = subprocess.PIPE
    process = lan.popen(host, command, env={"PYTHONPATH": str(TESTS)}, stdin=pipe, stdout=pipe, text=True)
    lines = Lines(process)
    lines.until(event("started"))
    return lines


def event(name: str, **wanted: Any) -> Callable[[dict[str, Any]], bool]:
    """Return a predicate that matches a line by event name and field values."""
    expected = {"event": name, **wanted}
    return lambda line: expected.items() <= line.items()
