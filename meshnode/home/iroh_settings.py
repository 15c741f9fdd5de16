"""Check that iroh can be used, and turn the settings into its options."""

import re
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING

from meshnode.errors import ConfigError, MeshError
from meshnode.home.config import Config
from meshnode.model.transports import TRANSPORT_IROH
from meshnode.util.private_files import read_private

if TYPE_CHECKING:
    from meshnode.net.transport.config import IrohOptions

_TOKEN_BYTES = 8192


def missing_extra(config: Config) -> str:
    """Return why the configured transports cannot be loaded, or an empty string."""
    if TRANSPORT_IROH in config.transports:
        try:
            import_module("iroh")
        except (ImportError, OSError) as error:
            return f"transports: \"iroh\" needs an extra; run `pip install 'meshnode[iroh]'` ({error})"
    return ""


def require_extra(config: Config) -> None:
    if reason := missing_extra(config):
        raise ConfigError(reason)


def read_relay_token(config: Config) -> str:
    """Return the relay token, or an empty string if none is set. Raises ConfigError, which never quotes it."""
    path = config.iroh_relay_token_file
    if not path:
        return ""
    try:
        data = read_private(Path(path), _TOKEN_BYTES + 1)
    except MeshError as error:
        raise ConfigError(f"`iroh_relay_token_file`: {error}") from error
    token = data.decode("utf-8-sig", "replace").strip()
    if len(data) > _TOKEN_BYTES or not re.fullmatch(r"[!-~]+", token):
        raise ConfigError(
            f"`iroh_relay_token_file`: {path} must hold one token of up to {_TOKEN_BYTES} visible ASCII characters"
        )
    return token


def iroh_options(config: Config, secret: bytes, port: int = 0) -> IrohOptions:
    """Return the options of an iroh endpoint. Raises ConfigError if iroh or the relay token is missing."""
    from meshnode.net.transport.config import IrohOptions  # most commands do not need it

    require_extra(config)
    return IrohOptions(
        secret, tuple(config.iroh_relays), config.iroh_discovery, config.listen, port, read_relay_token(config)
    )
