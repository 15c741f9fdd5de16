"""The graph of a file's versions: which supersede which, which conflict, and which must be kept.

Old versions are deleted, and rows arrive in any order, so following parents cannot show that one version descends from
another. Each version therefore carries its ancestry, as a version vector over *branches*. A branch is a run of
versions, each an ancestor of the next. Its name is random and lives only in the memory of the process that extends it,
so a restored or copied home cannot fork one.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import cached_property
from operator import attrgetter, itemgetter
from typing import Annotated, Final, Literal, TypeAlias

from msgspec import Meta, Struct

from meshnode.limits import ATTACHMENT_BYTES
from meshnode.model.blobs import Blob

KEPT_VERSIONS: Final = 20
MAX_BRANCHES: Final = 500  # per vector; a device whose base is on an older branch gets a conflict
MAX_CHAIN: Final = 100  # rows; reading a chain holds a chunk of each in memory
MAX_TABLES: Final = 500  # those of a file whose rows are counted
ID_BYTES: Final = 6

_MAX_COMPARED_HEADS: Final = 32  # bounds the search for redundant heads, which is quadratic

Id: TypeAlias = Annotated[str, Meta(pattern=r"\A[0-9a-f]{12}\Z")]
Number: TypeAlias = Annotated[int, Meta(ge=1, le=2**53)]
Vector: TypeAlias = Annotated[dict[Id, Number], Meta(max_length=MAX_BRANCHES)]


class Content(Struct, frozen=True):
    """What identifies a state of the file."""

    digest: Annotated[str, Meta(pattern=r"\A[0-9a-f]{64}\Z")]
    size: Annotated[int, Meta(ge=512, le=ATTACHMENT_BYTES)]
    page_size: Literal[512, 1024, 2048, 4096, 8192, 16384, 32768, 65536]
    rows: Annotated[dict[str, int], Meta(max_length=MAX_TABLES)]  # a capped count, by a hash of the table's name

    @property
    def has_rows(self) -> bool:
        return any(self.rows.values())

    def is_unrelated_to(self, other: Content) -> bool:
        """Return whether both have tables, and none in common."""
        return bool(self.rows and other.rows) and self.rows.keys().isdisjoint(other.rows)


class Record(Struct, frozen=True, kw_only=True):
    """A version as its author describes it. The vectors give the highest number on each branch."""

    format: Literal[1] = 1
    branch: Id
    number: Number  # above those of all the versions that it supersedes
    time_ms: Annotated[int, Meta(ge=0, le=2**53)]  # when the application last wrote the file
    content: Content
    file_name: Annotated[str, Meta(max_length=255)] = ""  # on its author's device, for display only
    cause: Literal["edit", "revert", "decision"] = "edit"  # for display only
    parent: Id | None = None
    ancestors: Vector = {}
    overruled: Vector = {}
    builds_on: Id | None = None  # the previous row of its chain; None for a snapshot

    def __post_init__(self) -> None:
        if any(number >= self.number for number in (*self.ancestors.values(), *self.overruled.values())):
            raise ValueError("it supersedes a later version")  # which could leave a cycle, and no head
        if self.content.size % self.content.page_size:
            raise ValueError("its size is not a whole number of pages")


class Version(Struct, frozen=True):
    """A row of the version table. `site` and `hlc` are those of its signed event."""

    id: str
    record: Record
    site: bytes
    hlc: tuple[int, int]
    blob: Blob | None  # None if it only repeats the content that it builds on

    @property
    def digest(self) -> str:
        return self.record.content.digest

    @property
    def name(self) -> tuple[str, int]:
        """Its branch and number. A version that was stored again has several rows with one name."""
        return self.record.branch, self.record.number

    @property
    def order(self) -> tuple[int, int, str]:
        """Sorts descendants after their ancestors, and alike on every device."""
        return self.record.number, self.record.time_ms, self.id

    @property
    def lineage(self) -> dict[str, int]:
        """The vector of this version and its ancestors."""
        return {**self.record.ancestors, self.record.branch: self.record.number}

    def descends_from(self, other: Version) -> bool:
        """Return whether the application wrote this version on top of the other."""
        return _includes(self.record.ancestors, other)

    def supersedes(self, other: Version) -> bool:
        return self.descends_from(other) or _includes(self.record.overruled, other)


Side: TypeAlias = Sequence[Version]  # newest first
Chain: TypeAlias = Sequence[Version]  # the snapshot first


class Graph:
    """The versions that a device knows. `stored` has the blobs that it has, and `lost` those that no member has."""

    def __init__(self, versions: Iterable[Version], stored: Collection[Blob] = (), lost: Collection[Blob] = ()) -> None:
        self.versions = sorted(versions, key=attrgetter("order"), reverse=True)
        self._by_id = {each.id: each for each in self.versions}
        self._stored = stored
        self._lost = lost

    @cached_property
    def heads(self) -> list[Version]:
        """The versions that no other supersedes, newest first."""
        return [each for each in self.versions if not self.is_superseded(each)]

    @cached_property
    def sides(self) -> list[Side]:
        """The heads by content, without those that add nothing to another head."""
        heads = list(self.heads)
        for head in reversed(self.heads if len(heads) <= _MAX_COMPARED_HEADS else []):
            if any(other.digest != head.digest and self._continues(other, head) for other in heads):
                heads.remove(head)
        by_digest: dict[str, list[Version]] = {}
        for head in heads:
            by_digest.setdefault(head.digest, []).append(head)
        return list(by_digest.values())

    @property
    def current(self) -> Version | None:
        """The version that every file should have, or None if there is none yet, or a conflict."""
        return self.sides[0][0] if len(self.sides) == 1 else None

    @property
    def file_name(self) -> str:
        """The name that the file had where the newest version was written."""
        return self.versions[0].record.file_name if self.versions else ""

    def is_superseded(self, version: Version) -> bool:
        return _includes(self._superseded, version)

    def with_digest(self, digest: str) -> list[Version]:
        """Return the versions with this content, newest first."""
        return [each for each in self.versions if each.digest == digest]

    def parents_for(self, base: Version | None) -> list[Version]:
        """Return the parents of a change to `base`: itself, and the heads that add nothing to it."""
        if base is None:
            return []
        others = (each for each in self.heads if each.id != base.id)
        return [base, *(each for each in others if each.digest == base.digest or self._continues(base, each))]

    def chain_of(self, version: Version, *, stored: bool = False) -> Chain | None:
        """Return a chain that gives a version's content, preferably its own. With `stored`, all of it must be here."""
        own = [self._by_id[version.id]] if version.id in self._by_id else []
        for chain in filter(None, map(self._chain, (*own, *self.with_digest(version.digest)))):
            blobs = [each.blob for each in chain if each.blob is not None]
            if all(blob in self._stored if stored else blob not in self._lost for blob in blobs):
                return chain
        return None

    def unneeded(self) -> list[Version]:
        """Return the rows that neither a head nor one of the latest `KEPT_VERSIONS` versions needs."""
        kept = [*self.heads, *self.versions[:KEPT_VERSIONS]]
        needed = {row.id for each in kept for row in (each, *(self.chain_of(each) or ()))}
        return [each for each in self.versions if each.id not in needed]

    @cached_property
    def _superseded(self) -> dict[str, int]:
        return _merged(vector for each in self.versions for vector in (each.record.ancestors, each.record.overruled))

    def _continues(self, version: Version, head: Version) -> bool:
        """Return whether `version` descends from a twin of `head`, and so has all that the head could contribute.

        A twin has the same content. It is concurrent with the head, as when two devices adopt copies of one file, or it
        is the head's parent, as when a user has chosen it. An earlier one does not count: going back is a change.
        """
        return any(
            version.descends_from(twin) and (twin.id == head.record.parent or not head.supersedes(twin))
            for twin in self.with_digest(head.digest)
        )

    def _chain(self, version: Version) -> Chain | None:
        """Return the rows from a snapshot to this one, or None if one is missing or they are too many."""
        chain = [version]
        while (previous_id := chain[-1].record.builds_on) is not None:
            previous = self._by_id.get(previous_id)
            if previous is None or len(chain) == MAX_CHAIN:
                return None
            chain.append(previous)
        return chain[::-1]


def deltas_in(chain: Chain) -> list[Blob]:
    """Return the content of a chain's deltas."""
    return [each.blob for each in chain if each.blob is not None and each.record.builds_on is not None]


def successor(
    parents: Sequence[Version], content: Content, branch: str, time_ms: int, *, overruling: Sequence[Version] = ()
) -> Record:
    """Describe a new version. `branch` must be new, or end with one of the parents or their ancestors."""
    superseded = [*parents, *overruling]
    overruled = [*(each.record.overruled for each in superseded), *(each.lineage for each in overruling)]
    ancestors = _merged(each.lineage for each in parents)
    return Record(
        branch=branch,
        number=1 + max((each.record.number for each in superseded), default=0),
        time_ms=max([time_ms, *(each.record.time_ms + 1 for each in superseded)]),
        content=content,
        parent=parents[0].id if parents else None,
        ancestors=_latest(ancestors),
        overruled=_latest({name: last for name, last in _merged(overruled).items() if last > ancestors.get(name, 0)}),
    )


def _includes(vector: Mapping[str, int], version: Version) -> bool:
    return vector.get(version.record.branch, 0) >= version.record.number


def _merged(vectors: Iterable[Mapping[str, int]]) -> dict[str, int]:
    merged: dict[str, int] = {}
    for vector in vectors:
        for branch, number in vector.items():
            merged[branch] = max(number, merged.get(branch, 0))
    return merged


def _latest(vector: Mapping[str, int]) -> dict[str, int]:
    return dict(sorted(vector.items(), key=itemgetter(1))[-MAX_BRANCHES:])
