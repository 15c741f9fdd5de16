import pytest
from support.whole_files import sharing

from meshnode.app_files.whole_files import follower, service, snapshots
from meshnode.testing import LocalMesh


@pytest.fixture(autouse=True)
def short_delays(monkeypatch):
    for name, seconds in (("POLL_S", 0.05), ("QUIET_S", 0.1), ("OPEN_QUIET_S", 0.2)):
        monkeypatch.setattr(follower, name, seconds)
    monkeypatch.setattr(service, "FREE_S", 0.05)
    monkeypatch.setattr(snapshots, "_COMMIT_S", 0.05)


@pytest.fixture
async def mesh():
    async with LocalMesh("a", "b") as mesh:
        yield mesh


@pytest.fixture
async def pair(mesh, tmp_path):
    return await sharing(mesh, tmp_path)
