"""Check that iroh can be used, and turn the settings into its options."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

from meshnode.errors import ConfigError
from meshnode.home.config import Config
from meshnode.model.transports import TRANSPORT_IROH

if TYPE_CHECKING:
    from meshnode.net.transport.config import IrohOptions


def missing_extra(config: Config) -> str:
    """Return why the configured transports cannot be loaded, or an empty string."""
    if TRANSPORT_IROH in config.transports:
        try:
            import_module("iroh")
        except (ImportError, OSError) as error:
            return f"transports: \"iroh\" needs an extra; run `pip install 'meshnode[iroh]'` ({error})"
    return ""


def require_extra(config: Config) -> None:
    """Raise ConfigError if the settings enable iroh and it is not installed."""
    if reason := missing_extra(config):
        raise ConfigError(reason)


def iroh_options(config: Config, secret: bytes, port: int = 0) -> IrohOptions:
    """Return the options of an iroh endpoint. Raises ConfigError if iroh is not installed."""
    from meshnode.net.transport.config import IrohOptions  # most commands do not need it

    require_extra(config)
    return IrohOptions(secret, tuple(config.iroh_relays), config.iroh_discovery, config.listen, port)
