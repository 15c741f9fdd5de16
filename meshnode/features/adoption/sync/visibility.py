"""Decide which rows a file shows, so that its constraints hold (docs/working-copies.md).

The result depends only on the store's state, so it is the same on every device. Each changed row is decided again, and
then each row that depends on it, until nothing changes. Only base rows are written here.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from msgspec.structs import replace

from meshnode.features.adoption.file.tables import Reference, Values, differing
from meshnode.features.adoption.sync import base_rows, references, store_rows
from meshnode.features.adoption.sync.base_rows import BaseRow, Hidden, Role
from meshnode.features.adoption.sync.bindings import BoundTable
from meshnode.features.adoption.sync.repairs import carry_over, parent_key
from meshnode.features.adoption.sync.store_rows import StoreRow
from meshnode.features.adoption.sync.workspace import Workspace
from meshnode.model.hlc import CLOCK_BYTES
from meshnode.store.tables import row_states
from meshnode.store.tables.pending_rows import RowId

_MAX_CHANGES: Final = 200  # rows can outrank each other in a circle; after this many changes a row freezes and yields
_CHANGES_AFTER_THAW: Final = 10
_UNFIT: Final = (Hidden.DELETED, Hidden.INCOMPLETE, Hidden.INVALID)


class _Parents(NamedTuple):
    """Where a row's foreign keys lead."""

    mapped: Values
    missing: list[Reference]


class Visibility:
    """Updates base rows from the store. `before` has the earlier base of every row that was decided.

    `rejected` has the rows that the file refused although they passed the checks here, with its reasons.
    """

    def __init__(self, workspace: Workspace, rejected: Mapping[RowId, str]) -> None:
        self.before: dict[RowId, BaseRow | None] = {}
        self.unmigrated: set[int] = set()  # the tables with rows that wait until the file is migrated
        self._workspace = workspace
        self._tx = workspace.tx
        self._rejected = rejected
        self._waiting: dict[RowId, None] = {}
        self._assumed: list[RowId] = []
        self._refuted: set[RowId] = set()
        self._changes: Counter[RowId] = Counter()
        self._frozen: set[RowId] = set()
        self._thawed: set[RowId] = set()

    def update(self, rows: Iterable[RowId]) -> None:
        """Take these rows from the store, and decide them and all that depend on them."""
        place = {no: at for at, no in enumerate(self._workspace.tables)}
        for row in sorted(rows, key=lambda row: place[row[0]]):
            self._take(row)
        while self._waiting or self._refute() or self._thaw():
            waiting, self._waiting = self._waiting, {}
            for row in sorted(waiting, key=lambda row: place[row[0]]):
                if (base := base_rows.get(self._tx, row)) is not None:
                    self._decide(row, base, base)

    def _take(self, row: RowId) -> None:
        """Decide a row from the store's version, without what the file must be migrated for."""
        table, base = self._workspace.tables[row[0]], base_rows.get(self._tx, row)
        stored = store_rows.load(self._tx, table, row[1])
        if stored is not None and (later := self._workspace.provenance(table).waiting_cells(stored.state)) != []:
            self.unmigrated.add(row[0])
            if later is None or base is None or base.hidden in _UNFIT or not stored.whole:
                return
            stored = stored.with_earlier(later, base.values)
        if base is None or base.unsigned is None:  # otherwise signing queues it again
            self._waiting.pop(row, None)
            self._decide(row, base, self._from_store(row, base, stored))

    def _refute(self) -> bool:
        """Queue the rows that were shown so that their parents could be, if those are still hidden."""
        for row in self._assumed:
            base = base_rows.get(self._tx, row)
            if base is not None and not base.hidden and self.missing_parents(self._workspace.tables[row[0]], base):
                self._refuted.add(row)
                self._waiting[row] = None
        self._assumed.clear()
        return bool(self._waiting)

    def _thaw(self) -> bool:
        """Queue one frozen row, once. It may only have followed others that were changing, and those have stopped."""
        if (row := min(self._frozen - self._thawed, default=None)) is None:
            return False
        self._frozen.remove(row)
        self._thawed.add(row)
        self._changes = Counter({row: _MAX_CHANGES - _CHANGES_AFTER_THAW})  # in a real circle, it freezes first
        self._waiting[row] = None
        return True

    def missing_parents(self, table: BoundTable, base: BaseRow) -> list[Reference]:
        """Return the foreign keys of a row that lead nowhere."""
        return self._follow(table, base).missing

    def _from_store(self, row: RowId, base: BaseRow | None, stored: StoreRow | None) -> BaseRow | None:
        """Return the row's next base, before its parents and rivals are considered."""
        if stored is None or not stored.state.exists:
            return None
        table, old = self._workspace.tables[row[0]], base or BaseRow({})
        if not stored.whole:
            remains = {**old.values, **stored.values}
            return BaseRow(remains, hidden=Hidden.INCOMPLETE, kept=_still_kept(old, remains))
        outdated, carried = self._outdated(table, old, stored), carry_over(self._workspace, table, stored)
        values = stored.values
        if outdated or carried:
            values = {**values, **carried, **{name: old.values[name] for name in outdated}}
        kept = _still_kept(old, values)
        is_shown = base is not None and not base.hidden
        for name, default in self._workspace.implied_defaults(table).items():
            # A null that the file shows without an event may be one that an earlier release left out.
            if name not in values and not (is_shown and name not in old.own and not table.token):
                kept.setdefault(name, default)
        kept.update(self._fillers(table, {**values, **kept}))
        order = stored.newest(table.app.claimed)[:CLOCK_BYTES] if len(table.app.uniques) > 1 or not table.token else b""
        new = BaseRow(values, order=order, kept=kept, revived=stored.state.tombstone is not None, outdated=outdated)
        in_file = base is not None and not base.hidden and not differing(new.own, base.own, table.app.columns)
        problem = self._rejected.get(row) or ("" if in_file else table.checks.problem(new.own))
        if not problem:
            return new
        if base is None or (base.hidden and not self._is_valid(row, base)):
            return replace(new, hidden=Hidden.INVALID, problem=problem)
        return replace(base, problem=problem)  # the last valid version, from which a repair starts

    def _is_valid(self, row: RowId, base: BaseRow) -> bool:
        """Return whether a hidden row is valid by itself, regardless of its rivals and parents."""
        checks = self._workspace.tables[row[0]].checks
        return not (base.hidden in _UNFIT or row in self._rejected or checks.problem(base.own))

    def _outdated(self, table: BoundTable, base: BaseRow, stored: StoreRow) -> list[str]:
        """Return the columns in which a value from before a migration would replace one from after it."""
        provenance, ranks = self._workspace.provenance(table), stored.state.columns
        names = (name for name in provenance.rewritten if name in base.values and name in stored.values)
        outdated = [
            name
            for name in differing(base.values, stored.values, list(names))
            if name in ranks and provenance.is_outdated(name, ranks[name])
        ]
        derived = [name for name in base.outdated if name in table.app.columns and name not in ranks]
        if derived and any(provenance.awaits_author(rank) for name, rank in ranks.items() if name not in table.cells):
            outdated += derived  # the author of a dropped column's value has yet to compute them
        return outdated

    def _fillers(self, table: BoundTable, row: Values) -> Values:
        """Return values for the required columns that a row lacks because it was written before they were added."""
        provenance, columns = self._workspace.provenance(table), table.app.columns
        missing = (name for name in provenance.filled if name not in row and name in columns and columns[name].not_null)
        return {name: provenance.fillers(name)[0] for name in missing}

    def _decide(self, row: RowId, base: BaseRow | None, new: BaseRow | None) -> None:
        self.before.setdefault(row, base)
        losers: dict[bytes, BaseRow] = {}
        if new is not None and new.hidden not in _UNFIT and new.unsigned is None:
            new, losers = self._place(row, new)
        self._save(row, base, new)
        for key, loser in losers.items():
            self.before.setdefault((row[0], key), loser)
            self._save((row[0], key), loser, replace(loser, hidden=Hidden.UNIQUE, rival=row[1]))
            self._waiting[row[0], key] = None

    def _place(self, row: RowId, base: BaseRow) -> tuple[BaseRow, dict[bytes, BaseRow]]:
        """Return the row as shown or hidden, and the shown rows that must make way for it."""
        workspace, table = self._workspace, self._workspace.tables[row[0]]
        parents = self._follow(table, base)
        new = replace(base, mapped=parents.mapped, hidden=Hidden.NO, rival=None)
        new.claims = table.checks.claims(new.view)
        new.parents = sorted({*workspace.parent_claims(table, new.own), *workspace.parent_claims(table, new.view)})
        rivals = {
            key: rival
            for claim in new.claims
            for key, rival in base_rows.rows_with(self._tx, table.no, claim, Role.HOLDER)
            if key != row[1]
        }
        frozen = row in self._frozen
        winners = {
            key: rival for key, rival in rivals.items() if frozen or _outranks(table, (key, rival), (row[1], new))
        }
        if winners:
            key = min(winners, key=lambda key: (winners[key].order, key))
            return replace(new, hidden=_reason(table, winners[key], new), rival=key), {}
        if parents.missing:
            if frozen or row in self._refuted or not self._only_awaits_itself(row, new, parents.missing):
                return replace(new, hidden=Hidden.ORPHAN), {}
            self._assumed.append(row)
        return new, rivals

    def _follow(self, table: BoundTable, base: BaseRow) -> _Parents:
        found = _Parents({}, [])
        for reference in table.app.references:
            if None in reference.wanted(base.own) or references.decode(reference, base.own) == references.DANGLING:
                continue
            if self._refers_to_itself(table, reference, base) or self._parents(reference, base, Role.HOLDER):
                continue
            if (standing_in := self._standing_in(reference, base)) is not None:
                found.mapped.update(zip(reference.columns, map(standing_in.get, reference.parent_columns), strict=True))
            elif not reference.on_delete and self._was_always_dangling(reference, base):
                continue
            elif (
                reference.on_delete == "SET NULL"
                and _is_nullable(table, reference)
                and not table.checks.problem({**base.own, **dict.fromkeys(reference.columns)})
            ):
                found.mapped.update(dict.fromkeys(reference.columns))
            else:
                found.missing.append(reference)
        return found

    def _was_always_dangling(self, reference: Reference, base: BaseRow) -> bool:
        """Return whether a value never named a row. Its author cannot say so if it did not know of the reference."""
        if references.decode(reference, base.own) is not None:
            return False
        key, table = parent_key(self._workspace, reference, base.own), self._workspace.parent_table(reference)
        return key is None or row_states.get(self._tx, table.no, key) is None

    def _refers_to_itself(self, table: BoundTable, reference: Reference, base: BaseRow) -> bool:
        if reference.parent != table.app.name or not self._is_meant(reference, base, base):
            return False
        claim = reference.target.claim
        return claim(reference.wanted(base.own)) == claim([base.own.get(name) for name in reference.parent_columns])

    def _parents(self, reference: Reference, child: BaseRow, role: Role) -> list[tuple[bytes, BaseRow]]:
        """Return the shown or the hidden rows that a foreign key names."""
        claim, table = reference.target.claim(reference.wanted(child.own)), self._workspace.parent_table(reference)
        found = base_rows.rows_with(self._tx, table.no, claim, role)
        return [(key, row) for key, row in found if self._is_meant(reference, child, row)]

    def _is_meant(self, reference: Reference, child: BaseRow, parent: BaseRow) -> bool:
        token = self._workspace.token_of(reference, parent)
        return token is None or references.decode(reference, child.own) in (None, token)

    def _standing_in(self, reference: Reference, child: BaseRow) -> Values | None:
        """Return the shown row that stands for a row's parent, or None."""
        table = self._workspace.parent_table(reference)
        candidates = [row for _, row in self._parents(reference, child, Role.RIVAL)]
        if table.owner is not None and reference.target.is_key:  # its key follows its own parent
            key = dict(zip(reference.parent_columns, reference.wanted(child.own), strict=True))
            key.update({table.token: references.decode(reference, child.own) or 0} if table.token else {})
            candidates += filter(None, [base_rows.get(self._tx, (table.no, table.encode_key(key)))])
        for parent in candidates:
            duplicate = parent.hidden is Hidden.DUPLICATE and parent.rival is not None
            shown = base_rows.get(self._tx, (table.no, parent.rival or b"")) if duplicate else parent
            if shown is not None and not shown.hidden:
                return shown.view
        return None

    def _only_awaits_itself(self, row: RowId, base: BaseRow, missing: list[Reference]) -> bool:
        """Return whether showing a row lets all its missing parents be shown, because they refer to each other."""
        seen, todo = {row}, [(reference, base) for reference in missing]
        while todo:
            reference, child = todo.pop()
            table = self._workspace.parent_table(reference)
            claim = reference.target.claim(reference.wanted(child.own))
            if table.no == row[0] and claim in base.claims and self._is_meant(reference, child, base):
                continue
            orphans = [each for each in self._parents(reference, child, Role.RIVAL) if each[1].hidden is Hidden.ORPHAN]
            if not orphans:
                return False
            key, parent = orphans[0]
            if (table.no, key) not in seen:
                seen.add((table.no, key))
                todo += [(each, parent) for each in self.missing_parents(table, parent)]
        return True

    def _save(self, row: RowId, before: BaseRow | None, after: BaseRow | None) -> None:
        """Store a base row, and wake the rows whose fate depends on it."""
        table, absent = self._workspace.tables[row[0]], BaseRow({}, hidden=Hidden.DELETED)
        old, new = before or absent, after or absent
        if old == new and not differing(old.values, new.values, new.values):
            return
        base_rows.replace(self._tx, row, before, after)
        self._changes[row] += 1
        if self._changes[row] > _MAX_CHANGES:
            self._frozen.add(row)
        moved = (old.hidden, old.rival, old.mapped) != (new.hidden, new.rival, new.mapped)
        claims = {*old.claims, *new.claims}
        if table.owner is not None and (old.mapped or new.mapped):
            claims.update(filter(None, [table.app.uniques[0].claim(table.app.key_of((after or old).values))]))
        for claim in sorted(claims):
            children_too = moved or (claim in old.claims) != (claim in new.claims)
            for _, other in base_rows.linked(self._tx, row[0], claim, Role.RIVAL, Role.CHILD if children_too else None):
                if other != row and other[0] in self._workspace.tables:
                    self._waiting[other] = None


def _is_nullable(table: BoundTable, reference: Reference) -> bool:
    return all(name in table.app.columns for name in reference.columns)


def _still_kept(base: BaseRow, values: Values) -> Values:
    """Return the file's own values in the cells that the store has not written since."""
    written = {*differing(base.values, values, base.kept), *(values.keys() - base.values.keys())}
    return {name: each for name, each in base.kept.items() if name not in written}


def _outranks(table: BoundTable, one: tuple[bytes, BaseRow], other: tuple[bytes, BaseRow]) -> bool:
    """Return whether the first of two rivals is shown. An unsigned row always is, because only the file has it."""
    (key, row), (other_key, other_row) = one, other
    if row.unsigned is not None:
        return True
    if (is_parent := _is_parent(table, row, other_row)) != _is_parent(table, other_row, row):
        return is_parent  # the child could not be shown without it
    if table.token is not None and row.claims[0] == other_row.claims[0]:
        return (row.revived, row.values[table.token], key) < (
            other_row.revived,
            other_row.values[table.token],
            other_key,
        )
    return (row.order, key) < (other_row.order, other_key)


def _is_parent(table: BoundTable, row: BaseRow, child: BaseRow) -> bool:
    wanted = (
        each.target.claim(each.wanted(child.own)) for each in table.app.references if each.parent == table.app.name
    )
    return any(claim in row.claims and claim not in child.claims for claim in wanted)


def _reason(table: BoundTable, winner: BaseRow, loser: BaseRow) -> Hidden:
    if not differing(winner.view, loser.view, table.app.columns):
        return Hidden.DUPLICATE
    return Hidden.SAME_ID if table.is_numbered and winner.claims[0] == loser.claims[0] else Hidden.UNIQUE
