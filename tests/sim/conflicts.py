"""Check the listed conflicts against what each author's row really showed when it wrote."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Any, NamedTuple

from support.store_jobs import Job

from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.records import Conflict
from meshnode.merge.rows import RowState
from meshnode.model.event import Event
from meshnode.model.hlc import Rank
from meshnode.model.tokens import lost_name
from meshnode.store.tables import row_states
from sim.books import names_a_row
from sim.network import Side
from sim.node import Node
from sim.tables import SHAPES
from sim.watch import Checker

if TYPE_CHECKING:
    from sim.world import World

Row = tuple[str, bytes]  # table and key


class Contested(NamedTuple):
    """A value that lost to another value unseen, or that is concurrent with a delete of its row."""

    row: Row
    column: str
    value: Any
    by_delete: bool


class _Shown(NamedTuple):
    """A node's rows, and the ranks of its logged events that they do not reflect yet."""

    states: dict[Row, RowState]
    waiting: set[Rank]


class Sightings:
    """The writes that the author of each event had seen, by column. It never reads an event's ancestry."""

    def __init__(self) -> None:
        self._seen: dict[tuple[Rank, str], set[Rank]] = {}

    def add(self, event: Event, column: str, seen: Iterable[Rank]) -> None:
        self._seen[event.rank, column] = set(seen)

    def add_reissue(self, original: Event, reissued: Event, column: str) -> None:
        """Record that an event stands for a voided one: it has seen the same, and is replaced together with it."""
        seen = self._seen.setdefault((original.rank, column), set())
        self.add(reissued, column, seen)
        seen.add(reissued.rank)

    def heads(self, history: list[Event], column: str) -> list[Event]:
        """Return the writes in a cell's history that no other replaces, directly or through a third."""
        replaced: set[Rank] = set()
        pending = [each.rank for each in history]
        while pending:
            new = self._seen.get((pending.pop(), column), set()) - replaced
            replaced |= new
            pending += new
        return [each for each in history if each.rank not in replaced]


class ConflictsTrue(Checker):
    """Every member lists each value that a concurrent write has overwritten or deleted, and nothing else.

    A write replaces the version of a cell that its author's row showed, and the concurrent writes that its author had
    and that offer no other value. Of the writes that nothing replaces, these are in conflict (protocol §27.4):

    - Those with another value than the cell's.
    - All of them, if the cell was deleted.
    - The cell's own value, if the row's last delete is among them too.
    """

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._sightings = Sightings()
        self._shown: dict[int, _Shown] = {}  # by node, as of just before its last write
        self._noted: dict[bytes, int] = {}  # by site, the number of events already recorded

    def before(self, node: Node, name: str, side: Side | None, job: Job | None) -> None:
        if name == "write":
            self._shown[node.number] = _shown(node)

    def after(self, node: Node, name: str, side: Side | None, job: Job | None, outcome: Any) -> None:
        self._note_writes(node)

    def booted(self, node: Node) -> None:
        self._note_writes(node)  # the node may have died just after a commit

    def at_rest(self) -> None:
        books, nodes = self.world.watch.books, self.world.live()
        delivered = set[bytes]().union(*(books.held[node.number].events for node in nodes))
        delivered.update(*books.taken_out.values())  # compaction must not change the conflicts
        for node in nodes:
            events = [books.events[data] for data in delivered if not books.may_lack(node, books.events[data])]
            expected = set(self._contested(events))
            listed = set(_listed(node))
            self.world.happened["contested value"] += len(expected)
            for each in sorted(expected - listed, key=repr):
                self._account_for_missing(node, each)
            for each in sorted(listed - expected, key=repr):
                self._account_for_needless(node, each)

    def _account_for_needless(self, node: Node, needless: Contested) -> None:
        events = self.world.watch.books.events.values()
        annotations = [each for each in events if each.is_annotation and (each.table, each.key_bytes) == needless.row]
        lost = [cell for each in annotations for cell in (each.columns or {}).items()]
        # A store that was put back signs its lost value again, perhaps before it learns that a peer has replaced it.
        if not self.excused(
            {"signed again after a fork": lambda: (lost_name(needless.column), needless.value) in lost}
        ):
            self.fail(f"node {node.number} needlessly lists {needless}")

    def _account_for_missing(self, node: Node, missing: Contested) -> None:
        books = self.world.watch.books
        writes = _by_row(books.events.values())[missing.row]
        clocks = [each.hlc for each in writes if each.site not in books.authored]
        sources = [each for each in writes if (missing.column, missing.value) in (each.columns or {}).items()]
        # Each pair is a write of the value, and an own event that its author had lost with its disk.
        forks = [(each, lost) for each in sources for lost in writes if lost.data in books.unseen.get(each.data, ())]
        winner = _history(writes, missing.column)[-1]
        excuses = {
            # Ancestry names a write by its clock, so whoever replaces one of the two also replaces the other.
            "the hostile member used a clock twice": lambda: len(set(clocks)) < len(clocks),
            # The store cannot tell such a write from one that it made before it was copied (protocol §27.7).
            "a fork wrote below its lost events": lambda: any(lost.rank > each.rank for each, lost in forks),
            # The value is shown, so only the news of the delete is missing.
            "a fork wrote over its lost delete": lambda: any(
                missing.by_delete and each is winner and lost.columns is None for each, lost in forks
            ),
        }
        if not self.excused(excuses):
            self.fail(f"node {node.number} does not list {missing}")

    def _contested(self, events: Iterable[Event]) -> Iterator[Contested]:
        rows = _by_row(events)
        self._add_hostile_writes(rows)
        for row, writes in rows.items():
            for column in SHAPES[row[0]].columns:
                yield from self._contested_in_cell(row, column, _history(writes, column))

    def _add_hostile_writes(self, rows: dict[Row, list[Event]]) -> None:
        """Record that each write of the hostile member replaces its earlier ones, as its period says."""
        for row, writes in rows.items():
            own = [each for each in writes if each.site not in self.world.watch.books.authored]
            for column in SHAPES[row[0]].columns:
                history = _history(own, column)
                for event in history:
                    self._sightings.add(event, column, (each.rank for each in history if each.rank < event.rank))

    def _contested_in_cell(self, row: Row, column: str, history: list[Event]) -> Iterator[Contested]:
        if not history:
            return
        winner, heads = history[-1], self._sightings.heads(history, column)
        values = [each.columns[column] for each in heads if each.columns is not None]
        if winner.columns is None:
            yield from (Contested(row, column, value, by_delete=True) for value in values)
            return
        shown = winner.columns[column]
        yield from (Contested(row, column, value, by_delete=False) for value in values if value != shown)
        deletes = [each for each in history if each.columns is None]
        if deletes and deletes[-1] in heads:
            yield Contested(row, column, shown, by_delete=True)

    def _note_writes(self, node: Node) -> None:
        """Record what the node had seen when it signed the events that are new."""
        books = self.world.watch.books
        authored = books.authored.get(node.site, [])
        new = authored[self._noted.get(node.site, 0) :]
        self._noted[node.site] = len(authored)
        shown = self._shown.pop(node.number, None)
        if any(each.data in books.reissued for each in new):
            self._note_reissues(node, new)
        elif new and shown is not None:
            self._note_sightings(node, new, shown)

    def _note_reissues(self, node: Node, new: list[Event]) -> None:
        books, membership = self.world.watch.books, node.running.context.membership
        authored = books.authored[node.site]
        voided = [each for each in authored if membership.is_void(each.site, each.hlc)]
        reissued = [each for each in authored if each.data in books.reissued]
        for original, event in zip(voided, reissued, strict=False):  # `WritesReissued` checks that they match
            if event in new:
                for column in SHAPES[event.table].columns:
                    self._sightings.add_reissue(original, event, column)

    def _note_sightings(self, node: Node, new: list[Event], shown: _Shown) -> None:
        books = self.world.watch.books
        had = _by_row(books.events[data] for data in books.held[node.number].events)
        for row, writes in _by_row(new).items():
            earlier = [each for each in had[row] if each not in writes and each.rank not in shown.waiting]
            state = shown.states.get(row, RowState())
            for column in SHAPES[row[0]].columns:
                seen = self._seen_in_cell(_history(earlier, column), column, state)
                for event in _history(writes, column):
                    self._sightings.add(event, column, seen)
                    seen = [event.rank]

    def _seen_in_cell(self, history: list[Event], column: str, state: RowState) -> list[Rank]:
        """Return the write that a row shows in a column, and the concurrent ones that offer no other value."""
        rank = state.columns.get(column, state.tombstone)
        shown = next((each for each in history if each.rank == rank), None)
        if shown is None:
            return []
        alike = [each for each in self._sightings.heads(history, column) if _adds_nothing(each, shown, column)]
        return [each.rank for each in (shown, *alike)]


def _adds_nothing(write: Event, shown: Event, column: str) -> bool:
    if write.columns is None:
        return True
    return shown.columns is not None and write.columns[column] == shown.columns[column]


def _history(writes: Iterable[Event], column: str) -> list[Event]:
    """Return a row's deletes and its writes to a column, oldest first."""
    found = [each for each in writes if each.columns is None or column in each.columns]
    return sorted(found, key=lambda each: each.rank)


def _by_row(events: Iterable[Event]) -> dict[Row, list[Event]]:
    rows = defaultdict[Row, list[Event]](list)
    for event in events:
        if names_a_row(event) and not event.is_annotation:
            rows[event.table, event.key_bytes].append(event)
    return rows


def _table_names(node: Node) -> dict[int, str]:
    return dict(node.query("SELECT no, name FROM meshnode_tables"))


def _shown(node: Node) -> _Shown:
    names = _table_names(node)
    stored = node.query("SELECT table_no, key, state FROM meshnode_rows")
    states = {(names[no], key): row_states.read_state(node, state) for no, key, state in stored}
    return _Shown(states, {rank for (rank,) in node.query("SELECT rank FROM meshnode_waiting")})


def _listed(node: Node) -> Iterator[Contested]:
    """Yield the contested values in the node's open conflicts."""
    names = _table_names(node)
    annotations = {each.rank for each in node.world.watch.books.events.values() if each.is_annotation}
    with node.running.context.transaction() as tx:
        conflicts: list[Conflict] = [each for each in conflict_store.read_all(tx) if each.is_open]
    for each in conflicts:
        row = names[each.table_no], each.key_bytes
        if each.column is None:
            yield from (Contested(row, *cell, by_delete=True) for cell in each.write.value.items())
        else:
            # A value that a fork had hidden is signed again in an annotation, which ranks above the winner.
            loser = min(each.sides, key=lambda side: (side.rank not in annotations, side.rank))
            yield Contested(row, each.column, loser.value, by_delete=False)
