"""Find the rows whose triggers have changed a total, to tell whether two devices' changes of it add up.

They do not if both have changed one such row: two devices that correct an entry from 5 to 7 have added 2, and not 4.
"""

from collections.abc import Iterable, Sequence
from functools import cache

from meshnode.merge.heads import Write
from meshnode.model.ancestry import Ranges
from meshnode.model.hlc import hlc_of_rank
from meshnode.model.tokens import plain_name
from meshnode.review.history import transactions
from meshnode.store.log import schema_records
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry, TableNumbers
from meshnode.store.tables.pending_rows import RowId


class RowsBehind:
    """Answers within one transaction."""

    def __init__(self, tx: Tx) -> None:
        self._tx = tx
        self._sources = cache(self._find_sources)
        self._by_run: dict[object, set[RowId]] = {}  # a bulk write has many totals

    def of(self, table_no: int, writes: Iterable[Write]) -> set[RowId]:
        """Return the rows that were written together with these writes of a total, and whose triggers write it."""
        return set().union(*(self._written_with(table_no, each) for each in writes if self._sources(table_no)))

    def are_shared(self, table_no: int, history: Sequence[Write], one: Ranges, other: Ranges) -> bool:
        """Return whether two sides have changed the same row in the writes of a total that the other side lacks."""
        ours = self.of(table_no, (each for each in history if each.rank in one and each.rank not in other))
        theirs = self.of(table_no, (each for each in history if each.rank in other and each.rank not in one))
        return not ours.isdisjoint(theirs)

    def _written_with(self, table_no: int, write: Write) -> set[RowId]:
        hlc = hlc_of_rank(write.rank)
        run = table_no, hlc.physical, transactions.run_key(write.site, hlc, table_no)
        if run not in self._by_run:
            self._by_run[run] = transactions.rows_written_with(self._tx, write.site, hlc, self._sources(table_no))
        return self._by_run[run]

    def _find_sources(self, table_no: int) -> list[int]:
        """Return the tables whose triggers write this one."""
        tables = TableNumbers()
        target = tables.numbered(self._tx, table_no)
        return [each.no for each in tables.registered(self._tx) if each.no is not None and self._writes(each, target)]

    def _writes(self, source: TableEntry, target: TableEntry) -> bool:
        files = (each.file for each in schema_records.definitions_of(self._tx, source.schema, source.name))
        firings = (file.firing for file in files if file and file.firing)
        return source.schema == target.schema and any(plain_name(target.name) in each.tables for each in firings)
