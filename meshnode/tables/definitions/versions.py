"""The order of file versions, and the version at which each event was written.

A file's version says which of the application's migrations it has had. Events carry none, so each device publishes its
version changes. They divide its events into periods, by their clocks.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from itertools import pairwise
from typing import Final, NamedTuple

from msgspec import msgpack

from meshnode.codec.digest import blake3_256
from meshnode.model.hlc import ZERO, Hlc
from meshnode.model.schema_records import FileVersion, Published, VersionChange, VersionSetting

_ID_BYTES: Final = 8


class Order(Enum):
    """How one version relates to another."""

    OLDER = auto()
    SAME = auto()
    NEWER = auto()
    UNORDERED = auto()
    UNKNOWN = auto()  # one of them has no version: its node is older, has no file, or has the check turned off

    @property
    def is_ahead(self) -> bool:
        """Whether the first version may have a migration that the second lacks."""
        return self in (Order.NEWER, Order.UNORDERED)


@dataclass(frozen=True, slots=True)
class AppVersion:
    """A file version, in a form that is quick to compare."""

    id: bytes
    number: int = field(compare=False)  # PRAGMA user_version
    steps: frozenset[bytes] = field(compare=False)  # hashes of the migrations that the file lists as applied
    label: str = field(compare=False)  # for messages
    declared: int | None = field(default=None, compare=False)  # by the application, in `Database.migration`
    settings: tuple[VersionSetting, ...] = field(default=(), compare=False)

    @classmethod
    def of(cls, version: FileVersion) -> AppVersion:
        declared = version.declared if isinstance(version.declared, int) else None
        parts = [version.number.to_bytes(8, "big", signed=True), *version.steps]
        if declared is not None:
            parts.append(declared.to_bytes(8, "big"))
        if settings := version.settings or ():
            parts.append(msgpack.encode(settings))
        digest = blake3_256(b"".join(parts))
        return cls(digest[:_ID_BYTES], version.number, frozenset(version.steps), version.label, declared, settings)

    @property
    def is_blank(self) -> bool:
        """Whether the file records no version in any way."""
        return not (self.number or self.steps or self.settings) and self.declared is None

    def has_higher_setting(self, other: AppVersion) -> bool:
        """Return whether a setting that both versions have is higher in this one. Earlier releases publish none."""
        theirs = {(each.table, each.name): each.numbers for each in other.settings}
        return any(each.numbers > theirs.get((each.table, each.name), each.numbers) for each in self.settings)

    def is_within(self, other: AppVersion) -> bool:
        """Return whether the other version lists every migration that this one does."""
        return self.number <= other.number and self.steps <= other.steps


def version_of(version: FileVersion | None) -> AppVersion | None:
    return None if version is None else AppVersion.of(version)


class Period(NamedTuple):
    """The events that one file produced at one version."""

    version: AppVersion | None
    change: VersionChange

    def starts_with(self, hlc: Hlc) -> bool:
        """Return whether an event was captured together with the migration."""
        return self.change.migrated and hlc.physical <= self.change.until_ms


class Upgrade(NamedTuple):
    """A migration of one file to another version."""

    site: bytes
    before: AppVersion | None
    after: AppVersion
    change: VersionChange
    end: VersionChange | None  # the file's next version change


class Versions:
    """The version history of every member's files."""

    def __init__(self, changes: Iterable[Published[VersionChange]]) -> None:
        self.by_id: dict[bytes, AppVersion] = {}
        self._periods: dict[tuple[bytes, int], list[Period]] = {}
        self._created: dict[tuple[bytes, int], set[str]] = {}
        for site, change in changes:
            remaining = self.created_in(site, change.file).difference(change.dropped)
            self._created[site, change.file] = remaining.union(change.created)
            version = version_of(change.version)
            if version is not None:
                self.by_id[version.id] = version
            self._periods.setdefault((site, change.file), []).append(Period(version, change))
        self.created = set[str]().union(*self._created.values())  # in any member's file
        self.has_migrations = any(each.change.migrated for periods in self._periods.values() for each in periods)
        # Alembic keeps only the latest revision, so its order is known only from the migrations that members ran.
        self._upgrades: list[tuple[AppVersion, AppVersion]] = []
        self._orders: dict[tuple[AppVersion, AppVersion], Order] = {}
        steps = (pair for periods in self._periods.values() for pair in pairwise(periods))
        for (old, _), (new, change) in sorted(steps, key=lambda pair: pair[1].change.issued):
            # Skip a pair whose order is known already, so that a downgrade cannot reverse it.
            if old and new and change.migrated and not (self._leads_to(old, new) or self._leads_to(new, old)):
                self._upgrades.append((old, new))

    def created_in(self, site: bytes, file: int) -> set[str]:
        """Return the tables that a file has got without a change of version, and still has."""
        return self._created.get((site, file), set())

    def period(self, site: bytes, file: int, hlc: Hlc) -> Period | None:
        return next((each for each in reversed(self._periods.get((site, file), ())) if each.change.after < hlc), None)

    def periods(self, site: bytes, file: int) -> Sequence[Period]:
        return self._periods.get((site, file), ())

    def upgrades(self, site: bytes, file: int) -> Iterator[Upgrade]:
        periods = self.periods(site, file)
        for at, (old, (version, change)) in enumerate(pairwise(periods), 2):
            if version and change.migrated and old.version != version:
                yield Upgrade(site, old.version, version, change, periods[at].change if at < len(periods) else None)

    def latest(self, site: bytes, file: int) -> Period | None:
        return self._periods.get((site, file), [None])[-1]

    def has_migrated(self, site: bytes, file: int) -> bool:
        return any(each.change.migrated for each in self._periods.get((site, file), ()))

    def first_run(self, version: AppVersion) -> Hlc:
        """Return the clock just before the first migration of any file to a version, or ZERO if there was none."""
        changes = (each.change for periods in self._periods.values() for each in periods if each.version == version)
        return min((each.after for each in changes if each.migrated), default=ZERO)

    def previous(self, site: bytes, file: int) -> AppVersion | None:
        """Return the version that a file had before its current one, or None if it is unknown."""
        versions = [each.version for each in self._periods.get((site, file), ())]
        return next((each for each in reversed(versions) if each != versions[-1]), None)

    def shared_upgrades(self, site: bytes, file: int) -> Iterator[tuple[Period, bytes, Period]]:
        """Yield each upgrade of a file with every other member's upgrade that ran some of the same migrations.

        Each item has the period that `site`'s upgrade began, the other member's site, and that member's period.
        """
        for before, own in self._upgrades_of(site, file):
            for other_site, other_file in self._periods:
                for other_before, other in self._upgrades_of(other_site, other_file) if other_site != site else ():
                    # Two upgrades overlap if each starts before the other ends.
                    if self.compare(before, other.version) is self.compare(other_before, own.version) is Order.OLDER:
                        yield own, other_site, other

    def _upgrades_of(self, site: bytes, file: int) -> Iterator[tuple[AppVersion | None, Period]]:
        steps = pairwise(self._periods.get((site, file), ()))
        return ((old.version, new) for old, new in steps if new.change.migrated and old.version != new.version)

    def compare(self, one: AppVersion | None, other: AppVersion | None) -> Order:
        """Return how the first version relates to the second."""
        if one is None or other is None:
            return Order.UNKNOWN
        if one.declared is not None and other.declared is not None and one.declared != other.declared:
            return Order.OLDER if one.declared < other.declared else Order.NEWER
        if one.settings != other.settings:
            higher, lower = one.has_higher_setting(other), other.has_higher_setting(one)
            if higher != lower:
                return Order.NEWER if higher else Order.OLDER
        if one == other or (one.number, one.steps) == (other.number, other.steps):  # only one may be declared
            return Order.SAME
        if (one, other) not in self._orders:
            older, newer = self._leads_to(one, other), self._leads_to(other, one)
            if older == newer:  # upgrades lead both ways, or neither
                self._orders[one, other] = Order.UNORDERED
            elif older:
                self._orders[one, other] = Order.OLDER
            else:
                self._orders[one, other] = Order.NEWER
        return self._orders[one, other]

    def any_ahead_of(self, version: AppVersion | None) -> bool:
        """Return whether any member has had a version with a migration that this one may lack."""
        return any(self.compare(each, version).is_ahead for each in self.by_id.values())

    def _leads_to(self, start: AppVersion, end: AppVersion) -> bool:
        """Return whether a chain of the members' upgrades leads from one version to another."""
        seen, todo = {start}, [start]
        while todo:
            if (version := todo.pop()).is_within(end):
                return True
            reached = {new for old, new in self._upgrades if version.is_within(old)} - seen
            seen |= reached
            todo += reached
        return False
