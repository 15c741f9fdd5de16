"""List and explain the conflicts of whole files. Importing this does not load the engine.

A conflict is not stored. It follows from the version table, so every device lists the same one for as long as it lasts.
A decided one follows from the version that has ended it.
"""

from collections.abc import Callable, Iterable, Sequence
from functools import cached_property
from pathlib import Path
from typing import Final

import msgspec

from meshnode.api.times import local_iso, local_text
from meshnode.api.views.conflicts import CardChoice, CardSide, ConflictCard, ConflictView, SideView
from meshnode.app_files.adoption.profiles.applications import title_of
from meshnode.app_files.whole_files import differences, retention, state, summaries, version_table
from meshnode.app_files.whole_files.differences import Changes
from meshnode.app_files.whole_files.version_table import VersionTable, device_names
from meshnode.app_files.whole_files.versions import Graph, Side, Stored, Version, common_ancestor, sides_before
from meshnode.codec.digest import blake3_256
from meshnode.errors import UsageError
from meshnode.model.conflict import ID_BYTES, Status
from meshnode.model.fingerprint import Match, compare
from meshnode.model.formatting import quoted, size_text
from meshnode.model.membership import Membership
from meshnode.model.site import short_text, site_text
from meshnode.runtime.site_lookup import find_site, named_sites
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import whole_files

KIND: Final = "file"
NOT_ARRIVED: Final = "that version has not arrived completely on this device"

_ID_DIGITS: Final = 8  # the shortest accepted prefix of an ID
_LISTED: Final = 8  # tables or sides in a sentence
_TABLES_SHOWN: Final = 50  # for one side


class FileConflict:
    """The sides of one file, within one snapshot of the store. `decision` is the version that has ended it."""

    def __init__(
        self, tx: Tx, membership: Membership, table: VersionTable, sides: list[Side], decision: Version | None = None
    ) -> None:
        self.table = table
        self.sides = sides
        self.decision = decision
        self.status = Status.OPEN if decision is None else Status.RESOLVED
        self.file = next((each for each in whole_files.read_all(tx) if each.schema == table.schema), None)
        self.name = title_of(self.file.path if self.file else version_table.file_name(tx, table), table.schema)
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
        return " and ".join(dict.fromkeys(self._names.get(site, short_text(site)) for site in self._authors(side)))

    def label(self, side: Side) -> str:
        return f"Keep the version from {self.devices(side)}"

    def choice_name(self, side: Side) -> str:
        """Name a side after its device, which stays right if the device changes the file again."""
        site = self._authors(side)[0]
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
            status=self.status.value,
            recorded_ms=max(side[0].hlc[0] for side in self.sides),
            change=0,
            kind=KIND,
            content_id=self.table.schema,
            row_name=self.name,
            summary=self._summary(local_iso),
            group=self.id,
        )

    def card(self, folder: Path | None) -> ConflictCard:
        """Explain the conflict. Large files are compared only with a folder for their copies."""
        effect = (
            "Every device switches to this version, without the changes in the other. The other version is not "
            "deleted: the device that has it keeps a backup, and shows you where."
        )
        sides = [self._card_side(side, folder) for side in self.sides]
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
            summary=self._summary(local_text),
            status=self.status.value,
            sides=sides,
            choices=[] if self.decision else choices,
        )

    @cached_property
    def _kept(self) -> dict[str, Stored]:
        return retention.kept(self._tx, self.table)

    def _card_side(self, side: Side, folder: Path | None) -> CardSide:
        """Show what a side has changed since the common ancestor, or without one, how it differs from another side."""
        head, other = side[0], next(each for each in self.sides if each is not side)
        fork, _ = common_ancestor([each[0] for each in self.sides], (each.version for each in self._kept.values()))
        if fork and len(fork.record.content.files) != len(head.record.content.files):
            fork = None  # it would only show that a file was added
        since = f"the version from {self.devices(other)}"
        if fork:
            since = f"the last version that the devices had in common, from {local_text(fork.record.time_ms)}"
        old = fork or other[0]
        changes, is_complete = self._difference(old, side, folder)
        note = f"Version {head.id}, {size_text(head.record.content.size)}, compared with {since}."
        if not is_complete or len(changes) > _TABLES_SHOWN:
            note += " It may have more changes than could be listed."
        return CardSide(
            heading=f"Changed on {self._origin(side)}{self._outcome(side)}",
            written_ms=head.record.time_ms,
            shown=side is self.own_side,
            fields=summaries.fields(changes)[:_TABLES_SHOWN],
            summary=summaries.counted(changes) or summaries.estimated(old.record.content, head.record.content),
            highlights=summaries.highlights(changes),
            note=note,
            version=head.id if head.id in self._kept else "",
        )

    def _difference(self, old: Version, side: Side, folder: Path | None) -> tuple[dict[str, Changes], bool]:
        if side not in self.sides[:_LISTED] or not self._kept.keys() >= {old.id, side[0].id}:
            return {}, False
        if self.decision and max(old.record.content.size, side[0].record.content.size) > differences.QUICK_BYTES:
            return {}, False  # a page can have many such cards, and the file's timeline has their changes
        return differences.find(differences.Comparison(self._kept[old.id], self._kept[side[0].id], folder, self._tx))

    def _summary(self, when: Callable[[int], str]) -> str:
        changes = (f"on {self._origin(side)} at {when(side[0].record.time_ms)}" for side in self.sides[:_LISTED])
        changed = f"The file was changed {' and '.join(changes)}."
        if self.decision:
            return f"{changed} {self._decision_text(self.decision, when)}"
        found = [self._difference(self.sides[0][0], side, None) for side in self.sides[1:]]
        tables = sorted({table for differing, is_complete in found if is_complete for table in differing})
        more = f" and {len(tables) - _LISTED:,} more" if len(tables) > _LISTED else ""
        kinds = "Tables and files" if self.sides[0][0].record.content.parts else "Tables"
        differ = f" {kinds} that differ: {', '.join(tables[:_LISTED])}{more}." if tables else ""
        if compare(self.sides[0][0].fingerprint, self.sides[1][0].fingerprint) is not Match.SAME:
            differ = " They may belong to different applications: if so, give each its own schema name."
        return f"{changed} Each device keeps its own until you choose one.{differ}"

    def _decision_text(self, decision: Version, when: Callable[[int], str]) -> str:
        chosen = next(side for side in self.sides if side[0].digest == decision.digest)
        device = self._names.get(decision.site, short_text(decision.site))
        return (
            f"The version from {self.devices(chosen)} was chosen on {device} at {when(decision.record.time_ms)}. "
            "You can bring back the other from the file's history."
        )

    def _outcome(self, side: Side) -> str:
        if self.decision is None:
            return ""
        return ", and chosen" if side[0].digest == self.decision.digest else ", and not chosen"

    def _origin(self, side: Side) -> str:
        """Name the authors of a side, and their file if the sides' files have different names."""
        names_differ = len({each[0].record.file_name for each in self.sides}) > 1
        return self.devices(side) + (f" (in {quoted(side[0].record.file_name)})" if names_differ else "")

    def _sides_by(self, site: bytes) -> list[Side]:
        return [side for side in self.sides if site in self._authors(side)]

    def _authors(self, side: Side) -> list[bytes]:
        return [self.table.graph.origin(each).site for each in side]

    def _side_view(self, side: Side) -> SideView:
        head = self.table.graph.origin(side[0])
        value = {"version": head.id, "time_ms": head.record.time_ms, "bytes": head.record.content.size}
        return SideView(
            site=site_text(head.site), name=self._names.get(head.site, ""), value=value, hlc=head.hlc, event=""
        )


def count_open(tx: Tx) -> int:
    return sum(len(each.graph.sides) > 1 for each in version_table.read_all(tx))


def open_conflicts(tx: Tx, membership: Membership) -> list[FileConflict]:
    """Return the conflicts of all files, including those that only other devices sync."""
    tables = (each for each in version_table.read_all(tx) if len(each.graph.sides) > 1)
    return [FileConflict(tx, membership, each, each.graph.sides) for each in tables]


def decided_conflicts(tx: Tx, membership: Membership) -> list[FileConflict]:
    """Return the conflicts that a user has decided, for as long as this device knows the decision and its sides."""
    found: dict[str, FileConflict] = {}
    for table in version_table.read_all(tx):
        pinned = (each.version for each in retention.kept(tx, table).values())
        known = Graph({each.name: each for each in (*table.graph.versions, *pinned)}.values()).versions
        for decision in (each for each in known if each.record.cause == "decision"):
            sides = sides_before(decision, known)
            if len(sides) > 1 and any(side[0].digest == decision.digest for side in sides):
                conflict = FileConflict(tx, membership, table, sides, decision)
                found.setdefault(conflict.id, conflict)  # two devices may have decided it
    return list(found.values())


def named(conflicts: Iterable[FileConflict], ids: Sequence[str]) -> dict[str, FileConflict]:
    """Return the conflicts that the given IDs or prefixes name. A content ID names only an open one."""
    return {
        text: each
        for each in conflicts
        for text in ids
        if (text == each.table.schema and not each.decision)
        or (len(text) >= _ID_DIGITS and each.id.startswith(text.lower()))
    }


def cards(tx: Tx, membership: Membership, ids: Sequence[str], folder: Path | None) -> dict[str, ConflictCard]:
    found = named([*decided_conflicts(tx, membership), *open_conflicts(tx, membership)], ids)
    return {text: each.card(folder) for text, each in found.items()}
