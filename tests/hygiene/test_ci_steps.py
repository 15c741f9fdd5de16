"""A CI script prints the output of each background step once, and names the step that failed."""

import subprocess
from pathlib import Path

import pytest

pytestmark = pytest.mark.needs("bash")

STEPS = Path(__file__).parents[2] / ".ci" / "steps.sh"


def run_steps(script):
    command = ["bash", "-euo", "pipefail", "-c", f'source "$0"; {script}', STEPS]
    done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    return done.returncode, done.stdout.splitlines()


def test_background_output_is_printed_if_another_step_fails_first():
    code, lines = run_steps("start other sh -c 'echo details; exit 3'; run false; run join other")
    assert code == 1
    assert lines[-3:] == ["details", "background step other failed with status 3", "ci: FAILED at false"]


def test_a_background_step_stops_at_its_first_failure_and_fails_the_run():
    code, lines = run_steps("both() { echo details; run false; run true; }; start other both; run join other")
    assert (code, lines.count("details"), lines[-1]) == (1, 1, "ci: FAILED at join other")


def test_successful_steps_end_without_a_failure():
    code, lines = run_steps("start other echo details; run join other; echo ok")
    assert (code, lines[-2:]) == (0, ["details", "ok"])
