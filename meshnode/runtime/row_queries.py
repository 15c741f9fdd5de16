"""The queries behind `get`, `rows`, `digest`, `tables` and `status` (protocol §5)."""

from collections.abc import Container, Sequence
from difflib import get_close_matches
from itertools import islice
from typing import Final

from msgspec.structs import replace

from meshnode.api.interface import PAGE_BYTES, values_size
from meshnode.api.views.common import (
    ChangeView,
    ColumnView,
    NoticeView,
    RowView,
    TableDigest,
    TableView,
    Values,
    parse_table,
    table_text,
)
from meshnode.codec import cbor
from meshnode.model.formatting import quoted
from meshnode.model.tokens import is_internal, without_internal
from meshnode.store.delivery import policies
from meshnode.store.log import notices
from meshnode.store.log.notices import StoredNotice
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry, TableNumbers
from meshnode.store.tables import file_rows, pending_rows, queries
from meshnode.store.tables.affinity import Affinity, affinity_of
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.store.tables.eligibility import open_replicated_table
from meshnode.store.tables.token_keys import complete_key

NOTICES_SHOWN = 50  # in a status report
_NUMERIC: Final = frozenset(
    ("BIT", "BOOL", "BOOLEAN", "DATE", "DATETIME", "DEC", "DECIMAL", "NUM", "NUMBER", "NUMERIC", "TIME", "TIMESTAMP")
)
_OTHER_LANGUAGES: Final = {"BINARY": "BLOB", "BYTEA": "BLOB", "BYTES": "BLOB", "VARBINARY": "BLOB", "LONG": "INTEGER"}
_SUGGESTED: Final = ("TEXT", "INTEGER", "REAL", "BLOB", "NUMERIC", "BOOLEAN", "DECIMAL", "FLOAT", "DOUBLE")


def table_views(tx: Tx) -> list[TableView]:
    """Describe every registered table. An unusable one has a reason instead of columns.

    Row counts are capped, so that large tables do not slow the answer.
    """
    views = []
    left = queries.ROWS_COUNTED
    in_files = file_rows.countable_tables(tx)
    for entry in TableNumbers().registered(tx):
        views.append(table_view(tx, entry, left, in_files))
        left -= views[-1].rows
    return views


def table_view(
    tx: Tx, entry: TableEntry, rows_counted: int = queries.ROWS_COUNTED, in_files: Container[int] = ()
) -> TableView:
    """Describe one registered table, counting up to `rows_counted` rows.

    For the table numbers in `in_files`, also count the hidden rows. Adopted tables get no warnings about column types,
    which their application has chosen.
    """
    # Events below the horizon may have been evicted. It is zero if the table has none.
    horizon = (entry.horizon.physical, entry.horizon.logical) if any(entry.horizon) else None
    view = TableView(table=entry.text, key=[], columns=[], horizon=horizon, table_class=entry.table_class.value)
    table = open_replicated_table(tx, entry)
    if isinstance(table, str):  # the reason why it cannot be used
        return replace(view, unusable=table)
    rows, withheld = queries.row_counts(tx, table, rows_counted)
    shown = file_rows.count_shown(tx, table.no, rows) if table.no in in_files else rows
    columns = (*table.key, *table.columns.values())
    warnings = [text for each in columns if (text := type_warning(each.name, each.declared, strict=table.strict))]
    return replace(
        view,
        key=[
            ColumnView(name=each.name, type=each.declared, not_null=True)
            for each in table.key
            if not is_internal(each.name)
        ],
        columns=[
            ColumnView(
                name=name,
                type=each.declared,
                not_null=each.not_null,
                former_names=list(each.former_names),
                merge=str(table.merge_rules.get(name, "")),
            )
            for name, each in without_internal(table.columns).items()
        ],
        rows=rows,
        hidden_rows=rows - shown,
        rows_more=rows == rows_counted,
        withheld=withheld,
        warnings=[] if warnings and entry.no in pending_rows.adopted_tables(tx) else warnings,
    )


def table_classes(tx: Tx) -> dict[str, str]:
    return {table_text(*name): each.value for name, each in sorted(policies.classes(tx).items())}


def one_row(tx: Tx, schema: str, name: str, key: Values) -> RowView | None:
    row = queries.Table(tx, schema, name).get_shown(key)
    return None if row is None else row_view(row)


def rows_of(tx: Tx, found: Sequence[ChangeView], *, by_id: bool = False) -> list[RowView | None]:
    """Return the current row for each change, or None if it is gone.

    With `by_id`, a change that removed a row gives any live row that shares its id.
    """
    tables = _tables_of(tx, found)
    shared = {name for name, table in tables.items() if by_id and table.destination.has_token}
    adopted = pending_rows.adopted_tables(tx) if found else frozenset()
    return [
        _row_of(tx, tables[each.table], each, adopted) if each.exists or each.table in shared else None
        for each in found
    ]


def may_share_ids(tx: Tx, found: Sequence[ChangeView]) -> bool:
    """Return whether a changed table has a hidden token in its key, so that several rows can have the same id."""
    return any(table.destination.has_token for table in _tables_of(tx, found).values())


def _tables_of(tx: Tx, found: Sequence[ChangeView]) -> dict[str, queries.Table]:
    return {name: queries.Table(tx, *parse_table(name)) for name in {each.table for each in found}}


def row_page(
    tx: Tx, schema: str, name: str, limit: int, beyond: Values | None, *, backward: bool = False
) -> list[RowView]:
    """Return the live rows just after a key, or just before it, in encoded key order and up to the page size."""
    table = queries.Table(tx, schema, name)
    start = b"" if beyond is None else cbor.encode(dict(complete_key(tx, table.destination, beyond)))
    page, room = [], PAGE_BYTES
    for row in islice(table.rows(start, backward=backward, hidden=False), limit):
        page.append(row_view(row))
        if (room := room - len(row.key_bytes) - values_size(row.columns)) <= 0:
            break
    return page[::-1] if backward else page


def table_digest(tx: Tx, schema: str, name: str) -> TableDigest:
    digest, rows = queries.Table(tx, schema, name).digest()
    return TableDigest(table=table_text(schema, name), digest=digest.hex(), rows=rows)


def table_names(tx: Tx) -> list[tuple[str, str]]:
    """Return (schema, name) for every usable registered table."""
    usable = [entry for entry, found in queries.registered_tables(tx) if isinstance(found, ReplicatedTable)]
    return sorted((entry.schema, entry.name) for entry in usable)


def notice_views(tx: Tx) -> list[NoticeView]:
    return [notice_view(each) for each in notices.latest(tx, NOTICES_SHOWN)]


def _row_of(tx: Tx, table: queries.Table, change: ChangeView, adopted: Container[int]) -> RowView | None:
    """Return the changed row as it is now, or None if it is deleted or hidden, or its key no longer fits the table."""
    key = complete_key(tx, table.destination, change.key)  # adds the hidden key column, if the table has one
    if not table.destination.resolves(key):
        return None
    row = table.get_shown(key) if table.destination.no in adopted else table.get(key)
    return None if row is None else row_view(row)


def row_view(row: queries.Row) -> RowView:
    """Convert a stored row to its API view, without the columns that the protocol adds for its own use."""
    return RowView(
        key=without_internal(row.key),
        columns=without_internal(row.columns),
        cleared=[name for name in row.cleared if not is_internal(name)],
        unmaterialized=[name for name in row.unmaterialized if not is_internal(name)],
        incomplete=row.incomplete,
    )


def notice_view(notice: StoredNotice) -> NoticeView:
    return NoticeView(
        id=notice.no,
        kind=notice.kind,
        site=notice.site.hex(),
        table=notice.table,
        count=notice.count,
        first_ms=notice.first_ms,
        last_ms=notice.last_ms,
        sample=notice.sample,
        acknowledged=notice.acknowledged,
    )


def type_warning(name: str, declared: str, *, strict: bool = False) -> str:
    """Return a warning if SQLite treats the column's type as numeric only because it does not know it, or else ""."""
    word = declared.upper().replace("(", " ").partition(" ")[0]
    if affinity_of(declared, strict=strict) is not Affinity.NUMERIC or word in _NUMERIC:
        return ""
    suggestion = _OTHER_LANGUAGES.get(word) or next(iter(get_close_matches(word, _SUGGESTED, n=1, cutoff=0.7)), "TEXT")
    return (
        f"column {quoted(name)} has the type {declared}, which SQLite treats as numeric, so the text "
        f"'007' is stored as 7; the intended type is probably {suggestion}"
    )
