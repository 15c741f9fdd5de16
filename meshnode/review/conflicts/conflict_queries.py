"""Operations that list and follow conflicts. They do not load the engine."""

from collections.abc import AsyncIterator, Container
from contextlib import suppress
from itertools import islice
from operator import attrgetter
from typing import Any, Final

from msgspec.structs import replace

from meshnode.api.interface import CONFLICTS_PER_PAGE
from meshnode.api.json_values import validate_values
from meshnode.api.views.common import Values, parse_table
from meshnode.api.views.conflicts import ConflictView, SideView, VersionView
from meshnode.app_files.whole_files import conflicts as whole_conflicts
from meshnode.codec import cbor
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.records import Conflict
from meshnode.errors import CorruptStateError, EnvelopeError, NotFoundError
from meshnode.limits import CONFLICT_LIST_BYTES, CONFLICT_VALUE_BYTES
from meshnode.merge.edits import common_ancestor
from meshnode.merge.rows import RowState
from meshnode.model.ancestry import Periods
from meshnode.model.conflict import EVENT_ID_OF_RANK, VALUE, WRITE, Kind, Side, Status, same_value
from meshnode.model.formatting import quoted
from meshnode.model.hlc import hlc_of_rank
from meshnode.model.membership import Membership
from meshnode.model.origin_keys import without_origin
from meshnode.model.site import short_text, site_text
from meshnode.model.tokens import without_internal
from meshnode.review.conflicts import grouping, part_texts, versions
from meshnode.review.conflicts.causes import DELETED, Causes, Removal
from meshnode.runtime.runtime import Runtime
from meshnode.runtime.site_lookup import named_sites
from meshnode.store.blobs import large_values
from meshnode.store.log import schema_records
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import SiteNumbers, TableEntry, TableNumbers
from meshnode.store.tables import pending_rows, queries, row_states
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.store.tables.eligibility import open_replicated_table
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.row_heads import HeadReader
from meshnode.store.tables.value_lookup import load_side, lookup_values
from meshnode.store.tables.whole_files import TABLE
from meshnode.store.tables.whole_rows import WholeRows
from meshnode.tables.typed.change_feed import check_sequence_number

_PAGE: Final = 64  # read at a time for one subscriber
_NO_LIMIT: Final = -1  # in SQL
_INCOMPLETE: Final = "the delete left only the edited columns, so typed tables hide the row"


class ConflictQueries:
    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime

    async def conflicts(
        self,
        table: str | None = None,
        *,
        everything: bool = False,
        limit: int = CONFLICTS_PER_PAGE,
        content_id: str | None = None,
    ) -> list[ConflictView]:
        named = None if table is None else parse_table(table)
        most = max(0, min(limit, CONFLICTS_PER_PAGE))

        def selected(of_files: list[whole_conflicts.FileConflict]) -> list[ConflictView]:
            return [
                each.view()
                for each in of_files
                if named in (None, (each.table.schema, TABLE)) and content_id in (None, each.table.schema)
            ]

        def read(tx: Tx) -> list[ConflictView]:
            number = None
            if named is not None:
                number = TableNumbers().named(tx, *named).no
                if number is None:
                    raise NotFoundError(f"no table named {quoted(table)}")
            found = stored_conflicts(tx, number, content_id, everything=everything, limit=most)
            # Conflicts between origins are not stored while they are open.
            found += islice(versions.open_conflicts(tx, number, content_id), most)
            found.sort(key=attrgetter("recorded_ms"), reverse=True)
            membership = self._runtime.membership(tx)
            views = _views(tx, membership, found[:most])
            if everything:
                views += selected(whole_conflicts.decided_conflicts(tx, membership))
                views.sort(key=attrgetter("recorded_ms"), reverse=True)
            return [*selected(whole_conflicts.open_conflicts(tx, membership)), *views][:most]

        return await self._runtime.storage.read(read)

    async def versions(self, table: str, key: Values) -> list[VersionView]:
        named, checked = parse_table(table), validate_values(key)

        def read(tx: Tx) -> list[VersionView]:
            found = versions.versions_of(tx, queries.Table(tx, *named), checked)
            preferred = found.preferred_digest()
            return [
                VersionView(
                    origin=site_text(row.version.site),
                    columns=row.version.value,
                    hlc=hlc_of_rank(row.version.rank)[:],
                    event=row.version.rank[EVENT_ID_OF_RANK].hex(),
                    preferred=row.digest == preferred,
                )
                for row in found.rows
            ]

        return await self._runtime.storage.read(read)

    async def conflict_changes(self, *, since: int | None = None) -> AsyncIterator[ConflictView]:
        """Yield each conflict when it changes: after the sequence number `since`, or from now on if that is None."""
        check_sequence_number(since)
        if self._runtime.closed:
            return
        newest = await self._runtime.storage.read(conflict_store.last_change)
        # A position beyond the newest is from before a restore, so that subscriber starts over.
        after = newest if since is None else since if since <= newest else 0
        of_files = await self._runtime.storage.read(self._of_whole_files) if since is None else {}
        while not self._runtime.closed:
            changed = self._runtime.storage.changed.listen()

            def read(tx: Tx, after: int = after) -> list[ConflictView]:
                return _views(
                    tx, self._runtime.membership(tx), conflict_store.changed_after(tx, after, _PAGE, listed=True)
                )

            page = await self._runtime.storage.read(read)
            # A conflict that the page's size budget has truncated is read again, at the start of the next page.
            for each in _complete_prefix(page):
                after = each.change
                yield each
            # Conflicts of whole files are not stored, so they have no sequence number of their own.
            before, of_files = of_files, await self._runtime.storage.read(self._of_whole_files)
            for key in sorted(before.keys() ^ of_files.keys()):
                yield replace(of_files.get(key) or replace(before[key], status=Status.RESOLVED.value), change=after)
            if not page:
                await self._runtime.storage.changed.wait(changed, self._runtime.poll_s)

    def _of_whole_files(self, tx: Tx) -> dict[str, ConflictView]:
        return {each.id: each.view() for each in whole_conflicts.open_conflicts(tx, self._runtime.membership(tx))}


def count_open(tx: Tx) -> tuple[int, int]:
    """Return the numbers of certain and of possible open conflicts, of every kind."""
    certain, possible = conflict_store.count_open(tx)
    return certain + sum(versions.open_per_content(tx)) + whole_conflicts.count_open(tx), possible


def stored_conflicts(
    tx: Tx, table_no: int | None, content_id: str | None, *, everything: bool, limit: int
) -> list[Conflict]:
    """Return the latest conflicts up to `limit`, or all about one content ID. `everything` includes closed ones."""
    most = limit if content_id is None else _NO_LIMIT
    found = conflict_store.page(tx, table_no=table_no, everything=everything, limit=most)
    return found if content_id is None else [each for each in found if content_id_of(each) == content_id]


def content_id_of(conflict: Conflict) -> str:
    """Return the content ID of the row that a conflict is about."""
    return versions.content_id_of(queries.key_of(conflict.key_bytes))


def _views(tx: Tx, membership: Membership, found: list[Conflict]) -> list[ConflictView]:
    """Format conflicts for the API. Large values are left out once the list's size budget is used up."""
    names = {each.site: each.name for each in named_sites(tx, membership.members())} if found else {}
    sites, tables, budget = SiteNumbers(), TableNumbers(), _SizeBudget()
    views = [_view(tx, each, names, sites, tables.numbered(tx, each.table_no).text, budget) for each in found]
    for at, each in enumerate(found):  # last, because the sides have the first claim on the budget
        if ancestor := _ancestor(tx, each):
            side, left_out = _load_side(tx, sites, ancestor, each, budget)
            views[at] = replace(views[at], ancestor=_side_view(side, names, left_out=left_out))
    causes = Causes(tx, membership)
    for at, each in enumerate(found):
        if each.is_incomplete_row and (removal := causes.removal(each.row, each.delete.rank)) is not DELETED:
            views[at] = _against_key_change(tx, each, views[at], removal)
        if copies := causes.outdated_copies(each):
            views[at] = _without_columns(views[at], copies)
        if each.is_part_list:
            views[at] = _with_parts_as_text(causes, each, views[at])
    summaries = (causes.summary(causes.deciding_list(each) or each) for each in found)
    return [
        replace(view, row_name=causes.name(entry.row), summary=summary, group=card_id)
        for view, entry, summary, card_id in zip(views, found, summaries, grouping.card_ids(causes, found), strict=True)
    ]


def _against_key_change(tx: Tx, found: Conflict, view: ConflictView, removal: Removal) -> ConflictView:
    """Reduce an incomplete row to its edits, which are all that a choice writes to the row under its new key."""
    if (opened := open_row(tx, found.row)) is None:
        return view
    _, _, state, reader = opened
    if reader.of_history(found.key_bytes, state).has_separate_insert(found.write.site):  # it keeps the old key
        return view
    detail = f"hidden: the row was edited on one device and {removal.state} on another"
    return replace(_without_columns(view, found.detail.first.value.keys() - state.columns.keys()), detail=detail)


def _with_parts_as_text(causes: Causes, found: Conflict, view: ConflictView) -> ConflictView:
    """Replace the internal lists of a row's parts by what a card shows."""
    texts = part_texts.describe(causes, found, [each.rank for each in found.sides])
    sides = zip((view.ours, view.theirs), texts, strict=True)
    ours, theirs = (replace(side, value=text[:CONFLICT_VALUE_BYTES], left_out=False) for side, text in sides)
    return replace(view, column=causes.column(found.row, found.column), ours=ours, theirs=theirs, other=None)


def _without_columns(view: ConflictView, columns: Container[str]) -> ConflictView:
    def reduced(side: SideView) -> SideView:
        if not isinstance(side.value, dict):
            return side
        return replace(side, value={name: each for name, each in side.value.items() if name not in columns})

    return replace(view, ours=reduced(view.ours), theirs=reduced(view.theirs))


def open_row(tx: Tx, row: RowId) -> tuple[TableEntry, ReplicatedTable, RowState, HeadReader] | None:
    """Return a row's table and state, and a reader of its history. Return None if the row or the table is gone."""
    entry = TableNumbers().numbered(tx, row.table_no)
    table, state = open_replicated_table(tx, entry), row_states.get(tx, *row)
    if isinstance(table, str) or state is None:
        return None
    return entry, table, state, HeadReader(tx, SiteNumbers(), table, Periods(schema_records.announcements(tx)))


def _ancestor(tx: Tx, found: Conflict) -> Side | None:
    """Return the write from which both sides of a conflict started, without its value, if their ancestry tells."""
    # Only a conflict about a cell has one, and only if it was derived from ancestry.
    if found.column is None or not found.derived:
        return None
    with suppress(CorruptStateError, EnvelopeError):  # a damaged event must not hide the conflict
        if (opened := open_row(tx, RowId(found.table_no, found.key_bytes))) is None:
            return None
        _, _, state, reader = opened
        ranks = (found.ours.rank, found.theirs.rank)
        sides = [each for each in reader.among(state, ranks).writes if each.rank in ranks]
        earlier = reader.writes_below(found.key_bytes, state, min(ranks))
        if len(sides) > 1 and (write := common_ancestor(earlier, found.column, *sides)):
            return Side(write.rank, None, kept=False)
    return None


def _complete_prefix(page: list[ConflictView]) -> list[ConflictView]:
    """Cut a page before the first conflict that the size budget has truncated, so that it starts the next page.

    The page's first conflict always stays, so that the subscriber makes progress.
    """
    truncated = (index for index, each in enumerate(page) if index and _is_truncated(each))
    return page[: next(truncated, len(page))]


def _is_truncated(view: ConflictView) -> bool:
    """Return whether the key or a value was left out to keep the list within its size budget."""
    return not view.key or any(side and side.left_out for side in (view.ours, view.theirs, view.ancestor))


class _SizeBudget:
    """Limits the total size of the keys and values in one list."""

    def __init__(self) -> None:
        self._left = CONFLICT_LIST_BYTES

    def reserve(self, value: Any) -> bool:
        """Charge a value to the budget, and return whether it fits.

        Small values always do, because the number of conflicts is bounded.
        """
        size = _size(value)
        self._left = max(self._left - size, 0)
        return self._left > 0 or size <= CONFLICT_VALUE_BYTES

    @property
    def exhausted(self) -> bool:
        return not self._left


def _size(value: Any) -> int:
    """Estimate the size of a value or a whole row. Numbers and nulls are too small to count."""
    if isinstance(value, dict):
        return sum(len(name) + _size(item) for name, item in value.items())
    return len(value) if isinstance(value, str | bytes) else 0


def _view(
    tx: Tx, found: Conflict, names: dict[bytes, str], sites: SiteNumbers, table: str, budget: _SizeBudget
) -> ConflictView:
    """Format a conflict, leaving out the key and values that exceed the budget.

    `names` maps sites to device names. `other` is the cell's current value if that is neither side's.
    """
    key: Any = cbor.decode_untrusted(found.key_bytes) if budget.reserve(found.key_bytes) else {}
    (ours, ours_left_out), (theirs, theirs_left_out) = (
        _load_side(tx, sites, each, found, budget) for each in listed_sides(tx, found)
    )
    shown, other = shown_side(tx, found, ours, theirs)
    # A choice between origins is stored as acknowledged, with the chosen side first, but shown as resolved.
    chosen = found.kind is Kind.ORIGIN and not found.is_open
    return ConflictView(
        id=found.id.hex(),
        table=table,
        key=without_internal(key) if found.between_events else without_origin(without_internal(key)),
        column=found.column,
        ours=_side_view(ours, names, left_out=ours_left_out),
        theirs=_side_view(theirs, names, left_out=theirs_left_out),
        shown=shown,
        other=other if budget.reserve(other) else None,
        certainty="certain" if found.certain else "possible",
        status=(Status.RESOLVED if chosen else found.status).value,
        reason=f"preferred {short_text(found.ours.site)}" if chosen else found.reason,
        recorded_ms=found.recorded_ms,
        change=found.change,
        kind=str(found.detail.kind),
        detail=_present_state(tx, found),
        content_id=versions.content_id_of(key),
        preferred=site_text(found.ours.site) if chosen else None,
    )


def _present_state(tx: Tx, found: Conflict) -> str:
    """Say why a conflict's row is hidden, invalid or in a cycle. The text is empty once it no longer is."""
    if found.active or (found.kind is Kind.CYCLE and found.is_undecided):
        return found.detail.text
    return _INCOMPLETE if found.column is None and found.watched and is_incomplete(tx, found) else ""


def is_incomplete(tx: Tx, found: Conflict) -> bool:
    """Return whether typed tables hide a conflict's row, because a delete took all but its edited columns."""
    row = open_row(tx, found.row) if found.between_events else None
    if row is None or found.table_no in pending_rows.adopted_tables(tx):
        return False  # an adopted file reports its incomplete rows itself
    entry, table, state, _ = row
    return state.exists and WholeRows(tx, entry, table).is_incomplete(found.key_bytes, state)


def listed_sides(tx: Tx, found: Conflict) -> tuple[Side, Side]:
    """Return our side and theirs. If this device wrote neither, the hidden row or the lower origin comes first."""
    if found.between_events:
        return found.sides
    # Between origins, the chosen side is stored first. Sort them, so that a choice does not swap the sides.
    first, second = sorted(found.sides, key=attrgetter("site")) if found.kind is Kind.ORIGIN else found.sides
    return (second, first) if second.site == meta.read_bytes(tx, meta.SITE) != first.site else (first, second)


def shown_side(tx: Tx, found: Conflict, ours: Side, theirs: Side) -> tuple[str, Any]:
    """Return which of a conflict's sides is in effect: `ours`, `theirs`, or `neither` with the current value."""
    # In a cycle both moves have happened, and no origin counts until one is chosen.
    if found.kind is Kind.CYCLE or (found.kind is Kind.ORIGIN and found.is_open):
        return "neither", None
    if found.detail.is_rival_child:  # the row under its key is never this one, until a user adds it again
        return "neither" if found.status is Status.RESOLVED else "theirs" if ours.is_write else "ours", None
    # The first side is the chosen origin, or what the file does not show while the conflict is `active`.
    if found.active or found.detail.kind not in (WRITE, VALUE):
        return "ours" if ours is (found.theirs if found.active else found.ours) else "theirs", None
    if found.column is None and not (found.between_events or ours.is_write) and ours.site == theirs.site:
        # With one author, `prefer` picks the side that is not shown. So the row counts as shown even after an edit.
        state = row_states.get(tx, *found.row)
        return "theirs" if state is not None and state.exists else "ours", None
    return _side_in_table(tx, SiteNumbers(), found.row, found.column, ours, theirs)


def _load_side(tx: Tx, sites: SiteNumbers, side: Side, found: Conflict, budget: _SizeBudget) -> tuple[Side, bool]:
    """Return the side with its value if that fits the budget, and whether the value was omitted."""
    if not side.kept and budget.exhausted:  # it would have to be read from the log, only to be left out
        return side, True
    loaded = load_side(tx, sites, side, found.column)
    return (loaded, False) if budget.reserve(loaded.value) else (side, True)


def _side_view(side: Side, names: dict[bytes, str], *, left_out: bool) -> SideView:
    return SideView(
        site=site_text(side.site),
        name=names.get(side.site, ""),
        value=None if left_out else without_internal(side.value) if isinstance(side.value, dict) else side.value,
        hlc=hlc_of_rank(side.rank)[:],
        event=side.event_id.hex(),
        # A value that was left out for its size is not reported as lost.
        kept=side.kept or left_out,
        left_out=left_out,
    )


def _has_deleted_cells(tx: Tx, sites: SiteNumbers, state: RowState, write: Side, delete: Side) -> bool:
    """Return whether a row has those values of a write that a delete has cleared, as far as the log can tell."""
    written = write.value if isinstance(write.value, dict) else {}
    cells = {name: each for name, each in written.items() if (write.cells or {}).get(name, write.rank) < delete.rank}
    ranks = {name: state.columns[name] for name in cells.keys() & state.columns.keys()}
    # An unwritten column is null. One whose event has left the log is not compared.
    current = dict.fromkeys(cells.keys() - ranks.keys()) | lookup_values(tx, sites, ranks)
    return all(same_value(value, cells[name]) for name, value in current.items())


def _side_in_table(
    tx: Tx, sites: SiteNumbers, row: RowId, column: str | None, ours: Side, theirs: Side
) -> tuple[str, Any]:
    """Return which side the table shows now: `ours`, `theirs`, or `neither` together with the current value.

    A later write of an equal value counts as that side.
    """
    state = row_states.get(tx, *row) or RowState()
    if column is None:  # an edit against a delete: the edit is shown if the row exists
        write, delete = (ours, theirs) if ours.is_write else (theirs, ours)
        # The row does not count if its adopted file hides it for having only the edited columns.
        exists = state.exists and not conflict_store.hides_remainder(tx, row)
        if exists and not _has_deleted_cells(tx, sites, state, write, delete):
            return "neither", None  # the key was inserted again
        # The write is shown if the row exists, and the delete if it does not.
        who = "ours" if ours.is_write is exists else "theirs" if theirs.is_write is exists else "neither"
        return who, None
    winner = state.columns.get(column)
    if winner is None:  # a live row has null there, because an insert omits its nulls
        nulls = (name for name, side in (("ours", ours), ("theirs", theirs)) if side.kept and side.value is None)
        return next(nulls, "neither") if state.exists else "neither", None
    for name, side in (("ours", ours), ("theirs", theirs)):
        if side.rank == winner:
            return name, None
    value = lookup_values(tx, sites, {column: winner})
    for name, side in (("ours", ours), ("theirs", theirs)):
        if side.kept and column in value and same_value(value[column], side.value):
            return name, None
    return "neither", large_values.load_available(tx, value).get(column)
