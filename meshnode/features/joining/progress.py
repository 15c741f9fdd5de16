"""The progress of a join, written by the thread that does the work and read from the event loop."""

from __future__ import annotations

from msgspec.structs import replace

from meshnode.api.views.pairing import JoinStatus


class JoinProgress:
    def __init__(self) -> None:
        self.status = JoinStatus()

    def begin(self, phase: str, total: int = 0) -> None:
        """Start a phase with `total` units of work."""
        self.status = JoinStatus(phase=phase, total=total)

    def advance(self, done: int) -> None:
        """Count more finished units."""
        self.status = replace(self.status, done=self.status.done + done)

    def tell(self, message: str) -> None:
        """Show a message from the pairing handshake."""
        self.status = replace(self.status, message=message)

    def backing_up(self, _step: str, done: int, total: int) -> None:
        """Show the progress of the backup."""
        self.status = JoinStatus(phase="backup", done=done, total=total)
