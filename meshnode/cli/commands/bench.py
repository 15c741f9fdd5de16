"""The benchmark command."""

import argparse
import asyncio
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

from meshnode.cli.arguments import argument, flag, repeatable
from meshnode.cli.connect import cancel_on_signal
from meshnode.cli.output import json_line, print_many, print_progress, print_table, printable
from meshnode.errors import UsageError, reason_of

if TYPE_CHECKING:
    from meshnode.bench.results import Figures


@flag("--full", "run five rounds, with up to a million events")
@repeatable(
    "--only",
    "NAME",
    "scenario to run (repeatable): ceilings, goodput, author, apply, reads, start, catch-up, live, "
    "attachment, fan-out, idle, growth, iroh, database or rows",
)
@argument("--dir", metavar="DIR", help="working folder, on the disk to measure (default: a temporary folder)")
@argument("--svg", metavar="FILE", help="write a plot of catch-up rate against log size to this file")
@flag("--json", "same as --output json")
def run_bench(options: argparse.Namespace) -> None:
    """Benchmark meshnode and compare the results with this machine's raw limits (ceilings).

    A run takes 60 s. `--full` runs the release benchmark, with five rounds and a million events, and takes half an hour
    on an idle machine. The nodes run on loopback in a temporary folder; your own node and the network are not touched.
    Other load on the machine affects the results.

    The scenario `iroh` runs only if named. It needs the extra `iroh` and uses no relay, but iroh may ask your router to
    map a port. The scenario `database`, which measures `node.database` for about two minutes, also runs only if named.
    """
    from meshnode.bench.plan import FULL, QUICK
    from meshnode.bench.runner import measure, select_scenarios
    from meshnode.util.gc_tuning import tune_gc

    select_scenarios(options.only)  # reject an unknown name before creating any folder
    target = None if options.svg is None else _writable(options.svg)
    with tempfile.TemporaryDirectory(prefix="meshnode-bench-", dir=_folder(options.dir)) as folder:
        tune_gc()  # as `up` does
        work = measure(FULL if options.full else QUICK, options.only, Path(folder), print_progress)
        figures = asyncio.run(cancel_on_signal(work))
    if target is not None:
        from meshnode.bench.plot import svg

        target.write_text(svg(figures), encoding="utf-8")
    _print(figures, "json" if options.json else options.output)


def _print(figures: Figures, output: str | None) -> None:
    from meshnode.bench.report import Line, as_object, head, lines

    rows = [each._asdict() for each in lines(figures)]
    if output == "json":
        print(json_line(as_object(figures)))
    elif output == "jsonl":
        print_many(rows, output)
    else:
        print(printable(head(figures)))
        print_table(rows, Line._fields)


def _folder(named: str | None) -> Path | None:
    if named is None:
        return None
    folder = Path(named).absolute()
    try:
        folder.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise UsageError(f"cannot create folder {folder}: {reason_of(error)}") from error
    return folder


def _writable(named: str) -> Path:
    """Check the output path before the benchmark starts."""
    path = Path(named).absolute()
    if path.is_dir() or not path.parent.is_dir():
        raise UsageError(f"cannot write {path}: specify a file in an existing folder")
    return path
