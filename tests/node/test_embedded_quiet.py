"""An embedded node writes nothing to standard error unless the program configures logging."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

WARNS = """
import asyncio, logging, sys
from meshnode import Node

async def work():
    async with Node.open(sys.argv[1], mdns_enabled=False, listen="127.0.0.1") as node:
        logging.getLogger("meshnode.notices").warning("as a notice of the kind scope does")

asyncio.run(work())
"""


def ran(code: str, *arguments: str) -> str:
    return subprocess.run([sys.executable, "-c", code, *arguments], check=True, capture_output=True, text=True).stderr


def test_logs_go_only_to_configured_handlers(tmp_path: Path) -> None:
    assert ran(WARNS, str(tmp_path / "n")) == ""
    assert "kind scope" in ran(f"import logging; logging.basicConfig()\n{WARNS}", str(tmp_path / "n"))


def test_commands_still_warn_on_standard_error() -> None:
    code = (
        "import logging; import meshnode.util.log_events; from meshnode.cli import connect\n"
        "async def work(): logging.getLogger('meshnode.notices').warning('clock')\n"
        "connect.run(work()); logging.getLogger('meshnode.notices').warning('later')\n"
    )
    assert ran(code) == "clock\n"
