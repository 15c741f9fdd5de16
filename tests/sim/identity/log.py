"""Every write of a run, and the earlier writes that its user saw and replaced.

A write is *required* if a user chose its value: it must survive until a user replaces it, and what it replaced must
stay away. Any other is *optional*: its value may be shown or lost, and what it replaced may return.

Most values are written once, so the value that a user overwrites names one write. A null, a reference or a cell of an
equal row can have several. The user *may* then have replaced any of them, and has *certainly* replaced those that the
device made itself or had synced.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import zip_longest

from sim.identity.cells import DELETED, Cell, File, Parent, Place
from sim.identity.schema import NUMBERED


@dataclass(eq=False)
class Write:
    device: str
    step: int
    syncs: int  # how often `wait` had succeeded on every device
    cell: Cell
    is_required: bool = False
    place: Place | None = None  # which tells the copies of a doubled row apart
    maybe_replaced_by: list[Write] = field(default_factory=list)
    replaced_by: list[Write] = field(default_factory=list)

    def __str__(self) -> str:
        return f"{self.cell} ({self.device}, step {self.step})"

    def successors(self) -> set[Write]:
        """Return the writes that have replaced this one, directly or not."""
        found, new = set[Write](), {self}
        while new := {later for each in new for later in each.maybe_replaced_by} - found:
            found |= new
        return found


@dataclass
class Intent:
    """What a transaction meant, where the file does not tell."""

    rewritten: set[int] = field(default_factory=set)  # the rows that it deleted and inserted again
    deleted: dict[Place, int] = field(default_factory=dict)  # even the rows that it had inserted itself
    opened: list[tuple[Place, int]] = field(default_factory=list)  # the numbered rows that it inserted, by id and tag
    unseen: set[int] = field(default_factory=set)  # the rows that it hit only because sync had moved another away
    meant: list[Cell] = field(default_factory=list)  # the references that it made with such an id


class Log:
    def __init__(self) -> None:
        self.step, self.syncs = -1, 0
        self.writes: list[Write] = []
        self.copies = Counter[int]()  # of each row, the most that a file has shown at once
        self.inserts = Counter[int]()  # how often users have inserted each row
        self.has_arrived = False  # `wait` has just succeeded, so no write is in transit
        self.has_had_accident = False  # since the last sync, so that rows may be doubled
        self._places = defaultdict[int, set[Place]](set)  # where files have shown each row
        self._deleted_copies = Counter[int]()  # of each row, those that users have deleted while another was left
        self._all_copies = Counter[int]()  # including those, and hidden ones
        self._by_cell = defaultdict[tuple[int, str], list[Write]](list)
        self._placed = defaultdict[int, list[tuple[str, int, Place]]](list)  # who gave each row a key, when, and which
        self._forked: set[int] = set()  # the rows that two devices have each given a copy, which may be hidden
        self._synced = Counter[str]()  # `syncs` as of each device's last sync; one that has yet to pair has had none
        self._destroyed: set[str] = set()  # the devices that have lost a disk since the last sync
        self._overwritten = defaultdict[str, set[Cell]](set)  # by each device since the last sync
        self._meant: dict[tuple[str, int, str], Write] = {}  # the references under stale ids, by device and cell

    def see(self, file: File, hidden: Iterable[int] = ()) -> None:
        """Take note of the rows that a file shows, and of the tags of those that it hides."""
        self.copies |= file.copies
        self._all_copies |= file.copies + Counter(hidden) + self._deleted_copies
        for place, row in file.by_place.items():
            self._places[row["tag"]].add(place)

    def behind(self, cell: Cell, file: File) -> list[Write]:
        """Return the writes that a file may show as this cell."""
        return [each for each in self._by_cell[cell.tag, cell.column] if cell in self._readings(each, file)]

    def is_shown(self, write: Write, file: File) -> bool:
        return any(cell in file.cells for cell in self._readings(write, file))

    def _readings(self, write: Write, file: File) -> list[Cell]:
        """Return how a file may show a write.

        A reference is null if its copy of the parent is deleted or hidden, or until the parent's new key has arrived.
        """
        readings = [file.reading(write.cell)]
        if isinstance(parent := write.cell.value, Parent):
            deletes = (each for each in self._by_cell[parent.tag, "tag"] if each.cell.value == DELETED)
            may_be_early = write.syncs == self.syncs and not self.has_arrived and len(self._places[parent.tag]) > 1
            if may_be_early or self._may_hide(parent.tag, file) or any(each.syncs >= write.syncs for each in deletes):
                readings.append(write.cell._replace(value=None))
        return readings

    def _may_hide(self, tag: int, file: File) -> bool:
        """Return whether a file may hide a copy of a row. One that an accident has made is known once it is listed."""
        may_be_unlisted = self.has_had_accident and not self.has_arrived
        return may_be_unlisted or tag in self._forked or self._all_copies[tag] > file.copies[tag]

    def has(self, cell: Cell) -> bool:
        return any(each.cell == cell for each in self._by_cell[cell.tag, cell.column])

    def is_replaced_in_every_copy(self, write: Write) -> bool:
        places = {each.place for each in write.replaced_by if each.is_required}
        return len(places) >= max(self._all_copies[write.cell.tag], 1)

    def sets_back(self, device: str, before: File, after: File) -> bool:
        """Return whether a transaction restores a value that its device has overwritten since the last sync."""
        return not self._overwritten[device].isdisjoint(after.cells - before.cells)

    def record_transaction(self, device: str, before: File, after: File, intent: Intent) -> None:
        self.inserts += after.copies - before.copies
        self._deleted_copies += (before.copies - after.copies) & after.copies
        for place in after.by_place.keys() - before.by_place.keys():
            self._record_key(device, place, after)
            if place.table not in NUMBERED:  # a node may read a later null as part of this insert, which signs none
                self._overwritten[device].update(cell._replace(value=None) for cell in after.cells_at(place))
        for write, seen in list(self._differences(device, before, after)):
            # A write to the wrong row need not survive, and what it overwrites there must.
            write.is_required = not intent.unseen and _is_chosen(write, seen, before, after)
            self._add(write, None if write.cell.tag in intent.unseen else seen, before)
        for cell in list(self._implied(before, after, intent)):
            self._add(Write(device, self.step, self.syncs, cell))
        self.record_possible_deletes(device, intent.rewritten)
        # A row that is inserted again may be a new one, which has the null that was shown for a missing parent.
        masked = (cell for cell in before.cells if cell.tag in intent.rewritten and cell.value is None)
        self.reject([x.cell for cell in masked for x in self.behind(cell, before) if x.cell.value is not None])
        for meant in intent.meant:
            for write in self._by_cell[meant.tag, meant.column]:
                write.is_required = False
            self._add(write := Write(device, self.step, self.syncs, meant, is_required=True))
            self._meant[device, meant.tag, meant.column] = write

    def _record_key(self, device: str, place: Place, file: File) -> None:
        """Record that a user has inserted a row or changed its key. One natural key is one row on all devices."""
        tag = file.by_place[place]["tag"]
        unseen = [at for by, syncs, at in self._placed[tag] if by != device and syncs >= self._synced[device]]
        if file.copies[tag] > 1 or any(at != place or at.table in NUMBERED for at in unseen):
            self._forked.add(tag)
        self._placed[tag].append((device, self.syncs, place))

    def record_command(
        self, device: str, before: File, after: File, *, chosen: Collection[Cell], touched: Iterable[Cell]
    ) -> None:
        """Record a choice or an undo. `touched` has the cells that it may have written without changing the file.

        A file does not tell whether a command wrote a value, or only uncovered or hid it. The two differ if another
        device has written to the row meanwhile, so a `chosen` value is required only if none has.
        """
        busy = {each.cell.tag for each in self.writes if each.syncs == self.syncs and each.device != device}
        for write, seen in list(self._differences(device, before, after)):
            is_value = seen is not None or write.cell.value is not None  # as in an insert, a returning null is none
            write.is_required = is_value and write.cell in chosen and write.cell.tag not in busy
            self._add(write, seen, before)
            if seen is None:  # a row that comes back keeps its references, even those that read as null for now
                touched = [*touched, *(each.cell for each in self.behind(write.cell, after) if each.cell != write.cell)]
        for cell in touched:
            self._add(Write(device, self.step, self.syncs, cell))

    def record_possible_deletes(self, device: str, tags: Iterable[int]) -> None:
        """Record deletes that may clear references, although their rows stay: inserted again, or in another copy."""
        self.record_possible_writes(device, (Cell(tag, "tag", DELETED) for tag in tags))

    def record_possible_writes(self, device: str, cells: Iterable[Cell]) -> None:
        for cell in sorted(cells, key=lambda each: (each.tag, str(each))):
            self._add(Write(device, self.step, self.syncs, cell))

    def reject_rows(self, tags: Collection[int]) -> None:
        self.reject([each.cell for each in self.writes if each.cell.tag in tags])

    def reject(self, cells: Iterable[Cell]) -> None:
        """Record that a user has seen these cells in a conflict, and decided against them."""
        for cell in cells:
            for write in self._by_cell[cell.tag, cell.column]:
                write.is_required &= write.cell != cell

    def record_lost_disk(self, device: str, surviving: Collection[File]) -> None:
        self._destroyed.add(device)
        self.has_had_accident = True
        for write in self.writes:
            if write.device in self._destroyed and write.syncs == self.syncs:
                write.is_required &= any(write.cell in file.cells for file in surviving)
        # Without the events of a key change, the row under its new key is a new row.
        moves = ((tag, each) for tag, placed in self._placed.items() for each in placed[1:] if each[2] != placed[0][2])
        for tag, (by, syncs, place) in moves:
            if by == device and syncs == self.syncs:
                shown = (file for file in surviving if file.tag_at(place) == tag)
                self.record_possible_writes(device, {cell for file in shown for cell in file.cells_at(place)})

    def record_sync(self, devices: Iterable[str]) -> None:
        self.syncs += 1
        self.has_arrived = self.has_had_accident = False
        for device in devices:
            self._synced[device] = self.syncs
        self._destroyed.clear()
        self._overwritten.clear()

    def _differences(self, device: str, before: File, after: File) -> Iterator[tuple[Write, Cell | None]]:
        """Yield a write for each cell that has changed, with the cell that its user saw there."""
        old, new = _only_in(before, after), _only_in(after, before)
        for address in old | new:
            was, now = old.get(address, {}), new.get(address, {})
            # Copies of a doubled row pair by their places first.
            pairs = [(place, was.pop(place), now.pop(place)) for place in list(was) if place in now]
            pairs += zip_longest(was, was.values(), now.values())
            for place, seen, cell in pairs:
                yield Write(device, self.step, self.syncs, cell or Cell(*address, DELETED), place=place), seen

    def _implied(self, before: File, after: File, intent: Intent) -> Iterator[Cell]:
        """Yield the cells that a transaction has written or kept, although its difference lacks them."""
        for cell in after.cells & before.cells:
            has_parent_again = not self.behind(cell, after)  # it is null until the node shows that
            if cell.tag in intent.rewritten or has_parent_again:
                yield cell
        for cell, target in after.dangling():
            # The reference may be as new as the parent's delete.
            if parent := intent.deleted.get(target) or before.tag_at(target):
                yield cell._replace(value=Parent(parent))

    def _add(self, write: Write, seen: Cell | None = None, file: File | None = None) -> None:
        candidates = self.behind(seen, file) if seen and file else []
        for each in candidates:
            each.maybe_replaced_by.append(write)
            if len(candidates) == 1 or each.syncs < self._synced[write.device] or each.device == write.device:
                each.replaced_by.append(write)
        if seen:
            self._overwritten[write.device].add(seen)
            if meant := self._meant.pop((write.device, seen.tag, seen.column), None):  # which no file may have shown
                meant.maybe_replaced_by.append(write)
        self.writes.append(write)
        self._by_cell[write.cell.tag, write.cell.column].append(write)


def _only_in(file: File, other: File) -> dict[tuple[int, str], dict[Place, Cell]]:
    """Return the cells that one file has more often than another, by tag and column, and then by place."""
    extra, found = file.cells - other.cells, {}
    for place in file.by_place:
        unchanged = other.cells_at(place) if place in other.by_place else ()
        for cell in file.cells_at(place):
            if cell in extra and cell not in unchanged:
                found.setdefault((cell.tag, cell.column), {})[place] = cell
    return found


def _is_chosen(write: Write, seen: Cell | None, before: File, after: File) -> bool:
    """Return whether the user chose a value, unlike an insert's null or a reference whose parent came or went."""
    if seen is None:
        return write.cell.value is not None
    if write.cell.value == DELETED:
        return True
    has_lost_parent = isinstance(seen.value, Parent) and after.copies[seen.value.tag] < before.copies[seen.value.tag]
    was, now = before.by_place[write.place], after.by_place.get(write.place)
    is_untouched = now is not None and was.get(seen.column) == now.get(seen.column)
    return not (has_lost_parent or is_untouched)
