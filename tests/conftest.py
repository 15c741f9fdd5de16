"""Make tests/support importable as `support`, make Hypothesis repeatable, and let Ctrl-C reach child processes."""

from __future__ import annotations

import gc
import signal
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, settings

from meshnode.codec import pkcs8
from meshnode.features.discovery import dial_plan
from meshnode.model.notice_kinds import NOTICE_KINDS
from meshnode.store.log.notices import NoticeBuffer

sys.path.insert(0, str(Path(__file__).parent))

pytest_plugins = ["support.selection"]

# A shell starts background jobs with SIGINT ignored, and every process below would inherit that.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

# By default Hypothesis fails an example that takes over 200 ms, which a busy machine can cause at any time.
settings.register_profile(
    "repeatable", derandomize=True, print_blob=True, deadline=None, suppress_health_check=[HealthCheck.too_slow]
)
settings.load_profile("repeatable")


def pytest_collection_finish() -> None:
    """Keep the collected suite out of garbage collections, whose pauses would run into the tests' short timeouts."""
    gc.freeze()


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    from support.seeded import GENERATOR

    GENERATOR.seed(item.nodeid)


@pytest.fixture(autouse=True, scope="session")
def known_kinds_of_notices() -> Iterator[None]:
    """Nothing is surfaced under a name that `notices --kind` would refuse."""
    add = NoticeBuffer.add

    def checked(book: NoticeBuffer, kind: str, *rest: Any, **named: Any) -> None:
        assert kind in NOTICE_KINDS, f"model/notice_kinds.py does not have {kind}"
        add(book, kind, *rest, **named)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(NoticeBuffer, "add", checked)
        yield


@pytest.fixture
def cheap_passphrases(monkeypatch: pytest.MonkeyPatch) -> None:
    """What is under a passphrase costs a thousandth of a second to open, here and in the commands that are forked."""
    from support.fork_server import SCRYPT_COST

    cost = 1 << 4
    monkeypatch.setattr(pkcs8, "_COST", cost)
    monkeypatch.setenv(SCRYPT_COST, str(cost))


@pytest.fixture
def soon_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """Who was refused for a reason that lasts dials again after a second, not after half a minute."""
    monkeypatch.setattr(dial_plan, "DialPolicy", partial(dial_plan.DialPolicy, lasting_s=1.0))
