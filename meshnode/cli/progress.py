"""Progress bars and status lines for long commands, shown only on a terminal."""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from meshnode.cli.output import printable

Advance = Callable[[int, int | None, int], None]
"""Takes the completed and total work, in bytes or positions, and the item count."""


@contextmanager
def progress(what: str, things: str, *, transient: bool = False) -> Iterator[Advance]:
    if not sys.stderr.isatty():
        yield lambda _completed, _total, _count: None
        return
    from rich.console import Console
    from rich.progress import BarColumn, Progress, TaskProgressColumn, TextColumn, TimeRemainingColumn

    columns = (TextColumn("{task.description}"), BarColumn(), TaskProgressColumn(), TimeRemainingColumn())
    counted = TextColumn(f"{{task.fields[count]}} {things}")
    with Progress(*columns, counted, console=Console(stderr=True), transient=transient) as bar:
        task = bar.add_task(printable(what), total=None, count=0)
        yield lambda completed, total, count: bar.update(task, completed=completed, total=total, count=count)


@contextmanager
def status_line() -> Iterator[Callable[[str], None]]:
    """Yield a function that replaces the terminal's current line, and clear that line afterwards."""

    def show(text: str) -> None:
        if sys.stderr.isatty():
            print(f"\r\x1b[K{text}", end="", file=sys.stderr, flush=True)

    try:
        yield show
    finally:
        show("")
