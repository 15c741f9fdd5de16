"""Simulate sync by removable media: bundles are imported late, repeatedly and out of order."""

from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Final

from support.bundles import export, take

from meshnode.api.views.bundles import IntakeView
from sim.chance import Chance
from sim.schedule import SECOND

if TYPE_CHECKING:
    from sim.node import Node
    from sim.process import Process
    from sim.world import World

CARRIED: Final = "carry a bundle"  # its name in the plan


class Carrier:
    """Adapts a process for `support.bundles`. The process schedules the follow-up jobs itself."""

    def __init__(self, process: Process) -> None:
        self.number, self.site, self.context = process.node.number, process.node.site, process.context
        self.time = self
        self.wall_ms = process.wall_ms

    def grew(self) -> None:
        """Do nothing: `Process.took_in` notifies the sessions once the job is durable."""

    def ask(self) -> None:
        """Do nothing: `Process.took_in` sends the requests."""


class Bundles:
    """Exports bundles at random times and keeps all of them for later imports."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._chance: Chance = world.chance.branch("bundles")
        self._written: list[tuple[Path, Node]] = []
        self._numbered = 0
        self.kinds: dict[str, Callable[[], None]] = {CARRIED: self._carry}

    def _carry(self) -> None:
        node: Node = self._chance.pick(self._world.nodes)
        process = node.process
        if process is None:
            return
        self._numbered += 1
        path = self._world.folder / f"bundle {self._numbered}"
        others = [other for other in self._world.nodes if other is not node]
        to = None if self._chance.hit(0.6) else self._chance.pick(others)
        batch = self._chance.pick((1, 4, 512))

        def written(_pages: object) -> None:
            process.note(f"wrote {path.name}")
            self._written.append((path, node))
            for _ in range(self._chance.between(1, 3)):
                self._world.schedule.after(self._chance.spread(4 * SECOND), self._take_one)

        process.submit("export", lambda: export(Carrier(process), to, path, batch=batch), written)

    def _take_one(self) -> None:
        """Import a random bundle on another node, which refuses it if it is not the recipient."""
        path, writer = self._written[-1] if self._chance.hit(0.6) else self._chance.pick(self._written)
        running = [node.process for node in self._world.nodes if node.process is not None and node is not writer]
        if not running:
            return
        process: Process = self._chance.pick(running)

        def taken(view: IntakeView) -> None:
            self._world.happened["bundle taken in"] += 1
            process.note(f"took in {path.name}: {view.verdicts}, {view.records} records, {view.repeated} frames again")
            process.took_in()

        process.submit("import", lambda: take(Carrier(process), path), taken)
