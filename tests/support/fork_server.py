"""A server that imports all of meshnode once and forks for each command that the tests run (POSIX).

    python tests/support/fork_server.py SOCKET [MODULE...]

Like `python -m meshnode`, each child has its own standard streams, environment, working directory, session and exit
code. Forking saves about half a second of startup and imports per command. If modules are named, the server imports
those instead of meshnode.

Each connection runs one command. The client sends a JSON line and three file descriptors; the server replies with the
pid and later the exit code. The server exits when its stdin closes.
"""

import atexit
import gc
import importlib
import json
import os
import pkgutil
import runpy
import select
import signal
import socket
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).parent.parent))

SCRYPT_COST = "MESHNODE_TEST_SCRYPT_COST"  # environment variable that overrides the passphrase KDF cost
REQUEST_BYTES = 1 << 20
LAZY = (  # meshnode's lazy imports, except keyring, which depends on each command's environment
    "cryptography.hazmat.primitives.ciphers",
    "cryptography.hazmat.primitives.kdf.scrypt",
    "getpass",
    "importlib.metadata",
    "pycose.keys.okp",
    "rich.console",
    "rich.progress",
    "rich.table",
    "segno",
)


def preload() -> None:
    """Import every module that a command may need."""
    import meshnode

    import_below(meshnode)
    for name in LAZY:
        importlib.import_module(name)


def import_below(package) -> None:
    for found in pkgutil.iter_modules(package.__path__, f"{package.__name__}."):
        # iroh and Qt are extras, and their libraries are not meant to be loaded before a fork.
        if not (found.name.endswith(("__main__", "._pyinstaller", ".qt")) or ".net.iroh." in found.name):
            module = importlib.import_module(found.name)
            if found.ispkg:
                import_below(module)


class Server:
    """Accepts requests, and keeps each command's connection open to report its exit code."""

    def __init__(self, path: str) -> None:
        self._listening = socket.socket(socket.AF_UNIX)
        self._listening.bind(path)
        self._listening.listen(64)
        self._running: dict[int, socket.socket] = {}
        self._wake, wake = os.pipe()
        self._wakes = wake
        for end in (self._wake, wake):
            os.set_blocking(end, False)
        signal.set_wakeup_fd(wake, warn_on_full_buffer=False)
        signal.signal(signal.SIGCHLD, lambda *_: None)

    def run(self) -> dict[str, Any] | None:
        """Serve until stdin closes. In a forked child, return the request to run."""
        print("ready", flush=True)
        while True:
            ready, _, _ = select.select([self._wake, self._listening, 0], [], [])
            if self._wake in ready:
                self._reap()
            if self._listening in ready:
                request = self._fork()
                if request is not None:
                    return request
            if 0 in ready:
                return None

    def _fork(self) -> dict[str, Any] | None:
        connection, _ = self._listening.accept()
        data, streams, _, _ = socket.recv_fds(connection, REQUEST_BYTES, 3)
        while not data.endswith(b"\n"):
            data += connection.recv(REQUEST_BYTES)
        pid = os.fork()
        if pid == 0:
            connection.close()
            self._release()
            for number, stream in enumerate(streams):
                os.dup2(stream, number)
                os.close(stream)
            return dict(json.loads(data))
        for stream in streams:
            os.close(stream)
        self._running[pid] = connection
        connection.sendall(b"%d\n" % pid)
        return None

    def _reap(self) -> None:
        with suppress(BlockingIOError):
            while os.read(self._wake, 4096):
                pass
        with suppress(ChildProcessError):
            while True:
                pid, status = os.waitpid(-1, os.WNOHANG)
                if pid == 0:
                    return
                connection = self._running.pop(pid)
                with connection, suppress(OSError):  # the client may have disconnected
                    connection.sendall(b"%d\n" % os.waitstatus_to_exitcode(status))

    def _release(self) -> None:
        """Release the server's signal handler and descriptors in the child."""
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        for end in (self._wake, self._wakes):
            os.close(end)
        self._listening.close()
        for connection in self._running.values():
            connection.close()


class QuickExit:
    """Ends a command without unloading the preloaded modules, which takes longer than most commands.

    Create it before any import that registers an exit handler, so that Python joins the threads and runs the other
    handlers first.
    """

    def __init__(self) -> None:
        self.code: int | None = None  # None leaves the exit to Python
        atexit.register(self._exit)

    def _exit(self) -> None:
        if self.code is None:
            return
        try:
            sys.stdout.flush()
            sys.stderr.flush()
        except OSError:
            return  # Python reports it and changes the exit code
        os._exit(self.code)


def run_request(request: dict[str, Any], quick_exit: QuickExit) -> None:
    """Run one command line as `python -m meshnode` does, or some code as `python -c` does."""
    os.setsid()  # never prompt on the developer's terminal
    os.chdir(request["folder"])
    os.environ.clear()
    os.environ.update(request["environment"])
    sys.argv[1:] = request["arguments"]
    sys.stdin = os.fdopen(0, encoding="utf-8", closefd=False)
    sys.stdout = os.fdopen(1, "w", encoding="utf-8", closefd=False)
    sys.stderr = os.fdopen(2, "w", encoding="utf-8", errors="backslashreplace", buffering=1, closefd=False)
    cost = os.environ.get(SCRYPT_COST)
    if cost is not None:
        from meshnode.codec import pkcs8

        vars(pkcs8)["_COST"] = int(cost)
    code = request["code"]
    if code is not None:
        exec(compile(code, "<code>", "exec"), {"__name__": "__main__"})
        return
    try:
        runpy.run_module("meshnode", run_name="__main__", alter_sys=True)
    except SystemExit as exiting:
        if isinstance(exiting.code, int):
            quick_exit.code = exiting.code
        raise


if __name__ == "__main__":
    quick_exit = QuickExit()
    for module in sys.argv[2:]:
        importlib.import_module(module)
    if not sys.argv[2:]:
        preload()
    gc.collect()
    gc.freeze()
    request = Server(sys.argv[1]).run()
    if request is not None:
        run_request(request, quick_exit)
