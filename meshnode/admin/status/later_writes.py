"""Let a wait end while an application on this device keeps committing, once its earlier writes are delivered.

The wait sets a *mark* in the log. If the application commits again, a connected member need only have the events up to
the mark, and the tables that are being written cannot be compared. This must hold for two marks in turn, because what
has arrived by the first may have made this node write a repair or a merge.
"""

from collections import Counter
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from meshnode.api.views.common import PeerView
from meshnode.mesh.replication.peer_status import MeshSnapshot
from meshnode.runtime.runtime import Runtime
from meshnode.store.delivery.backlog import count_unacknowledged

_MARKS: Final = 2
_ALL_RECORDS: Final = 2**62  # a cursor after which there are none, so every record is still awaited


class LaterWrites:
    def __init__(self, runtime: Runtime) -> None:
        self.tables: set[str] = set()  # those that the application has written since the mark
        self._runtime = runtime
        self._marks = 0
        self._position = 0
        self._commits = Counter[str]()  # by table, as of the mark

    def files_are_signed(self) -> None:
        """Note that every write so far is in the log."""
        if not self._marks:
            self._mark()
        self.tables = set(self._runtime.files.commits - self._commits)

    def without_them(self, mesh: MeshSnapshot, views: Sequence[PeerView]) -> list[PeerView]:
        """Return the views as they would be without the events after the mark."""

        def adjust(view: PeerView) -> PeerView:
            site = bytes.fromhex(view.site)
            wants = mesh.offered_to(site).scope.contains
            later = count_unacknowledged(mesh.tx, site, wants, mesh.now_ms, (self._position, _ALL_RECORDS))
            return replace(view, behind=0, unconfirmed=0) if view.behind + view.unconfirmed <= later else view

        return [adjust(view) if self.tables and view.linked and not view.stuck else view for view in views]

    def may_end(self) -> bool:
        """Return whether a check that has succeeded ends the wait. If not, set the next mark."""
        if self.tables and self._marks < _MARKS:
            self._mark()
            return False
        return True

    def _mark(self) -> None:
        self._marks += 1
        self._position = self._runtime.storage.engine.context.next_position - 1
        self._commits = self._runtime.files.commits
