"""Node homes for the LAN scenarios, created once per module."""

import asyncio
from pathlib import Path

import pytest
from support.lan_mesh import make_homes

HOMES = 4


@pytest.fixture(scope="module")
def homes(tmp_path_factory: pytest.TempPathFactory) -> list[Path]:
    """Template homes `n0` to `n3` of one mesh, with no peer addresses. Copy them before use."""
    return asyncio.run(make_homes(tmp_path_factory.mktemp("homes"), HOMES))
