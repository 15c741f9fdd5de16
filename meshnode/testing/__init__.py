"""Paired nodes in temporary homes, for testing an application's sync with any test runner."""

from meshnode.testing.blocking_mesh import BlockingLocalMesh
from meshnode.testing.local_mesh import LocalMesh

__all__ = ["BlockingLocalMesh", "LocalMesh"]
