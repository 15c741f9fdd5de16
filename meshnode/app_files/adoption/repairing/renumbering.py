"""Choose new numbers for rows that clash over a dense id, or over a unique value whose rule is `renumber`.

Two devices may each create invoice 7 while apart. One is shown, and the loser is hidden until it gets another number in
the rule's `counter` column.

A *series* is the values of a rule that differ only in its last column. It is walked upwards from a clash. Each loser
joins a queue, and so do its author's later rows, which keeps their order. A free number goes to the first in line.

The plan covers all authors, and each carries out its own part. So devices that have the same rows choose different
numbers. If two pick the same, they clash again. Rows only move up and the earliest stays, so the moves end.
"""

from collections import defaultdict, deque
from collections.abc import Collection, Iterator, Mapping
from typing import NamedTuple

from meshnode.app_files.adoption.row_identity import key_changes
from meshnode.app_files.adoption.state import base_rows, store_rows
from meshnode.app_files.adoption.state.base_rows import BaseRow, Hidden, Role
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.id_blocks import LAST_ID
from meshnode.app_files.sqlite.tables import Rule, Values
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.store.tables import token_keys
from meshnode.store.tables.pending_rows import RowId


class _Claimant(NamedTuple):
    """A row that has a number of the series. They sort by their places in the queue."""

    number: int
    claimed_ms: int
    key: bytes
    author: bytes
    base: BaseRow


def plan(
    workspace: Workspace, table: BoundTable, rule: Rule, hidden: Mapping[bytes, BaseRow], pinned: Collection[bytes]
) -> dict[bytes, int]:
    """Return the new numbers of this device's rows, by key, given `hidden` rows and `pinned` ones that cannot move."""
    by_series, numbers = defaultdict(list), dict[bytes, int]()
    for base in hidden.values():
        has_number = type(base.file_row.get(rule.counter)) is int and rule.claim_in(base.claims)
        if has_number and _needs_number(table, rule, base):
            # With the counter set to 0, all rows of a series have the same claim.
            by_series[rule.claim_in(table.checks.claims({**base.file_row, rule.counter: 0}))].append(base.file_row)
    for rows in by_series.values():
        series = _Series(workspace, table, rule, rows[0], pinned)
        moves = series.walk(sorted({each[rule.counter] for each in rows}))
        numbers.update((each.key, number) for each, number in moves if each.author == workspace.context.site)
    return numbers


def next_free_number(workspace: Workspace, table: BoundTable, base: BaseRow) -> Values:
    """Return `{column: number}` with the next free number for a hidden row, or `{}` if no rule has one."""
    if not base.rival:
        return {}
    for rule in table.app.renumbers:
        series = _Series(workspace, table, rule, base.file_row, ())
        number = base.file_row.get(rule.counter)
        if type(number) is int and base_rows.holder(workspace.tx, table.no, rule.claim_in(base.claims)):
            free = filter(series.is_free, range(number + 1, LAST_ID + 1))
            return next(({rule.counter: each} for each in free), {})
    return {}


def _needs_number(table: BoundTable, rule: Rule, base: BaseRow) -> bool:
    """Return whether a hidden row needs a new number under this rule.

    A row that lacks its parent needs only an id. Any other number may belong to another series once the parent moves.
    """
    is_id = rule.is_key and table.is_numbered
    return base.hidden in (Hidden.SAME_ID, Hidden.UNIQUE) or (base.hidden is Hidden.ORPHAN and is_id)


class _Series:
    def __init__(
        self, workspace: Workspace, table: BoundTable, rule: Rule, example: Values, pinned: Collection[bytes]
    ) -> None:
        self._workspace, self._tx = workspace, workspace.tx
        self._table = table
        self._rule = rule
        self._example = example
        self._pinned = pinned
        self._token = table.token if rule.is_key else None  # set if the number is part of the key
        self._queues: dict[bytes, deque[_Claimant]] = defaultdict(deque)  # by author

    def walk(self, clashes: list[int]) -> Iterator[tuple[_Claimant, int]]:
        """Yield each row that moves, with its new number. `clashes` has the contested numbers, in ascending order."""
        end = clashes[0]
        for start in clashes:
            if start < end:  # the walk from an earlier clash has passed this one
                continue
            for number in range(start, LAST_ID + 1):
                end = number + 1
                if (taker := self._visit(number)) is not None:
                    yield taker, number
                if not any(self._queues.values()):
                    break

    def is_free(self, number: int) -> bool:
        """Return whether no shown or hidden row has this number, and it is not a reserved id."""
        return not (self._rows(number, Role.HOLDER) or self._rows(number, Role.RIVAL) or self._is_reserved(number))

    def _visit(self, number: int) -> _Claimant | None:
        """Queue the rows that leave a number, and return the queued row that takes it, or None."""
        holder = next(iter(self._rows(number, Role.HOLDER)), None)
        if holder is None:  # it goes to the first in line over all authors
            first = min(filter(None, self._queues.values()), key=lambda queue: queue[0], default=None)
            return first.popleft() if first and self.is_free(number) else None
        losers = self._rows(number, Role.RIVAL)
        queue = self._queues[holder.author]
        taker = None
        if queue and self._gives_up_number(holder, queue[0], losers):
            taker = queue.popleft()
            queue.append(holder)
        for loser in losers:
            if loser.key not in self._pinned:
                self._queues[loser.author].append(loser)
        return taker

    def _gives_up_number(self, holder: _Claimant, earlier: _Claimant, losers: list[_Claimant]) -> bool:
        """Return whether `holder` should pass its number to `earlier`, a queued row by the same author.

        If an author's invoice 7 has lost its number, its invoice 8 moves up too, so that the two stay in order.
        `losers` are the hidden rows that want the same number.
        """
        token = self._token
        # In a clash over an id the lower token wins, so a younger row would only lose the number again.
        # A number that is not an id has no token to compare, so it is passed on only if no other row wants it.
        can_keep = all(token and earlier.base.values[token] < each.base.values[token] for each in losers)
        return can_keep and holder.key not in self._pinned and earlier.claimed_ms <= holder.claimed_ms

    def _rows(self, number: int, role: Role) -> list[_Claimant]:
        """Return the rows that hold a number of the series, or that want it, depending on `role`.

        A hidden row is left out if a new number would not help it, as when it is the duplicate of another.
        """
        table, rule = self._table, self._rule
        claim = rule.claim_in(table.checks.claims({**self._example, rule.counter: number}))
        found = base_rows.rows_with(self._tx, table.no, claim, role)
        return sorted(
            self._claimant(number, key, base)
            for key, base in found
            if not base.hidden or _needs_number(table, rule, base)
        )

    def _claimant(self, number: int, key: bytes, base: BaseRow) -> _Claimant:
        """Find out who gave a row its number, and when: at its insert for a key, or else at its latest write."""
        if self._token is not None:
            author = store_rows.author(self._tx, RowId(self._table.no, key))
            return _Claimant(number, token_keys.born_ms(base.values[self._token]), key, author, base)
        if (stored := store_rows.load(self._tx, self._table, key)) is None:  # not signed yet
            return _Claimant(number, 0, key, b"", base)
        # If the rule lists no columns, use all those that a unique index reads.
        rank = stored.newest(self._rule.names or self._table.app.claimed)
        return _Claimant(number, store_rows.written_ms(rank), key, rank[SITE_OF_RANK], base)

    def _is_reserved(self, number: int) -> bool:
        """Return whether an id must not be given out, although no shown or hidden row of the file has it."""
        table, key = self._table, {self._rule.counter: number}
        if not (self._token and table.is_numbered):  # the number is not an id
            return False
        for token, state in token_keys.rows_with_key(self._tx, table.no, key):
            encoded = table.encode_key({**key, self._token: token})
            if state.exists and base_rows.get(self._tx, RowId(table.no, encoded)) is None:
                return True  # its row has arrived, and is not checked out yet
            if not state.exists and isinstance(key_changes.trace(self._workspace, table, encoded), key_changes.Fate):
                return True  # its row was deleted rather than moved, so references to it may remain
        return False
