"""The control server of an embedded node. It is imported only on request, because it is slow to load.

A PyInstaller hook is named after this module, and leaves the server out of frozen applications.
"""

from contextlib import AbstractAsyncContextManager

from meshnode.api.interface import Operations
from meshnode.errors import ConfigError
from meshnode.home.config import Config
from meshnode.home.directory import Home


def serve_control(node: Operations, home: Home, config: Config) -> AbstractAsyncContextManager[None]:
    """Return a context that serves commands and the dashboard, as `meshnode up` does."""
    try:
        from meshnode.control.server import serve_node
    except ModuleNotFoundError as error:
        raise ConfigError(
            f"`control=True` needs the module {error.name}: "
            "with PyInstaller, add `--hidden-import meshnode.control.server`"
        ) from error
    return serve_node(node, home, config)
