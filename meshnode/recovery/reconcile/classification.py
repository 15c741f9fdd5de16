"""Group the differences that a comparison found by row, and classify their cause (protocol §15). Pure."""

from collections.abc import Iterable
from enum import IntEnum
from typing import Final, NamedTuple

import msgspec

from meshnode.recovery.reconcile.range_search import OneSidedItems, RangeSearch
from meshnode.wire import comparison
from meshnode.wire.comparison import Agreement, EventName, RowName, TableDescriptor


class DifferenceKind(IntEnum):
    """The cause of a difference, from least to most severe."""

    POLICY = 1  # excluded on one side by table class, scope or the author's membership
    HORIZON = 2  # evicted, compacted or forgotten on one side
    SCHEMA = 3  # the table definitions differ
    PENDING = 4  # not delivered yet
    FAULT = 5  # missing without explanation, or the same events produced different rows

    @property
    def text(self) -> str:
        return self.name.lower()


class _Reason(NamedTuple):
    kind: DifferenceKind
    of_event: str  # followed by "here" or "there"
    of_row: str


_REASONS: Final = {
    comparison.HORIZON: _Reason(DifferenceKind.HORIZON, "it is no longer retained", "retention"),
    comparison.POLICY: _Reason(DifferenceKind.POLICY, "it is excluded by policy", "replication policy"),
    comparison.SCHEMA: _Reason(DifferenceKind.SCHEMA, "its key does not fit the table", "a missing table"),
    comparison.WAITED_FOR: _Reason(DifferenceKind.PENDING, "it is still expected", "undelivered changes"),
}


class DifferingRow(msgspec.Struct):
    """A row that differs. Unreadable events are grouped under an empty key."""

    table: int
    key: bytes
    kind: DifferenceKind = DifferenceKind.POLICY
    what: str = ""  # the explanation for the user
    ours: list[EventName] = []  # events that only this side has
    theirs: list[EventName] = []  # events that only the other side has

    def add_finding(self, kind: DifferenceKind, what: str) -> None:
        if kind > self.kind or not self.what:
            self.kind, self.what = kind, what


class Divergence(msgspec.Struct):
    differences: list[DifferingRow] = []  # most severe first
    moved: int = 0  # items that changed or vanished before they could be identified
    missing: tuple[list[bytes], list[bytes]] = msgspec.field(default_factory=lambda: ([], []))
    """The items of events missing without explanation: those only on this side, and those only on the peer."""


def classify_differences(search: RangeSearch, agreement: Agreement) -> Divergence:
    divergence = Divergence()
    rows: dict[tuple[int, bytes], DifferingRow] = {}
    for side, ours in ((search.ours, True), (search.theirs, False)):
        for item in side.items:
            name = side.names.get(item)
            if name is None:  # the item has changed or gone since the scan
                divergence.moved += 1
            # Rows are added below. The table index may come from the peer, so it is checked.
            elif isinstance(name, EventName) and name.table < len(agreement.tables):
                row = rows.setdefault((name.table, name.key), DifferingRow(name.table, name.key))
                kind = _add_event(row, name, side.why.get(item, comparison.UNEXPLAINED), ours=ours)
                # Resending can repair an event that is missing for no reason, unless the only copy is damaged.
                if kind is DifferenceKind.FAULT and name.state != comparison.DAMAGED:
                    divergence.missing[0 if ours else 1].append(item)
    _add_differing_rows(rows, search, agreement)
    divergence.differences = sorted(rows.values(), key=lambda each: (-each.kind, each.table, each.key))
    return divergence


def _add_event(row: DifferingRow, name: EventName, code: int, *, ours: bool) -> DifferenceKind:
    (row.ours if ours else row.theirs).append(name)
    where = "here" if ours else "there"
    if name.state == comparison.DAMAGED:
        kind, what = DifferenceKind.FAULT, f"a change is unreadable {where}"
    elif code != comparison.UNEXPLAINED:
        kind = _REASONS[code].kind
        what = f"a change exists only {where}: {_REASONS[code].of_event} {'there' if ours else 'here'}"
    elif name.state == comparison.PENDING:
        kind, what = DifferenceKind.PENDING, f"a change exists only {where}, not delivered yet"
    else:
        kind, what = DifferenceKind.FAULT, f"a change exists only {where}"
    row.add_finding(kind, what)
    return kind


def _add_differing_rows(rows: dict[tuple[int, bytes], DifferingRow], search: RangeSearch, agreement: Agreement) -> None:
    """Add the rows that differ although no differing event was found for them."""
    ours, theirs = _row_versions(search.ours), _row_versions(search.theirs)
    for table, key in sorted(ours.keys() | theirs.keys()):
        is_explained_by_events = (table, key) in rows
        if is_explained_by_events or table >= len(agreement.tables):  # the peer's table index is untrusted
            continue
        our_row, our_code = ours.get((table, key), (None, comparison.UNEXPLAINED))
        their_row, their_code = theirs.get((table, key), (None, comparison.UNEXPLAINED))
        kind, explanation = _explain_row(our_row, their_row, (our_code, their_code))
        rows[table, key] = DifferingRow(table, key, kind, explanation)


def _row_versions(side: OneSidedItems) -> dict[tuple[int, bytes], tuple[RowName, int]]:
    """Return the row versions that only this side has, by table and key, each with why the other side lacks it."""
    found = {}
    for item in side.items:
        name = side.names.get(item)
        if isinstance(name, RowName):
            found[name.table, name.key] = (name, side.why.get(item, comparison.UNEXPLAINED))
    return found


def _explain_row(ours: RowName | None, theirs: RowName | None, codes: Iterable[int]) -> tuple[DifferenceKind, str]:
    """Explain why our row and the peer's differ. `codes` are the reasons why either side lacks some of its events."""
    versions = [each for each in (ours, theirs) if each is not None]
    causes = [_REASONS[code] for code in codes if code != comparison.UNEXPLAINED]
    if causes:
        return max(causes).kind, f"the rows differ because of {max(causes).of_row}"
    if any(each.set == comparison.FROZEN for each in versions):
        return DifferenceKind.HORIZON, "the rows differ and depend on changes that are no longer retained"
    if ours is None or theirs is None:
        return DifferenceKind.FAULT, f"the row exists only {'here' if theirs is None else 'there'}, for no known reason"
    if ours.clocks != theirs.clocks:
        return DifferenceKind.FAULT, "the rows have different clocks although their changes match"
    states = {ours.state, theirs.state}
    if comparison.MISSING in states:
        where = "here" if ours.state == comparison.MISSING else "there"
        return DifferenceKind.FAULT, f"the row is missing from its table {where}"
    if comparison.WITHHELD in states:
        where = "here" if ours.state == comparison.WITHHELD else "there"
        return DifferenceKind.SCHEMA, f"the row is withheld {where}: constraints of the table differ"
    return DifferenceKind.FAULT, "the rows have different values although their changes and clocks match"


def schema_note(own: TableDescriptor, theirs: TableDescriptor) -> str:
    # An empty key means that the side has no such table.
    if not own.key and not theirs.key:
        return "no table on either side"
    if not own.key or not theirs.key:
        return f"no table {'there' if own.key else 'here'}"
    if own.key != theirs.key:
        return "different primary key there"
    here, there = dict(own.columns), dict(theirs.columns)
    parts = [
        _list_columns("only here", here.keys() - there.keys()),
        _list_columns("only there", there.keys() - here.keys()),
        _list_columns(
            "different type there", {each for each in here.keys() & there.keys() if here[each] != there[each]}
        ),
    ]
    return "; ".join(filter(None, parts))


_NAMED_COLUMNS: Final = 8


def _list_columns(where: str, names: Iterable[str]) -> str:
    ordered = sorted(names)
    more = f" and {len(ordered) - _NAMED_COLUMNS} more" if len(ordered) > _NAMED_COLUMNS else ""
    return f"{where}: {', '.join(ordered[:_NAMED_COLUMNS])}{more}" if ordered else ""
