"""Running protocol test vectors."""

import argparse
import json
from importlib import import_module
from pathlib import Path

from meshnode.cli.arguments import argument
from meshnode.cli.conform.report import VectorReport
from meshnode.cli.output import json_line, print_table, printable
from meshnode.errors import UsageError, unreadable_file

_RUNNERS = {  # by file name: the module with its `run_NAME`, imported on demand
    **dict.fromkeys(("cbor.json", "identity.json", "hlc.json", "signatures.json"), "encodings"),
    **dict.fromkeys(("records.json", "frames.json", "pairing.json", "membership.json"), "encodings"),
    **dict.fromkeys(("events.json", "merge.json"), "engine_cases"),
}


@argument("folder", metavar="DIR", help="a folder of vector files")
def run_conform(options: argparse.Namespace) -> int:
    """Run a folder of protocol test vectors against this implementation.

    Intended for meshnode's tests and for other implementers. The notation is documented alongside the vectors.
    """
    results = run_folder(Path(options.folder))
    if options.as_json:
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
    runner = getattr(import_module(f"meshnode.cli.conform.{_RUNNERS[file.name]}"), f"run_{file.stem}")
    try:
        runner(json.loads(file.read_bytes()), report)
    except (OSError, ValueError, LookupError, TypeError, AttributeError, RecursionError) as error:
        report.fail(f"invalid vector file: {type(error).__name__}: {error}")
    return report
