"""What other packages may read about the rows of adopted files. `state` defines the terms."""

from meshnode.app_files.adoption.state.base_rows import BaseRow, Hidden, Role, linked, unsigned_rows
from meshnode.app_files.adoption.state.base_rows import get as base_of
from meshnode.app_files.adoption.state.base_rows import load_deferred as bases_without_large_values
from meshnode.app_files.adoption.state.base_rows import page as base_page
from meshnode.app_files.adoption.state.base_rows import read as read_base
from meshnode.app_files.adoption.state.bindings import Binding, BoundTable, read_binding, read_bindings
from meshnode.app_files.adoption.state.store_rows import StoreRow
from meshnode.app_files.adoption.state.store_rows import load as stored_row
from meshnode.app_files.adoption.state.workspace import Workspace, mesh_schema

__all__ = [
    "BaseRow",
    "Binding",
    "BoundTable",
    "Hidden",
    "Role",
    "StoreRow",
    "Workspace",
    "base_of",
    "base_page",
    "bases_without_large_values",
    "linked",
    "mesh_schema",
    "read_base",
    "read_binding",
    "read_bindings",
    "stored_row",
    "unsigned_rows",
]
