"""Keep the module paths of earlier releases importable, such as `from meshnode.node.table import Table`."""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any, Final, cast

MOVED_MODULES: Final = {
    "meshnode.control.attached.blocking": "meshnode.node.blocking_attached",
    "meshnode.node.bundleviews": "meshnode.api.views.bundles",
    "meshnode.node.change": "meshnode.features.tables.change",
    "meshnode.node.config": "meshnode.home.config",
    "meshnode.node.configviews": "meshnode.api.views.settings",
    "meshnode.node.conflict_views": "meshnode.api.views.conflicts",
    "meshnode.node.databases": "meshnode.home.database_file",
    "meshnode.node.discoverviews": "meshnode.api.views.discovery",
    "meshnode.node.doctorviews": "meshnode.api.views.doctor",
    "meshnode.node.eventviews": "meshnode.api.views.events",
    "meshnode.node.home": "meshnode.home.directory",
    "meshnode.node.joining": "meshnode.features.pairing.invite_join",
    "meshnode.node.memberviews": "meshnode.api.views.members",
    "meshnode.node.metricviews": "meshnode.api.views.metrics",
    "meshnode.node.opening": "meshnode.node.open_options",
    "meshnode.node.pairing_views": "meshnode.api.views.pairing",
    "meshnode.node.syncviews": "meshnode.api.views.replication",
    "meshnode.node.table": "meshnode.features.tables.table",
    "meshnode.node.transaction": "meshnode.features.tables.transaction",
    "meshnode.node.verifyviews": "meshnode.api.views.reconcile",
    "meshnode.node.views": "meshnode.api.views.common",
    "meshnode.node.where": "meshnode.features.tables.where",
}
"""The released path and the current path of each moved module that defines public names."""


def install_aliases() -> None:
    """Make the released paths importable. Each package that had one of the modules calls this. Idempotent."""
    if not any(isinstance(finder, AliasImporter) for finder in sys.meta_path):
        sys.meta_path.append(AliasImporter())


class AliasImporter:
    """A finder and loader that resolves a released path to the current module on first import."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        # Inheriting from importlib.abc.Loader would import importlib.resources at every start.
        return ModuleSpec(name, cast(Any, self)) if name in MOVED_MODULES else None

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        current = import_module(MOVED_MODULES[module.__name__])
        # Another thread may already hold the placeholder, so it has to work too.
        vars(module)["__getattr__"] = current.__getattribute__
        sys.modules[module.__name__] = current
