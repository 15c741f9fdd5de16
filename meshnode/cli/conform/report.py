"""Collects the passed and failed cases of a vector file."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import msgspec

FAILURES_SHOWN = 100  # per file; the rest are only counted
_SHOWN_CHARACTERS = 120  # per value in a failure message


class CaseFailedError(Exception):
    """A result differs from its vector."""


class VectorReport(msgspec.Struct):
    """The result of one vector file. An exception fails its case, and the run continues."""

    passed: int = 0
    failed: int = 0
    failures: list[str] = []

    @contextmanager
    def case(self, name: str) -> Iterator[None]:
        try:
            yield
        except CaseFailedError as failure:
            self.fail(f"{name}: {failure}")
        except Exception as error:  # unexpected exceptions are what vectors exist to find
            self.fail(f"{name}: {type(error).__name__}: {error}")
        else:
            self.passed += 1

    def fail(self, text: str) -> None:
        self.failed += 1
        if len(self.failures) < FAILURES_SHOWN:
            self.failures.append(text)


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
