"""List and explain the conflicts of whole files. Importing this does not load the engine.

A conflict is not stored. It follows from the version table, so every device lists the same one for as long as it lasts.
"""

from __future__ import annotations

import sqlite3
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from functools import cached_property, lru_cache, partial
from pathlib import PurePath
from typing import Final

import msgspec

from meshnode.api.views.conflicts import CardChoice, CardSide, ConflictCard, ConflictView, SideView
from meshnode.codec.digest import Digest, blake3_256
from meshnode.errors import MeshError, UsageError
from meshnode.features.whole_files import pages, snapshots, state, version_table
from meshnode.features.whole_files.version_table import VersionTable, device_names
from meshnode.features.whole_files.versions import Graph, Side, Version
from meshnode.limits import MIB
from meshnode.model.conflict import ID_BYTES, Status
from meshnode.model.formatting import pluralize, quoted, time_text
from meshnode.model.membership import Membership
from meshnode.model.site import short_text, site_text
from meshnode.runtime.site_lookup import find_site, named_sites
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx, read_text
from meshnode.store.tables import whole_files
from meshnode.store.tables.definition import quote

KIND: Final = "file"
NOT_ARRIVED: Final = "that version has not arrived completely on this device"

_ID_DIGITS: Final = 8  # the shortest accepted prefix of an ID
_LISTED: Final = 8  # tables or sides in a sentence
_MAX_BYTES: Final = 32 * MIB  # of all versions together, since each is read into memory
_MAX_STEPS: Final = 100_000_000  # of SQLite's virtual machine per query, in case a peer's file has a cycle of pages


class FileConflict:
    """The sides of one file, within one snapshot of the store."""

    def __init__(self, tx: Tx, membership: Membership, table: VersionTable) -> None:
        self.table = table
        self.sides = table.graph.sides
        self.file = next((each for each in whole_files.read_all(tx) if each.schema == table.schema), None)
        self.name = PurePath(self.file.path).name if self.file else table.schema
        self._tx = tx
        self._membership = membership
        self._names = device_names(tx, membership)

    @cached_property
    def id(self) -> str:
        """A hash of what all sides have in common, so that it stays the same while the devices go on working."""
        first, *rest = (each[0].record.overruled | each[0].lineage for each in self.sides)
        common = {branch: min(number, *(each.get(branch, 0) for each in rest)) for branch, number in first.items()}
        shared = sorted((branch, number) for branch, number in common.items() if number)
        return blake3_256(msgspec.json.encode([KIND, self.table.schema, shared]))[:ID_BYTES].hex()

    @cached_property
    def own_side(self) -> Side | None:
        """The side that this device's file has, if any."""
        base = self.file and state.load(self._tx, self.file).base
        return next((side for side in self.sides if base and side[0].digest == base.digest), None)

    @property
    def title(self) -> str:
        return f"{self.name} was changed on {' and on '.join(map(self.devices, self.sides[:_LISTED]))}"

    def devices(self, side: Side) -> str:
        """Name the authors of a side."""
        return " and ".join(dict.fromkeys(self._names.get(each.site, short_text(each.site)) for each in side))

    def label(self, side: Side) -> str:
        return f"Keep the version from {self.devices(side)}"

    def choice_name(self, side: Side) -> str:
        """Name a side after its device, which stays right if the device changes the file again."""
        site = side[0].site
        return short_text(site) if len(self._sides_by(site)) == 1 else side[0].id

    def chosen(self, choice: str | None, prefer: str | None) -> Side:
        """Return the side that a choice or a device stands for. Raises UsageError or NotFoundError."""
        if prefer is not None:
            site = find_site(prefer, named_sites(self._tx, self._membership.members()))
            is_own = site == meta.read_bytes(self._tx, meta.SITE)
            found = [self.own_side] if is_own and self.own_side else self._sides_by(site)
        elif choice == "current":
            found = [self.own_side] if self.own_side else []
        else:
            found = [side for side in self.sides if choice in (self.choice_name(side), side[0].id)]
        if len(found) != 1:
            choices = ", ".join(f"{self.choice_name(side)} ({self.devices(side)})" for side in self.sides[:_LISTED])
            raise UsageError(f"{quoted(prefer or choice)} does not name one version of the file: choose from {choices}")
        return found[0]

    def view(self) -> ConflictView:
        """Describe the conflict. Of three or more sides, only the summary and the card name all."""
        ours = self.own_side or self.sides[0]
        theirs = next(side for side in self.sides if side is not ours)
        return ConflictView(
            id=self.id,
            table=self.table.text,
            key={"schema": self.table.schema},
            column=None,
            ours=self._side_view(ours),
            theirs=self._side_view(theirs),
            shown="ours" if self.own_side else "neither",
            certainty="certain",
            status=Status.OPEN.value,
            recorded_ms=max(side[0].hlc[0] for side in self.sides),
            change=0,
            kind=KIND,
            content_id=self.table.schema,
            row_name=self.name,
            summary=self._summary(),
            group=self.id,
        )

    def card(self) -> ConflictCard:
        effect = (
            "Every device gets this version. One that has another first copies it to before-adopt in its home. "
            "Nothing is merged."
        )
        sides = [
            CardSide(
                heading=f"Changed on {self._origin(side)}",
                written_ms=side[0].record.time_ms,
                shown=side is self.own_side,
                note=f"Version {side[0].id}, {pluralize(side[0].record.content.size, 'byte')}",
            )
            for side in self.sides
        ]
        choices = [
            CardChoice(
                name=self.choice_name(side),
                label=self.label(side),
                effect=effect,
                unavailable="" if self.table.graph.chain_of(side[0], stored=True) else NOT_ARRIVED,
            )
            for side in self.sides
        ]
        return ConflictCard(
            conflicts=[self.id],
            table=self.table.text,
            title=self.title,
            summary=self._summary(),
            status=Status.OPEN.value,
            sides=sides,
            choices=choices,
        )

    def _summary(self) -> str:
        changes = (f"on {self._origin(side)} at {time_text(side[0].record.time_ms)}" for side in self.sides[:_LISTED])
        tables = differing_tables(self._tx, self.table.graph, [side[0] for side in self.sides])
        more = f" and {len(tables) - _LISTED:,} more" if len(tables) > _LISTED else ""
        differ = f" Tables that differ: {', '.join(tables[:_LISTED])}{more}." if tables else ""
        if self.sides[0][0].record.content.is_unrelated_to(self.sides[1][0].record.content):
            differ = " They have no table in common: if they are different databases, give each its own --schema."
        return f"The file was changed {' and '.join(changes)}. Each device keeps its own until you choose one.{differ}"

    def _origin(self, side: Side) -> str:
        """Name the authors of a side, and their file if the sides' files have different names."""
        names_differ = len({each[0].record.file_name for each in self.sides}) > 1
        return self.devices(side) + (f" (in {quoted(side[0].record.file_name)})" if names_differ else "")

    def _sides_by(self, site: bytes) -> list[Side]:
        return [side for side in self.sides if any(each.site == site for each in side)]

    def _side_view(self, side: Side) -> SideView:
        head = side[0]
        value = {"version": head.id, "time_ms": head.record.time_ms, "bytes": head.record.content.size}
        return SideView(
            site=site_text(head.site), name=self._names.get(head.site, ""), value=value, hlc=head.hlc, event=""
        )


def count_open(tx: Tx) -> int:
    return sum(len(each.graph.sides) > 1 for each in version_table.read_all(tx))


def open_conflicts(tx: Tx, membership: Membership) -> list[FileConflict]:
    """Return the conflicts of all files, including those that only other devices sync."""
    return [FileConflict(tx, membership, each) for each in version_table.read_all(tx) if len(each.graph.sides) > 1]


def named(tx: Tx, membership: Membership, ids: Sequence[str]) -> dict[str, FileConflict]:
    """Return the open conflicts among those that the given IDs, prefixes or content IDs name."""
    return {
        text: each
        for each in open_conflicts(tx, membership)
        for text in ids
        if text == each.table.schema or (len(text) >= _ID_DIGITS and each.id.startswith(text.lower()))
    }


def cards(tx: Tx, membership: Membership, ids: Sequence[str]) -> dict[str, ConflictCard]:
    return {text: each.card() for text, each in named(tx, membership, ids).items()}


@dataclass(frozen=True)
class _Source:
    """A version's content, which is read only if its digest is not in the cache."""

    digest: str
    read: Callable[[], Iterator[bytes]] = field(compare=False)


def differing_tables(tx: Tx, graph: Graph, versions: Sequence[Version]) -> list[str]:
    """Return the tables whose rows or definitions differ, or none if that cannot be found cheaply."""
    if sum(each.record.content.size for each in versions) > _MAX_BYTES:
        return []
    found = []
    for version in versions:
        chain = graph.chain_of(version, stored=True)
        tables = _table_digests(_Source(version.digest, partial(version_table.chunks_of, tx, chain))) if chain else None
        if tables is None:
            return []
        found.append(tables)
    return sorted(name for name in set().union(*found) if len({each.get(name) for each in found}) > 1)


@lru_cache(maxsize=16)  # the dashboard lists a conflict again and again
def _table_digests(source: _Source) -> dict[str, bytes] | None:
    """Hash each table of a version, or return None if it cannot be read."""
    try:
        image = bytearray().join(source.read())
        image[pages.JOURNAL_MODE] = b"\1\1"  # a database in memory cannot be in WAL mode
        with closing(sqlite3.connect(":memory:")) as db:
            db.deserialize(image)
            db.text_factory = read_text
            db.execute("PRAGMA trusted_schema = OFF")
            db.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, _MAX_BYTES)
            db.set_progress_handler(lambda: True, _MAX_STEPS)
            shadows = {name for (name,) in db.execute("SELECT name FROM pragma_table_list WHERE type = 'shadow'")}
            digests = defaultdict[str, bytes](bytes)
            for name in snapshots.stored_tables(db):  # a shadow table is named after its virtual table
                digests[name.rpartition("_")[0] if name in shadows else name] += _table_digest(db, name)
            return digests
    except (MeshError, sqlite3.Error):
        return None


def _table_digest(db: sqlite3.Connection, name: str) -> bytes:
    # Generated columns are left out: they add nothing, and could run any computation that a peer has written.
    columns = [each for (each,) in db.execute("SELECT name FROM pragma_table_info(?)", (name,))]
    digest = Digest()
    digest.update(ascii(columns).encode())
    for row in snapshots.with_stand_ins(db, f"SELECT {', '.join(map(quote, map(str, columns)))} FROM {quote(name)}"):  # noqa: S608
        digest.update(ascii(row).encode())
    return digest.value()
