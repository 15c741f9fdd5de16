"""The lists of starter rows that members publish in their table definitions (protocol §21.8).

A definition precedes the events that are signed after it, and is never compacted.
"""

import zlib
from collections import defaultdict
from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import Final

import msgspec
from msgspec.structs import replace

from meshnode.app_files.adoption.row_identity.originals import Digests, Original, row_digest
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.engine.core.context import Context
from meshnode.engine.core.schema_signing import sign_and_store
from meshnode.engine.schema.publishing import publish
from meshnode.limits import KIB, MIB
from meshnode.store.log import schema_records
from meshnode.store.tables.pending_rows import RowId
from meshnode.tables.definitions.mesh_schema import MeshTable

LISTED_CELLS: Final = 10_000  # of one table; their digests fit in `_PACKED_BYTES`
_PACKED_BYTES: Final = 128 * KIB  # half of a schema record
_UNPACKED_BYTES: Final = MIB


class StarterList(msgspec.Struct, frozen=True, array_like=True):
    """One member's starter rows in one table."""

    originals: list[Original] = []
    moved: dict[bytes, bytes] = {}  # the key of the row that continues each former one
    declared_ms: int | None = None  # the rows that it has inserted since, other than by a migration, are a user's


@lru_cache(maxsize=256)
def unpack(data: bytes) -> StarterList:
    """Decode a peer's list. One that is invalid or too large counts as empty."""
    try:
        return msgspec.msgpack.decode(zlib.decompressobj().decompress(data, _UNPACKED_BYTES), type=StarterList)
    except zlib.error, ValueError, RecursionError:
        return StarterList()


def pack(listed: StarterList) -> bytes:
    """Encode a list, without its latest originals if it is too large."""
    data = msgspec.msgpack.encode(listed)
    packed = zlib.compress(data)
    if len(data) <= _UNPACKED_BYTES and len(packed) <= _PACKED_BYTES:
        return packed
    fewer = listed.originals[: len(listed.originals) * 3 // 4]
    return pack(replace(listed, originals=fewer, moved=listed.moved if listed.originals else {}))


def published(workspace: Workspace, table: BoundTable) -> dict[bytes, StarterList]:
    return of_writers(workspace.context, workspace.mesh.table(table.schema, table.name))


def of_writers(context: Context, defined: MeshTable) -> dict[bytes, StarterList]:
    """Return the lists of a table by site: this device's, and those of the members that could write."""
    return {
        site: unpack(file.starters)
        for site, definition, file in defined.in_files()
        if file.starters and (site == context.site or context.membership.judge(site, definition.issued) is None)
    }


def reissue_as_writer(workspace: Workspace) -> None:
    """Sign again the lists that this device published as a reader, because the other members ignore those."""
    context = workspace.context
    for table in workspace.tables.values():
        own = schema_records.definition_by(workspace.tx, context.site, table.schema, table.name)
        if own and own.file and own.file.starters and context.membership.judge(context.site, own.issued):
            sign_and_store(context, workspace.tx, own, table.text)


def listed_keys(workspace: Workspace, table: BoundTable) -> set[bytes]:
    return {each.key for listed in published(workspace, table).values() for each in listed.originals}


def successor(workspace: Workspace, table: BoundTable, key: bytes) -> bytes | None:
    """Return the key to which a member has moved a starter row, or None."""
    return next((each.moved[key] for each in published(workspace, table).values() if key in each.moved), None)


class StarterRows:
    """All members' starter rows in one file's tables, by their present keys. `publish` stores this device's changes."""

    def __init__(self, workspace: Workspace) -> None:
        self.site = workspace.context.site
        self.originals: dict[int, dict[bytes, list[Original]]] = {no: {} for no in workspace.tables}
        self.sites: dict[RowId, set[bytes]] = defaultdict(set)  # the devices that list each row
        self.own: dict[int, StarterList] = {}
        self._tables = workspace.tables
        self._successors: dict[bytes, bytes] = {}  # by `row_digest`
        self._born_ms: dict[RowId, int] = {}
        for table in workspace.tables.values():
            self._load(table, published(workspace, table), workspace.known_renames(table))

    def _load(self, table: BoundTable, lists: Mapping[bytes, StarterList], renamed: Mapping[str, str]) -> None:
        new_names = {old: new for new, old in renamed.items() if old not in table.app.columns}
        moved = {old: new for each in lists.values() for old, new in each.moved.items()}
        self._successors.update({row_digest(table, old): row_digest(table, new) for old, new in moved.items()})
        own = lists.get(self.site, StarterList())
        self.own[table.no] = replace(own, originals=[], moved=dict(own.moved))
        for site, listed in lists.items():
            for each in listed.originals:
                digests = {new_names.get(name, name): value for name, value in each.digests.items()}
                generated = tuple(new_names.get(name, name) for name in each.generated)
                self.add(
                    RowId(table.no, _follow(moved, each.key)), replace(each, digests=digests, generated=generated), site
                )

    def add(self, row: RowId, original: Original, site: bytes) -> None:
        known = self.originals[row.table_no].setdefault(row.key, [])
        if original in known and site in self.sites[row]:
            return
        known.append(original)
        self.sites[row].add(site)
        self._born_ms.setdefault(RowId(row.table_no, original.key), original.born_ms)
        if site == self.site:
            self.own[row.table_no].originals.append(original)

    def move(self, row: RowId, key: bytes) -> None:
        """Record that the row with `key` continues this one. If that is a new key, it has this one's age."""
        table, new = self._tables[row.table_no], RowId(row.table_no, key)
        if new == row:
            return
        self.own[table.no].moved[row.key] = key
        self.equate(row, key)
        originals = self.originals[table.no].pop(row.key, [])
        if originals and new not in self._born_ms:
            self.add(new, replace(originals[0], key=key, born_ms=self.born_ms(row)), self.site)
        self.originals[table.no].setdefault(key, []).extend(originals)
        self.sites[new] |= self.sites.pop(row, set())

    def equate(self, row: RowId, key: bytes) -> None:
        """Let a reference to a row count as one to the row with `key`."""
        table = self._tables[row.table_no]
        self._successors[row_digest(table, row.key)] = row_digest(table, key)

    def born_ms(self, row: RowId) -> int:
        return self._born_ms.get(row, 0)

    def own_keys(self, table: BoundTable) -> list[bytes]:
        return [key for key in self.originals[table.no] if self.site in self.sites[RowId(table.no, key)]]

    def of_row(self, row: RowId) -> list[Original]:
        """Return a row's originals, with its present key and those of its parents. A user's row has none."""
        originals = self.originals[row.table_no].get(row.key, ())
        return [replace(each, key=row.key, digests=self.resolve(each.digests)) for each in originals if each.digests]

    def of_rows(self, table: BoundTable, keys: Iterable[bytes]) -> list[Original]:
        return [each for key in keys for each in self.of_row(RowId(table.no, key))]

    def resolve(self, digests: Digests) -> Digests:
        """Return digests in which each foreign key leads to the row that continues its parent."""
        return {name: _follow(self._successors, each) for name, each in digests.items()}

    def publish(self, workspace: Workspace) -> None:
        for no, listed in self.own.items():
            table = self._tables[no]
            definition = schema_records.definition_by(workspace.tx, self.site, table.schema, table.name)
            if definition and definition.file and listed != unpack(definition.file.starters):
                file = replace(definition.file, starters=pack(listed))
                publish(workspace.context, workspace.tx, replace(definition, file=file))


def _follow(successors: Mapping[bytes, bytes], item: bytes) -> bytes:
    """Return the end of a chain of moves. Concurrent ones can form a circle, for which its least item stands."""
    places: dict[bytes, int] = {}
    while item in successors:
        if item in places:
            return min(list(places)[places[item] :])
        places[item] = len(places)
        item = successors[item]
    return item
