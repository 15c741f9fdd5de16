"""What a device knows about its files, and the step that follows from it. The follower and `status` both ask here.

Three facts decide a step: the *base*, which is the version that the files last had; the *reading*, which is what they
hold now; and the graph of all versions, whose `current` one is None during a conflict. A round reads the files, lets
`recognized` move the base if they hold a known version, and does what `next_step` says. Neither function has an effect.

Suppose that `desk` and `lap` both have version 1, with the content A, and take turns. This is `lap`'s side:

| What has happened                  | Base | Reading | Current | Step           |
|------------------------------------|------|---------|---------|----------------|
| Nothing                            | 1    | A       | 1       | NOTHING        |
| `desk` saves B as version 2        | 1    | A       | 2       | AWAIT_CONTENT  |
| Its content arrives                | 1    | A       | 2       | INSTALL        |
| The user saves C                   | 2    | C       | 2       | PUBLISH        |
| C is published as version 3        | 3    | C       | 3       | NOTHING        |
| `desk` has saved D, based on 2 too | 3    | C       | None    | AWAIT_DECISION |
| The file is deleted                | 3    | Missing | None    | PAUSE          |

An unpublished save comes first, so an installation replaces one only if the files are to give way, as after
`--existing replace`. Files that may have lost their data are never published without the user: they are *suspect*, and
pause.
"""

from enum import Enum, StrEnum, auto

import msgspec
from msgspec.structs import replace

from meshnode.app_files.whole_files.versions import Content, Graph, Version
from meshnode.model.fingerprint import Fingerprint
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
        """Return whether this is the same file as `earlier`, and SQLite may have committed to it since."""
        has_advanced = self.counter > earlier.counter or (self.is_wal and self.counter == earlier.counter)
        return bool(self.birth) and self.birth == earlier.birth and has_advanced


class Defect(StrEnum):
    """Why a file cannot be a version."""

    MISSING = "missing"
    EMPTY = "empty"
    DAMAGED = "damaged"
    INCOMPLETE = "incomplete"  # only some files of the unit are missing or empty


Reading = Content | Defect


class Installation(msgspec.Struct, frozen=True):
    """A replacement that a crash may have interrupted at any point. The digests are as in `FileState`."""

    version: Version
    before: tuple[str, ...]
    after: tuple[str, ...]
    uncut: tuple[str, ...]  # those that plain files have between being overwritten and truncated
    copies: tuple[str, ...]  # where the old files are kept, if anywhere
    loss: str  # the notice about the tables that lose half of their rows or more in this version
    formats: tuple[str, ...] = ()  # of the new files

    def can_resume(self, digests: tuple[str, ...]) -> bool:
        """Return whether nothing but this installation has changed the files."""
        files = zip(digests, self.before, self.after, strict=False)
        return all(found in (old, new, *self.uncut) for found, old, new in files)

    def is_void(self, digests: tuple[str, ...]) -> bool:
        """Return whether the installation can be forgotten, because the files cannot be a mixture of two versions.

        That is so if all are still the old ones. It is also so if it changes only one file, and something else has
        written to the files since: they then count as an edit of the old version.
        """
        changes_one = sum(old != new for old, new in zip(self.before, self.after, strict=True)) <= 1
        return digests == self.before or (changes_one and not self.can_resume(digests))


class FileState(msgspec.Struct, frozen=True, kw_only=True):
    """How far a file has synced. Without a stored state, only the file's content tells which version it has."""

    base: Version | None = None
    reading: Reading = Defect.MISSING  # what the file held when it was last read
    digests: tuple[str, ...] = ()  # each file's digest or defect at that time, in this device's order
    formats: tuple[str, ...] = ()  # likewise; see `inspection.format_of`
    fingerprint: Fingerprint = Fingerprint()  # of the first file at that time
    own_formats: tuple[str, ...] = ()  # the formats of the last save here, once another version has replaced it
    stamps: tuple[Stamp, ...] | None = None  # while the files have these, `reading` holds; None to read them again
    identities: tuple[Identity, ...] = ()  # at the last reading, in the order of the reading's files
    base_identities: tuple[Identity, ...] = ()  # when the files last had the base's content
    may_need_repair: bool = True  # until a reading finds none of the faults in `repair`
    gives_way: bool = False  # the file is to be replaced, whatever it holds
    is_suspect: bool = False  # it has had a defect or lost much of its data, so its content may be another database
    is_confirmed: bool = False  # the user wants to sync what the next reading finds, even if it is suspect
    confirmed: str = ""  # the digest of the reading that the user has confirmed
    installation: Installation | None = None
    copy: str = ""  # the first of the latest copies in `before-adopt`
    warning: str = ""  # that this copy seems to be another application's database
    is_open: bool = False  # a program had it open at the last look
    holder: str = ""  # that program, if the platform tells
    error: str = ""  # why the last round failed
    wait: Wait = Wait.NONE  # what ends that error, if it ends without the user

    @property
    def has_new_format(self) -> bool:
        """Whether the application here may be too old for the files."""
        return any(own and now and own != now for own, now in zip(self.own_formats, self.formats, strict=False))


class Step(Enum):
    """What a round does next."""

    NOTHING = auto()
    PAUSE = auto()
    PUBLISH = auto()
    STORE_AGAIN = auto()  # the base's rows are gone, and other devices may need them
    AWAIT_VERSION = auto()
    AWAIT_CONTENT = auto()
    AWAIT_DECISION = auto()
    AWAIT_FILES = auto()  # the current version has more or fewer files than this device has named
    INSTALL = auto()


def load(tx: Tx, file: WholeFile) -> FileState:
    """Return a file's state. An unreadable one is forgotten, which can cause a conflict but no loss."""
    try:
        return msgspec.msgpack.decode(meta.read(tx, file.state_key), type=FileState)
    except msgspec.DecodeError, TypeError:
        return FileState()


def save(tx: Tx, file: WholeFile, state: FileState) -> None:
    meta.write(tx, file.state_key, msgspec.msgpack.encode(state))


def with_reading(state: FileState, reading: Reading) -> FileState:
    """Return the state of a file that has just been read."""
    confirmed = reading.digest if state.is_confirmed and isinstance(reading, Content) else state.confirmed
    return replace(state, reading=reading, is_confirmed=False, confirmed=confirmed)


def is_only_repaired(earlier: FileState, identities: tuple[Identity, ...]) -> bool:
    """Return whether repaired files, last read as damaged, are the same files that had the base, and no substitutes."""
    if earlier.reading is not Defect.DAMAGED or len(identities) != len(earlier.base_identities):
        return False
    return all(
        now == then or now.continues(then) for now, then in zip(identities, earlier.base_identities, strict=True)
    )


def at_version(state: FileState, version: Version) -> FileState:
    """Return the state of a file that has a version's content."""
    state = replace(state, base=version, base_identities=state.identities, reading=version.record.content)
    return replace(state, gives_way=False, is_suspect=False, confirmed="")


def recognized(state: FileState, graph: Graph) -> FileState:
    """Move the base to a known version with the file's content, or note that the file has become suspect."""
    base, reading = state.base, state.reading
    if state.installation:
        return state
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
    # The file is unchanged. If a descendant of the base has the same content, the file has that version too.
    if reading.digest == base.digest:
        return at_version(state, next((each for each in equal if each.descends_from(base)), base))
    # The file has changed to the content of a newer or concurrent version, as when it was copied from another device.
    if unseen := [each for each in equal if not base.supersedes(each)]:
        return at_version(state, unseen[0])
    if reading.digest == state.confirmed:
        return replace(state, is_suspect=False)
    if _looks_lost(reading, base.record.content, state):
        return replace(state, is_suspect=True)
    # If `equal` has a version now, it is an earlier one. In a suspect file, that is a restored backup, so the base
    # moves back to it. In a healthy file, the application has undone a change, which is published like any other.
    return at_version(state, equal[0]) if equal and state.is_suspect else state


def _looks_lost(content: Content, earlier: Content, state: FileState) -> bool:
    """Return whether a reading looks like lost data, rather than an edit of the `earlier` content. That is so if:

    - the unit had rows, and has none;
    - a database may have been replaced by another file, and a table has lost half of its rows or more; or
    - a plain file has been replaced by an empty one. A new inode alone means nothing, since many are saved that way.
    """
    identities = dict(enumerate(zip(state.identities, state.base_identities, strict=False)))
    for file_no, (new, old) in enumerate(zip(content.files, earlier.files, strict=False)):
        now, then = identities.get(file_no, (Identity(), Identity()))
        has_halved = any(2 * new.rows.get(table, 0) <= count for table, count in old.rows.items() if count)
        if old.is_database and has_halved and not now.continues(then):
            return True
        if old.size and not new.size and now.birth != then.birth:
            return True
    return earlier.has_rows and not content.has_rows


def model_for(state: FileState, graph: Graph, files: int) -> Content | None:
    """Return a version's content with this number of files. A new reading takes their order and names from it."""
    return next((each for each in _known_contents(state, graph) if len(each.files) == files), None)


def known_digests(state: FileState, graph: Graph) -> set[str]:
    """Return the digest of each file in the versions that the files may have."""
    return {file.digest for content in _known_contents(state, graph) for file in content.files}


def _known_contents(state: FileState, graph: Graph) -> list[Content]:
    versions = (state.installation and state.installation.version, state.base, *graph.versions)
    return [each.record.content for each in versions if each]


def next_step(state: FileState, graph: Graph) -> Step:
    """Decide what to do with a unit, provided that its last reading still holds."""
    base, reading = state.base, state.reading
    if state.installation:
        return Step.INSTALL if state.installation.can_resume(state.digests) else Step.PAUSE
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
    if state.digests and len(state.digests) != len(graph.current.record.content.files):
        return Step.AWAIT_FILES
    return Step.INSTALL if graph.chain_of(graph.current, stored=True) else Step.AWAIT_CONTENT


def needs_copy(state: FileState, graph: Graph, target: Version) -> bool:
    """Return whether to keep a copy of the files before `target` replaces them.

    None is needed if `target` was written on top of their content. One is if they have no base, or if they have the
    side of a conflict that the user has overruled.
    """
    if state.base is None:
        return True
    return not any(map(target.descends_from, (state.base, *graph.with_digest(state.base.digest))))
