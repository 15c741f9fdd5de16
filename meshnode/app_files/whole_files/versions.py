"""The graph of a file's versions: which supersede which, and which conflict.

Old versions are deleted, and rows arrive in any order, so following parents cannot show that one version descends from
another. Each version therefore carries its ancestry, as a version vector over *branches*. A branch is a run of
versions, each an ancestor of the next. Its name is random and lives only in the memory of the process that extends it,
so a restored or copied home cannot fork one.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from itertools import takewhile
from operator import attrgetter, itemgetter
from pathlib import Path
from typing import Annotated, Final, Literal

from msgspec import Meta, Struct

from meshnode.codec.digest import blake3_256
from meshnode.limits import ATTACHMENT_BYTES, MIB
from meshnode.model.blobs import Blob
from meshnode.model.fingerprint import Fingerprint, Match, compare

MAX_BRANCHES: Final = 500  # per vector; a device whose base is on an older branch gets a conflict
MAX_CHAIN: Final = 100  # rows; reading a chain holds a chunk of each in memory
MAX_TABLES: Final = 500  # those of a unit whose rows are counted
MAX_FILES: Final = 16  # in a unit
PLAIN_BYTES: Final = 16 * MIB  # the largest plain file
BLOCK_BYTES: Final = 4096  # the page size in the deltas of several files
PAGE_SIZES: Final = tuple(2**power for power in range(9, 17))
COUNTED_ROWS: Final = 10_000
ID_BYTES: Final = 6

_FEW_ROWS: Final = 4  # halving a smaller table is no news
_MAX_COMPARED_HEADS: Final = 32  # bounds the search for redundant heads, which is quadratic

type Id = Annotated[str, Meta(pattern=r"\A[0-9a-f]{12}\Z")]
type Number = Annotated[int, Meta(ge=1, le=2**53)]
type Vector = Annotated[dict[Id, Number], Meta(max_length=MAX_BRANCHES)]
type Counts = Annotated[dict[str, int], Meta(max_length=MAX_TABLES)]  # by a hash of the table's name


class Content(Struct, frozen=True, omit_defaults=True):
    """What identifies a state of one file, or of several, which are then its `parts`."""

    digest: Annotated[str, Meta(pattern=r"\A[0-9a-f]{64}\Z")]
    size: Annotated[int, Meta(ge=0, le=ATTACHMENT_BYTES)]
    page_size: int  # 0 for a plain file, whose lines count as the rows of one table
    rows: Counts  # at most `COUNTED_ROWS`
    all_rows: Counts = {}  # of the tables that reach that limit
    name: Annotated[str, Meta(max_length=255)] = ""  # of a part, on the device that first had it
    parts: Annotated[tuple[Content, ...], Meta(max_length=MAX_FILES)] = ()

    @classmethod
    def of(cls, files: Sequence[Content]) -> Content:
        """Describe a unit, given its files."""
        if len(files) == 1:
            return files[0]
        digest = blake3_256("".join(each.digest for each in files).encode()).hex()
        return cls(digest, sum(each.size for each in files), BLOCK_BYTES, {}, parts=tuple(files))

    @property
    def files(self) -> tuple[Content, ...]:
        return self.parts or (self,)

    @property
    def is_database(self) -> bool:
        return bool(self.page_size)

    @property
    def has_rows(self) -> bool:
        return any(any(each.rows.values()) for each in self.files if each.is_database)

    def rows_in(self, table: str) -> int | None:
        """Return a table's number of rows, or None if an earlier release has stopped counting them."""
        count = self.rows.get(table, 0)
        return self.all_rows.get(table, count if count < COUNTED_ROWS else None)

    def halved_since(self, earlier: Content) -> Iterator[tuple[int, str, int, int]]:
        """Yield each table that has lost half of its rows or more: its file's number, its hash, and both counts."""
        for file_no, (new, old) in enumerate(zip(self.files, earlier.files, strict=False)):
            for table, before in (old.rows | old.all_rows).items():
                after = new.rows_in(table)
                if after is not None and before >= max(2 * after, _FEW_ROWS):
                    yield file_no, table, before, after

    def losses_since(self, earlier: Content) -> Iterator[tuple[int, str, int, int]]:
        """Yield the halved tables, except those that seem to have been renamed."""
        for file_no, table, before, after in self.halved_since(earlier):
            if table not in self.files[file_no].renamed_since(earlier.files[file_no]):
                yield file_no, table, before, after

    def renamed_since(self, earlier: Content) -> set[str]:
        """Return the tables of one file that have gone, while a new table each has most of their number of rows."""
        old, new = (each.rows | each.all_rows for each in (earlier, self))
        successors, renamed = sorted(new[table] for table in new.keys() - old.keys()), set()
        for table in sorted(old.keys() - new.keys(), key=lambda each: (old[each], each), reverse=True):
            if successors and 2 * successors[-1] > old[table]:
                successors.pop()
                renamed.add(table)
        return renamed

    def arrange(self, paths: Sequence[Path]) -> list[Path]:
        """Put as many paths in the order of the files. They match by name, and those that are left by position."""
        left, by_name = list(paths), {}
        for file_no, part in enumerate(self.parts):
            if path := next((each for each in left if each.name == part.name), None):
                by_name[file_no] = left.pop(left.index(path))
        return [by_name.get(file_no) or left.pop(0) for file_no in range(len(paths))]


class Record(Struct, frozen=True, kw_only=True):
    """A version as its author describes it. The vectors give the highest number on each branch."""

    format: Literal[1, 2] = 1  # 2 for several files
    branch: Id
    number: Number  # above those of all the versions that it supersedes
    time_ms: Annotated[int, Meta(ge=0, le=2**53)]  # when the application last wrote the file
    content: Content
    file_name: Annotated[str, Meta(max_length=255)] = ""  # on its author's device
    fingerprint: Fingerprint | None = None  # of the first file
    cause: Literal["edit", "revert", "decision"] = "edit"  # for display only
    parent: Id | None = None
    ancestors: Vector = {}
    overruled: Vector = {}
    builds_on: Id | None = None  # the previous row of its chain; None for a snapshot
    is_copy: bool = False  # the row is no version, and only stores the content of the one that it describes

    def __post_init__(self) -> None:
        if any(number >= self.number for number in (*self.ancestors.values(), *self.overruled.values())):
            raise ValueError("it supersedes a later version")  # which could leave a cycle, and no head
        content = self.content
        if self.format != 1 + bool(content.parts) or content != Content.of(content.files) or not content.is_database:
            raise ValueError("its content does not match its files")
        for file in content.files:
            has_pages = file.page_size in PAGE_SIZES and file.size > 0 and not file.size % file.page_size
            if file.parts or not (has_pages if file.is_database else file.size <= PLAIN_BYTES):
                raise ValueError("a file is neither a whole number of pages nor a small plain file")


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

    @property
    def fingerprint(self) -> Fingerprint:
        """That of its record. Without one, only its tables are known."""
        return self.record.fingerprint or Fingerprint(dict.fromkeys(self.record.content.files[0].rows, ()))

    def is_foreign_to(self, other: Version) -> bool:
        """Return whether the two clearly belong to different applications."""
        return compare(self.fingerprint, other.fingerprint) is Match.DIFFERENT

    def descends_from(self, other: Version) -> bool:
        """Return whether the application wrote this version on top of the other."""
        return _includes(self.record.ancestors, other)

    def supersedes(self, other: Version) -> bool:
        return self.descends_from(other) or _includes(self.record.overruled, other)

    def has_overruled(self, other: Version) -> bool:
        """Return whether the other version was on the side of a conflict that has lost to this one's."""
        return self.supersedes(other) and not self.descends_from(other)


type Side = Sequence[Version]  # newest first
type Chain = Sequence[Version]  # the snapshot first


class Stored(Struct, frozen=True):
    """A version with all that is needed to read it, even after the rows of its chain have been deleted."""

    version: Version
    blobs: tuple[Blob, ...]  # the snapshot, and then the deltas
    sizes: tuple[int, ...]  # of the files in the snapshot

    @classmethod
    def of(cls, version: Version, chain: Chain) -> Stored:
        blobs = tuple(each.blob for each in chain if each.blob is not None)
        return cls(version, blobs, tuple(each.size for each in chain[0].record.content.files))

    @property
    def content(self) -> Content:
        return self.version.record.content


class Graph:
    """The versions that a device knows. `stored` has the blobs that it has, and `lost` those that no member has.

    `rows` also has the copies, which can begin a chain but are never a head.
    """

    def __init__(self, versions: Iterable[Version], stored: Collection[Blob] = (), lost: Collection[Blob] = ()) -> None:
        self.rows = sorted(versions, key=attrgetter("order"), reverse=True)
        self.versions = [each for each in self.rows if not each.record.is_copy]
        self._by_id = {each.id: each for each in self.rows}
        self.blobs = stored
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
        return next((each.record.content.files[0].name or each.record.file_name for each in self.versions), "")

    @property
    def companions(self) -> list[str]:
        """The names of the other files in the newest version."""
        return [each.name for version in self.versions[:1] for each in version.record.content.parts[1:]]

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
        """Return a chain that gives a version's content. With `stored`, all of it must be here.

        The one with the latest snapshot is preferred, because the most members may get it, and then the version's own.
        """
        own = [self._by_id[version.id]] if version.id in self._by_id else []
        alike = [each for each in self.rows if each.digest == version.digest]
        chains = filter(None, map(self._chain, (*own, *alike)))
        for chain in sorted(chains, key=lambda each: each[0].hlc, reverse=True):
            blobs = [each.blob for each in chain if each.blob is not None]
            if all(blob in self.blobs if stored else blob not in self._lost for blob in blobs):
                return chain
        return None

    def stored(self, version: Version) -> Stored | None:
        chain = self.chain_of(version, stored=True)
        return Stored.of(version, chain) if chain else None

    def origin(self, version: Version) -> Version:
        """Return the version that an application wrote, if a node has only repeated it to absorb another side."""
        for each in self.with_digest(version.digest):
            version = each if version.record.cause == "edit" and version.record.parent == each.id else version
        return version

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


def line_of(head: Version, known: Iterable[Version]) -> list[Version]:
    """Return a head and the known versions that led to it, newest first. Its vector may not reach back to them all."""
    line, by_id = [head], {each.id: each for each in known}
    for each in sorted(by_id.values(), key=attrgetter("order"), reverse=True):
        if line[-1].descends_from(each) and by_id.get(line[-1].record.parent or "", each) is each:
            line.append(each)
    return line


def sides_before(decision: Version, known: Iterable[Version]) -> list[Side]:
    """Return the sides of the conflict that a decision has ended, as far as they are still known."""
    return Graph(each for each in known if decision.supersedes(each)).sides


def before_plain_edits(version: Version, known: Iterable[Version]) -> Version:
    """Return the earliest version since which only plain files have changed. Those can make an application delete."""

    def databases(of: Version) -> list[str]:
        return [each.digest if each.is_database else "" for each in of.record.content.files]

    return list(takewhile(lambda each: databases(each) == databases(version), line_of(version, known)))[-1]


def common_ancestor(heads: Sequence[Version], known: Iterable[Version]) -> tuple[Version | None, bool]:
    """Return the latest known version from which all heads descend, and whether it has the content where they fork."""
    common = [each for each in known if all(head.descends_from(each) for head in heads)]
    if not common:
        return None, False
    latest = max(common, key=attrgetter("order"))
    covered = _merged(each.lineage for each in common if each.digest == latest.digest)
    lineages = [each.lineage for each in heads]
    return latest, all(covered.get(name, 0) >= min(each.get(name, 0) for each in lineages) for name in lineages[0])


def successor(
    parents: Sequence[Version], content: Content, branch: str, time_ms: int, *, overruling: Sequence[Version] = ()
) -> Record:
    """Describe a new version. `branch` must be new, or end with one of the parents or their ancestors."""
    superseded = [*parents, *overruling]
    overruled = [*(each.record.overruled for each in superseded), *(each.lineage for each in overruling)]
    ancestors = _merged(each.lineage for each in parents)
    return Record(
        format=2 if content.parts else 1,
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
