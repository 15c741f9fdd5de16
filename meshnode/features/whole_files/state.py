"""What a device knows about its file, and the step that follows from it. The follower and `status` both ask here."""

from __future__ import annotations

from enum import Enum, StrEnum, auto
from typing import TypeAlias

import msgspec
from msgspec.structs import replace

from meshnode.features.whole_files.versions import Content, Graph, Version
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.adopted_files import Wait
from meshnode.store.tables.whole_files import WholeFile


class Stamp(msgspec.Struct, frozen=True, array_like=True):
    """Changes whenever a database is written or replaced. Each part is the inode, size, mtime and ctime of a file."""

    database: tuple[int, ...] = ()  # empty if it is missing
    wal: tuple[int, ...] = ()  # empty if it is missing or has no content


class Identity(msgspec.Struct, frozen=True):
    """Tells a file that SQLite has changed from one that was put in its place."""

    birth: str = ""  # see `birth_of`
    counter: int = 0  # the change counter in its header
    is_wal: bool = False  # then most commits leave the counter as it is

    def continues(self, earlier: Identity) -> bool:
        has_advanced = self.counter > earlier.counter or (self.is_wal and self.counter == earlier.counter)
        return bool(self.birth) and self.birth == earlier.birth and has_advanced


class Defect(StrEnum):
    """Why a file cannot be a version."""

    MISSING = "missing"
    EMPTY = "empty"
    DAMAGED = "damaged"


Reading: TypeAlias = Content | Defect


class Installation(msgspec.Struct, frozen=True):
    """A replacement that may or may not have happened. `draft`, `inode` and `identity` describe the new file."""

    version: Version
    draft: str
    inode: int
    identity: Identity
    copy: str  # where the old file is kept, if anywhere


class FileState(msgspec.Struct, frozen=True, kw_only=True):
    """How far a file has synced. Without a stored state, only the file's content tells which version it has."""

    base: Version | None = None
    reading: Reading = Defect.MISSING  # what the file held when it was last read
    stamp: Stamp | None = None  # while the file has this stamp, `reading` holds; None if it must be read again
    identity: Identity = Identity()  # at the last reading
    base_identity: Identity = Identity()  # when the file last had the base's content
    gives_way: bool = False  # the file is to be replaced, whatever it holds
    is_suspect: bool = False  # it has had a defect, so other content at its path may be an unrelated database
    is_confirmed: bool = False  # the user wants to sync what the next reading finds, even if it is suspect
    confirmed: str = ""  # the digest of that reading
    installing: Installation | None = None
    copy: str = ""  # the latest copy in `before-adopt`
    warning: str = ""  # that this copy seems to be another application's database
    is_open: bool = False  # a program had it open at the last look
    error: str = ""  # why the last round failed
    wait: Wait = Wait.NONE  # what ends that error, if it ends without the user


class Step(Enum):
    """What a round does next."""

    NOTHING = auto()
    PAUSE = auto()
    PUBLISH = auto()
    STORE_AGAIN = auto()  # the base's rows are gone, and other devices may need them
    AWAIT_VERSION = auto()
    AWAIT_CONTENT = auto()
    AWAIT_DECISION = auto()
    INSTALL = auto()


def load(tx: Tx, file: WholeFile) -> FileState:
    """Return a file's state. An unreadable one is forgotten, which can cause a conflict but no loss."""
    try:
        return msgspec.msgpack.decode(meta.read(tx, file.state_key), type=FileState)
    except (msgspec.DecodeError, TypeError):
        return FileState()


def save(tx: Tx, file: WholeFile, state: FileState) -> None:
    meta.write(tx, file.state_key, msgspec.msgpack.encode(state))


def with_reading(state: FileState, reading: Reading, stamp: Stamp | None, identity: Identity) -> FileState:
    """Return the state of a file that has just been read."""
    confirmed = reading.digest if state.is_confirmed and isinstance(reading, Content) else state.confirmed
    return replace(state, reading=reading, stamp=stamp, identity=identity, is_confirmed=False, confirmed=confirmed)


def at_version(state: FileState, version: Version) -> FileState:
    """Return the state of a file that has a version's content."""
    state = replace(state, base=version, base_identity=state.identity, reading=version.record.content)
    return replace(state, gives_way=False, is_suspect=False, confirmed="")


def recognized(state: FileState, graph: Graph) -> FileState:
    """Move the base to a known version with the file's content, or note that the file has become suspect."""
    base, reading = state.base, state.reading
    if isinstance(reading, Defect):
        return replace(state, is_suspect=base is not None)
    current = graph.current
    if current is not None and current.digest == reading.digest and not (base and base.supersedes(current)):
        return at_version(state, current)
    if state.gives_way:
        return state
    equal = graph.with_digest(reading.digest)
    if base is None:
        return at_version(state, equal[0]) if equal else state
    if reading.digest == base.digest:
        return at_version(state, next((each for each in equal if each.descends_from(base)), base))
    if unseen := [each for each in equal if not base.supersedes(each)]:
        return at_version(state, unseen[0])
    if reading.digest == state.confirmed:
        return replace(state, is_suspect=False)
    if _looks_lost(reading, base.record.content, is_same_file=state.identity.continues(state.base_identity)):
        return replace(state, is_suspect=True)
    # An earlier version in place of a lost file is a backup. In a healthy file, it is the application's own change.
    return at_version(state, equal[0]) if equal and state.is_suspect else state


def _looks_lost(content: Content, earlier: Content, *, is_same_file: bool) -> bool:
    """Return whether a file has lost all its rows or, if it may be another file, half of those of one table."""
    if is_same_file:
        return earlier.has_rows and not content.has_rows
    return any(2 * content.rows.get(table, 0) <= count for table, count in earlier.rows.items() if count)


def next_step(state: FileState, graph: Graph) -> Step:
    """Decide what to do with a file, provided that its last reading still holds."""
    base, reading = state.base, state.reading
    is_new = state.gives_way or (base is None and reading in (Defect.MISSING, Defect.EMPTY))
    if not is_new:
        if isinstance(reading, Defect) or state.is_suspect:
            return Step.PAUSE
        if base is None or reading.digest != base.digest:
            return Step.PUBLISH
        if not graph.is_superseded(base) and graph.chain_of(base) is None:
            return Step.STORE_AGAIN
    if graph.current is None:
        return Step.AWAIT_DECISION if graph.sides else Step.AWAIT_VERSION
    if not is_new and base is not None and base.digest == graph.current.digest:
        return Step.NOTHING
    return Step.INSTALL if graph.chain_of(graph.current, stored=True) else Step.AWAIT_CONTENT


def needs_copy(state: FileState, graph: Graph, target: Version) -> bool:
    """Return whether replacing a file with `target` removes content that the application has not moved on from."""
    if state.base is None:
        return True
    return not any(map(target.descends_from, (state.base, *graph.with_digest(state.base.digest))))
