"""Choose a file's name in the mesh, unless the user has. Files with one name sync with each other.

A file's *partners* under a name are the files of the same application, the files that it has joined or that have joined
it, and in turn their partners. The others are *foreign*. A name is *mixed* if a foreign file has written to a table
with the name of one of ours, so that its rows would arrive in our file.
"""

import re
import shlex
import zlib
from collections.abc import Collection, Iterator, Sequence
from itertools import count, islice
from pathlib import PurePath
from typing import Final, NamedTuple

from msgspec import Struct

from meshnode.model.event import is_reserved
from meshnode.model.fingerprint import Fingerprint, Match, best_match, table_key
from meshnode.model.formatting import quoted
from meshnode.model.problems import Problem, Remedy
from meshnode.model.schema_records import FileId
from meshnode.model.tokens import plain_name
from meshnode.store.log import event_counts, event_log
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableNumbers
from meshnode.tables.definitions.databases import MeshFile

DEFAULT: Final = "main"

_NAME_CHARACTERS: Final = 30


class Candidate(Struct, frozen=True, kw_only=True):
    """The file that needs a name."""

    file_name: str
    fingerprints: Sequence[Fingerprint]
    whole: bool
    joins_at: Match = Match.SAME  # lower if the user has said that the mesh has this database
    id: FileId | None = None
    partners: Collection[FileId] = ()  # those that it is known to have

    @property
    def tables(self) -> set[str]:
        return {table for each in self.fingerprints for table in each.tables}

    def match(self, file: MeshFile) -> Match:
        return best_match(self.fingerprints, file.fingerprints)


class Choice(NamedTuple):
    name: str
    is_new: bool = False  # no database has had it, and the default name is another's
    similar: str = ""  # a database that may be the same, so that the user must decide between the two names


class Neighbors(NamedTuple):
    """The other files under one name."""

    partners: list[MeshFile]
    foreign: list[MeshFile]


def choose(
    tx: Tx, ours: Candidate, files: Sequence[MeshFile], *, in_use: Collection[str] = (), current: str = DEFAULT
) -> Choice:
    """Return the name of the file's database in the mesh, or else a free one.

    `in_use` has the names of this device's other files, and `current` is the one to keep if nothing speaks against it.
    """
    # A file can take over a name that was released in the other mode, since the two modes store nothing in common.
    files = [each for each in files if each.is_active or each.is_whole == ours.whole]
    taken = {*in_use, *(each.name for each in files)}
    stem = _stem(ours.file_name)
    if not ours.tables:
        named_alike = {each.name for each in files if each.file_name == ours.file_name} or ({stem} & taken)
        return Choice(current if current in named_alike else min(named_alike, default=current))

    matches = {name: _match(tx, ours, neighbors(ours, files, name)) for name in sorted({each.name for each in files})}
    same = [name for name, match in matches.items() if match is Match.SAME]
    same = [name for name in same if _has_active_partner(ours, files, name)] or same
    for name in (current, stem):
        if name in same:
            return Choice(name)
    # While the default name is free, every other name is a user's choice, made to keep that database apart.
    if DEFAULT not in taken and current == DEFAULT:
        return Choice(DEFAULT)
    if len(same) == 1:
        return Choice(same[0])

    similar = same or [name for name, match in matches.items() if match is Match.UNCERTAIN and name not in in_use]
    if len(similar) == 1 and ours.joins_at <= Match.UNCERTAIN:
        return Choice(similar[0])
    if not similar and (current not in taken or (ours.joins_at is Match.DIFFERENT and current not in in_use)):
        return Choice(current)
    return Choice(free_name(ours, taken), is_new=True, similar=similar[0] if similar else "")


def choose_other(
    tx: Tx, ours: Candidate, files: Sequence[MeshFile], *, in_use: Collection[str], current: str
) -> Choice:
    """Choose for a file that must leave its name: the one to which a partner has moved, or else a free one."""
    elsewhere = [each for each in files if each.name != current]
    return choose(tx, ours, elsewhere, in_use={*in_use, current, DEFAULT})


def neighbors(ours: Candidate, files: Sequence[MeshFile], name: str) -> Neighbors:
    foreign = [each for each in files if each.name == name]
    partners: list[MeshFile] = []
    while found := [each for each in foreign if _is_partner(ours, each, partners)]:
        partners += found
        foreign = [each for each in foreign if each not in found]
    return Neighbors(partners, foreign)


def is_mixed(tx: Tx, ours: Candidate, foreign: Sequence[MeshFile]) -> bool:
    """Return whether one of these files has written to a table that ours has too."""
    for site, table, table_no, events in shared_table_events(tx, ours, foreign):
        # A deleted key with a token is no other row's. Joining a mesh brings such deletes along.
        has_token = table != plain_name(table)
        written = islice(event_log.of_author_in_table(tx, site, table_no), events)
        if not has_token or any(each.columns is not None for each in written):
            return True
    return False


def shared_table_events(tx: Tx, ours: Candidate, files: Sequence[MeshFile]) -> Iterator[tuple[bytes, str, int, int]]:
    """Yield the site, table, table number and number of events for each of our tables that these files have written."""
    numbers, our_tables = TableNumbers(), ours.tables
    for file in files:
        for table in sorted(each for each in file.tables if table_key(plain_name(each)) in our_tables):
            table_no = numbers.entry(tx, file.name, table).no
            if file.id and table_no is not None and (events := event_counts.of_author(tx, file.id.site, table_no)):
                yield file.id.site, table, table_no, events


def free_name(ours: Candidate, taken: Collection[str]) -> str:
    """Name a database after its file. A suffix comes from its schema, so that two applications do not keep meeting."""
    stem = _stem(ours.file_name)
    if stem not in taken and stem != DEFAULT:
        return stem
    first = zlib.crc32(repr(sorted(ours.fingerprints[0].tables.items())).encode()) & 0xFFFF
    return next(name for number in count(first) if (name := f"{stem}-{number:04x}") not in taken)


def question(choice: Choice) -> Problem:
    """Ask whether a file belongs to a similar database."""
    similar, own = choice.similar, choice.name
    text = f"the mesh's database {quoted(similar)} resembles this one, but may hold another application's data"
    answers = f"`--schema {shlex.quote(similar)}` to sync with it, or with `--schema {own}` to keep them apart"
    remedy = Remedy("adopt", after=f"again with {answers}")
    return Problem("question-name", text, remedy, data={"similar": similar, "own": own})


def _match(tx: Tx, ours: Candidate, others: Neighbors) -> Match:
    if others.partners:
        return Match.UNCERTAIN if is_mixed(tx, ours, others.foreign) else Match.SAME
    return max(map(ours.match, others.foreign))


def _has_active_partner(ours: Candidate, files: Sequence[MeshFile], name: str) -> bool:
    return any(each.is_active for each in neighbors(ours, files, name).partners)


def _is_partner(ours: Candidate, file: MeshFile, partners: Sequence[MeshFile]) -> bool:
    family = {ours.id, *(each.id for each in partners)}
    joined_by_family = {*ours.partners, *(joined for each in partners for joined in _joined(each))}
    is_linked = file.id in joined_by_family or not family.isdisjoint(_joined(file))
    return is_linked or ours.match(file) is Match.SAME


def _joined(file: MeshFile) -> tuple[FileId, ...]:
    return file.application.partners if file.application else ()


def _stem(file_name: str) -> str:
    stem = re.sub(r"[\W_]+", "-", PurePath(file_name).stem)[:_NAME_CHARACTERS].strip("-").lower()
    return stem if stem and not is_reserved(stem, "table") else "database"
