"""Run the transport tests again over the real iroh library, in a network namespace that has only loopback."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from support.lan import Lan
from support.transport import VARIABLE

TESTS = Path(__file__).parents[1]
MARKED = (
    "transports",
    "net/transport/test_side_streams.py",
    "net/quic/test_link.py",
    "net/quic/test_duplicate_links.py",
    "net/quic/test_quic_handshake.py",
)


@pytest.mark.needs("root", "ip")
@pytest.mark.parametrize(
    "arguments",
    [("-m", "every_transport", *MARKED), ("transports/iroh_only.py",)],
    ids=["shared with QUIC", "iroh only"],
)
def test_over_iroh(tmp_path, arguments):
    pytest_command = [sys.executable, "-m", "pytest", "-n0", "-q", f"--basetemp={tmp_path}", *arguments]
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    with Lan(1, wired=False) as lan:
        if "every_transport" in arguments:  # they expect one address, and iroh would move to ::1 whenever it is faster
            lan.configure(0, "-6", "address", "flush", "dev", "lo")
        done = subprocess.run(
            [*lan.enter(0), *pytest_command],
            cwd=TESTS,
            env=environment | {VARIABLE: "iroh"},
            capture_output=True,
            text=True,
            timeout=900,
        )
    assert done.returncode == 0, done.stdout + done.stderr
