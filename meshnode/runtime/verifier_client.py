"""Starting, querying and stopping a signature verification process (`runtime.verifier_worker`)."""

from __future__ import annotations

import os
import subprocess
import sys
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

import meshnode
from meshnode.model.event import Event
from meshnode.runtime.verifier_worker import HEAD_BYTES, VerifyRequest, decode_results, encode
from meshnode.util.child_processes import NO_WINDOW

ANSWER_S: Final = 30.0  # timeout for a hung process; a batch normally takes 50 ms
IDLE_S: Final = 10.0  # an idle process is stopped after this long
POLL_S: Final = 1.0  # how often both timeouts are checked

_RESPONSE_FACTOR: Final = 4  # limits response size by request size: keys appear twice, floats at full width
_START: Final = "import sys; sys.path[:] = sys.argv[1:]; from meshnode.runtime.verifier_worker import main; main()"
_INHERITED_ENV: Final = ("LD_LIBRARY_PATH", "DYLD_LIBRARY_PATH", "SYSTEMROOT")  # Python may need these to start


class VerifierProcess:
    """A worker process. It must be discarded after `verify` raises OSError."""

    def __init__(self, command: Sequence[str], *, answer_s: float = ANSWER_S, idle_s: float = IDLE_S) -> None:
        """Start the process, or raise OSError. It is killed if busy for `answer_s`, or unused for `idle_s`."""
        self.ended = False
        self._answer_s, self._idle_s = answer_s, idle_s
        self._last_active = time.monotonic()  # the last request or response
        self._busy = False
        self._stopped = threading.Event()
        self._lock = threading.Lock()
        self._process = subprocess.Popen(  # noqa: S603 - this Python, and no shell
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            env={name: os.environ[name] for name in _INHERITED_ENV if name in os.environ},
            # Keep Ctrl-C from reaching the worker; the node stops it. A new session would also do that, but Linux
            # autogroups would then give it a full CPU share regardless of its niceness.
            process_group=0,
            creationflags=NO_WINDOW | getattr(subprocess, "CREATE_NEW_PROCESS_GROUP", 0),
        )
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._requests, self._answers = self._process.stdin, self._process.stdout
        threading.Thread(target=self._watch, name="meshnode-verifier-watch", daemon=True).start()

    @property
    def pid(self) -> int:
        return self._process.pid

    def verify(self, request: VerifyRequest) -> list[Event | None]:
        """Verify a batch, returning None for each invalid event. Raises OSError if the worker fails or hangs."""
        encoded = encode(request)
        self._restart_timeout(busy=True)
        try:
            self._requests.write(encoded)
            self._requests.flush()
            length = int.from_bytes(self._answers.read(HEAD_BYTES))
            return decode_results(request, self._answers.read(min(length, _RESPONSE_FACTOR * len(encoded))))
        except (ValueError, msgspec.DecodeError):  # a closed pipe raises ValueError too
            raise OSError("the worker exited or sent an invalid response") from None
        finally:
            self._restart_timeout(busy=False)

    def close(self) -> None:
        with self._lock:
            self._kill()

    def _restart_timeout(self, *, busy: bool) -> None:
        with self._lock:
            self._last_active = time.monotonic()
            self._busy = busy

    def _watch(self) -> None:
        """Stop a hung or idle process. Polling is cheaper than waking this thread for every batch."""
        while not self._stopped.wait(min(POLL_S, self._answer_s, self._idle_s)):
            with self._lock:
                if time.monotonic() - self._last_active > (self._answer_s if self._busy else self._idle_s):
                    self._kill()

    def _kill(self) -> None:
        if self.ended:
            return
        self.ended = True
        self._stopped.set()
        self._process.kill()  # it has no state, and would see no EOF while a fork holds the pipe
        with suppress(OSError):
            self._requests.close()
        self._process.wait()
        self._answers.close()


def command(start: str = _START) -> list[str] | None:
    """Return the command line for a worker that runs `start`, or None if this is not a regular Python interpreter."""
    # In a frozen or embedding program, `sys.executable` would start the application again.
    if getattr(sys, "frozen", False) or not Path(sys.executable or "").stem.lower().startswith("python"):
        return None
    # An editable install is not on sys.path, and relative entries depend on the working directory.
    package_parent = str(Path(meshnode.__file__ or "").parent.parent)
    return [
        sys.executable,
        "-I",
        "-S",
        "-c",
        start,
        package_parent,
        *(path for path in sys.path if os.path.isabs(path)),
    ]
