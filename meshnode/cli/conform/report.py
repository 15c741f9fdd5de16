"""Collects the passed and failed cases of a vector file."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import msgspec

FAILURES_SHOWN = 100  # per file; the rest are only counted
_SHOWN_CHARACTERS = 120  # per value in a failure message


class FileResult(msgspec.Struct, frozen=True):
    """The result of one vector file."""

    passed: int
    failed: int
    failures: list[str]


class CaseFailedError(Exception):
    """A result differs from its vector."""


class Report:
    """Collects the cases of one file. An exception fails its case, and the run continues."""

    def __init__(self) -> None:
        self._passed = 0
        self._failed = 0
        self._failures: list[str] = []

    @contextmanager
    def case(self, name: str) -> Iterator[None]:
        """Run the block as one case."""
        try:
            yield
        except CaseFailedError as failure:
            self.fail(f"{name}: {failure}")
        except Exception as error:  # unexpected exceptions are what vectors exist to find
            self.fail(f"{name}: {type(error).__name__}: {error}")
        else:
            self._passed += 1

    def fail(self, text: str) -> None:
        """Count one failure."""
        self._failed += 1
        if len(self._failures) < FAILURES_SHOWN:
            self._failures.append(text)

    def result(self) -> FileResult:
        """Return the result so far."""
        return FileResult(self._passed, self._failed, list(self._failures))


def expect(what: str, found: Any, wanted: Any) -> None:
    """Fail the case unless both are the same value of the same type."""
    if type(found) is not type(wanted) or found != wanted:
        raise CaseFailedError(f"{what} is {_shown(found)}, not {_shown(wanted)}")


def expect_raises(what: str, kind: type[Exception], run: Callable[[], Any]) -> None:
    """Fail the case unless `run` raises `kind`."""
    try:
        found = run()
    except kind:
        return
    raise CaseFailedError(f"{what} was accepted as {_shown(found)}")


def _shown(value: Any) -> str:
    text = value.hex() if isinstance(value, bytes) else repr(value)
    return text if len(text) <= _SHOWN_CHARACTERS else f"{text[:_SHOWN_CHARACTERS]}… ({len(text)} characters)"
