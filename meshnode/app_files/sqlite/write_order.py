"""Order a checkout's edits as an application could have written them. Nothing here touches the file.

Deletes come first, then updates, then inserts, except that a row *waits*:

- to take a unique value, until the row that has it has given it up;
- to refer to a parent, until the parent has that value;
- to give up a value, until its children have left. Those that *follow* it to a new value are written right after it.

Where rows wait for each other, one makes a *detour* through a temporary value or parent, as the application had to.
Only triggers can tell, so a *plain* order ignores references, and ends a cycle with a delete and an insert.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from enum import IntEnum
from itertools import chain, count, filterfalse
from typing import Final, NamedTuple

from meshnode.app_files.sqlite.row_checks import RowChecks
from meshnode.app_files.sqlite.tables import AppTable, Reference, Values, differing
from meshnode.app_files.sqlite.writer import Edit, unused_value

type _Claim = tuple[str, bytes]  # with the name of its table

_SEARCHED_WAITS: Final = 16  # of a cycle, for the best place to end it
_CASCADE_DEPTH: Final = 32  # cascades nest on the stack, so deeper rows are written afterwards


class Referrer(NamedTuple):
    """A foreign key of a synced table."""

    table: AppTable
    reference: Reference
    cascades: bool  # ON UPDATE CASCADE


class Relations(NamedTuple):
    """What an order for triggers must know about the file."""

    referrers: Mapping[str, Sequence[Referrer]]  # by parent table; cascades come first, in the order of SQLite
    referred: Mapping[str, set[str]]  # each table's columns that a foreign key refers to, even a local one
    read_children: Callable[[Referrer, list[Values]], Iterable[Values]]  # at least those of these parents


class Step(NamedTuple):
    """One statement, which carries out all or part of an edit."""

    at: int  # the edit's index
    before: Values | None
    after: Values | None
    cascade: Sequence[Step] = ()  # the steps that belong between this update and its AFTER triggers
    followers: Sequence[Step] = ()  # those of the children that follow it without ON UPDATE CASCADE


def plan(edits: Sequence[Edit], relations: Relations | None) -> tuple[list[Edit], list[Step]]:
    """Return the edits, completed with `moves` and with the rows that only detours need, and their steps.

    The edits' tables come parents first. Without `relations`, the order is plain.
    """
    if _gives_up_nothing(edits):  # as in most bulk writes
        steps = [Step(at, edit.before, edit.after) for at, edit in enumerate(edits) if edit.after]
        steps.sort(key=lambda step: not step.before)
        if relations is None or _has_parents_first(edits, steps):
            return list(edits), steps
    planner = _Planner(edits, relations)
    return planner.edits, planner.run()


def _gives_up_nothing(edits: Sequence[Edit]) -> bool:
    """Return whether all rows that are in the file keep their unique values and their parents."""
    watched: dict[str, Collection[str]] = {}
    for _, table, before, after, *_ in (edit for edit in edits if edit.before):
        if table.name not in watched:
            linked = (name for each in table.references for name in each.columns)
            is_evaluated = any(each.columns is None for each in table.uniques)  # it may read any column
            watched[table.name] = table.names if is_evaluated else {*table.key_names, *table.claimed, *linked}
        if not after or differing(before or {}, after, watched[table.name]):
            return False
    return True


def _has_parents_first(edits: Sequence[Edit], steps: Sequence[Step]) -> bool:
    """Return whether no row refers to one that a later step inserts, in its own table or in that of a later edit."""
    tables = {edit.table.name: edit.table for edit in edits}
    forward = {
        name: [each for each in table.references if each.parent in [*tables][at:]]
        for at, (name, table) in enumerate(tables.items())
    }
    targets, later = list(chain(*forward.values())), set[tuple[str, bytes | None]]()
    for at, before, after, *_ in reversed(steps) if targets else ():
        name, row = edits[at].table.name, after or {}
        if any((claim := each.claim(row)) and (each.parent, claim) in later for each in forward[name]):
            return False
        of_row = (each for each in targets if each.parent == name and not before)
        later.update((name, each.target.claim([*map(row.get, each.parent_columns)])) for each in of_row)
    return True


class _State(NamedTuple):
    """A row's values at one moment, or None if it is not in the file."""

    values: Values | None
    claims: Sequence[_Claim] = ()
    parents: Mapping[str, _Claim] = {}  # by `Reference.cell`


_ABSENT: Final = _State(None)


class _Row:
    __slots__ = ("at", "goal", "is_done", "now", "table")

    def __init__(self, at: int, table: AppTable, now: _State, goal: _State) -> None:
        self.at, self.table, self.now, self.goal, self.is_done = at, table, now, goal, False


class _Role(IntEnum):
    """What an awaited row is to the waiting one. A cycle is ended at the first role that can make a detour."""

    HOLDER = 0  # it has the unique value
    CHILD = 1
    PARENT = 2
    PREDECESSOR = 3  # it has the rowid


class _Wait(NamedTuple):
    role: _Role
    row: _Row
    awaited: _Row
    claim: _Claim


class _Planner:
    """Simulates the writes. It knows only the rows that have yet to be written."""

    def __init__(self, edits: Sequence[Edit], relations: Relations | None) -> None:
        self.edits, self._relations = list(edits), relations
        self._steps: list[Step] = []
        self._rows: list[_Row] = []
        self._checks: dict[str, RowChecks] = {}
        self._holders: dict[_Claim, _Row] = {}
        self._takers: dict[_Claim, _Row] = {}
        self._children = defaultdict[_Claim, dict[_Row, None]](dict)  # ordered sets
        self._predecessors = defaultdict[_Claim, list[_Row]](list)
        self._known_keys: set[_Claim] = set()  # as they are in the file
        self._temporary_parents: dict[_Row, _Row] = {}  # for the children of each row
        self._broken: set[_Wait] = set()
        self._numbers = count()

    def run(self) -> list[Step]:
        for at, edit in enumerate(self.edits):
            halves = [(edit.before, None), (None, edit.after)] if edit.moves else [(edit.before, edit.after)]
            for before, after in filter(any, halves):
                self._add(at, before, after)
        # Rows that keep referring to a value which passes from one row to another have to make a detour.
        passed = defaultdict[str, dict[_Claim, _Row]](dict)
        for claim, row in self._holders.items():
            if self._takers.get(claim, row) is not row:
                passed[claim[0]][claim] = row
        for table, holders in passed.items():
            for referrer in self._referrers(table):
                self._add_unedited_children(referrer, holders)
        deletes = [row for row in reversed(self._rows) if not row.goal.values]
        updates = [row for row in self._rows if row.now.values]
        for row in chain(deletes, updates, self._rows):  # detours append to the last
            if not row.is_done:
                self._write_in_turn(row)
        return self._steps

    # --- The simulated file

    def _state(self, table: AppTable, values: Values | None) -> _State:
        if not values:
            return _ABSENT
        checks = self._checks.get(table.name) or self._checks.setdefault(table.name, RowChecks(table))
        parents = {
            each.cell: (each.parent, claim)
            for each in (table.references if self._relations else ())
            if (claim := each.target.claim(each.parent_values(values)))
        }
        return _State(values, [(table.name, claim) for claim in checks.claims(values)], parents)

    def _add(self, at: int, before: Values | None, after: Values | None) -> _Row:
        edit = self.edits[at]
        row = _Row(at, edit.table, _ABSENT, self._state(edit.table, after))
        self._rows.append(row)
        self._set(row, self._state(edit.table, before))
        self._known_keys.update(row.now.claims[:1])
        for claim in row.goal.claims:
            self._takers[claim] = row
        if edit.table.rowid and not after:
            for key in self._state(edit.table, edit.after or edit.successor).claims[:1]:
                self._predecessors[key].append(row)
        return row

    def _add_unedited_children(self, referrer: Referrer, holders: Mapping[_Claim, _Row]) -> None:
        """Add the file's rows that refer to these unique values, and have no edit."""
        table, reference, _ = referrer
        parents = [row.now.values or {} for claim, row in holders.items() if claim == _claim_for(reference, row.now)]
        if self._relations is None or table.has_loose_key or reference.is_alternative:
            return
        for child in self._relations.read_children(referrer, parents):
            state = self._state(table, child)
            holder = holders.get(state.parents.get(reference.cell, ("", b"")))
            if holder and None not in table.key_of(child) and state.claims[0] not in self._known_keys:
                self.edits.append(Edit(self.edits[holder.at].row, table, child, child))
                self._add(len(self.edits) - 1, child, child)

    def _referrers(self, table: str) -> Sequence[Referrer]:
        return self._relations.referrers.get(table, ()) if self._relations else ()

    def _referred(self, table: AppTable) -> set[str]:
        return self._relations.referred.get(table.name, set()) if self._relations else set()

    def _set(self, row: _Row, state: _State) -> None:
        for claim in row.now.claims:
            self._holders.pop(claim, None)
        for claim in row.now.parents.values():
            self._children[claim].pop(row, None)
        row.now = state
        for claim in state.claims:
            self._holders[claim] = row
        for claim in state.parents.values():
            self._children[claim][row] = None

    def _is_free(self, row: _Row, state: _State) -> bool:
        return all(self._holders.get(claim, row) is row for claim in state.claims)

    def _write(self, row: _Row, state: _State, steps: list[Step], depth: int = 0) -> None:
        """Add the step that brings a row to a state, and those of the children that follow it."""
        old, cascade, followers = row.now, list[Step](), list[Step]()
        for referrer, claim in self._given_up(row, old, state):
            if claim in row.goal.claims:  # it will come back, so its children may have no edit
                self._add_unedited_children(referrer, {claim: row})
        self._set(row, state)
        if not (old.values and state.values):
            if old.values or state.values:
                steps.append(Step(row.at, old.values, state.values))
            return
        if not differing(old.values, state.values, row.table.names):
            return
        steps.append(Step(row.at, old.values, state.values, cascade, followers))
        for (table, reference, cascades), claim in self._given_up(row, old, state) if depth < _CASCADE_DEPTH else ():
            cells = _cells_for(reference, state.values)
            for child in list(self._children.get(claim, ())) if None not in cells.values() else ():
                if child.table.name == table.name and child.now.parents.get(reference.cell) == claim:
                    followed = self._state(table, {**(child.now.values or {}), **cells})
                    if self._is_free(child, followed):
                        self._write(child, followed, cascade if cascades else followers, depth + 1)

    def _given_up(self, row: _Row, old: _State, new: _State) -> Iterator[tuple[Referrer, _Claim]]:
        """Yield each foreign key to a value that the row has in only the old state, with that value."""
        for referrer in self._referrers(row.table.name):
            claim = _claim_for(referrer.reference, old)
            if claim and claim not in new.claims:
                yield referrer, claim

    # --- Waiting

    def _write_in_turn(self, first: _Row) -> None:
        """Write a row, after all that it waits for. A chain of rows may be too long for recursion."""
        stack, path, depths = [(first, self._waits(first))], list[_Wait](), {first: 0}
        while stack:
            row, waits = stack[-1]
            if (wait := next(waits, None)) is None:
                self._finish(row)
                keep = len(stack) - 1
            elif wait.awaited in depths:
                earlier = path[max(depths[wait.awaited], len(path) - _SEARCHED_WAITS) :]
                cycle = [wait, *reversed(earlier)]  # the latest first, so that less is searched again
                keep = depths[self._end_cycle(cycle).row] + 1
            else:
                depths[wait.awaited] = len(stack)
                stack.append((wait.awaited, self._waits(wait.awaited)))
                path.append(wait)
                continue
            while len(stack) > keep:
                del depths[stack.pop()[0]]
            del path[max(keep - 1, 0) :]

    def _waits(self, row: _Row) -> Iterator[_Wait]:
        """Yield what a row waits for, until nothing is left. Other rows' detours may add to that."""
        is_waiting = True
        while is_waiting:
            is_waiting = False
            for wait in self._present_waits(row):
                if wait.awaited is not row and (wait.role is _Role.HOLDER or wait not in self._broken):
                    is_waiting = True
                    yield wait

    def _is_missing(self, parent: _Claim) -> bool:
        row = self._takers.get(parent)
        return row is not None and not row.is_done and parent not in row.now.claims

    def _present_waits(self, row: _Row) -> Iterator[_Wait]:
        for claim in row.goal.claims:
            if holder := self._holders.get(claim):
                yield _Wait(_Role.HOLDER, row, holder, claim)
            for other in self._predecessors.get(claim, ()):
                if other.now.values:
                    yield _Wait(_Role.PREDECESSOR, row, other, claim)
        for claim in filter(self._is_missing, row.goal.parents.values()):
            yield _Wait(_Role.PARENT, row, self._takers[claim], claim)
        for (table, reference, _), claim in self._given_up(row, row.now, row.goal):
            new = _claim_for(reference, row.goal)
            for child in list(self._children.get(claim, ())):
                follows = new and child.goal.parents.get(reference.cell) == new
                if child.table.name == table.name and child.now.parents.get(reference.cell) == claim and not follows:
                    yield _Wait(_Role.CHILD, row, child, claim)

    def _finish(self, row: _Row) -> None:
        # Triggers that handle a cascade may not expect the same statement to change other columns.
        if any(self._children.get(claim) for _, claim in self._given_up(row, row.now, row.goal)):
            self._try(row, self._partly_updated(row, self._referred(row.table)))
        self._write(row, row.goal, self._steps)
        if row.now is not row.goal:  # it refers to the value that it has given up, and has followed itself
            self._write(row, row.goal, self._steps)
        self._set(row, _ABSENT)
        row.is_done, row.goal = True, _ABSENT

    # --- Cycles

    def _end_cycle(self, cycle: list[_Wait]) -> _Wait:
        """End one of these waits, and return it."""
        cycle = sorted(cycle, key=lambda wait: wait.role)
        for wait in cycle if self._relations else ():
            if wait not in self._broken and self._try(wait.awaited, self._detour(wait)):
                self._broken.add(wait)
                return wait
        # A reference may dangle for a moment, but SQLite checks a unique value at once.
        wait = next((each for each in cycle if each.role in (_Role.CHILD, _Role.PARENT)), cycle[0])
        self._broken.add(wait)
        if wait.role in (_Role.HOLDER, _Role.PREDECESSOR):
            row = wait.awaited
            if row.goal.values:
                self.edits[row.at] = self.edits[row.at]._replace(moves=True)
            self._write(row, _ABSENT, self._steps)
        return wait

    def _try(self, row: _Row, values: Values | None) -> bool:
        """Write values on the way to a row's goal, unless there are none or another row is in the way."""
        if values is None or not self._is_free(row, state := self._state(row.table, values)):
            return False
        self._write(row, state, self._steps)
        return True

    def _detour(self, wait: _Wait) -> Values | None:
        """Return the values with which the awaited row would no longer be in the way, if there are any."""
        row = wait.awaited
        if wait.role is _Role.HOLDER:
            return self._without_claim(row, wait.claim)
        if wait.role is _Role.CHILD:
            return self._without_parent(wait)
        if wait.role is _Role.PARENT:
            unique = next(each for each in row.table.uniques if wait.claim[1].startswith(each.prefix))
            is_new = not row.now.values
            return self._without_missing_parents(row) if is_new else self._partly_updated(row, unique.columns or ())
        return None

    def _without_claim(self, row: _Row, claim: _Claim) -> Values | None:
        """Give one column of a unique value a temporary value. A key must be one that changes anyway."""
        table, now = row.table, row.now.values or {}
        changing = differing(now, row.goal.values, table.names) if row.goal.values else []
        others = [name for name in table.columns if name not in self._referred(table)]
        if row.goal.values:  # as a last resort, its children make the detour with it
            others += table.columns if set(changing).isdisjoint(table.key_names) else table.names
        return self._with_unused_value(table, now, claim, [*changing, *others])

    def _with_unused_value(self, table: AppTable, row: Values, claim: _Claim, names: Sequence[str]) -> Values | None:
        """Change the first of these columns that rids a row of a unique value. A reference can only become null."""
        linked = {name for each in table.references for name in each.columns}
        changes = [{name: unused_value(row.get(name), next(self._numbers))} for name in names if name not in linked]
        changes += [{name: None} for name in names if _nullable(table, {name} & linked - self._referred(table))]
        changed = ({**row, **each} for each in changes)
        return next((each for each in changed if claim not in self._state(table, each).claims), None)

    def _without_parent(self, wait: _Wait) -> Values | None:
        """Make a child's references to the waiting row null, or else lead them to a temporary parent."""
        child, values = wait.awaited, {**(wait.awaited.now.values or {})}
        for reference in (each for each in child.table.references if child.now.parents.get(each.cell) == wait.claim):
            if nullable := _nullable(child.table, set(reference.columns) - self._referred(child.table)):
                values[nullable] = None
            elif self._temporary_parents.get(child) is not child and (parent := self._temporary_parent(wait.row)):
                values.update(_cells_for(reference, parent))
            else:
                return None
        return values

    def _temporary_parent(self, row: _Row) -> Values | None:
        """Return a copy of a row with unused unique values, which is in the file until its children have left."""
        if row not in self._temporary_parents or self._temporary_parents[row].is_done:
            table, values = row.table, row.now.values
            for claim in row.now.claims:
                if values and claim in self._state(table, values).claims:
                    values = self._with_unused_value(table, values, claim, table.names)
            if values is None:
                return None
            self.edits.append(Edit(self.edits[row.at].row, table, None, None, deleted=True))
            copy = self._add(len(self.edits) - 1, None, None)
            self._temporary_parents[row] = self._temporary_parents[copy] = copy  # it gets no copy of its own
            self._write(copy, self._state(table, values), self._steps)
        copy = self._temporary_parents[row]
        return None if copy is row else copy.now.values

    def _without_missing_parents(self, row: _Row) -> Values | None:
        """Return a new row with null for the parents that are not there yet."""
        table = row.table
        missing = set(filter(self._is_missing, row.goal.parents.values()))
        references = (each for each in table.references if row.goal.parents.get(each.cell) in missing)
        names = [_nullable(table, set(each.columns) - self._referred(table)) for each in references]
        if "" in names or table.rowid:  # its predecessor may still have the rowid
            return None
        return {**(row.goal.values or {}), **dict.fromkeys(names)}

    def _partly_updated(self, row: _Row, names: Iterable[str]) -> Values | None:
        """Return an updated row in which only these columns have changed, unless it would lack a parent."""
        if not (row.now.values and row.goal.values):
            return None
        values = {**row.now.values, **{name: row.goal.values.get(name) for name in names}}
        present = {*row.now.parents.values(), *filterfalse(self._is_missing, row.goal.parents.values())}
        return values if present.issuperset(self._state(row.table, values).parents.values()) else None


def _claim_for(reference: Reference, parent: _State) -> _Claim | None:
    return next((claim for claim in parent.claims if claim[1].startswith(reference.target.prefix)), None)


def _cells_for(reference: Reference, parent: Values) -> Values:
    return dict(zip(reference.columns, map(parent.get, reference.parent_columns), strict=True))


def _nullable(table: AppTable, names: Iterable[str]) -> str:
    """Return one of these columns that can be null, or an empty string."""
    return max((name for name in names if name in table.columns and not table.columns[name].not_null), default="")
