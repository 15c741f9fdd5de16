"""Rewrite the records of adopted tables in their short forms, for the migration to format 15."""

import logging
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from typing import Any, Final, NamedTuple

from meshnode.limits import MIB
from meshnode.store.sqlite import layouts, stored_bases, stored_keys, stored_states
from meshnode.store.sqlite.database import Tx
from meshnode.util.log_events import LogEvent, log_event

LOG = logging.getLogger("meshnode.storage")
PAGE_ROWS: Final = 1024
REPORT_ROWS: Final = 100_000  # records between progress reports
_PAGE_BYTES: Final = 4 * MIB


class _Records(NamedTuple):
    """A table's records. `condition` leaves out those with a value of the wrong type, which `check` reports."""

    table: str
    key: tuple[str, ...]  # the first columns
    column: int  # the one that is shortened
    condition: str


_ROW_KEY: Final = ("table_no", "key")
_BASES: Final = _Records("meshnode_base", _ROW_KEY, 2, "typeof(row) = 'blob' AND typeof(key) = 'blob'")
_STATES: Final = _Records(
    "meshnode_rows",
    _ROW_KEY,
    2,
    "typeof(state) = 'blob' AND typeof(key) = 'blob' AND +table_no IN (SELECT table_no FROM meshnode_file_tables)",
)
_CLAIMS: Final = _Records(
    "meshnode_claims",
    ("table_no", "claim", "role", "row_table_no", "row_key"),
    4,
    "typeof(claim) = 'blob' AND typeof(row_key) = 'blob'",
)


def shorten_all(tx: Tx) -> None:
    """Shorten every record, a page at a time, and report the progress if there are many."""
    references = layouts.References(tx)
    work: dict[_Records, Callable[[bytes], bytes]] = {
        _BASES: partial(stored_bases.shorten, references),
        _STATES: partial(stored_states.shorten, references),
        _CLAIMS: stored_keys.shorten,  # a short key sorts before the full ones, so no page meets it again
    }
    total = sum(tx.execute(f"SELECT count(*) FROM {each.table} WHERE {each.condition}").fetchone()[0] for each in work)  # noqa: S608
    done = next_report = 0
    for records, shorten in work.items():
        for page in _pages(tx, records):
            if total > REPORT_ROWS and done >= next_report:
                log_event(LOG, logging.WARNING, LogEvent.UPGRADING, work="shrinking rows", percent=100 * done // total)
                next_report += REPORT_ROWS
            _rewrite(tx, records, page, shorten)
            done += len(page)


def _pages(tx: Tx, records: _Records) -> Iterator[list[Any]]:
    key, after = ", ".join(records.key), [-1] * len(records.key)
    sql = (
        f"SELECT * FROM {records.table} WHERE ({key}) > ({', '.join('?' * len(after))})"  # noqa: S608
        f" AND {records.condition} ORDER BY {key} LIMIT {PAGE_ROWS}"
    )
    while True:
        page, size = [], 0
        with closing(tx.execute(sql, after)) as found:
            for row in found:
                page.append(row)
                if (size := size + len(row[records.column])) > _PAGE_BYTES:
                    break
        if not page:
            return
        yield page
        after = page[-1][: len(after)]


def _rewrite(tx: Tx, records: _Records, page: list[Any], shorten: Callable[[bytes], bytes]) -> None:
    """Delete the records and insert them again, because updating them would leave SQLite's pages half empty."""
    at, key = records.column, records.key
    changed = [(row, short) for row in page if (short := shorten(row[at])) != row[at]]
    delete = f"DELETE FROM {records.table} WHERE ({', '.join(key)}) = ({', '.join('?' * len(key))})"  # noqa: S608
    insert = f"INSERT OR REPLACE INTO {records.table} VALUES ({', '.join('?' * len(page[0]))})"  # noqa: S608
    tx.executemany(delete, [row[: len(key)] for row, _ in changed])
    tx.executemany(insert, [(*row[:at], short, *row[at + 1 :]) for row, short in changed])
