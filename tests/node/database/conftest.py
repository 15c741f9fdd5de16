import pytest

from meshnode.testing import BlockingLocalMesh


@pytest.fixture
def mesh():
    with BlockingLocalMesh("desk") as mesh:
        yield mesh


@pytest.fixture
def desk(mesh):
    return next(iter(mesh))
