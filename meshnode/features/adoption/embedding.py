"""What the embedded node needs in order to open an application's own file, declare it, and follow its rounds."""

from meshnode.features.adoption.adopting.moved_files import moved_to
from meshnode.features.adoption.adopting.store_move import move_store_out
from meshnode.features.adoption.declarations import arguments, findings
from meshnode.features.adoption.declarations.sections import with_sections
from meshnode.features.adoption.migrations import blocks
from meshnode.features.adoption.rounds.follower import Follower
from meshnode.features.adoption.rounds.undo_stack import Barrier, UndoStep
from meshnode.features.adoption.state import empty_file
from meshnode.features.adoption.state.bindings import has_events, mesh_name
from meshnode.features.adoption.state.session import Session

__all__ = [
    "Barrier",
    "Follower",
    "Session",
    "UndoStep",
    "arguments",
    "blocks",
    "empty_file",
    "findings",
    "has_events",
    "mesh_name",
    "move_store_out",
    "moved_to",
    "with_sections",
]
