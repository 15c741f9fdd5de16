"""What the embedded node needs in order to open an application's own file, declare it, and follow its rounds."""

from meshnode.app_files.adoption.adopting.moved_files import moved_to
from meshnode.app_files.adoption.adopting.store_move import move_store_out
from meshnode.app_files.adoption.declarations import arguments, findings, local_names
from meshnode.app_files.adoption.declarations.sections import with_sections
from meshnode.app_files.adoption.migrations import blocks, local_copies, local_renames
from meshnode.app_files.adoption.migrations.local_copies import Flow
from meshnode.app_files.adoption.rounds.follower import Follower
from meshnode.app_files.adoption.rounds.undo_stack import Barrier, UndoGroup, UndoStep
from meshnode.app_files.adoption.state import empty_file
from meshnode.app_files.adoption.state.bindings import has_events, mesh_name
from meshnode.app_files.adoption.state.session import Session

__all__ = [
    "Barrier",
    "Flow",
    "Follower",
    "Session",
    "UndoGroup",
    "UndoStep",
    "arguments",
    "blocks",
    "empty_file",
    "findings",
    "has_events",
    "local_copies",
    "local_names",
    "local_renames",
    "mesh_name",
    "move_store_out",
    "moved_to",
    "with_sections",
]
