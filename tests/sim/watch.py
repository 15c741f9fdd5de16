"""Notify the checkers of every job, start and database replacement, and of the end of the run."""

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from support.store_jobs import Job

from meshnode.sync.effects import Commit
from sim.books import Books
from sim.network import Side

if TYPE_CHECKING:
    from sim.node import Node
    from sim.world import World

EXCUSE: Final = "excuse: "  # the prefix of their counts in `happened`

_ASIDE: Final = ("open link", "hello", "introduction", "outstanding", "ask own history", "notices", "watermarks")
"""Jobs that do not change the log."""


class Violation(AssertionError):
    """An invariant was violated."""

    def __init__(self, checker: str, text: str) -> None:
        super().__init__(f"{checker}: {text}")
        self.checker = checker


class Checker:
    """Observes a run without affecting it. Each subclass states its invariant in its docstring."""

    def __init__(self, world: World) -> None:
        self.world = world

    def before(self, node: Node, name: str, side: Side | None, job: Job | None) -> None:
        """Observe a job before it runs."""

    def after(self, node: Node, name: str, side: Side | None, job: Job | None, outcome: Any) -> None:
        """Observe a job once it is durable."""

    def booted(self, node: Node) -> None:
        """Observe a process start."""

    def restored(self, node: Node) -> None:
        """Observe the replacement of a node's database."""

    def open_ends(self) -> list[str]:
        """Return the conditions that must still be met before the run is at rest."""
        return []

    def at_rest(self) -> None:
        """Check the final state."""

    def excused(self, excuses: Mapping[str, Callable[[], object]]) -> bool:
        """Return whether an excuse applies, and count the first that does. `test_sim.py` bounds the counts."""
        name = next((name for name, applies in excuses.items() if applies()), None)
        if name is not None:
            self.world.happened[f"{EXCUSE}{type(self).__name__}: {name}"] += 1
        return name is not None

    def fail(self, text: str) -> None:
        """Raise a Violation in this checker's name."""
        raise Violation(type(self).__name__, text)


class Watch:
    """Dispatches to all checkers and maintains their shared `Books`."""

    def __init__(self, world: World, kinds: Sequence[type[Checker]]) -> None:
        self.books = Books()
        self.jobs = 0
        self._checkers = [kind(world) for kind in kinds]
        self._before = [each.before for each in self._checkers if type(each).before is not Checker.before]
        self._after = [each.after for each in self._checkers if type(each).after is not Checker.after]

    def before(self, node: Node, name: str, side: Side | None, job: Job | None) -> None:
        for look in self._before:
            look(node, name, side, job)

    def after(self, node: Node, name: str, side: Side | None, job: Job | None, outcome: Any) -> None:
        self.jobs += 1
        if (job is None and name not in _ASIDE) or isinstance(job, Commit):
            self.books.update(node)
        for look in self._after:
            look(node, name, side, job, outcome)

    def booted(self, node: Node) -> None:
        self.books.reread(node)
        self.books.thinned |= node.dropped
        for checker in self._checkers:
            checker.booted(node)

    def restored(self, node: Node) -> None:
        self.books.replaced(node)
        for checker in self._checkers:
            checker.restored(node)

    def open_ends(self) -> list[str]:
        return [f"{type(checker).__name__}: {text}" for checker in self._checkers for text in checker.open_ends()]

    def at_rest(self) -> None:
        for checker in self._checkers:
            checker.at_rest()
