"""Ready-made parts for a PySide6 window. They need the extra `meshnode[qt]`, and use only a node's public API.

Create them on the window's thread. None of them blocks it, and all show users' text as plain text.
"""

from meshnode.qt.conflicts import ConflictDialog
from meshnode.qt.devices import DevicesDialog
from meshnode.qt.model import QueryModel
from meshnode.qt.status import StatusIndicator
from meshnode.qt.threads import Worker, deliver
from meshnode.qt.undo import UndoActions

__all__ = ["ConflictDialog", "DevicesDialog", "QueryModel", "StatusIndicator", "UndoActions", "Worker", "deliver"]
