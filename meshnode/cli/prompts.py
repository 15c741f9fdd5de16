"""Prompts at a terminal.

An asynchronous prompt reads the raw descriptor on a daemon thread. If the question becomes irrelevant, the program can
exit without waiting for Enter.
"""

import argparse
import asyncio
import os
import sys
from collections.abc import Mapping
from contextlib import suppress

from meshnode.errors import UsageError
from meshnode.util.tasks import start_in_daemon_thread

LAST_AUTHORITY_WARNING = "It is the last authority: afterwards only the recovery key can add or retire devices."
_LINE_BYTES = 1000  # maximum length of an answer
OFFER_TIMEOUT_S = 30.0


def require_yes(options: argparse.Namespace, question: str) -> None:
    """Raise UsageError unless --yes was given or the user confirms at a terminal."""
    if options.yes or (sys.stdin.isatty() and ask(question)):
        return
    raise UsageError("nothing was done: confirm at the prompt or pass --yes")


def ask(question: str) -> bool | None:
    """Return whether the user answers yes, or None at end of input."""
    print(f"{question} [y/N] ", end="", file=sys.stderr, flush=True)
    return _answer(_read_line())


def offer(question: str) -> bool:
    """Return whether a user at the terminal accepts an optional step. Any answer but "no" accepts it.

    A scheduled job may have a terminal that nobody watches, so an unanswered offer expires.
    """
    if not _has_terminal():
        return False
    print(f"{question} [Y/n] ", end="", file=sys.stderr, flush=True)
    try:
        line = start_in_daemon_thread(_read_line, "meshnode-prompt").result(OFFER_TIMEOUT_S)
    except TimeoutError:
        line = b""
    if not line:
        print("(no answer)", file=sys.stderr)
        return False
    return line.strip().lower() not in (b"n", b"no")


def _has_terminal() -> bool:
    """Return whether a question would be seen and can be answered."""
    if not (os.isatty(0) and sys.stderr.isatty()):
        return False
    if sys.platform != "win32":
        with suppress(OSError):  # it is not the controlling terminal
            return os.tcgetpgrp(0) == os.getpgrp()  # a background job that reads is suspended
    return True


def choose(question: str, choices: Mapping[str, str]) -> str:
    """Return the name of the choice that the user gives by number, by name, or by the first word of its meaning."""
    print(question, file=sys.stderr)
    answers = {}
    for number, (name, meaning) in enumerate(choices.items(), 1):
        print(f"  {number}. {meaning} ({name})", file=sys.stderr)
        word = meaning.split()[0].strip(":").lower()
        answers.update(dict.fromkeys((str(number), name, word, word[0]), name))
    while (answer := read_answer(f"Choose 1 to {len(choices)}:").lower()) not in answers:
        pass
    return answers[answer]


def read_answer(question: str) -> str:
    """Return the line that the user types. Raises UsageError at end of input."""
    print(question, end=" ", file=sys.stderr, flush=True)
    if not (line := _read_line()):
        print(file=sys.stderr)
        raise UsageError("the question was not answered")
    return line.decode(errors="replace").strip()


async def ask_async(question: str) -> bool | None:
    """Ask a yes/no question without blocking the event loop. Return None at end of input.

    Cancellation leaves the question on screen.
    """
    print(f"{question} [y/N] ", end="", file=sys.stderr, flush=True)
    line = start_in_daemon_thread(_read_line, "meshnode-prompt")
    try:
        return _answer(await asyncio.wrap_future(line))
    except asyncio.CancelledError:
        print(file=sys.stderr)
        raise


def _read_line() -> bytes:
    try:
        return read_line(sys.stdin.fileno(), _LINE_BYTES)
    except OSError, ValueError:  # there is no standard input
        return b""


def read_line(descriptor: int, most: int) -> bytes:
    """Read one line byte by byte, which leaves later lines for the next reader. Empty at end of input."""
    line = b""
    while not line.endswith(b"\n") and len(line) < most and (byte := os.read(descriptor, 1)):
        line += byte
    return line


def _answer(line: bytes) -> bool | None:
    """Return whether the typed line means yes, or None at end of input."""
    if not line or not sys.stdin.isatty():
        print(file=sys.stderr)  # no echoed Enter ended the prompt's line
    if not line:
        return None
    return line.strip().lower() in (b"y", b"yes")
