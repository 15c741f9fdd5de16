"""Remember the rows that this program has read or saved, so that a later save can tell what its author saw.

A row is an object of the application's own class, which has no room for that knowledge. So the process keeps it here,
for every object that is still in use, and for the latest few megabytes of the others. `save_bases.py` looks it up.

Most rows are never saved. A read therefore only notes its page, and the next save indexes the noted pages.
"""

import itertools
import os
import sys
import threading
import weakref
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import lru_cache
from itertools import compress
from operator import length_hint
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec

from meshnode.limits import MIB
from meshnode.model.event import Scalar

if TYPE_CHECKING:
    from meshnode.tables.typed.row_types import Page

RECENT_BYTES: Final = 4 * MIB  # of rows that stay although their objects are gone, because a copy may yet be saved
_CELL_BYTES: Final = 64  # estimated, besides its text
_SAMPLES: Final = 8  # rows of a page from which its size is estimated
_VERSIONS_PER_KEY: Final = 16  # besides those in use; it bounds the search for a row that is saved again and again
_ONLY_IN_A_LIST: Final = next(map(sys.getrefcount, [object()]))

type Holder = list[Any]
"""Weak references to rows of one class. Dicts and classes with slots allow none, and are in the list themselves."""


class Source(NamedTuple):
    """A table in one database file."""

    database: str
    table: str

    @staticmethod
    @lru_cache(maxsize=256)
    def of(path: str | os.PathLike[str], table: str) -> Source:
        return Source(os.path.realpath(path), table.lower())


class Origin(NamedTuple):
    """Where the rows of a page come from."""

    sources: Sequence[Source]  # several if a query reads tables with the same columns
    is_verbatim: bool  # each cell is certainly the table's, and was not computed


class Reading(msgspec.Struct, frozen=True, gc=False):
    """One row of a page, as it was read."""

    page: Page  # without its cells
    cells: Sequence[Any]
    uuid: object  # the row's own object for its first UUID field, which is usually the key


class Version(msgspec.Struct, eq=False, gc=False):
    """The values that one object had when it was read or saved."""

    source: Source
    holder: Holder  # of that object alone
    object_id: int
    reading: Reading | None  # the read from which it descends; None if the program has made the row up
    saved: Mapping[str, Scalar] | None = None  # None if it has not been saved
    base: Holder | None = None  # that of the base which its save has named
    patch: Mapping[str, object] = {}  # the objects that a patch was given; it has no row of its own
    is_certain: bool = True  # otherwise the table may never have had these values
    size: int = 0
    number: int = 0  # later versions have higher ones
    key: tuple[Any, ...] | None = None

    def is_of(self, row: object) -> bool:
        (held,) = self.holder
        return row is not None and row is (held() if type(held) is weakref.ref else held)  # a dead reference gives None

    @property
    def is_in_use(self) -> bool:
        return _in_use(self.holder)[0]


class _Batch(msgspec.Struct, gc=False):
    """A page whose rows have yet to be indexed."""

    page: Page
    holder: Holder
    uuids: Sequence[object]  # empty unless the rows have any
    size: int

    def in_use(self) -> _Batch | None:
        """Return the batch without the rows that the program has let go of, or None if that is all of them."""
        kept = _in_use(self.holder)
        count = sum(kept)
        if count in (0, len(kept)):
            return self if count else None
        page = self.page._replace(cells=list(compress(self.page.cells, kept)))
        holder, uuids = list(compress(self.holder, kept)), list(compress(self.uuids, kept))
        return _Batch(page, holder, uuids, self.size * count // len(kept))


class SeenRows:
    """The versions of rows that the program has seen. Use it on any thread."""

    def __init__(self) -> None:
        self._key_names: dict[Source, Sequence[str]] = {}
        self._batches: list[_Batch] = []  # oldest first, and all later than `_versions`
        self._versions: dict[Version, None] = {}  # oldest first
        self._by_object: dict[int, Version] = {}  # the latest of each
        self._by_key = defaultdict[tuple[Source, tuple[Any, ...] | None], list[Version]](list)
        self._numbers = itertools.count()
        self._size = 0
        self._next_trim = RECENT_BYTES
        self.renew_lock()

    def renew_lock(self) -> None:
        self._lock = threading.RLock()  # dropping a row runs its finalizer, which may read another

    def set_key_names(self, source: Source, names: Sequence[str]) -> None:
        self._key_names[source] = sorted(names)

    def key_names(self, source: Source) -> Sequence[str]:
        return self._key_names.get(source, ())

    def add_page(self, page: Page, rows: Sequence[object], uuids: Sequence[object]) -> None:
        """Note that the program has got these objects, one for each row of the page."""
        sample = page.cells[:: len(rows) // _SAMPLES + 1]
        batch = _Batch(page, _hold(rows), uuids, sum(map(_size, sample)) * len(rows) // len(sample))
        with self._lock:
            self._batches.append(batch)
            self._grow(batch.size)

    def add_saved(
        self, source: Source, row: object, values: Mapping[str, Scalar], reading: Reading | None, base: object = None
    ) -> Version:
        """Note that an object has been saved with these values, and return that version of it."""
        with self._lock:
            self._index_batches()
            earlier, of_base = self._of_object(row), None if base is None else self._of_object(base)
            # A second holder would keep an object without weak references in use for ever.
            holder = earlier.holder if earlier else _hold([row])
            version = Version(source, holder, id(row), reading, values, of_base.holder if of_base else None)
            version.size = _size(values.values())
            self._add(version, self._key(source, values))
            self._limit_key(version)
            self._grow(version.size)
        return version

    def remove(self, versions: Sequence[Version]) -> None:
        """Forget the versions of a save that has failed."""
        with self._lock:
            for version in versions:
                self._versions.pop(version, None)
            self._index_again()

    def find(self, sources: Sequence[Source], row: object, values: Mapping[str, Any]) -> list[Version]:
        """Return the versions of an object and of the row whose key is in `values`, latest first."""
        with self._lock:
            self._index_batches()
            found = {each for source in sources for each in self._by_key.get((source, self._key(source, values)), ())}
            if (own := self._of_object(row)) and own.source in sources:
                found.add(own)
        return sorted(found, key=lambda each: -each.number)

    def _of_object(self, row: object) -> Version | None:
        version = self._by_object.get(id(row))
        return version if version and version.is_of(row) else None  # a new object may have got a dead one's id

    def _key(self, source: Source, values: Mapping[str, Any]) -> tuple[Any, ...] | None:
        key = tuple(map(values.get, self.key_names(source)))
        return key if key and None not in key else None

    def _add(self, version: Version, key: tuple[Any, ...] | None) -> None:
        version.number, version.key = next(self._numbers), key
        self._versions[version] = None
        self._index(version)

    def _index(self, version: Version) -> None:
        self._by_object[version.object_id] = version
        if version.key is not None:
            self._by_key[version.source, version.key].append(version)

    def _index_again(self) -> None:
        self._by_object.clear()
        self._by_key.clear()
        for version in self._versions:
            self._index(version)

    def _index_batches(self) -> None:
        batches, self._batches = self._batches, []
        for batch in batches:
            page, holder, uuids, row_bytes = batch.page, batch.holder, batch.uuids, batch.size // len(batch.holder)
            assert page.origin is not None
            layout, is_certain = page._replace(cells=()), page.origin.is_verbatim
            key_readers = {each: _key_reader(page.names, self.key_names(each)) for each in page.origin.sources}
            for index, (held, cells) in enumerate(zip(holder, page.cells, strict=True)):
                object_id = id(held() if type(held) is weakref.ref else held)
                own_holder, reading = [held], Reading(layout, cells, uuids[index] if uuids else None)
                for source, read_key in key_readers.items():
                    version = Version(source, own_holder, object_id, reading, is_certain=is_certain, size=row_bytes)
                    self._add(version, read_key(cells))

    def _limit_key(self, latest: Version) -> None:
        """Drop the old versions of a row whose objects are gone, or have a later version."""
        versions = self._by_key.get((latest.source, latest.key), [])
        if len(versions) > 2 * _VERSIONS_PER_KEY:
            needed = _current_versions(versions)
            versions[:-_VERSIONS_PER_KEY] = (each for each in versions[:-_VERSIONS_PER_KEY] if each in needed)

    def _grow(self, size: int) -> None:
        self._size += size
        if self._size > self._next_trim:
            self._trim()

    def _trim(self) -> None:
        """Keep the latest `RECENT_BYTES`, and whatever is older and in use."""
        batches, versions, newer_bytes = [], [], 0
        needed = _current_versions(self._versions)
        for batch in reversed(self._batches):
            batches.append(batch if newer_bytes < RECENT_BYTES else batch.in_use())
            newer_bytes += batch.size
        for version in reversed(self._versions):
            if newer_bytes < RECENT_BYTES or version in needed:
                versions.append(version)
            newer_bytes += version.size
        self._batches = list(filter(None, reversed(batches)))
        if len(versions) < len(self._versions):
            self._versions = dict.fromkeys(reversed(versions))
            self._index_again()
        self._size = sum(each.size for each in self._batches) + sum(each.size for each in versions)
        self._next_trim = self._size + max(RECENT_BYTES, self._size // 2)  # so a row is examined only a few times


def _current_versions(oldest_first: Iterable[Version]) -> set[Version]:
    """Return the latest version of each object that is in use, for each of its tables."""
    latest = {(each.object_id, each.source): each for each in oldest_first}
    return {each for each in latest.values() if each.is_in_use}


def _hold(rows: Sequence[object]) -> Holder:
    return list(map(weakref.ref, rows) if type(rows[0]).__weakrefoffset__ else rows)


def _in_use(holder: Holder) -> list[bool]:
    """Return whether the program still has each row."""
    if type(holder[0]) is weakref.ref:
        return [each() is not None for each in holder]
    return [references > _ONLY_IN_A_LIST for references in map(sys.getrefcount, holder)]


def _size(cells: Collection[Any]) -> int:
    return _CELL_BYTES * len(cells) + sum(map(length_hint, cells))


def _key_reader(names: Sequence[str], key_names: Sequence[str]) -> Callable[[Sequence[Any]], tuple[Any, ...] | None]:
    """Return a function that picks a row's key from its cells, or gives None if they lack it."""
    if not (key_names and set(key_names) <= set(names)):
        return lambda _: None
    places = [names.index(name) for name in key_names]
    return lambda cells: tuple(map(cells.__getitem__, places))


SEEN_ROWS: Final = SeenRows()
"""There is one for the process, because an object that is read from one node may be saved to another."""

if sys.platform != "win32":
    os.register_at_fork(after_in_child=SEEN_ROWS.renew_lock)  # another thread may have held it
