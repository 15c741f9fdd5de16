"""Operations that explain, resolve and acknowledge conflicts (protocol §5.9)."""

from collections import defaultdict
from collections.abc import Callable, Container, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from msgspec import UNSET
from msgspec.structs import replace

from meshnode.api.interface import CARDS_PER_CALL, CONFLICTS_PER_PAGE
from meshnode.api.views.common import Value, Values
from meshnode.api.views.conflicts import ConflictCard, ConflictReceipt, SettleReceipt
from meshnode.app_files.adoption.rows import Workspace
from meshnode.app_files.adoption.service import AdoptionService
from meshnode.app_files.whole_files import conflicts as whole_conflicts
from meshnode.app_files.whole_files import decisions
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.records import Conflict
from meshnode.engine.core.context import Context
from meshnode.errors import BusyError, NotFoundError, UsageError
from meshnode.model.conflict import ID_BYTES, Kind, Side, Status, same_value
from meshnode.model.conflict import VALUE as LOST_VALUE
from meshnode.model.event import Event
from meshnode.model.formatting import quoted
from meshnode.model.membership import Membership
from meshnode.model.problems import Problem, Remedy
from meshnode.model.site import site_text
from meshnode.review.conflicts import batch_card, grouping, ruled_cell, versions
from meshnode.review.conflicts.cards import VALUE, Card, own_cells
from meshnode.review.conflicts.causes import Batch, Causes, Group
from meshnode.review.conflicts.conflict_queries import content_id_of, listed_sides, shown_side, stored_conflicts
from meshnode.review.conflicts.joint_card import card_for
from meshnode.review.conflicts.labels import ApplicationLabels, Labels
from meshnode.review.conflicts.plans import Pick, Plan, Scope, choose_origin, needs_file
from meshnode.review.conflicts.resolution import acknowledge
from meshnode.runtime.runtime import Runtime
from meshnode.runtime.site_lookup import NamedSite, find_site, named_sites
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import SiteNumbers
from meshnode.store.tables import whole_files, whole_rows
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.value_lookup import lookup_side

_CELLS_AT_ONCE: Final = 100  # settled in one transaction
_REASONS: Final = 3  # cells per card whose merge is explained
_ID_DIGITS: Final = 8  # shortest accepted ID prefix
_WHOLE_FILE: Final = "a conflict about a whole file ends only when you choose one device's version"


class ConflictService:
    def __init__(self, runtime: Runtime, adoption: AdoptionService) -> None:
        self._runtime = runtime
        self._adoption = adoption

    async def resolve_conflict(
        self, conflict_id: str, *, prefer: str | None = None, value: Value = UNSET
    ) -> ConflictReceipt:
        """Resolve one conflict with the side of the device `prefer`, or with the user's own `value`."""
        if (prefer is None) is (value is UNSET):
            raise UsageError("to resolve a conflict, give either `prefer` or `value`")
        if await self._whole_file_cards([conflict_id]):
            if prefer is None:
                raise UsageError(_WHOLE_FILE)
            return (await decisions.decide(self._runtime, conflict_id, None, prefer)).resolved
        named = await self._runtime.storage.read(lambda tx: _find_by_any_id(tx, conflict_id))
        # A conflict between origins changes no row, so only the preference is stored.
        if prefer is not None and named.kind is Kind.ORIGIN:
            return await self._runtime.write(lambda engine: _choose_origin(engine.context, named, prefer))

        def find(context: Context, tx: Tx) -> tuple[Conflict, bytes | Values, bool]:
            """Return the conflict, the chosen site or cells, and whether an adopted file must carry that out."""
            causes = Causes(tx, context.membership)
            entry = _find_deciding(causes, named.id)
            sites = _sites(tx, context.membership, entry)
            choice = own_cells(entry, value) if prefer is None else find_site(prefer, sites)
            return entry, choice, needs_file(context, tx, _pick(causes, entry, choice))

        entry, choice, in_file = await self._runtime.storage.transact(find)
        if in_file:
            event = await self._adoption.run_for_table(
                entry.row.table_no, lambda space, _: _resolve(_scope(space.context, space.tx, space), named.id, choice)
            )
        else:
            event = await self._runtime.write(lambda engine: resolve(engine.context, named.id, choice))
        event_id = None if event is None else event.event_id.hex()
        preferred = None if isinstance(choice, dict) else site_text(choice)
        return await self._runtime.storage.read(lambda tx: _receipt(tx, named.id, preferred, event_id))

    async def explain_conflicts(
        self, conflict_ids: Sequence[str], *, labels: Mapping[str, str] | None = None
    ) -> list[ConflictCard]:
        words = Labels() if labels is None else ApplicationLabels(labels)
        is_encrypted = self._runtime.storage.file.key is not None  # then it writes no plain copies
        cards = await self._whole_file_cards(conflict_ids, None if is_encrypted else self._runtime.home.path)
        groups = await self._groups(conflict_ids, without=cards)
        batches, named = await self._batches(groups), defaultdict[object, list[Group]](list)
        first = dict[object, list[Group]]()  # one part stands for all those of a batch
        for at, card in enumerate(groups):
            first.setdefault(batches[at] or at, card)
            named[batches[at] or at] += card
        if len(first) > CARDS_PER_CALL:
            raise UsageError(f"at most {CARDS_PER_CALL} cards can be explained at once, and these make {len(first)}")
        views = await self._for_each_card([*first.values()], Card.view, words, writes=False)

        def complete(tx: Tx) -> list[ConflictCard]:
            causes = Causes(tx, self._runtime.membership(tx), words)
            return [
                batch_card.view(causes, key, named[key], view) if isinstance(key, Batch) else view
                for key, view in zip(
                    first, map(partial(_with_reasons, tx), views, first.values(), strict=False), strict=True
                )
            ]

        return [*cards.values(), *await self._runtime.storage.read_isolated(complete)]

    async def settle_conflicts(
        self,
        conflict_ids: Sequence[str],
        *,
        choice: str | None = None,
        prefer: str | None = None,
        value: Value = UNSET,
        exact: bool = False,
    ) -> list[SettleReceipt]:
        """Settle the conflicts' cards by the name of a `choice`, or with the side of the device `prefer`."""
        if (choice is None) is (prefer is None):
            raise UsageError("to settle conflicts, give either `choice` or `prefer`")
        if (choice == VALUE) is (value is UNSET):
            raise UsageError(f"the choice {VALUE!r} needs a value, and no other takes one")
        await self._runtime.files.flush()  # capture the applications' latest writes before deciding
        cards = await self._whole_file_cards(conflict_ids)
        groups = await self._groups(conflict_ids, without=cards)
        if choice == VALUE and len(groups) > 1:
            raise UsageError("a value can settle only one conflict at a time")

        def preferred_site(tx: Tx) -> bytes:
            records = (each for card in groups for group in card for each in group.entries)
            return find_site(prefer or "", _sites(tx, self._runtime.membership(tx), *records))

        chosen = await self._runtime.storage.read(preferred_site) if choice is None else choice
        receipts = [await decisions.settle(self._runtime, card, choice, prefer) for card in cards.values()]
        if choice in batch_card.PART_CHOICES:
            batches = [each if batch_card.offers(each, choice) else None for each in await self._batches(groups)]
            receipts += [await self._settle_all(each, choice) for each in dict.fromkeys(batches) if each]
            groups = [card for card, batch in zip(groups, batches, strict=True) if not batch]
        shown = set(conflict_ids)

        def settle(card: Card) -> SettleReceipt:
            return (exact and card.refusal_if_unseen(shown)) or card.settle(chosen, value)

        return [*receipts, *await self._for_each_card(groups, settle, writes=True)]

    async def _settle_all(self, batch: Batch, choice: str) -> SettleReceipt:
        """Make a choice in each of a batch's conflicts. One that refuses does not hold up the others."""

        def settle(card: Card) -> SettleReceipt:
            return card.settle(batch_card.PART_CHOICES[choice])

        parts = await self._read(lambda causes: batch_card.parts(causes, batch))
        ids, chunks = [each for part in parts for each in part.ids], defaultdict[object, list[Group]](list)
        for at, part in enumerate(each for each in parts if each.lead.kind is Kind.CELL):
            chunks[part.row.table_no, at // _CELLS_AT_ONCE].append(part)
        # Signing many cells at once is faster. The parts of a refused chunk are then tried one by one.
        await self._for_each_card([*chunks.values()], settle, writes=True)
        rest = await self._read(lambda causes: [[each] for each in batch_card.parts(causes, batch)])
        receipts = await self._for_each_card(rest, settle, writes=True)
        still_open = {each.hex() for each in await self._read(partial(batch_card.open_ids, batch=batch))}
        refusals = [each.text for each in receipts if not each.settled and still_open.intersection(each.conflicts)]
        text = f"{len(refusals):,} stay open: {refusals[0]}" if refusals else batch_card.labels(batch)[choice]
        title = batch_card.title(batch, len(ids), Labels())
        return SettleReceipt(conflicts=ids, title=title, settled=not refusals, text=text)

    async def _batches(self, cards: Sequence[list[Group]]) -> list[Batch | None]:
        """Return the batch of which each card is a part, or None."""
        return await self._read(lambda causes: [causes.batch(card[0].entries) for card in cards])

    async def _read[T](self, job: Callable[[Causes], T]) -> T:
        return await self._runtime.storage.read(lambda tx: job(Causes(tx, self._runtime.membership(tx))))

    async def acknowledge_conflict(self, conflict_id: str) -> ConflictReceipt:
        """Stop listing a conflict on this device, without changing its row."""
        if await self._whole_file_cards([conflict_id]):
            raise UsageError(_WHOLE_FILE)

        def decide(context: Context, tx: Tx) -> ConflictReceipt:
            found = _find_by_any_id(tx, conflict_id)
            acknowledge(tx, found)
            _end_undo(context, found.row)
            return _receipt(tx, found.id, None, None)

        return await self._runtime.transact(decide)

    async def _whole_file_cards(
        self, conflict_ids: Sequence[str], folder: Path | None = None
    ) -> dict[str, ConflictCard]:
        """Explain those of the conflicts that are about whole files, by the ID as given."""
        runtime = self._runtime
        if not await runtime.storage.read(whole_files.version_tables):
            return {}
        return await runtime.storage.read_isolated(
            lambda tx: whole_conflicts.cards(tx, runtime.membership(tx), conflict_ids, folder)
        )

    async def _groups(self, conflict_ids: Sequence[str], *, without: Container[str]) -> list[list[Group]]:
        """Look up conflicts by ID, and return the groups of each card that they are on."""
        if isinstance(conflict_ids, str) or len(conflict_ids) > CONFLICTS_PER_PAGE:
            raise UsageError(f"`conflict_ids` must be a list of at most {CONFLICTS_PER_PAGE:,} IDs")

        def read(tx: Tx) -> list[list[Group]]:
            computed = {each.id.hex(): each for each in versions.open_conflicts(tx)}  # once, because it scans tables
            ids = [each for each in conflict_ids if each not in without]
            named = [computed.get(each) or _find_by_any_id(tx, each) for each in ids]
            return grouping.cards(Causes(tx, self._runtime.membership(tx)), named)

        return await self._runtime.storage.read(read)

    async def _for_each_card[T](
        self, cards: Sequence[list[Group]], job: Callable[[Card], T], words: Labels | None = None, *, writes: bool
    ) -> list[T]:
        """Run a job on each card, and return the results in their order."""

        def run(indexes: list[int], scope: Scope) -> dict[int, T]:
            done = {at: job(card_for(scope, _reloaded(scope.causes.tx, cards[at]))) for at in indexes}
            if any(isinstance(each, SettleReceipt) and each.settled for each in done.values()):
                _end_undo(scope.context, cards[indexes[0]][0].row)
            return done

        batches, results = defaultdict(list), dict[int, T]()
        for at, (group, *others) in enumerate(cards):
            # A decision about whole rows must see the file as the previous one left it.
            is_alone = writes and (bool(others) or group.lead.kind not in (Kind.CELL, Kind.ORIGIN))
            table_no, _ = group.row
            batch_no = at if is_alone else at // _CELLS_AT_ONCE
            batches[table_no, is_alone, batch_no].append(at)  # each batch is one transaction
        for (table_no, _, _), indexes in batches.items():
            results |= await self._in_scope(table_no, partial(run, indexes), words, writes=writes)
        return [results[at] for at in sorted(results)]

    async def _in_scope[T](self, table_no: int, job: Callable[[Scope], T], words: Labels | None, *, writes: bool) -> T:
        """Run a job with the file that shows a table, or without it if there is none that can be used."""
        try:
            return await self._adoption.run_for_table(
                table_no,
                lambda space, _: job(_scope(space.context, space.tx, space, words, writes=writes)),
                writes=writes,
            )
        except (BusyError, NotFoundError) as error:
            # The table is not adopted, or its file is unavailable. Only choices that need the file fail with this text.
            problem = str(error)

        def run(context: Context, tx: Tx) -> T:
            return job(_scope(context, tx, None, words, writes=writes)._replace(file_problem=problem))

        if not writes:
            return await self._runtime.storage.transact(run)
        return await self._runtime.write(lambda engine: engine.context.transact(partial(run, engine.context)))


def resolve(context: Context, conflict_id: bytes, choice: bytes | Values) -> Event | None:
    """Resolve a conflict that needs no adopted file. Return None if the chosen value was already current."""
    return context.transact(lambda tx: _resolve(_scope(context, tx, None), conflict_id, choice))


def _scope(
    context: Context, tx: Tx, workspace: Workspace | None, words: Labels | None = None, *, writes: bool = True
) -> Scope:
    """Build the scope for decisions. Without `writes`, a preview skips the search of very large deletes."""
    return Scope(context, Causes(tx, context.membership, words, thorough=writes), workspace)


def _with_reasons(tx: Tx, card: ConflictCard, groups: Sequence[Group]) -> ConflictCard:
    """Add why merge rules have left a card's conflicts. That repeats the merges, so it is not for the writer thread."""
    leads = (each.lead for each in groups)
    cells = [each for each in leads if each.kind is Kind.CELL and not each.detail.doubts_total][:_REASONS]
    reasons = dict.fromkeys(filter(None, (ruled_cell.why_unmerged(tx, each) for each in cells)))
    return replace(card, summary=card.summary + "".join(f" The edits were not merged, because {x}." for x in reasons))


def _reloaded(tx: Tx, groups: Sequence[Group]) -> list[Group]:
    """Read a card's conflicts again, and drop those that have been decided since, except the first.

    An open conflict between origins is computed and not stored, so it keeps its earlier record.
    """
    found = []
    for group in groups:
        lead, *rest = (conflict_store.get(tx, each.id) or each for each in group.entries)
        found.append(Group(group.row, [lead, *(each for each in rest if each.is_undecided)]))
    # A value of the user's own is meant for the first group, so no other may take its place.
    return [each for each in found if each.lead.is_undecided] if found[0].lead.is_undecided else found[:1]


def _resolve(scope: Scope, conflict_id: bytes, choice: bytes | Values) -> Event | None:
    """Resolve one conflict with a site's side or the user's own cells, and return the last event that it signs."""
    entry = _find_deciding(scope.causes, conflict_id)
    event = Plan(scope, [_pick(scope.causes, entry, choice)]).carry_out()
    _end_undo(scope.context, entry.row)
    return event


def _find_deciding(causes: Causes, conflict_id: bytes) -> Conflict:
    """Return a conflict, or the one about its row's version, because parts are decided only as a whole."""
    entry = _find_conflict(causes.tx, conflict_id.hex())
    return causes.deciding_list(entry) or entry


def _pick(causes: Causes, entry: Conflict, choice: bytes | Values) -> Pick:
    return Pick(entry, choice if isinstance(choice, dict) else _side_of(causes, entry, choice))


def _end_undo(context: Context, row: RowId) -> None:
    """Keep an application's undo from skipping a decision, which may sign no event, and reverting the commit before."""
    context.user_writes[row.table_no] = context.clock


def _side_of(causes: Causes, entry: Conflict, site: bytes) -> Side:
    """Return a site's side of a conflict. If it wrote both, return the one that lost."""
    first, second = entry.sides
    if site not in (first.site, second.site):
        both = f"{causes.device(first)} and {causes.device(second)}"
        raise UsageError(f"that device has no value in this conflict: it is between {both}")
    # Between two values of an adopted file, either may have won. A hidden row is always the first side.
    if first.site == second.site and entry.detail.kind == LOST_VALUE:
        return second if _has_first_won(causes.tx, entry) else first
    if first.site == second.site and entry.between_events and not entry.derived:
        return min(first, second, key=lambda side: side.rank)  # only a derived conflict has its loser first
    return first if first.site == site else second


def _choose_origin(context: Context, conflict: Conflict, prefer: str) -> ConflictReceipt:
    """Prefer one device's version of a row to all that differ from it."""
    with context.transaction() as tx:
        site = find_site(prefer, _sites(tx, context.membership, conflict))
        decided = choose_origin(context, tx, conflict.row, site)
        # If a third device was preferred, the named pair is not among those decided, so report another.
        receipt = _receipt(tx, conflict.id if conflict.id in decided else decided[0], site_text(site), None)
        return replace(receipt, status=Status.RESOLVED.value, content_id=content_id_of(conflict))


def _has_first_won(tx: Tx, found: Conflict) -> bool:
    """Return whether the first of one device's two values is shown, or was until a later write."""
    # With one author, "ours" is the first side.
    shown, detail = shown_side(tx, found, *found.sides)[0], found.detail
    if shown != "neither" or detail.column is None:
        return shown == "ours"
    # Neither is shown any more. The first had won if it was written again after the second.
    later = (event.columns or {} for event in whole_rows.history(tx, *found.row) if event.rank > detail.second.rank)
    return any(detail.column in cells and same_value(cells[detail.column], detail.first.value) for cells in later)


def _find_by_any_id(tx: Tx, text: str) -> Conflict:
    """Return the conflict with this ID or ID prefix, or else with this content ID: its row's key as text."""
    try:
        return _find_conflict(tx, text)
    except UsageError, NotFoundError:
        # An earlier choice between origins can be changed, so decided pairs count too.
        found = [pair for each in versions.contested(tx, content_id=text) for pair in each.pairs()[:1]]
        # The limit is ignored if a content ID is given.
        found += stored_conflicts(tx, None, text, everything=False, limit=0)
        if not found:
            raise
    if len(found) > 1:
        raise UsageError(f"several conflicts are about {quoted(text)}: give an ID from `meshnode conflicts`")
    return found[0]


def _find_conflict(tx: Tx, text: str) -> Conflict:
    """Return the conflict with this ID or ID prefix, or the one with which that is joined."""
    wanted = text.lower()
    if not (_ID_DIGITS <= len(wanted) <= 2 * ID_BYTES) or wanted.strip("0123456789abcdef"):
        raise UsageError(
            f"invalid conflict ID {quoted(text)}: expected {_ID_DIGITS} to {2 * ID_BYTES} hex digits, or a "
            "conflict's content ID"
        )
    found = conflict_store.find_by_prefix(tx, wanted)
    # Open conflicts between origins are not stored. Finding them scans tables, so they come last.
    found = found or [each for each in versions.open_conflicts(tx) if each.id.hex().startswith(wanted)]
    if not found:
        remedy = Remedy("conflicts --all", after="to list them")
        raise NotFoundError(Problem("no-conflict", f"no conflict has the ID {wanted}", remedy))
    if len(found) > 1:
        raise UsageError(f"several conflicts have IDs that begin with {wanted}: give more digits")
    while found[-1].joined and (listed := conflict_store.get(tx, found[-1].joined)) and listed not in found:
        found.append(listed)
    return found[-1]


def _sites(tx: Tx, membership: Membership, *conflicts: Conflict) -> list[NamedSite]:
    """Return the sites that `prefer` may name: all members, and the authors even if they are no longer members."""
    known = named_sites(tx, membership.members())
    authors = {side.site for each in conflicts for side in each.sides}
    return known + [NamedSite(site, "") for site in sorted(authors - {each.site for each in known})]


def _receipt(tx: Tx, conflict_id: bytes, preferred: str | None, event: str | None) -> ConflictReceipt:
    """Report a conflict's state after a decision: its status, and the side that is now in effect."""
    receipt = partial(ConflictReceipt, id=conflict_id.hex(), preferred=preferred, event=event)
    found = conflict_store.get(tx, conflict_id)
    if found is None:  # dropped because the conflict store is full
        return receipt(status=Status.RESOLVED, shown="neither")
    shown, _ = shown_side(
        tx, found, *(lookup_side(tx, SiteNumbers(), x, found.column) for x in listed_sides(tx, found))
    )
    return receipt(status=found.status.value, shown=shown, kind=str(found.detail.kind))
