"""Run CLI commands in-process to avoid startup time. No event loop may be running."""

import contextlib
import io
from pathlib import Path

from meshnode.cli.main import main
from support.command import Result


def call(home: Path, *arguments: str) -> Result:
    """Run a command in `home` and return its result."""
    out, err = io.StringIO(), io.StringIO()
    with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
        code = main(["--home", str(home), *arguments])
    return Result(code, out.getvalue(), err.getvalue())


def done(home: Path, *arguments: str) -> Result:
    """Run a command and assert that it succeeds."""
    result = call(home, *arguments)
    assert result.code == 0, (arguments, result)
    return result
