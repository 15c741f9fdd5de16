"""The control server of an embedded node. It is imported only on request, because it is slow to load.

A PyInstaller hook is named after this module, and leaves the server out of frozen applications.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager

from meshnode.api.interface import Operations
from meshnode.errors import ConfigError
from meshnode.home.config import Config
from meshnode.home.directory import Home


@asynccontextmanager
async def serve_control(node: Operations, home: Home, config: Config) -> AsyncIterator[None]:
    """Serve commands and the dashboard inside the block, as `meshnode up` does."""
    serve_node = await asyncio.to_thread(_import_server)  # keeps the application's event loop responsive
    async with serve_node(node, home, config):
        yield


def _import_server() -> Callable[[Operations, Home, Config], AbstractAsyncContextManager[None]]:
    try:
        from meshnode.control.server import serve_node
    except ModuleNotFoundError as error:
        raise ConfigError(
            f"`control=True` needs the module {error.name}: "
            "with PyInstaller, add `--hidden-import meshnode.control.server`"
        ) from error
    return serve_node
