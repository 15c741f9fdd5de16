"""The card for several causes that lie between the same transactions, which one choice decides together."""

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final

from msgspec import UNSET
from msgspec.structs import replace

from meshnode.api.views.common import Value
from meshnode.api.views.conflicts import CardSide, SettleReceipt
from meshnode.model.conflict import Kind, Side
from meshnode.model.formatting import pluralize
from meshnode.review.conflicts.cards import COUNT, CURRENT, OF_FILE, VALUE, Card, Option, version_name
from meshnode.review.conflicts.causes import Group
from meshnode.review.conflicts.plans import Scope
from meshnode.review.conflicts.sides import transaction_side

_DESCRIBED: Final = 3  # causes in a summary or in a choice's effect
_PREVIEWED: Final = 50  # parts that are planned before a choice is offered; a bulk edit can have thousands


def card_for(scope: Scope, groups: Sequence[Group]) -> Card:
    """Return the card for some groups, of which the first has the conflict that the user named."""
    return Card(scope, groups[0]) if len(groups) == 1 else JointCard(scope, groups)


class JointCard(Card):
    """Offers each device's side of all its causes. Each cause is a *part*, which has a card of its own."""

    def __init__(self, scope: Scope, groups: Sequence[Group]) -> None:
        self._named = Card(scope, groups[0])
        self._groups = sorted(groups, key=_importance)
        self._parts = [Card(scope, each) for each in self._groups[:_PREVIEWED]]
        super().__init__(scope, Group(self._groups[0].row, [each for group in self._groups for each in group.entries]))
        self._rows = list(dict.fromkeys(each.row for each in self._groups))
        # One side for each device, by the time of its first write.
        self._authors: dict[bytes, Side] = {}
        for side in sorted((side for each in self._group.entries for side in each.sides), key=lambda each: each.rank):
            self._authors.setdefault(side.site, side)

    def settle(self, choice: str | bytes, value: Value = UNSET) -> SettleReceipt:
        """Carry out a choice. The user's own value is for the named conflict's cell alone."""
        if value is not UNSET:
            return self._named.settle(choice, value)
        self._parts = [Card(self._scope, each) for each in self._groups]
        return super().settle(choice)

    def _find_option(self, choice: str | bytes, value: Value) -> Option:
        if choice in (CURRENT, OF_FILE) and self._causes.batch(self._group.entries):  # no one device wrote it all
            return self._joined([each._find_option(choice, value) for each in self._parts], [*self._authors])
        if choice == COUNT:
            return self._counted([each._find_option(choice, value) for each in self._parts])
        return super()._find_option(choice, value)

    def _title(self) -> str:
        columns = dict.fromkeys(self._causes.column(each.lead.row, each.lead.column) for each in self._groups)
        if "" in columns:
            removals = (each._removal.state for each in self._parts if each._lead.column is None)
            subject = f"{' or '.join(dict.fromkeys(removals))} on one device, changed on another"
        else:
            subject = f"different values for {', '.join(islice(columns, _DESCRIBED))}"
            subject += ", …" if len(columns) > _DESCRIBED else ""
        rows = self._causes.phrases(self._rows).removeprefix("the ")
        return f"{rows[:1].upper()}{rows[1:]}{self._shared_parent()}: {subject}"

    def _shared_parent(self) -> str:
        """Return ` of “Rent”` if all the rows refer to one row, because the legs of a transfer have no names."""
        if not 1 < len(self._rows) <= _PREVIEWED:
            return ""
        first, *others = (self._causes.parent_names(row, {}).items() for row in self._rows)
        return next((f" of {name}" for column, name in first if all((column, name) in each for each in others)), "")

    def _sentences(self) -> Iterator[str]:
        for group in self._groups[:_DESCRIBED]:
            names_row = len(self._rows) > 1 and group.lead.kind is Kind.CELL
            yield (f"In {self._causes.phrase(group.row)}, " if names_row else "") + self._causes.summary(group.lead)
        if len(self._groups) > _DESCRIBED:
            yield f"The same changes led to {pluralize(len(self._groups) - _DESCRIBED, 'more conflict')}."
        yield "Each device's changes were recorded as one transaction, so one choice decides them all."

    def _sides(self) -> list[CardSide]:
        return [transaction_side(self._causes, self._groups, each) for each in self._authors.values()]

    def _choices(self) -> Iterator[Option]:
        of_parts = [list(part._choices()) for part in self._parts]
        offered = [[each for each in options if each.sites] for options in of_parts]
        # Devices whose sides take the same choices, such as two that edited what a third deleted, share an option.
        by_names = dict[tuple[str, ...], tuple[list[Option], list[bytes]]]()
        for site in self._authors:
            matching = [[each for each in options if site in each.sites] for options in offered]
            if all(len(each) == 1 for each in matching):
                chosen = [each for (each,) in matching]
                by_names.setdefault(tuple(each.name for each in chosen), (chosen, []))[1].append(site)
        for chosen, sites in by_names.values():
            yield self._joined(chosen, sites)
        # If each device has deleted what another has edited, every side discards an edit.
        keeps = [each for options in offered for each in options if each.name == "keep"]
        if len(keeps) == len(offered) and ("keep",) * len(keeps) not in by_names:
            yield replace(self._joined(keeps, [*self._authors]), label="Keep all these rows", sites=())
        counts = [each for options in of_parts for each in options if each.name == COUNT]
        if len(counts) == len(self._parts):
            yield self._counted(counts)
        # In one row, such as a text and the time of its edit, the user may still want to merge the text by hand.
        if len(self._rows) == 1:
            effect = f"Sets {self._column} to what you enter, on every device. The other columns stay undecided."
            own = (each for each in of_parts[0] if each.name == VALUE)
            yield from (replace(each, label=f"Write another {self._column}", effect=effect) for each in own)

    def _joined(self, chosen: Sequence[Option], sites: Sequence[bytes]) -> Option:
        """Return the option that makes one choice in each part."""
        author, is_current = self._authors[sites[0]], all(each.is_current for each in chosen)
        owner = " and ".join(self._causes.device(self._authors[each]) for each in sites) + "'s"
        cells = sum(each.lead.kind is Kind.CELL for each in self._groups)
        deletes = len(self._groups) - cells  # these parts come first
        effects = [each.effect for each in chosen[: min(deletes, _DESCRIBED)]]
        if deletes > _DESCRIBED:
            effects.append(f"Takes {owner} side for {pluralize(deletes - _DESCRIBED, 'more row')} too.")
        if cells:
            verb = "Keeps" if is_current else "Uses"
            effects.append(f"{verb} {owner} version of {pluralize(cells, 'value')}, on every device.")
        is_uniform = len({each.name for each in chosen[:_PREVIEWED]}) == 1  # such as `keep` in every part
        return Option(
            chosen[0].name if is_uniform else version_name(author),
            f"{'Keep' if is_current else 'Use'} {owner} changes",
            " ".join(effects),
            picks=[each for option in chosen for each in option.picks],
            dismisses=[each for option in chosen for each in option.dismisses],
            sites=sites,
            is_current=is_current,
            cascades=any(each.cascades for each in chosen),
        )

    def _counted(self, chosen: Sequence[Option]) -> Option:
        """Return the option that adds up the changes in each part."""
        effect = f"Adds up the devices' changes to {pluralize(len(self._groups), 'value')}, on every device."
        return replace(self._joined(chosen, [*self._authors]), label=chosen[0].label, effect=effect, sites=())

    def _present_state(self) -> str:
        return "what is shown now stays"


def _importance(group: Group) -> tuple[object, ...]:
    """Sort deletes first, then by row, and a row's longest text before its other cells."""
    lead = group.lead
    # A value that is not at hand was too large for the conflict store.
    size = max(len(each.value) if isinstance(each.value, str) else 0 if each.kept else 1 << 62 for each in lead.sides)
    return lead.kind is Kind.CELL, group.row, -size, lead.column or ""
