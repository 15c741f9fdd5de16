"""How an event says which earlier writes it replaces (protocol §27).

For each column, the included writes are given as ranges of each author's clock. That is a version vector with
exceptions: a gap between two ranges holds a write that the author had not seen.

Most events include just their author's earlier writes. That is the default and takes no bytes, so a site announces the
*periods* in which its events have ancestry. Any claim but the default travels in one extra cell.
"""

import re
from bisect import bisect_left
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import lru_cache, reduce
from operator import or_
from typing import Annotated, Any, Final

import msgspec

from meshnode.codec import cbor
from meshnode.errors import CodecError
from meshnode.limits import ANCESTRY_BYTES, ANCESTRY_RANGES
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.hlc import CLOCK_BYTES, U64_MAX, Hlc, Rank
from meshnode.model.schema_records import Published, VersionChange

NODE_FILE: Final = -1
"""The file number of the version changes that announce periods. No adopted file has it."""

type Reading = int
"""An HLC reading as one number."""

_AUTHOR_BYTES: Final = 8  # of the site id; a forged collision could do no more than resolving a conflict can
_AUTHOR_HEAD: Final = cbor.head(0x40, _AUTHOR_BYTES)
_PAIR_HEAD: Final = cbor.head(0x80, 2)
_NULL: Final = cbor.encode(None)
_LAST_CLOCK: Final = cbor.encode([U64_MAX, U64_MAX])
_CACHED_BYTES: Final = 256
# A *simple* cell has one claim, with one range. An author that overwrites a peer's rows writes a run of such cells,
# which differ only in the clock that ends them. The groups are the start of the cell and the two parts of that clock.
_UINT: Final = rb"[\x00-\x17]|\x18.|\x19..|\x1a.{4}|\x1b.{8}"
_SIMPLE: Final = re.compile(
    rb"(\x00\x81\x83\xf6\x82(?:%b){2}\x81\x82\x48.{8}\x82\x82(?:%b){2})\x82(%b)(%b)" % ((_UINT,) * 4), re.DOTALL
)
type _Unsigned = Annotated[int, msgspec.Meta(ge=0)]
type _Clock = tuple[_Unsigned, _Unsigned]
type _Author = Annotated[bytes, msgspec.Meta(min_length=_AUTHOR_BYTES, max_length=_AUTHOR_BYTES)]
type _Bounds = list[tuple[_Author, list[_Clock]]]
type _Parents = tuple[Annotated[bytes, msgspec.Meta(min_length=CLOCK_BYTES, max_length=CLOCK_BYTES)], ...]

PREVIOUS_WRITE: Final = bytes(CLOCK_BYTES)
"""Stands for a parent in the same transaction, which has no clock yet."""
UNKNOWN_WRITE: Final = b"\xff" * CLOCK_BYTES
"""The parent of a write that may or may not be an edit. It is never merged, and agrees with no other."""


class _Group(msgspec.Struct, array_like=True, gc=False):
    """A claim as the cell has it. Further items are ignored, so that later releases can add some."""

    columns: list[str] | None
    own_after: _Clock
    others: _Bounds
    parents: _Parents | None = None
    is_write_back: bool = False
    is_deliberate: bool = False
    inverse: Any = None  # counts only beside the parent UNKNOWN_WRITE


class _Cell(msgspec.Struct, array_like=True, gc=False):
    """Wraps the claims, because `msgspec.convert` analyses any type but a struct again on each call."""

    groups: list[_Group]


def reading(hlc: tuple[int, int]) -> Reading:
    return hlc[0] << 64 | hlc[1]


def reading_of(rank: Rank) -> Reading:
    """Return the HLC of an event, given its rank: 16 bytes of HLC, then the site id and the event id."""
    return int.from_bytes(rank[:16])


def _author_of(rank: Rank) -> bytes:
    """Return the prefix of the site id by which ancestry names an event's author."""
    return rank[16 : 16 + _AUTHOR_BYTES]


class Ranges(msgspec.Struct, frozen=True, gc=False):
    """An immutable set of writes. Each author has rising bounds, and each pair of them is a range `(after, last]`."""

    bounds: Mapping[bytes, tuple[Reading, ...]]

    @classmethod
    def up_to(cls, rank: Rank, after: Reading) -> Ranges:
        """Return the set of the event `rank` and its author's earlier writes above the reading `after`."""
        last = reading_of(rank)
        # The range includes the event itself, even if `after` is not below it.
        return cls({_author_of(rank): (min(after, last - 1), last)})

    def __contains__(self, rank: Rank) -> bool:
        """Return whether the event is in a range of its author, which is so if an odd number of bounds lie below it."""
        return bisect_left(self.bounds.get(_author_of(rank), ()), reading_of(rank)) % 2 == 1

    def __or__(self, other: Ranges) -> Ranges:
        bounds = dict(self.bounds)
        for author, theirs in other.bounds.items():
            bounds[author] = _merge_ranges(bounds[author] + theirs) if author in bounds else theirs
        return Ranges(bounds)

    def overlaps(self, other: Ranges) -> bool:
        return bool(self.last_shared(other))

    def last_shared(self, other: Ranges) -> Reading:
        """Return the reading of the latest write that is in both sets, or 0. It ends a range of one of them."""
        shared = (
            last
            for one, two in ((self, other), (other, self))
            for author, bounds in one.bounds.items()
            for last in bounds[1::2]
            if bisect_left(two.bounds.get(author, ()), last) % 2
        )
        return max(shared, default=0)

    def until(self, last: Reading, site: bytes = b"") -> Ranges:
        """Return the set without the writes above a reading: those of one site, or by default of all."""
        if site and site[:_AUTHOR_BYTES] not in self.bounds:
            return self
        bounds = {}
        for author, author_bounds in self.bounds.items():
            # The empty default `site` matches every author.
            end = bisect_left(author_bounds, last) if author.startswith(site[:_AUTHOR_BYTES]) else len(author_bounds)
            if end:
                # Bounds alternate between the start and the end of a range, so an odd count cuts one in two.
                bounds[author] = (*author_bounds[:end], last) if end % 2 else author_bounds[:end]
        return Ranges(bounds)

    def moved(self, site: bytes, successor: bytes, convert: Callable[[Reading], Reading]) -> Ranges:
        """Return a site's ranges as those of another, with each bound converted."""
        bounds = tuple(map(convert, self.bounds.get(site[:_AUTHOR_BYTES], ())))
        return Ranges({successor[:_AUTHOR_BYTES]: bounds} if any(bounds) else {})

    def last_of(self, site: bytes) -> Reading:
        return max(self.bounds.get(site[:_AUTHOR_BYTES], ()), default=0)

    def last_clocks(self, sites: Iterable[bytes]) -> list[bytes]:
        """Return the clock of the latest write of each of these sites that has one in the set."""
        return [last.to_bytes(16) + site for site in sites if (last := self.last_of(site))]

    def start_of_range(self, site: bytes, at: Reading) -> Reading:
        """Return the lower bound of the site's range that contains `at`, or `at` itself if none does."""
        bounds = self.bounds.get(site[:_AUTHOR_BYTES], ())
        end = bisect_left(bounds, at)
        return bounds[end - 1] if end % 2 else at


NOTHING: Final = Ranges({})


def _merge_ranges(bounds: tuple[Reading, ...]) -> tuple[Reading, ...]:
    """Merge the ranges that overlap or touch. Bounds alternate between a range's start and its end."""
    joined: list[Reading] = []
    for after, last in sorted(zip(bounds[::2], bounds[1::2], strict=True)):
        if joined and after <= joined[-1]:
            joined[-1] = max(joined[-1], last)
        else:
            joined += after, last
    return tuple(joined)


class Claim(msgspec.Struct, frozen=True, gc=False):
    """What an event includes in one column: its author's writes above `own_after`, and `others`."""

    own_after: Reading
    others: Ranges = NOTHING
    parents: tuple[bytes, ...] | None = None  # under a merge rule, the clock of the edited write, if the cell had one
    is_write_back: bool = False  # a merge rule produced the value, and `parents` are the latest edits in it
    # The author knew of a state that peers would otherwise attribute to concurrent or late events (protocol §27):
    # - For a delete: the row had edits, and a user chose the delete over them.
    # - For a foreign key: the write closes a cycle, which the author's database has too.
    # - For a lost value: no event has written its cell, so no winner is still to arrive.
    # - For an inverse: it decides a conflict.
    # - For any other number: it is a decision or an undo, so the same one on another device is no second change.
    is_deliberate: bool = False
    undoes: Ranges | None = None  # set in an *inverse*: an edit that takes these writes out of the value

    def of(self, rank: Rank) -> Ranges:
        """Return the event with this rank and all that it includes. It cannot include what is dated after it."""
        own = Ranges.up_to(rank, self.own_after)
        return self.others.until(reading_of(rank)) | own if self.others.bounds else own

    def includes(self, rank: Rank, earlier: Rank) -> bool:
        """Return whether the event `rank`, which makes this claim, includes the lower-ranked write `earlier`."""
        return earlier in self.others or (
            _author_of(earlier) == _author_of(rank) and reading_of(earlier) > self.own_after
        )


type Claims = Mapping[str | None, Claim]
"""An event's claims by column. The one under None is always present, and holds for its other columns."""

_NO_CLAIMS: Final[Claims] = {None: Claim(reading(Hlc(U64_MAX, U64_MAX)))}


def encode(claims: Claims, *, is_annotation: bool = False, follows: Collection[Rank] = ()) -> bytes:
    """Return the ancestry cell. Past the limits it leaves out the oldest ranges, which can only add conflicts.

    The writes that the event `follows` are named in a claim for no column, so the event does not include them.
    """
    if len(claims) == 1 and not (is_annotation or follows) and (simple := _encode_simple(claims[None])):
        return simple
    ranges_per_author = ANCESTRY_RANGES
    named_columns = sorted(each for each in claims if each is not None) if len(claims) > 1 else ()
    while True:
        columns_by_claim: dict[tuple[bytes, ...], list[str]] = {}  # equal claims are written once
        for column in named_columns:
            columns_by_claim.setdefault(_encode_claim(claims[column], ranges_per_author), []).append(column)
        groups = [cbor.array((_NULL, *_encode_claim(claims[None], ranges_per_author)))]  # for all other columns
        for claim, names in columns_by_claim.items():
            groups.append(cbor.array((cbor.dump(names, floats=False), *claim)))
        if follows:
            named = Claim(0, reduce(or_, (Ranges.up_to(each, 0) for each in follows)))
            groups.append(cbor.array((cbor.array(()), *_encode_claim(named, ranges_per_author))))
        cell = is_annotation.to_bytes() + cbor.array(groups)  # an annotation is an event that writes no cell
        if len(cell) <= ANCESTRY_BYTES or not ranges_per_author:
            return cell
        ranges_per_author //= 2


def _encode_simple(claim: Claim) -> bytes | None:
    """Return the simple cell for a claim that has one range and nothing else, or None for any other."""
    if len(claim.others.bounds) != 1 or claim != Claim(claim.own_after, claim.others):
        return None
    ((author, bounds),) = claim.others.bounds.items()
    return _simple_start(claim.own_after, author, bounds[0]) + _encode_clock(bounds[1]) if len(bounds) == 2 else None


@lru_cache(maxsize=64)
def _simple_start(own_after: Reading, author: bytes, after: Reading) -> bytes:
    """Return a simple cell without the clock that ends it."""
    group = cbor.array((_NULL, *_encode_claim(Claim(own_after, Ranges({author: (after, 0)})), 1)))
    return (b"\0" + cbor.array([group])).removesuffix(_encode_clock(0))


def _encode_claim(claim: Claim, count: int) -> tuple[bytes, ...]:
    """Return the items of a `_Group` that follow its columns, with the latest `count` ranges of each author."""
    items = _encode_clock(claim.own_after), _encode_ranges(claim.others, count)
    if claim.undoes is not None:
        # A release that does not know inverses would count one twice, so to it this is a write that never merges.
        unmergeable = *items, cbor.encode([UNKNOWN_WRITE]), cbor.encode(False), cbor.encode(claim.is_deliberate)
        if any(len(each) > 2 * count for each in claim.undoes.bounds.values()):
            return unmergeable  # a partial list would let an edit be undone again
        parents = cbor.encode(list(claim.parents or ()))
        return (*unmergeable, cbor.array((parents, _encode_ranges(claim.undoes, count))))
    if claim.parents is None and not claim.is_deliberate:  # the other items are optional
        return items
    merge = cbor.encode(None if claim.parents is None else list(claim.parents)), cbor.encode(claim.is_write_back)
    return (*items, *merge, cbor.encode(claim.is_deliberate)) if claim.is_deliberate else (*items, *merge)


def _encode_ranges(ranges: Ranges, count: int) -> bytes:
    authors = []
    for author, bounds in sorted(ranges.bounds.items()) if count else ():
        clocks = cbor.array([*map(_encode_clock, bounds[-2 * count :])])
        authors.append(_PAIR_HEAD + _AUTHOR_HEAD + author + clocks)
    return cbor.array(authors)


@lru_cache(maxsize=64)  # most are the start of a period
def _encode_clock(value: Reading) -> bytes:
    """Encode a reading as the CBOR pair of its physical and logical parts."""
    # A range that includes the clock 0 starts at -1, but the cell's numbers are unsigned.
    value = max(value, 0)
    return _PAIR_HEAD + cbor.head(0, value >> 64) + cbor.head(0, value & U64_MAX)


def decode_untrusted(cell: bytes) -> Claims:
    """Return the claims in an ancestry cell. An invalid one includes nothing."""
    if len(cell) > ANCESTRY_BYTES:
        return _NO_CLAIMS
    if simple := _SIMPLE.fullmatch(cell):
        return _decode_simple(*simple.groups())
    # Caching only short cells bounds the cache's memory.
    return _decode(cell) if len(cell) > _CACHED_BYTES else _decode_cached(cell)


def _decode_simple(start: bytes, physical: bytes, logical: bytes) -> Claims:
    """Decode a simple cell from the groups of `_SIMPLE`. Its start is decoded once for the whole run."""
    claim = _decode_cached(start + _LAST_CLOCK)[None]
    ((author, (after, _)),) = claim.others.bounds.items()
    # A CBOR integer below 24 is its own head.
    last = int.from_bytes(physical[1:] or physical) << 64 | int.from_bytes(logical[1:] or logical)
    return {None: Claim(claim.own_after, Ranges({author: (after, last)}))} if after <= last else _NO_CLAIMS


def _decode(cell: bytes) -> Claims:
    """Decode an ancestry cell. A malformed one claims nothing, which can only add conflicts."""
    claims = dict(_NO_CLAIMS)
    try:
        for each in _groups(cell):
            is_write_back = each.is_write_back and bool(each.parents)  # a merged value must name the edits in it
            others = _checked_ranges(each.others)
            claim = Claim(reading(each.own_after), others, each.parents, is_write_back, each.is_deliberate)
            if each.parents == (UNKNOWN_WRITE,) and each.inverse is not None:
                parents, undoes = msgspec.convert(each.inverse, tuple[_Parents, _Bounds], builtin_types=(bytes,))
                claim = Claim(claim.own_after, others, parents, False, each.is_deliberate, _checked_ranges(undoes))
            for column in (None,) if each.columns is None else each.columns:
                claims[column] = claim
    except CodecError, msgspec.ValidationError:
        return _NO_CLAIMS
    return claims


_decode_cached: Final = lru_cache(maxsize=1024)(_decode)  # an author repeats a cell until another writes


def named_untrusted(cell: bytes, sites: Collection[bytes]) -> list[bytes]:
    """Return the clocks of the writes that a cell names: the latest of each of these sites in each claim."""
    try:
        groups = _groups(cell) if len(cell) <= ANCESTRY_BYTES else []
        return [clock for each in groups for clock in _checked_ranges(each.others).last_clocks(sites)]
    except CodecError, msgspec.ValidationError:
        return []


def names_write_untrusted(cell: bytes) -> bool:
    """Return whether a cell names any write, even one that its event only follows."""
    try:
        return len(cell) <= ANCESTRY_BYTES and any(each.others for each in _groups(cell))
    except CodecError, msgspec.ValidationError:
        return False


def _groups(cell: bytes) -> list[_Group]:
    groups = cbor.load_untrusted(cell[1:])  # the first byte is a flag
    return msgspec.convert([groups], _Cell, builtin_types=(bytes,)).groups


def _checked_ranges(others: _Bounds) -> Ranges:
    """Convert each author's decoded bounds. Raises CodecError unless they are paired, sorted and within the limit."""
    bounds = {}
    for author, clocks in others:
        if len(clocks) % 2 or len(clocks) > 2 * ANCESTRY_RANGES or clocks != sorted(clocks):
            raise CodecError("invalid ranges")
        bounds[author] = tuple(map(reading, clocks))
    return Ranges(bounds)


class Periods:
    """Tells which events have ancestry, from the signed announcements with which members begin their periods.

    Earlier releases signed periods without ancestry: one that `waits_for` members, and what follows one that `ends`.
    """

    def __init__(self, announcements: Sequence[Published[VersionChange]] = ()) -> None:
        self.latest: dict[bytes, VersionChange] = {}  # of the sites that can read ancestry
        # By site, latest first: each period's start, and whether it has ancestry.
        self._starts: dict[bytes, list[tuple[Reading, bool]]] = {}
        # A downgraded site cannot end its own period, so another announcement names it by signer and issue time.
        ends = {announcement.ends: announcement.after for _, announcement in announcements}
        for site, announcement in announcements:
            self.latest[site] = announcement
            self._starts.setdefault(site, []).insert(0, (reading(announcement.after), not announcement.waits_for))
            if (end := ends.get((site, announcement.issued))) is not None:
                del self.latest[site]
                self._starts[site].insert(0, (reading(end), False))

    def in_one_period(self, ranks: Collection[Rank]) -> bool:
        """Return whether events are all from one period of one author, so each includes those before it by default."""
        return (
            len({rank[SITE_OF_RANK] for rank in ranks}) == 1
            and self.start(min(ranks)) == self.start(max(ranks)) is not None
        )

    def start(self, rank: Rank) -> Reading | None:
        """Return the start of an event's period, or None if the event has no ancestry by default."""
        for after, has_ancestry in self._starts.get(rank[SITE_OF_RANK], ()):
            # A period that starts at 0 covers even an event with the clock 0.
            if not after or after < reading_of(rank):  # the latest period that began before the event
                return after if has_ancestry else None
        return None
