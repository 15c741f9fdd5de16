"""The workload of every scenario: rows with a key and four columns, about 350 bytes per signed event."""

from random import Random
from typing import Final

from meshnode.api.interface import Operations
from meshnode.api.views.common import RowChange
from meshnode.model.event import author_event
from meshnode.model.hlc import Hlc
from meshnode.model.site import SiteKey

TABLE: Final = "notes"
KEY: Final = {"id": "TEXT"}
COLUMNS: Final = {"title": "TEXT", "body": "TEXT", "done": "INTEGER", "rank": "REAL"}
TRANSACTION_ROWS: Final = 500
_BODY: Final = 74  # characters
_TEXT: Final = "".join(Random(7).choices("abcdefghijklmnopqrstuvwxyz     ", k=4096))  # noqa: S311  # no secret


def key(number: int) -> dict[str, str | int | bytes]:
    """Return the key of change `number`. Every second transaction rewrites the rows of the previous one."""
    at = number // (2 * TRANSACTION_ROWS) * TRANSACTION_ROWS + number % TRANSACTION_ROWS
    return {"id": f"row-{at:08}"}


def row(number: int) -> RowChange:
    return RowChange(key=key(number), columns=values(number))


def values(number: int) -> dict[str, str | int | float]:
    at = number * 131 % (len(_TEXT) - _BODY)
    return {
        "title": f"note {number}",
        "body": _TEXT[at : at + _BODY],
        "done": number % 2,
        "rank": number * 0.5 + 0.25,
    }


def signed_events(author: SiteKey, mesh_id: bytes, first: int, count: int, now_ms: int) -> list[bytes]:
    """Return the signed events of a range of changes, in clock order."""
    return [
        author_event(
            author,
            mesh_id,
            schema="main",
            table=TABLE,
            row_key=key(number),
            columns=values(number),
            hlc=Hlc(now_ms, number),
        ).data
        for number in range(first, first + count)
    ]


async def add_table(node: Operations) -> None:
    await node.add_table(TABLE, KEY, COLUMNS)


async def write_rows(node: Operations, first: int, count: int) -> None:
    """Write changes in transactions of TRANSACTION_ROWS."""
    for start in range(first, first + count, TRANSACTION_ROWS):
        changes = range(start, min(start + TRANSACTION_ROWS, first + count))
        await node.import_rows(TABLE, [row(number) for number in changes])
