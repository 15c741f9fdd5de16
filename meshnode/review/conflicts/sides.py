"""The versions that a card shows side by side."""

import re
from collections import Counter
from collections.abc import Collection, Sequence
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from meshnode.api.views.common import Values
from meshnode.api.views.conflicts import CardField, CardSide, TextPart
from meshnode.engine.conflicts.records import Conflict
from meshnode.model.conflict import Kind, Side, same_value
from meshnode.model.formatting import pluralize
from meshnode.model.hlc import hlc_of_rank
from meshnode.model.origin_keys import without_origin
from meshnode.model.tokens import without_internal
from meshnode.review.conflicts import part_texts, value_display
from meshnode.review.conflicts.causes import DELETED, Causes, Group
from meshnode.review.conflicts.conflict_queries import is_incomplete, shown_side
from meshnode.store.sqlite.id_maps import SiteNumbers
from meshnode.store.tables import queries, whole_rows
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.value_lookup import load_side

_COLUMNS: Final = 8  # shown per row
_LATER: Final = "A later version"
_ROWS: Final = 3  # shown against one delete
_CHARACTERS_IN_ROW: Final = 600  # per value


class Candidate(msgspec.Struct):
    """One of the versions in a group."""

    entry: Conflict
    side: Side  # as the conflict store has it
    loaded: Side  # with its value, if that is available
    shown: bool  # the application sees this version now
    owner: str = "the computed"  # if a device wrote it, "lap's", or "lap's second" if it wrote several

    @property
    def row(self) -> RowId:
        """The row that this version belongs to. In a conflict between two rows, the second side is the other row."""
        has_two_rows = self.entry.kind not in (Kind.CELL, Kind.DELETE)
        return self.entry.rival if has_two_rows and self.side is self.entry.sides[1] else self.entry.row

    @property
    def is_computed_total(self) -> bool:
        return self.entry.is_computed_total and self.side is self.entry.sides[0]


def candidates(causes: Causes, group: Group) -> list[Candidate]:
    """Return the distinct versions between which a person chooses, oldest first."""
    by_identity: dict[object, Candidate] = {}
    # Three or more versions of a cell or row make several conflicts. In other groups, only the lead has the versions.
    for entry in group.described if group.lead.kind in (Kind.CELL, Kind.ORIGIN) else [group.lead]:
        loaded = [load_side(causes.tx, SiteNumbers(), side, entry.column) for side in entry.sides]
        shown = _shown_index(causes, entry, loaded)
        for at, side in enumerate(entry.sides):
            if at == 0 and (entry.is_unconverted or (entry.detail.doubts_total and not entry.is_computed_total)):
                continue  # it has only one version
            # One write can be in several conflicts. A file's values may have no event, so ranks cannot identify them.
            identity = side.rank if entry.between_events or entry.kind is Kind.ORIGIN else id(side)
            by_identity.setdefault(identity, Candidate(entry, side, loaded[at], at == shown))
    ordered = sorted(by_identity.values(), key=lambda each: each.side.rank)
    if group.lead.kind is Kind.CELL and group.lead.between_events:
        # Put the shown value last. A value that a restore lost can rank higher, because a later event carries it.
        ordered.sort(key=lambda each: each.shown)
    written = [each for each in ordered if not each.is_computed_total]
    totals, seen = Counter(each.side.site for each in written), Counter[bytes]()
    for each in written:
        site = each.side.site
        seen[site] += 1
        ordinal = {1: " first", 2: " second"}.get(seen[site], f" no. {seen[site]}") if totals[site] > 1 else ""
        each.owner = f"{causes.device(each.side)}'s{ordinal}"
    return ordered


def _shown_index(causes: Causes, entry: Conflict, loaded: Sequence[Side]) -> int | None:
    """Return which of the two sides is in effect, or None if neither is."""
    if not (entry.active or entry.kind in (Kind.CELL, Kind.ORIGIN)):
        return None
    shown, _ = shown_side(causes.tx, entry, *loaded)
    return {"ours": 0, "theirs": 1}.get(shown)


def is_gone(causes: Causes, group: Group) -> bool:
    """Return whether the application does not see the row that a group is about."""
    # Typed tables also hide a row of which a delete has left only the edited columns.
    return causes.is_missing(group.row) or is_incomplete(causes.tx, group.lead)


def clashing_columns(entry: Conflict) -> list[str]:
    """Return the columns that keep a row hidden or invalid."""
    if entry.kind is not Kind.INVALID:
        return list(entry.detail.clashing)
    # SQLite names them in its message, as in "CHECK constraint failed: low < high".
    named = set(re.findall(r"\w+", entry.detail.refusal.partition("failed: ")[2]))
    return [name for name in entry.detail.first.value if name in named]


def card_sides(causes: Causes, group: Group) -> list[CardSide]:
    """Format the versions of a group."""
    lead = group.lead
    if lead.detail.is_unchecked_row or lead.detail.is_leftover:
        return []
    if lead.detail.is_rival_child:
        side = CardSide(heading=f"{causes.device(lead.write)}'s {causes.noun(lead.row)}", written_ms=_time(lead.write))
        cells = {**lead.detail.first.value, **(lead.detail.reference_cells or {})}
        return [_with_fields(side, causes, lead.row, cells, {}, clashing=())]
    if lead.kind in (Kind.DELETE, Kind.ORPHAN):
        return _format_delete_sides(causes, group)
    if lead.is_part_list:
        return _format_part_versions(causes, group)
    # A side without a value is NULL in a cell. Otherwise it is no version, as when a refused row has no valid one.
    versions = [each for each in candidates(causes, group) if lead.kind is Kind.CELL or each.side.is_write]
    # Each is compared with the latest version, and the latest with the earliest.
    sides = [_format_version(causes, each, versions[0] if each is versions[-1] else versions[-1]) for each in versions]
    if lead.column is not None and not any(each.shown for each in versions) and not causes.is_missing(lead.row):
        # The cell has been written since, so show its present value too.
        now = {lead.column: causes.values(lead.row).get(lead.column)}
        later = CardSide(heading=_LATER, shown=True)
        sides.append(_with_fields(later, causes, lead.row, now, _cells(versions[-1]), clashing=now))
    return sides


def transaction_side(causes: Causes, groups: Sequence[Group], author: Side) -> CardSide:
    """Format what one device did in several groups, with a field for each of the first few."""
    fields, shown = list[CardField](), list[bool]()
    has_one_row = len({each.row for each in groups}) == 1
    for group in groups[:_COLUMNS]:
        name = causes.name(group.row)
        if group.lead.kind is Kind.CELL:
            versions = zip(candidates(causes, group), card_sides(causes, group), strict=False)
            side = [each for version, each in versions if version.side.site == author.site][-1]
            column = causes.column(group.row, group.lead.column)
            (field,) = side.fields or [CardField(column=column, note=side.note)]
            fields.append(field if has_one_row else replace(field, column=f"{column} of {name}"))
            shown.append(side.shown)
        else:
            deletes = any(each.delete.site == author.site for each in group.entries)
            note = causes.removal_in(group).state if deletes else "changed"
            fields.append(CardField(column=name, note=note, clashes=True))
            shown.append(deletes is is_gone(causes, group))
    more = f"And {len(groups) - _COLUMNS:,} more." if len(groups) > _COLUMNS else ""
    heading = f"{causes.device(author)}'s changes"
    return CardSide(heading=heading, written_ms=_time(author), shown=all(shown), fields=fields, note=more)


def _format_version(causes: Causes, version: Candidate, other: Candidate) -> CardSide:
    """Format one version for a card, marking where it differs from `other`."""
    entry, cells = version.entry, _cells(version)
    noun = causes.noun(entry.row) if entry.kind in (Kind.UNIQUE, Kind.SAME_ID) else "version"
    side = CardSide(heading=f"{version.owner} {noun}", written_ms=_time(version.side), shown=version.shown)
    # Two moves made rows each other's ancestors, so show where each was moved instead of its cells.
    if entry.kind is Kind.CYCLE:
        return replace(side, heading=f"{version.owner} move", note=causes.destination(entry, version.side))
    if not version.loaded.kept:
        return replace(side, note="This value has left the log, or its content has not arrived.")
    # The first side breaks one of the file's constraints.
    if entry.kind is Kind.INVALID:
        refused = f"{causes.device(version.side)}'s refused version"
        side = replace(side, heading=refused if version.side is entry.sides[0] else "The last valid version")
    clashing = cells if entry.kind is Kind.CELL else clashing_columns(entry)
    return _with_fields(side, causes, version.row, cells, _cells(other), clashing=clashing)


def _format_part_versions(causes: Causes, group: Group) -> list[CardSide]:
    """Show each version of a row's parts as one text."""
    versions, column = candidates(causes, group), causes.column(group.row, group.lead.column)
    texts = part_texts.describe(causes, group.lead, [each.side.rank for each in versions])
    others = [*[texts[-1]] * (len(texts) - 1), texts[0]]
    fields = (replace(value_display.field(column, *each), clashes=True) for each in zip(texts, others, strict=True))
    return [
        CardSide(heading=f"{each.owner} version", written_ms=_time(each.side), shown=each.shown, fields=[field])
        for each, field in zip(versions, fields, strict=True)
    ]


def _format_delete_sides(causes: Causes, group: Group) -> list[CardSide]:
    """Show the delete beside the first few rows that conflict with it, and mark what each write changed.

    `group.lead` is the conflict that decides the others. `group.row` is the deleted row, or the orphan itself if its
    missing parent is unknown. A side is `shown` if it is the version that the application sees now.
    """
    lead = group.lead
    gone = is_gone(causes, group)
    if lead.kind is Kind.ORPHAN and lead.row == group.row:
        sides = []  # nothing is known about the parent
    else:
        removal = causes.removal_in(group)
        heading = f"{removal.state.capitalize()} on {causes.device(lead.delete)}"
        note = "" if gone else "This delete is not in effect." if removal is DELETED else "The old key is in use again."
        sides = [CardSide(heading=heading, written_ms=_time(lead.delete), shown=gone, note=note)]
    for entry in group.described[:_ROWS]:
        write = load_side(causes.tx, SiteNumbers(), entry.write, None)
        now = causes.values(entry.row)
        # The write has no cells if its content is missing; the current values are then used.
        written = write.value if isinstance(write.value, dict) else {}
        copies = causes.outdated_copies(entry)
        written = {name: value for name, value in written.items() if name not in copies}
        cells = {**now, **written}
        # The row before this write, as it would be without its last delete.
        before = whole_rows.undeleted(
            each for each in whole_rows.history(causes.tx, *entry.row) if each.rank < write.rank
        )
        # `before` lacks the key, and the columns that were null.
        compared = {*before, *written}.difference(queries.key_of(entry.row.key)) if before else ()
        edited = [name for name in compared if not same_value(before.get(name), cells.get(name))]
        heading = f"{causes.device(write)}'s {causes.noun(entry.row)}"
        is_shown = not gone and all(same_value(value, now.get(name)) for name, value in cells.items())
        side = CardSide(heading=heading, written_ms=_time(write), shown=is_shown)
        sides.append(_with_fields(side, causes, entry.row, cells, before, clashing=edited))
    if not any(each.shown for each in sides) and not gone:  # it was edited again, or a new row has its key
        later = CardSide(heading=_LATER, shown=True)
        sides.append(_with_fields(later, causes, group.row, causes.values(group.row), {}, clashing=()))
    return sides


def _with_fields(
    side: CardSide, causes: Causes, row: RowId, cells: Values, other: Values, *, clashing: Collection[str]
) -> CardSide:
    """Return a side with its most relevant cells: the `clashing` ones, those that differ from `other`, then the rest.

    Key columns, and columns that are null in both versions, are left out unless they clash or refer to a parent. A
    foreign key is shown as its parent's name.
    """
    key, parents = queries.key_of(row.key), causes.parent_names(row, cells)
    most = value_display.CHARACTERS if len(cells) == 1 else _CHARACTERS_IN_ROW

    def is_informative(name: str) -> bool:
        return name not in key and (cells.get(name) is not None or other.get(name) is not None)

    def formatted(name: str) -> CardField:
        if name in parents:
            return CardField(column=name, parts=[TextPart(text=parents[name])])
        return value_display.field(name, cells.get(name), other.get(name), most=most)

    columns = without_origin(without_internal({**other, **cells}))
    names = [name for name in columns if name in clashing or name in parents or is_informative(name)]
    names = [name for name in names if causes.labels.shows(causes.table(row), name) or name in parents]
    names.sort(key=lambda name: (name not in clashing, same_value(cells.get(name), other.get(name)), name))
    shown = [
        replace(formatted(name), column=causes.column(row, name), clashes=name in clashing) for name in names[:_COLUMNS]
    ]
    more = f"And {pluralize(len(names) - _COLUMNS, 'more column')}." if len(names) > _COLUMNS else ""
    return replace(side, fields=shown, note=more)


def _cells(version: Candidate) -> Values:
    """Return a version's values by column. Without a column, a conflict's value is a whole row, or None if deleted."""
    value: Any = version.loaded.value
    return (value or {}) if version.entry.column is None else {version.entry.column: value}


def _time(side: Side) -> int:
    return hlc_of_rank(side.rank).physical
