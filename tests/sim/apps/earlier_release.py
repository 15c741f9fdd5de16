"""Make a device behave like a release without ancestry: it announces no period, and lacks the feature."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from meshnode.engine.core import ancestry_periods
from meshnode.features.replication import network
from meshnode.wire.frames import FEATURE_ANCESTRY
from sim.apps.mesh import Mesh


@contextmanager
def earlier_releases(mesh: Mesh) -> Iterator[None]:
    """Apply to the devices in `mesh.not_upgraded`."""
    announce, greeting = ancestry_periods.announce, network.HelloInfo

    def announce_if_upgraded(context, tx):
        if not any(context.db.path.is_relative_to(each.home) for each in mesh.not_upgraded):
            announce(context, tx)

    def greet(**fields):
        if any(each.name == fields["name"] for each in mesh.not_upgraded):
            fields["features"] = tuple(each for each in fields["features"] if each != FEATURE_ANCESTRY)
        return greeting(**fields)

    with patch.object(ancestry_periods, "announce", announce_if_upgraded), patch.object(network, "HelloInfo", greet):
        yield
