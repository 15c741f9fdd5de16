"""Each scenario of the adoption benchmark completes on a tiny workload."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow


def test_every_scenario_reports_figures() -> None:
    command = [sys.executable, str(Path(__file__).with_name("adoption.py")), "--json"]
    sizes = ["--rows", "100", "--large", "200", "--rounds", "1", "--seconds", "0.1"]
    output = subprocess.run([*command, *sizes], stdout=subprocess.PIPE, text=True, check=True).stdout
    results = {each["scenario"]: each["figures"] for each in map(json.loads, output.splitlines())}
    assert set(results) == {"writes", "latency", "checkout", "locks", "idle", "adopt", "overhead"}
    assert all(figures and all(figures.values()) for figures in results.values())
    assert all(each["transactions"] > 0 for each in results["locks"].values())
