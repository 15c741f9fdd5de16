"""Build a node's network and register the features that use its connections."""

from __future__ import annotations

from meshnode.features.pairing.invite_listener import InviteListener
from meshnode.features.reconcile.coordinator import ComparisonCoordinator
from meshnode.features.replication.network import Network
from meshnode.home.network_settings import NetworkSettings
from meshnode.runtime.runtime import Runtime


def create_network(settings: NetworkSettings, runtime: Runtime) -> Network:
    """Return a network that is ready to start."""
    storage = runtime.storage
    return Network(
        settings, storage, pairing=InviteListener(settings, storage), comparisons=ComparisonCoordinator(runtime)
    )
