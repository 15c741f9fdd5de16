"""Count the open conflicts as a user sees them: one for each card.

Grouping a conflict takes far longer than counting it, so the cause and link of each are kept between counts, and only
rows that have changed are grouped again. Of the rows of a bulk write, one stands for all that have its pattern.
"""

import asyncio
import threading
from collections import Counter, defaultdict
from collections.abc import Hashable
from contextlib import suppress
from itertools import chain
from typing import Final, NamedTuple

from meshnode.api.views.common import ConflictCounts
from meshnode.app_files.whole_files import conflicts as whole_conflicts
from meshnode.engine.conflicts import conflict_store
from meshnode.errors import CorruptStateError
from meshnode.limits import CHANGES_KEPT
from meshnode.review.conflicts import grouping, versions
from meshnode.review.conflicts.causes import Causes
from meshnode.review.conflicts.grouping import Between, Link
from meshnode.runtime.runtime import Runtime
from meshnode.store.log import changes, schema_records
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files, pending_rows
from meshnode.store.tables.pending_rows import RowId

_MANY: Final = 1000  # grouping more conflicts than this would hold up other reads
# Finding the deleted ancestors of a row takes half a millisecond. Once this many rows of the same transactions have
# been traced, further ones are taken to be on the card of a row with their pattern.
_TRACED_ROWS: Final = 1000

type _Linked = tuple[tuple[Hashable, Link], ...]
"""The cause and link of each open conflict of a row."""


class CardCounter:
    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._tally = _Tally(None)
        self._turn = asyncio.Lock()  # each count starts from a later snapshot than the previous one
        self._in_use = threading.Lock()  # the thread of a cancelled count may still be running

    async def count(self) -> ConflictCounts:
        """Count the open conflicts of every kind, and their cards."""
        storage = self._runtime.storage
        async with self._turn:
            changed = await storage.read(conflict_store.last_change) - self._tally.position.conflict
            return await storage.read(self._count, slow=changed > _MANY)

    def _count(self, tx: Tx) -> ConflictCounts:
        certain, possible = conflict_store.count_open(tx)
        of_origins, of_files = list(versions.open_per_content(tx)), whole_conflicts.count_open(tx)
        cards = certain + possible
        with self._in_use, suppress(CorruptStateError):  # a damaged conflict must not hide the status
            cards = self._count_stored(tx, cards)
        return ConflictCounts(
            certain=certain + sum(of_origins) + of_files, possible=possible, cards=cards + len(of_origins) + of_files
        )

    def _count_stored(self, tx: Tx, conflicts: int) -> int:
        if conflicts <= 1:
            self._tally = _Tally(None)
            return conflicts
        # Besides a conflict's own rows, these decide its card.
        tables = meta.read_bytes(tx, meta.MESH_ID), schema_records.generation(tx), pending_rows.adopted_tables(tx)
        accidents = [file.state.accidents for file in adopted_files.read_all(tx)]
        part_lists = [each.change for each in conflict_store.about_part_lists(tx)]
        if (tables, accidents, part_lists) != self._tally.tables:
            self._tally = _Tally((tables, accidents, part_lists))
        return self._tally.cards(Causes(tx, self._runtime.membership(tx)), conflicts)


class _Position(NamedTuple):
    """The last sequence numbers of the conflict store and of the change feed."""

    conflict: int
    change: int


class _Tally:
    """The causes and links of the stored, open conflicts. An update that is interrupted can be repeated."""

    def __init__(self, tables: object) -> None:
        self.tables = tables
        self.position = _Position(-1, -1)
        self._linked: dict[RowId, _Linked] = {}
        self._by_pattern: dict[str, _Linked] = {}
        self._traced = Counter[Hashable]()  # rows, by their transactions
        self._dependents = defaultdict[tuple[int, bytes], set[RowId]](set)  # by `Causes.deciding_rows`
        self._conflicts = 0
        self._cards: int | None = None

    def cards(self, causes: Causes, conflicts: int) -> int:
        """Catch up with a snapshot that has this many open conflicts, and return their number of cards."""
        tx = causes.tx
        position = _Position(conflict_store.last_change(tx), meta.read_counter(tx, meta.NEXT_CHANGE) - 1)
        outdated = self._dependents_of_writes(tx, position)
        for row, pattern in conflict_store.row_patterns(tx, self.position.conflict):
            known = () if pattern is None else self._by_pattern.get(pattern)
            self._set(row, self._group(causes, row, pattern) if known is None else known)
        for row in outdated:
            self._set(row, self._group(causes, row))
        if self._conflicts != conflicts:  # a conflict that is removed leaves no sequence number
            for row in self._miscounted_rows(tx):
                self._set(row, self._group(causes, row))
        self.position = position
        if self._cards is None:
            keys = grouping.card_keys(tx, chain.from_iterable(self._linked.values()))
            self._cards = len(set(keys.values()))
        return self._cards

    def _dependents_of_writes(self, tx: Tx, now: _Position) -> set[RowId]:
        """Return the rows whose cause may have changed with another row, since the last count."""
        if not self._dependents:
            return set()
        is_feed_trimmed = now.change - self.position.change >= CHANGES_KEPT
        written = self._dependents if is_feed_trimmed else changes.rows_after(tx, self.position.change)
        hidden_or_shown = conflict_store.rows_changed_after(tx, self.position.conflict)
        return {row for each in chain(written, hidden_or_shown) for row in self._dependents.get(each, ())}

    def _miscounted_rows(self, tx: Tx) -> list[RowId]:
        counts = dict.fromkeys(self._linked, 0) | conflict_store.open_per_row(tx)
        return [row for row, count in counts.items() if count != len(self._linked.get(row, ()))]

    def _group(self, causes: Causes, row: RowId, pattern: str | None = None) -> _Linked:
        """Read and group the conflicts of one row, and let it stand for its pattern if it can."""
        entries = conflict_store.of_row(causes.tx, row)
        links = grouping.links(causes, entries)
        linked = tuple(zip(map(causes.cause, entries), links, strict=True))
        for deciding in chain.from_iterable(map(causes.deciding_rows, entries)):
            self._dependents[deciding].add(row)
        if pattern is None or None in links:  # without a link, each row has a card of its own
            return linked
        runs = tuple(frozenset(x.run for x in each.moments) if isinstance(each, Between) else each for each in links)
        if any(each.column is None for each in entries):
            self._traced[runs] += 1
            if self._traced[runs] < _TRACED_ROWS:
                return linked
        # The other rows share this one's ancestors, but not what later happens to the row itself.
        self._by_pattern[pattern] = tuple(
            ((pattern, cause) if causes.root(entry) == row else cause, link)
            for entry, (cause, link) in zip(entries, linked, strict=True)
        )
        return linked

    def _set(self, row: RowId, linked: _Linked) -> None:
        before = self._linked.pop(row, ())
        if linked:
            self._linked[row] = linked
        if linked != before:
            self._conflicts += len(linked) - len(before)
            self._cards = None
