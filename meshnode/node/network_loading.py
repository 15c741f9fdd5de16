"""Imports the network's code, which takes as long as the rest of a node's start. Call `load_network` on a thread."""

from __future__ import annotations

import os
import sys
import threading
from collections.abc import Callable
from importlib import import_module
from typing import Final

from meshnode.node.services import EVERYDAY, modules_of

# The libraries come first only to divide the work into short steps, between which a closing node can give up.
_LIBRARIES: Final = ("cryptography.x509", "service_identity", "aioquic.tls", "aioquic.asyncio", "zeroconf")
_FEATURES: Final = ("pairing.invite_listener", "reconcile.coordinator", "replication.network", "status.alerts")
_MODULES: Final = (*_LIBRARIES, *(f"meshnode.features.{name}" for name in _FEATURES), *modules_of(EVERYDAY))

_loading: Final = threading.Lock()
if sys.platform != "win32":  # a forked child would wait forever for a module that its parent was importing
    os.register_at_fork(before=_loading.acquire, after_in_parent=_loading.release, after_in_child=_loading.release)


def is_network_loaded() -> bool:
    return sys.modules.keys() >= set(_MODULES) and not _loading.locked()


def load_network(is_cancelled: Callable[[], bool] = lambda: False) -> None:
    """Import the network and the everyday services."""
    with _loading:
        for name in _MODULES:
            if not is_cancelled():
                import_module(name)
