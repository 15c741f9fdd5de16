"""Adds `--app NAME` to the commands that messages suggest, so that they address the same application."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from typing import Any, Final, TextIO, cast

_SUGGESTED: Final = re.compile(r"`meshnode (?=[a-z])(?!demo\b|help\b)")
# The standard output of these commands has stored values or generated files, which must not change.
_VERBATIM: Final = frozenset({"completion", "conflicts", "events", "get", "help", "history", "query", "rows", "watch"})


def with_app(text: str, app: str | None) -> str:
    """Add `--app` to each backquoted meshnode command in `text`. The name must be valid."""
    return _SUGGESTED.sub(f"`meshnode --app {app} ", text) if app else text


@contextmanager
def suggest_app(app: str | None, command: str, output: str | None) -> Iterator[None]:
    """Add `--app` to the suggested commands in what `command` prints inside the block."""
    if app is None:
        yield
        return
    # Stored values, generated files and JSON must reach standard output unchanged.
    verbatim = command in _VERBATIM or output in ("json", "jsonl")
    stdout = sys.stdout if verbatim else cast(TextIO, _HintStream(sys.stdout, app))
    with redirect_stdout(stdout), redirect_stderr(cast(TextIO, _HintStream(sys.stderr, app))):
        yield


@contextmanager
def without_app_hints() -> Iterator[None]:
    """Leave the output inside the block unchanged, because it has stored values."""
    stdout, stderr = (each.stream if isinstance(each, _HintStream) else each for each in (sys.stdout, sys.stderr))
    with redirect_stdout(stdout), redirect_stderr(stderr):
        yield


class _HintStream:
    def __init__(self, stream: TextIO, app: str) -> None:
        self.stream = stream
        self._app = app

    def write(self, text: str) -> int:
        self.stream.write(with_app(text, self._app))
        return len(text)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.stream, name)
