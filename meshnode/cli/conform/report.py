"""The value notation of the vectors, such as `[int,1]`, and the report of a vector file's passed and failed cases."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import msgspec

from meshnode.model.hlc import Hlc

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


def decode_value(noted: list[Any]) -> Any:
    """Convert vector notation to a Python value."""
    kind, *rest = noted
    if kind == "null":
        return None
    body = rest[0]
    match kind:
        case "int":
            return int(body)
        case "float":
            return float.fromhex(body)
        case "text" | "bool":
            return body
        case "bytes":
            return bytes.fromhex(body)
        case "array":
            return [decode_value(item) for item in body]
        case "map":
            return {decode_value(name): decode_value(item) for name, item in body}
        case _:
            raise ValueError(f"unknown value kind {kind!r} in vector")


def same_value(left: Any, right: Any) -> bool:
    """Compare values as CBOR does: 1, 1.0 and true differ, and so do 0.0 and -0.0."""
    if type(left) is not type(right):
        return False
    if isinstance(left, float):
        return bool(left.hex() == right.hex())
    if isinstance(left, list):
        return bool(len(left) == len(right) and all(map(same_value, left, right, strict=False)))
    if isinstance(left, dict):
        same_keys = {(type(name), name) for name in left} == {(type(name), name) for name in right}
        return bool(same_keys and all(same_value(item, right[name]) for name, item in left.items()))
    return bool(left == right)


def decode_hlc(pair: list[int]) -> Hlc:
    return Hlc(pair[0], pair[1])
