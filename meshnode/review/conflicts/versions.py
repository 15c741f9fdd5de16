"""Versions of one row by different origins, and the operator's choice between them (protocol §5.11).

Each origin has its own version of the same content, and versions that differ are a conflict.

Open conflicts are computed from the rows, so no path that changes a row can leave them stale. Only choices are stored:
one record per pair of values, with both rows. This module does not load the engine.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import groupby
from typing import Any

import msgspec

from meshnode.codec import cbor
from meshnode.codec.digest import blake3_256
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.records import Conflict, RowConflict
from meshnode.errors import UsageError
from meshnode.model.conflict import ID_BYTES, Detail, Kind, Status, Version
from meshnode.model.hlc import hlc_of_rank
from meshnode.model.origin_keys import ORIGIN, may_sign, without_origin
from meshnode.model.site import short_text
from meshnode.model.tokens import without_internal
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import known_sites
from meshnode.store.tables import queries
from meshnode.store.tables.definition import ReplicatedTable, quote
from meshnode.store.tables.pending_rows import RowId


class OriginRow(msgspec.Struct, frozen=True):
    """One origin's row."""

    key_bytes: bytes
    version: Version
    digest: bytes  # of its values, without nulls, so that adding a column does not change it


class RowVersions:
    """The rows whose keys differ only in their origin: this device's first, and the others in site order."""

    def __init__(self, tx: Tx, table: queries.Table, keys: Sequence[Mapping[str, Any]]) -> None:
        own = meta.read_bytes(tx, meta.SITE)
        rows = filter(None, (_origin_row(table, key) for key in keys))
        self.rows = sorted(rows, key=lambda row: (row.version.site != own, row.version.site))
        self.table = table.destination
        self._tx = tx
        self._name = (table.entry.schema, table.entry.name, cbor.encode(without_origin(keys[0])))
        self._distinct = _distinct(self.rows)

    def preferred_digest(self) -> bytes | None:
        """Return the digest on which the origins agree or that the operator chose, or None if there is none."""
        contenders = self._contenders()
        return contenders[0].digest if len(contenders) == 1 else None

    def open_conflicts(self) -> list[Conflict]:
        """Return the conflicts between the undecided versions."""
        return self._pairs(self._contenders())

    def pairs(self) -> list[Conflict]:
        """Return the conflicts that there would be if nothing had been chosen."""
        return self._pairs(self._distinct)

    def choose(self, site: bytes, now_ms: int) -> list[bytes]:
        """Prefer a site's version to every different one, and return the IDs of those pairs. No row changes."""
        chosen = next((row for row in self.rows if row.version.site == site), None)
        if chosen is None:
            origins = ", ".join(short_text(row.version.site) for row in self.rows)
            raise UsageError(f"device {short_text(site)} has no version of this content: its origins are {origins}")
        # The conflict store drops old resolved records, but keeps acknowledged ones.
        pairs = [
            self._conflict(chosen, row, Status.ACKNOWLEDGED) for row in self._distinct if row.digest != chosen.digest
        ]
        if not pairs:
            raise UsageError("there is no conflict to resolve: the origins do not differ")
        for each in pairs:
            conflict_store.put(self._tx, replace(each, recorded_ms=now_ms))
        return [each.id for each in pairs]

    def _contenders(self) -> list[OriginRow]:
        """Return the distinct versions to which no other current version was preferred."""
        rows = self._distinct
        unbeaten = [row for row in rows if not any(self._beats(other, row) for other in rows if other is not row)]
        return unbeaten or rows  # choices made at different times can form a cycle

    def _pairs(self, rows: Sequence[OriginRow]) -> list[Conflict]:
        return [self._conflict(rows[0], other, Status.OPEN) for other in rows[1:]]

    def _beats(self, one: OriginRow, other: OriginRow) -> bool:
        """Return whether the operator has preferred `one` to `other`."""
        # A stored choice has the preferred version as its first side.
        stored = conflict_store.get(self._tx, self._pair_id(one, other))
        return stored is not None and _digest(stored.detail.first.value) == one.digest

    def _conflict(self, first: OriginRow, second: OriginRow, status: Status) -> Conflict:
        """Describe two versions as a conflict on the first one's row, dated by the later write."""
        detail = Detail(Kind.ORIGIN, first.version, second.version, rival=second.key_bytes)
        written_ms = hlc_of_rank(max(first.version.rank, second.version.rank)).physical
        return RowConflict.of(
            self._pair_id(first, second), RowId(self.table.no, first.key_bytes), detail, status, written_ms
        )

    def _pair_id(self, one: OriginRow, other: OriginRow) -> bytes:
        """Return a conflict ID that depends on both versions' values, so that a choice lapses when either changes."""
        return blake3_256(cbor.encode([*self._name, *sorted((one.digest, other.digest))]))[:ID_BYTES]


def content_id_of(key: Mapping[str, Any]) -> str:
    """Return the values of a key, apart from its origin, as text."""
    values = (value for _, value in sorted(without_origin(without_internal(key)).items()))
    return ",".join(value.hex() if isinstance(value, bytes) else str(value) for value in values)


def versions_of(tx: Tx, table: queries.Table, key: Mapping[str, Any]) -> RowVersions:
    """Return the versions of the row with this key, whose origin is ignored."""
    wanted = {**key, ORIGIN: ""}
    if not table.destination.has_origin:
        raise UsageError(f"table {table.destination.text!r} has no versions: {ORIGIN} is not part of its key")
    table.find(wanted)  # raises UsageError for an invalid key
    # `wanted` matches no row, but `RowVersions` needs at least one key to identify the content.
    return RowVersions(tx, table, [wanted, *({**key, ORIGIN: site.hex()} for site in known_sites(tx))])


def contested(tx: Tx, table_no: int | None = None, content_id: str | None = None) -> Iterator[RowVersions]:
    """Yield the versions of each row whose origins differ, in one table or all, whether or not one was chosen."""
    for table in _tables(tx, table_no):
        for keys, _ in _differing(tx, table.destination):
            if content_id in (None, content_id_of(keys[0])):
                yield RowVersions(tx, table, keys)


def open_conflicts(tx: Tx, table_no: int | None = None, content_id: str | None = None) -> Iterator[Conflict]:
    """Yield the conflicts between origins that the operator has not decided."""
    for versions in contested(tx, table_no, content_id):
        yield from versions.open_conflicts()


def open_per_content(tx: Tx) -> Iterator[int]:
    """Count what `open_conflicts` yields for each content. For speed, load its versions only if one was chosen."""
    for table in _tables(tx, None):
        choices = conflict_store.select(tx, "rival NOT NULL AND table_no = ?", table.destination.no)
        decided = {content_id_of(queries.key_of(each.key_bytes)) for each in choices}
        for keys, distinct in _differing(tx, table.destination):
            if not decided or content_id_of(keys[0]) not in decided:
                yield distinct - 1  # one version conflicts with each of the other distinct ones
            elif undecided := RowVersions(tx, table, keys).open_conflicts():
                yield len(undecided)


def may_exist(tx: Tx) -> bool:
    """Return whether a table may have an origin key. Most nodes have none, and need not inspect every table."""
    mentions = "SELECT 1 FROM sqlite_master WHERE type = 'table' AND instr(lower(sql), ?) LIMIT 1"
    return bool(tx.execute(mentions, (ORIGIN,)).fetchall())


def _tables(tx: Tx, table_no: int | None) -> Iterator[queries.Table]:
    """Yield the usable tables with an origin key: all of them, or only `table_no` if it is given."""
    if not may_exist(tx):
        return
    for entry, definition in queries.registered_tables(tx):
        if isinstance(definition, ReplicatedTable) and definition.has_origin and table_no in (None, definition.no):
            yield queries.Table(tx, entry.schema, entry.name)


def _differing(tx: Tx, table: ReplicatedTable) -> Iterator[tuple[list[dict[str, Any]], int]]:
    """Yield the keys of each group of versions that differ, with the number of distinct versions."""
    shared = [column.name for column in table.key if column.name != ORIGIN]
    if not shared:  # a table keyed only by origin has one unrelated row per device
        return
    key, width = ", ".join(map(quote, shared)), len(shared)
    selected = ", ".join(map(quote, (*shared, ORIGIN, *table.columns)))
    several = f"SELECT {key} FROM {table.quoted} GROUP BY {key} HAVING count(*) > 1"  # noqa: S608
    sql = f"SELECT {selected} FROM {table.quoted} WHERE ({key}) IN ({several}) ORDER BY {key}"  # noqa: S608
    for _, group in groupby(tx.execute(sql), lambda row: row[:width]):
        rows = list(group)
        if (distinct := len({row[width + 1 :] for row in rows})) > 1:
            keys = [dict(zip((*shared, ORIGIN), row, strict=False)) for row in rows]
            yield keys, distinct


def _origin_row(table: queries.Table, key: Mapping[str, Any]) -> OriginRow | None:
    """Return the live row with this key, or None if there is none or another site has forged it."""
    # The key was read from the SQL table, so it may have a type that no event's key can have.
    stored = table.find(key) if all(type(value) in (int, str, bytes) for value in key.values()) else None
    if stored is None or stored.row is None or stored.state.upsert is None:
        return None
    version = Version(stored.state.upsert, stored.row.columns)
    return OriginRow(stored.key_bytes, version, _digest(version.value)) if may_sign(version.site, key) else None


def _digest(values: Mapping[str, Any]) -> bytes:
    """Hash the values. Equal numbers, such as 1 and 1.0, count as the same, as they do in `_differing`.

    Nulls are skipped, so that a null column and an unwritten one give the same digest.
    """
    cells = [
        (name, int(value) if isinstance(value, float) and value.is_integer() else value)
        for name, value in sorted(values.items())
        if value is not None
    ]
    return blake3_256(ascii(cells).encode())


def _distinct(rows: Sequence[OriginRow]) -> list[OriginRow]:
    first: dict[bytes, OriginRow] = {}
    for row in rows:
        first.setdefault(row.digest, row)
    return list(first.values())
