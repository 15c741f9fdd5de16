"""An inviting device with a controllable clock."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from support.mesh_context import NodeStore, TestTime
from support.records import site_key


@pytest.fixture
def time() -> TestTime:
    return TestTime()


@pytest.fixture
def inviter(tmp_path: Path, time: TestTime) -> Iterator[NodeStore]:
    device = NodeStore.founded(tmp_path / "inviter.db", site_key(1), time)
    yield device
    device.context.db.close()
