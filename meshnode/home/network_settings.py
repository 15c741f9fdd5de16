"""The identity and settings that a node uses on the network."""

from collections.abc import Callable
from typing import Final

import msgspec

from meshnode import __version__
from meshnode.home.config import Config
from meshnode.model.site import SiteKey
from meshnode.net.host.addresses import Address

SOFTWARE: Final = f"meshnode/{__version__}"

type DialFilter = Callable[[Address], bool]
"""Returns whether an address may be dialed. `meshnode.testing` uses this to partition a mesh."""


class NetworkSettings(msgspec.Struct, frozen=True):
    """Network parameters that are fixed at startup."""

    key: SiteKey
    mesh_id: bytes
    name: str
    software: str
    config: Config  # with the port resolved
    port_asked: bool  # the port was set explicitly, so there is no fallback
    publishing: bool  # False while the database may be a restored copy (protocol §8.8)
    app: str = ""  # the application whose home this is
    may_dial: DialFilter | None = None
