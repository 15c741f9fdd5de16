"""The runner of `python tests/sim/apps`."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from sim.apps.batch import Result, ResultFile, run_each, summary

RUNS = []  # the seeds that this process has run


def count_runs(seed):
    if seed == 2:
        os._exit(1)
    RUNS.append(seed)
    return Result(seed, happened={"runs": len(RUNS)})


@pytest.mark.slow
def test_each_seed_has_its_own_process_and_a_crash_fails_only_that_seed():
    results = [(each.seed, each.failed, each.happened) for each in run_each(count_runs, (1, 2, 3), jobs=1)]
    assert sorted(results) == [(1, [], {"runs": 1}), (2, ["run_ends"], {}), (3, [], {"runs": 1})]


def test_the_summary_groups_seeds_by_checker():
    results = [Result(9, failed=["b", "a"], happened={"writes": 2}), Result(4, failed=["b"]), Result(5)]
    assert summary(results) == "Occurrences: writes 2\nSeeds that fail:\n  a: 9\n  b: 4 9"


@pytest.mark.slow
def test_a_batch_resumes_and_reports_the_earlier_failures(tmp_path):
    path = tmp_path / "results"
    file = ResultFile(path, "everyday, features [], steps [0]")
    file.add(Result(1, "seed 1: nothing_lost: an earlier finding", ["nothing_lost"]))
    ResultFile(path, "other options").add(Result(2, failed=["files_equal"]))
    command = [sys.executable, Path(__file__).parent, "--seeds", "2", "--features", "--steps", "0", "--results", path]
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == 1, done.stderr
    assert done.stdout.startswith("seed 1: nothing_lost: an earlier finding\n")
    assert done.stdout.endswith("Seeds that fail:\n  nothing_lost: 1\n")
    assert [(each.seed, each.failed) for each in file.read(range(1, 3))] == [(1, ["nothing_lost"]), (2, [])]
