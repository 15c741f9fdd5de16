"""Run a folder of protocol test vectors against this implementation.

Intended for meshnode's tests and for other implementers. The notation is documented alongside the vectors.
"""

from __future__ import annotations

import argparse
import json
from collections.abc import Callable
from importlib import import_module
from pathlib import Path
from typing import Any

from meshnode.cli.conform.report import VectorReport
from meshnode.cli.output import json_line, print_table, printable
from meshnode.errors import UsageError, unreadable_file

_RUNNERS = {  # file name to (module, function), imported on demand
    "cbor.json": ("encodings", "run_cbor"),
    "identity.json": ("encodings", "run_identity"),
    "hlc.json": ("encodings", "run_hlc"),
    "signatures.json": ("encodings", "run_signatures"),
    "records.json": ("structures", "run_records"),
    "frames.json": ("structures", "run_frames"),
    "pairing.json": ("structures", "run_pairing"),
    "membership.json": ("structures", "run_membership"),
    "events.json": ("verdicts", "run_events"),
    "merge.json": ("rows", "run_merge"),
}
Runner = Callable[[dict[str, Any], VectorReport], None]


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("folder", metavar="DIR", help="a folder of vector files")


def run(options: argparse.Namespace) -> int:
    results = run_folder(Path(options.folder))
    if options.output in ("json", "jsonl"):
        print(json_line(results))
    else:
        print_table(
            [{"file": name, "passed": each.passed, "failed": each.failed} for name, each in results.items()],
            ("file", "passed", "failed"),
        )
        for name, each in results.items():
            for failure in each.failures:
                print(f"{printable(name)}: {printable(failure)}")
    return 1 if any(each.failed for each in results.values()) else 0


def run_folder(folder: Path) -> dict[str, VectorReport]:
    """Run every .json file in a folder and return the results by name. Raises UsageError if there are none."""
    try:
        files = sorted(file for file in folder.iterdir() if file.suffix == ".json")
    except OSError as error:
        raise unreadable_file(folder, error) from error
    if not files:
        raise UsageError(f"no vector files in {folder}")
    return {file.name: run_file(file) for file in files}


def run_file(file: Path) -> VectorReport:
    report = VectorReport()
    if file.name not in _RUNNERS:
        report.fail(f"no runner for this file; supported files: {', '.join(_RUNNERS)}")
        return report
    module, name = _RUNNERS[file.name]
    runner: Runner = getattr(import_module(f"meshnode.cli.conform.{module}"), name)
    try:
        vectors = json.loads(file.read_bytes())
        runner(vectors, report)
    except (OSError, ValueError, LookupError, TypeError, AttributeError, RecursionError) as error:
        report.fail(f"invalid vector file: {type(error).__name__}: {error}")
    return report
