"""The latest progress report of each member. Delivery never reads this table."""

from functools import lru_cache
from typing import NamedTuple

from meshnode.model.progress_report import SignedReport, parse_report_untrusted, report_digest
from meshnode.store.sqlite.database import Tx

_parse = lru_cache(maxsize=64)(parse_report_untrusted)  # `wait` reads the same reports many times a second


class StoredReport(NamedTuple):
    signed: SignedReport
    via: bytes | None  # the relay; None if this node was connected to the member itself
    received_ms: int
    cursor_sum: int  # at the time of arrival


def read_all(tx: Tx) -> dict[bytes, StoredReport]:
    """Return the reports by member. A damaged one counts as absent, so peers send it again."""
    rows = tx.execute("SELECT site, digest, report, via, received_ms, cursor_sum FROM meshnode_reports")
    return {
        site: StoredReport(_parse(data), *arrival)
        for site, digest, data, *arrival in rows
        if isinstance(data, bytes) and report_digest(data) == digest
    }


def write(tx: Tx, report: SignedReport, via: bytes | None, now_ms: int) -> None:
    tx.execute(
        "INSERT OR REPLACE INTO meshnode_reports VALUES (?, ?, ?, ?, ?, ?)",
        (report.site, via, now_ms, cursor_sum(tx, report.site), report.version.digest, report.data),
    )


def remove(tx: Tx, site: bytes) -> None:
    tx.execute("DELETE FROM meshnode_reports WHERE site = ?", (site,))


def cursor_sum(tx: Tx, site: bytes) -> int:
    """Sum the cursors of all streams to a member.

    The sum rises when the member acknowledges something and falls when it turns out to have lost data. That orders a
    report against direct contact without using a clock.
    """
    row = tx.execute(
        "SELECT total(cursor + coalesce(offer_cursor, cursor) + record_cursor) FROM meshnode_outbound"
        " WHERE site_no = (SELECT no FROM meshnode_sites WHERE site = ?)",
        (site,),
    ).fetchone()
    return int(row[0])
