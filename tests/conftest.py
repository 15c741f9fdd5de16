"""Shared pytest setup: the `support` package, repeatable randomness, Ctrl-C handling and common fixtures."""

import os
import signal
import sys
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, settings

from meshnode.codec import pkcs8
from meshnode.home import directory
from meshnode.mesh.discovery import dial_plan
from meshnode.model.notice_kinds import NOTICE_KINDS
from meshnode.store.log.notices import NoticeBuffer

sys.path.insert(0, str(Path(__file__).parent))

pytest_plugins = [
    "support.collection",
    "support.platforms",
    "support.schema_template",
    "support.selection",
    "support.fast_tier",  # imports support.selection
    "support.temp_root",
]

# The tests start Python hundreds of times, and without cached bytecode each start compiles the package again.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)

# Desktop notifications go to this bus on every platform, so no test shows one to the developer.
os.environ["DBUS_SESSION_BUS_ADDRESS"] = "disabled:"

# Commands read and show local times, so results would otherwise depend on the developer's zone.
os.environ["TZ"] = "UTC0"
if sys.platform != "win32":
    time.tzset()

# A shell starts background jobs with SIGINT ignored, and every process below would inherit that.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

# By default Hypothesis fails an example that takes over 200 ms, which a busy machine can cause at any time.
settings.register_profile(
    "repeatable", derandomize=True, print_blob=True, deadline=None, suppress_health_check=[HealthCheck.too_slow]
)
settings.load_profile("repeatable")


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    from support.seeded import GENERATOR

    GENERATOR.seed(item.nodeid)


@pytest.fixture(autouse=True, scope="session")
def check_notice_kinds() -> Iterator[None]:
    """Fail if a notice is recorded with a kind that `notices --kind` would reject."""
    add = NoticeBuffer.add

    def checked(buffer: NoticeBuffer, kind: str, *args: Any, **kwargs: Any) -> None:
        assert kind in NOTICE_KINDS, f"model/notice_kinds.py does not have {kind}"
        add(buffer, kind, *args, **kwargs)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(NoticeBuffer, "add", checked)
        yield


@pytest.fixture(autouse=True, scope="session")
def avoid_default_port() -> Iterator[None]:
    """Give new homes a random port. Another test could take the default one before their node restarts."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(directory, "DEFAULT_PORT", 0)
        yield


@pytest.fixture
def cheap_passphrases(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lower the scrypt cost to about a millisecond, in this process and in forked commands."""
    from support.fork_server import SCRYPT_COST

    cost = 1 << 4
    monkeypatch.setattr(pkcs8, "_COST", cost)
    monkeypatch.setenv(SCRYPT_COST, str(cost))


@pytest.fixture
def fast_redial(monkeypatch: pytest.MonkeyPatch) -> None:
    """Redial after a persistent refusal in one second instead of 30."""
    monkeypatch.setattr(dial_plan, "DialPolicy", partial(dial_plan.DialPolicy, lasting_s=1.0))
