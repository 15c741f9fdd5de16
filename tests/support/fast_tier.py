"""A pytest plugin for `--fast`: the quick tests of the core, which use no network and start no process."""

import sys

import pytest

from support.selection import QUICK

PATHS = (
    "tests/sim",
    "tests/merge",
    "tests/sync",
    "tests/engine/apply",
    "tests/review/conflicts/test_detection.py",
    "tests/app_files/adoption/test_capture.py",
    "tests/app_files/adoption/test_checkout.py",
    "tests/app_files/adoption/test_hidden_rows.py",
    "tests/app_files/adoption/test_integer_keys.py",
)
FORBIDDEN = ("socket.bind", "socket.connect", "subprocess.Popen", "os.fork", "os.posix_spawn")  # audit events


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--fast", action="store_true", help="run only the tests for use while editing")


def pytest_configure(config: pytest.Config) -> None:
    if config.option.fast:
        config.args[:] = [str(config.rootpath / path) for path in PATHS]
        config.option.markexpr = QUICK


@pytest.fixture(autouse=True, scope="session")
def forbid_sockets_and_processes(pytestconfig: pytest.Config) -> None:
    def check(event: str, _arguments: object) -> None:
        if event in FORBIDDEN:
            pytest.fail(f"a test of --fast used {event}: mark it as slow, or take its file out of PATHS")

    if pytestconfig.option.fast and sys.platform != "win32":  # there, every event loop binds a socket
        sys.addaudithook(check)
