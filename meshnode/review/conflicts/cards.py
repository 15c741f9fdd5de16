"""Explain a group of conflicts to a person, with the choices that settle it and what each one does."""

from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from functools import cached_property
from typing import Any, Final

import msgspec
from msgspec import UNSET

from meshnode.api.interface import CARD_CHANGED
from meshnode.api.json_values import validate_values
from meshnode.api.views.common import Value, Values
from meshnode.api.views.conflicts import CardChoice, CardSide, ConflictCard, SettleReceipt
from meshnode.app_files.adoption import resolution as file_resolution
from meshnode.app_files.adoption.rows import base_of
from meshnode.codec.digest import blake3_256
from meshnode.engine.apply.local_writes import may_write
from meshnode.engine.conflicts.records import Conflict
from meshnode.errors import NotFoundError, RegistrationError, UsageError
from meshnode.model.blobs import reference_in
from meshnode.model.conflict import Kind, Side, Status
from meshnode.model.formatting import key_text, pluralize, quoted
from meshnode.model.tokens import without_internal
from meshnode.review.conflicts import counting, moved_edits, resolution
from meshnode.review.conflicts.causes import DELETED, REWRITTEN, Group
from meshnode.review.conflicts.part_versions import PartVersion
from meshnode.review.conflicts.plans import Pick, Plan, Scope, dismiss, shown_descendants
from meshnode.review.conflicts.sides import Candidate, candidates, card_sides, clashing_columns, is_gone
from meshnode.review.conflicts.value_display import brief
from meshnode.store.tables import queries

CURRENT: Final = "current"
"""Stands for the choice that keeps what the application sees."""
OF_FILE: Final = "file"
"""Stands for the choice that takes what a file had before its accident."""
VALUE: Final = "value"
DISMISS: Final = "dismiss"
COUNT: Final = "count"

_SENTENCES: Final = 3  # in a summary
_EDITABLE: Final = 20_000  # characters of the longest text that a card offers for editing
_REFUSALS: Final = (UsageError, NotFoundError, RegistrationError)
_RECOVERABLE: Final = "Nothing is deleted: to choose again, include resolved conflicts in the list."
_SUBJECTS: Final = {
    Kind.DELETE: "{removed} on one device, changed on another",
    Kind.ORPHAN: "{removed}, but something still belongs to it",
    Kind.UNIQUE: "two with one unique value",
    Kind.DUPLICATE: "added twice",
    Kind.INVALID: "a change was refused",
    Kind.CYCLE: "moved in a circle",
    Kind.ORIGIN: "devices disagree",
}


class Option(msgspec.Struct, frozen=True):
    """A choice, with the decisions that it stands for."""

    name: str
    label: str
    effect: str  # without the further rows that its plan changes
    picks: Sequence[Pick] = ()  # the side or value that it chooses in each conflict
    dismisses: Sequence[Conflict] = ()  # the conflicts that it closes without a write
    sites: Collection[bytes] = ()  # the devices whose side it takes
    is_current: bool = False  # it keeps what the application sees now
    cascades: bool = False  # it also deletes the rows that cannot outlive those it deletes
    value: Value = None  # the initial text or number, if the user enters a value


def own_cells(entry: Conflict, value: Value) -> Values:
    """Return the cell that takes the user's own value. Raises UsageError if the conflict is not about one column."""
    column = _editable_column(entry)
    if column is None:
        raise UsageError("this conflict is about a whole row, so a value cannot resolve it: prefer a device instead")
    return validate_values({column: value})


def _editable_column(entry: Conflict) -> str | None:
    """Return the column in which the user may enter a value, or None.

    For a row that breaks a constraint, this is one of the constraint's columns outside the key. Text is preferred to a
    number, which is often a parent's id.
    """
    if entry.kind not in (Kind.UNIQUE, Kind.INVALID):
        return None if entry.is_part_list else entry.column
    names = [name for name in clashing_columns(entry) if name not in queries.key_of(entry.row.key)]
    texts = [name for name in names if isinstance(entry.detail.first.value.get(name), str)]
    return (texts or names)[-1] if names else None


class Card:
    """One group of conflicts, within one transaction."""

    def __init__(self, scope: Scope, group: Group) -> None:
        self._scope = scope
        self._causes = scope.causes
        self._group = group
        self._lead = group.lead
        self._rows = [group.row]  # what the card is about
        self._noun = scope.causes.noun(group.row)  # recipe
        self._phrase = scope.causes.phrase(group.row)  # the recipe “Bread”
        self._column = scope.causes.column(group.lead.row, group.lead.column)
        self._removal = scope.causes.removal_in(group)
        # An orphan's card is normally about its missing parent. It is about the orphan if that parent is unknown.
        self._lacks_parent = group.lead.kind is Kind.ORPHAN and group.lead.row == group.row

    def view(self) -> ConflictCard:
        group, lead = self._group, self._lead
        # A choice between origins is stored as acknowledged, but shown as resolved.
        status = Status.RESOLVED if lead.kind is Kind.ORIGIN else lead.status
        return ConflictCard(
            conflicts=group.ids,
            table=self._causes.table(group.row),
            title=self._title(),
            summary=" ".join(self._sentences()),
            status=(Status.OPEN if self._is_open() else status).value,
            sides=[msgspec.structs.replace(x, shown=x.shown and not self._awaits_upgrade) for x in self._sides()],
            choices=[self._preview(x) for x in self._options() if x.name == DISMISS or not self._awaits_upgrade],
        )

    def settle(self, choice: str | bytes, value: Value = UNSET) -> SettleReceipt:
        """Carry out the choice with this name, or the one that takes this site's side. A refusal changes nothing."""
        title = self._title()
        try:
            option = self._find_option(choice, value)
            plan = self._plan(option, verbatim=choice == CURRENT)
        except _REFUSALS as error:
            return SettleReceipt(conflicts=self._group.ids, title=title, settled=False, text=str(error))
        plan.carry_out()
        for entry in option.dismisses:
            dismiss(self._causes.tx, entry)
        return SettleReceipt(conflicts=self._group.ids, title=title, settled=True, text=option.label)

    def refusal_if_unseen(self, shown: Collection[str]) -> SettleReceipt | None:
        """Return a refusal if a choice would also decide an open conflict whose ID was not shown to the user."""
        if all(each.id.hex() in shown for each in self._group.entries if each.is_open):
            return None
        return SettleReceipt(conflicts=self._group.ids, title=self._title(), settled=False, text=CARD_CHANGED)

    # --- What happened

    def _is_open(self) -> bool:
        return any(each.is_open for each in self._group.entries)

    def _label(self, column: str) -> str:
        return self._causes.column(self._lead.row, column)

    def _key_phrase(self, key: str) -> str:
        return f"the key {key}" if self._causes.labels.shows_keys else "another key"

    def _sides(self) -> list[CardSide]:
        return card_sides(self._causes, self._group)

    @cached_property
    def _awaits_upgrade(self) -> bool:
        """Whether a migration that this device's file lacks has converted a side, so the sides cannot be compared."""
        workspace, lead = self._scope.workspace, self._lead
        if workspace is None or not lead.is_undecided:
            return False
        known = workspace.provenance(workspace.tables[lead.row.table_no])
        return lead.column in known.rewritten and any(known.order(each.rank).is_ahead for each in lead.sides)

    @cached_property
    def _new_key(self) -> str:
        """The row's present key if the delete in its conflicts was a key change, or else an empty string."""
        workspace, group = self._scope.workspace, self._group
        deletes = [each for each in group.entries if each.row == group.row and each.kind is Kind.DELETE]
        moved = moved_edits.find(workspace, self._causes, deletes) if workspace and deletes else None
        return key_text(without_internal(queries.key_of(moved.row.key))) if moved else ""

    def _title(self) -> str:
        lead, row = self._lead, self._group.row
        subject = (
            _SUBJECTS.get(lead.kind, "").format(removed=self._removal.state) or f"different values for {self._column}"
        )
        if lead.detail.is_rival_child:
            name = self._causes.name_with(row, lead.detail.first.value)
            return f"{self._noun.capitalize()} {name}: same key as another"
        if self._lacks_parent or lead.detail.is_leftover:
            subject = "belongs to a missing row"
        elif self._new_key:
            subject = _SUBJECTS[Kind.DELETE].format(removed="given another key")
        elif lead.detail.used_stale_id:
            subject = "may have been changed by mistake"
        elif lead.detail.has_chosen_key:
            subject = "two different keys"
        elif lead.is_part_list:
            subject = f"different {self._column}"
        elif lead.is_unconverted:
            subject = f"{self._column} was not converted"
        elif lead.detail.doubts_total:
            subject = f"{self._column} may be wrong"
        elif self._causes.is_equal_count(lead):
            subject = f"equal counts in {self._column}"
        elif lead.is_suspected_delete:
            subject = "may have been deleted"
        elif lead.kind is Kind.SAME_ID:
            subject = f"same id as {self._causes.name(lead.rival)}"
        elif lead.kind is Kind.UNIQUE and lead.detail.clashing:
            subject = f"two with the same {' and '.join(map(self._label, lead.detail.clashing))}"
        return f"{self._noun.capitalize()} {self._causes.name(row)}: {subject}"

    def _sentences(self) -> Iterator[str]:
        """Yield the card's summary: what the devices did, what has become of the row, and any further remark."""
        entries, kind, row = self._group.described, self._lead.kind, self._group.row
        yield from dict.fromkeys(map(self._causes.summary, entries[:_SENTENCES]))
        if len(entries) > _SENTENCES:
            yield f"The same cause led to {pluralize(len(entries) - _SENTENCES, 'more conflict')}."
        if self._lead.detail.is_rival_child:
            return  # what has since become of the key concerns another row
        if self._new_key:
            yield f"It now has {self._key_phrase(self._new_key)}."
        elif self._removal.new_key:
            yield f"It was given {self._key_phrase(self._removal.new_key)}."
        if kind is Kind.CELL and self._causes.is_missing(row) and not self._lead.detail.is_unchecked_row:
            key = self._causes.removal(row).new_key
            fate = f"given {self._key_phrase(key)}" if key else "deleted, hidden or given another key"
            yield f"The {self._noun} has since been {fate}."
        if kind is Kind.INVALID and self._causes.is_missing(row):
            earlier = "" if self._has_valid_version() else ", and no earlier version of it is available"
            yield f"Your application does not show it{earlier}."
        workspace = self._scope.workspace
        if kind is Kind.DELETE and workspace and (descendants := shown_descendants(workspace, [row])):
            yield f"It still exists, and now holds {self._causes.phrases(descendants)}."
        if remark := self._remark():
            yield remark

    def _remark(self) -> str:
        """Return a sentence for a conflict that is not simply two concurrent writes, or an empty string."""
        lead = self._lead
        if self._awaits_upgrade:
            return f"This device still has {self._column} in the old format. Upgrade its application, and then decide."
        if not lead.certain:
            return "It is unknown whether the later author had seen the earlier change."
        if lead.is_unconverted:
            is_empty = lead.sides[0].value is None
            general = "The migration gave it no value." if is_empty else "Its value may still be in the old format."
            return self._dropped_values() or general
        if lead.detail.is_leftover:
            return "The two are not linked until you decide."
        if lead.kind is Kind.CELL and lead.active:  # the file does not show an older version's edit, the first side
            editor = self._causes.device(lead.sides[0])
            return f"{editor}'s edit is in the old format. Upgrade the application there to convert it and show it."
        return f"The row is {lead.detail.text}." if lead.is_suspected_delete else ""  # "shown again: it was missing…"

    def _dropped_values(self) -> str:
        """Return a sentence with the values from which a migration would have computed the cell, if there are any."""
        lead, workspace = self._lead, self._scope.workspace
        values = file_resolution.dropped_values(workspace, lead.row, lead.column) if workspace and lead.column else {}
        parts = [f"{self._label(name)} was {brief(value) or 'set'}" for name, value in values.items()]
        return f"Before the migration, {' and '.join(parts)}." if parts else ""

    # --- Plans

    def _find_option(self, choice: str | bytes, value: Value) -> Option:
        """Return the option for the user's own value, a site ID or a choice's name. Raises UsageError."""
        if not self._lead.is_undecided:
            raise UsageError("it is already settled")
        if value is not UNSET:
            cells = own_cells(self._lead, value)
            # The user's value also ends the group's other conflicts about this cell.
            same_cell = self._group.entries[1:] if self._lead.kind is Kind.CELL else ()
            label = f"Use {brief(value) or 'your value'}"
            return Option(VALUE, label, effect="", picks=[Pick(self._lead, cells)], dismisses=same_cell)
        options = list(self._options())
        if isinstance(choice, bytes):
            matching = [each for each in options if choice in each.sites]
            problem = "that device wrote more than one side" if matching else "no choice takes that device's side"
        elif choice == OF_FILE:
            entries = (each for each in self._group.entries if each.id in self._causes.accidents)
            wanted = [Pick(each, self._causes.file_side(each)) for each in entries]
            matching = [each for each in options if any(pick in each.picks for pick in wanted)][:1]
            problem = "no choice takes the file's side"
        else:
            matching = [each for each in options if each.name == choice or (choice == CURRENT and each.is_current)][:1]
            problem = f"it has no choice {quoted(choice)}, only {', '.join(each.name for each in options)}"
        if len(matching) != 1:
            raise UsageError(problem)
        return matching[0]

    def _plan(self, option: Option, *, verbatim: bool = False) -> Plan:
        """Work out an option's writes without signing them. Raises UsageError if it cannot be carried out."""
        children = {each.row for each in self._group.entries}.difference(self._rows)
        plan = Plan(self._scope, option.picks, verbatim=verbatim, children=children)
        plan.check_constraints()
        if option.cascades:
            plan.delete_descendants()
        plan.check_effects()
        needs_write = plan.changes or option.name == VALUE  # a preview does not have the user's value yet
        if needs_write and not may_write(self._scope.context):
            raise UsageError("this device may not write to the mesh now")
        return plan

    def _preview(self, option: Option) -> CardChoice:
        """Describe a choice by planning it without writing. If the plan is refused, say why it is unavailable."""
        try:
            effect, unavailable = " ".join([option.effect, *self._consequences(self._plan(option))]), ""
        except _REFUSALS as error:
            effect, unavailable = option.effect, str(error)
        return CardChoice(
            name=option.name, label=option.label, effect=effect, unavailable=unavailable, value=option.value
        )

    def _consequences(self, plan: Plan) -> Iterator[str]:
        """Say what a plan does to rows that the choice does not mention."""
        if self._lead.kind in (Kind.CELL, Kind.DELETE, Kind.ORPHAN):
            yield from self._further_writes(plan)
        if plan.side_effects is not None and (workspace := self._scope.workspace):
            # The choices between two rows with one unique value say what becomes of the shown one and its children.
            rivals = [self._lead.rival] if self._lead.kind is Kind.UNIQUE else []
            yield from plan.side_effects.sentences({*rivals, *shown_descendants(workspace, rivals)})

    def _further_writes(self, plan: Plan) -> Iterator[str]:
        phrases, kind = self._causes.phrases, self._lead.kind
        if plan.keeps_edits:
            yield "Also keeps the other edits that are later, or do not overlap this version. The rest are lost whole."
        # A choice about a cell does not say that it may restore the row. The others name all of the group's rows.
        mentioned = set() if kind is Kind.CELL else {self._group.row, *(each.row for each in self._group.entries)}
        if self._lead.is_part_list:
            mentioned = {self._group.row, *self._causes.listed_parts(self._lead)}
        if restored := [row for row in plan.restored if row not in mentioned]:
            yield f"Also restores {'' if kind is Kind.CELL else 'what was deleted with it: '}{phrases(restored)}."
        # A preview skips expensive searches for children, so it cannot name them.
        if plan.has_uncounted:
            yield "Also restores the rows that belong to it and were deleted with it."
        if plan.left_deleted:
            yield f"Cannot restore {phrases(plan.left_deleted)}."
        if deleted := [row for row in plan.deleted if row not in mentioned]:
            yield f"Also deletes what belongs to it: {phrases(deleted)}."

    # --- The choices of each kind

    def _options(self) -> Iterator[Option]:
        """Yield the choices for the lead's kind, and "Dismiss" if there is a current state to keep."""
        if not self._lead.is_undecided:
            return
        yield from self._choices()
        if self._is_open() and self._lead.kind is not Kind.ORIGIN:
            effect = f"Changes no data, so {self._present_state()}. Stops listing the conflict, on this device only."
            yield Option(DISMISS, "Dismiss", effect, dismisses=self._group.entries, is_current=True)

    def _choices(self) -> Iterator[Option]:
        if self._lead.detail.is_rival_child:
            return self._for_rival_child()
        if self._lead.detail.is_leftover:
            return self._for_leftover()
        if self._lead.is_part_list:
            return self._for_parts()
        return {
            Kind.CELL: self._for_cell,
            Kind.DELETE: self._for_delete,
            Kind.ORPHAN: self._for_delete,
            Kind.UNIQUE: self._for_unique,
            Kind.SAME_ID: self._for_same_id,
            Kind.DUPLICATE: self._for_whole_versions,
            Kind.INVALID: self._for_invalid,
            Kind.CYCLE: self._for_cycle,
            Kind.ORIGIN: self._for_whole_versions,
        }[self._lead.kind]()

    def _for_cell(self) -> Iterator[Option]:
        """Offer each version of the cell, their changes added up, its current value, and the user's own value."""
        row, column, entries = self._group.row, self._lead.column or "", self._group.entries
        if self._lead.detail.is_unchecked_row:
            return  # the total is in another row
        versions = candidates(self._causes, self._group)
        now = self._causes.values(row).get(column)
        for each in versions:
            if each.entry.detail.doubts_total and now != each.entry.theirs.value:
                continue  # it would discard the changes since
            # The text is empty if the value is no longer available, or does not fit in a sentence.
            text = self._causes.value_text(row, column, each.loaded.value) if each.loaded.kept else ""
            text = text or f"{each.owner} version"
            effect = f"Leaves {self._column} as {text}" if each.shown else f"Changes {self._column} to {text}"
            effect += ", without converting it," if each.entry.active and each.side is each.entry.sides[0] else ""
            label = f"{'Keep' if each.shown else 'Use'} {each.owner} version"
            rest = [entry for entry in entries if entry is not each.entry]
            yield _version_option(
                each, label, f"{effect} on every device. The rest of the {self._noun} stays as it is.", rest
            )
        if self._causes.is_missing(row) or self._lacks_file():
            return  # no other value can be written
        if (total := counting.counted_value(self._causes, self._group)) is not None:
            label = "Count both" if len(versions) == 2 else f"Count all {len(versions)}"
            effect = f"Adds up the changes, and sets {self._column} to {total!s} on every device."
            yield Option(COUNT, label, effect, [Pick(self._lead, {column: total})], entries[1:])
        if not any(each.shown for each in versions):
            picks, effect = [Pick(self._lead, {column: now})], f"Leaves {self._column} as it is now, on every device."
            yield Option("keep", "Keep the later version", effect, picks, entries[1:], is_current=True)
        start = next((each for each in (now, *(each.loaded.value for each in versions)) if each is not None), None)
        if column not in self._causes.parent_names(row, {column: start}):  # a user cannot type a foreign key
            yield from _value_option(
                "Write another value", f"Sets {self._column} to what you enter, on every device.", start
            )

    def _for_leftover(self) -> Iterator[Option]:
        """Offer to lead a dangling reference to the row that has its id now, or to leave it dangling."""
        lead, (linked, apart) = self._lead, self._lead.sides
        parent = self._causes.value_text(lead.row, lead.column or "", linked.value)
        effect = f"Makes {self._phrase} refer to {parent}, on every device."
        yield Option("link", "Link them", effect, [Pick(lead, linked)], sites=[linked.site])
        effect = f"Leaves {self._phrase} without its {self._column}, on every device."
        yield Option("keep", "Keep them apart", effect, [Pick(lead, apart)], sites=[apart.site], is_current=True)

    def _for_parts(self) -> Iterator[Option]:
        """Offer each version of a row's parts as a whole, and the present parts if they are neither."""
        column, lists, options = self._lead.column or "", self._group.described, []
        for each in candidates(self._causes, self._group):
            is_shown = each.shown and self._shows_parts(each)
            label = f"{'Keep' if is_shown else 'Use'} {each.owner} version"
            effect = f"Gives {self._phrase} exactly {each.owner} {self._column}, on every device."
            rest = [entry for entry in lists if entry is not each.entry]
            options.append(_version_option(msgspec.structs.replace(each, shown=is_shown), label, effect, rest))
        yield from options
        if not (any(each.is_current for each in options) or self._causes.is_missing(self._group.row)):
            picks = [Pick(self._lead, {column: self._causes.values(self._group.row).get(column)})]
            effect = f"Leaves the {self._column} as they are now, on every device."
            yield Option("keep", "Keep what is shown", effect, picks, lists[1:], is_current=True)

    def _shows_parts(self, version: Candidate) -> bool:
        workspace = self._scope.workspace
        with suppress(UsageError):
            return workspace is not None and PartVersion(workspace, version.entry, version.side.rank).is_shown()
        return False

    def _for_delete(self) -> Iterator[Option]:
        """Offer to keep the row with everything that depends on it, or to delete all that."""
        causes, entries, row = self._causes, self._group.entries, self._group.row
        # `gone` means that the application does not see the row. That also holds for a hidden orphan of an unknown
        # parent (`_lacks_parent`), which has not been deleted yet.
        gone = is_gone(causes, self._group)
        deletes = [each for each in entries if each.row == row and each.kind is Kind.DELETE]
        edits = [each.write for each in deletes if not each.is_suspected_delete]
        edits = [side for side in edits if any(side.event_id)]  # a value that only a file had has a zero ID
        # A row comes back with the edits of all devices, so where they overlap the latest should decide.
        ordered = sorted(entries, key=lambda each: (each.kind is Kind.DELETE, each.write.rank), reverse=True)
        others = causes.phrases(dict.fromkeys(each.row for each in entries if each.row != row))
        owners = dict.fromkeys(f"{causes.device(side)}'s edit" for side in edits)
        affected = " and ".join(filter(None, [*owners, others]))

        if self._new_key:
            keep_label, delete_label = "Apply the edit", "Discard the edit"
            keep = delete = f"Keeps {self._phrase} under its new key"
        elif resolution.discarding_cells(self._scope.context, causes.tx, deletes) is not None:
            keep_label, delete_label = "Apply the edit", "Discard the edit"
            keep = delete = f"Keeps {self._phrase}, which was created again,"
        elif self._removal is REWRITTEN:
            keep_label, delete_label = "Keep both", "Discard the edit"
            keep, delete = f"Brings back {self._phrase} beside the rewritten one", "Keeps only the rewritten one"
        elif self._removal is not DELETED:  # but the new key cannot take the edit
            keep_label, delete_label = "Keep the old key", "Give up the old key"
            keep = f"Shows {self._phrase} as a separate row under its old key"
            delete = f"Leaves no row under the old key of {self._phrase}"
        else:
            keep_label, delete_label = f"Keep this {self._noun}", "Delete it"
            keep = f"{'Brings back' if gone else 'Keeps'} {self._phrase}"
            delete = f"Leaves {self._phrase} deleted" if gone and not self._lacks_parent else f"Deletes {self._phrase}"

        keep += f" on every device, with {affected}." if affected else " on every device."
        picks, sites = [Pick(each, each.write) for each in ordered], {each.write.site for each in entries}
        yield Option("keep", keep_label, keep, picks, sites=sites)

        delete += f" on every device, and discards {affected}." if affected else " on every device."
        picks, sites = [Pick(each, each.delete) for each in ordered], {each.delete.site for each in entries}
        yield Option("delete", delete_label, delete, picks, sites=sites, is_current=gone, cascades=True)

    def _for_rival_child(self) -> Iterator[Option]:
        """Offer to add a row again that was removed because a child of another parent had its key."""
        lead, noun = self._lead, self._noun
        effect = f"Adds the {noun} under its own parent, on every device."
        yield Option("keep", f"Keep this {noun}", effect, [Pick(lead, lead.write)], sites=[lead.write.site])

    def _for_unique(self) -> Iterator[Option]:
        """Offer to show both rows, by giving the hidden one another value, or only one of them."""
        lead, workspace, noun = self._lead, self._scope.workspace, self._noun
        hidden, shown = sorted(candidates(self._causes, self._group), key=lambda each: each.shown)
        loser, winner, children = f"{hidden.owner} {noun}", f"{shown.owner} {noun}", self._hidden_children()
        recoverable = _RECOVERABLE if self._causes.labels.shows_keys else "Nothing is deleted."
        # If a profile renumbers such rows, preferring the hidden one does that, so it cannot be shown alone.
        by_rule = None if workspace is None else file_resolution.renumbered(workspace, lead.row)
        cells = by_rule or (None if workspace is None else file_resolution.free_values(workspace, lead.row))
        if cells:
            values = (
                f"{self._label(name)} {brief(value) or 'with a number added'}"
                for name, value in without_internal(cells).items()
            )
            effect = (
                f"Gives {loser} the {' and '.join(values)}, and shows it{children} beside {winner} on every device."
            )
            yield Option("both", "Keep both", effect, [Pick(lead, hidden.side if by_rule else cells)])
        # This keeps the present state, so it is pointless once the conflict is closed.
        if self._is_open():
            effect = f"Leaves {loser}{children} hidden on every device. {recoverable}"
            yield _version_option(shown, f"Show only {winner}", effect, self._group.entries[1:])
        if not by_rule:
            below = self._causes.phrases(shown_descendants(workspace, [lead.rival])) if workspace else ""
            effect = f"Shows {loser}{children} on every device, and hides {winner}{below and f' with {below}'}."
            yield _version_option(hidden, f"Show only {loser}", f"{effect} {recoverable}")
        if workspace is not None and (column := _editable_column(lead)):
            effect = f"Gives {loser} the {self._label(column)} that you enter, and shows both on every device."
            start = {**lead.detail.first.value, **(cells or {})}.get(column)
            yield from _value_option(f"Keep both, and choose the {self._label(column)}", effect, start)

    def _for_same_id(self) -> Iterator[Option]:
        """Offer a new id for a row that is hidden because another device's row has the same one."""
        lead = self._lead
        effect = (
            f"Gives {self._phrase} a new id, and shows it{self._hidden_children()} on every device. "
            f"{self._causes.name(lead.rival)} keeps its id. Rows that refer to either stay with it."
        )
        yield Option("both", "Keep both", effect, [Pick(lead, lead.sides[0])], sites=[each.site for each in lead.sides])

    def _for_invalid(self) -> Iterator[Option]:
        """Offer to retry, revert, correct or delete a row that the application's database refuses."""
        lead, workspace = self._lead, self._scope.workspace
        refused, valid = lead.sides  # `valid` has no values if the row is hidden
        # A trigger refused the row, and only writing it again shows whether it still does.
        if workspace is not None and not file_resolution.fails_checks(workspace, lead.row):
            effect = "Writes the refused version to the database again. If it is still refused, nothing changes."
            yield Option("keep", "Try again", effect, [Pick(lead, refused)])
            return
        if valid.is_write:  # the file still shows an earlier version
            effect = "Writes the last valid version on every device, and discards the refused values."
            yield Option("keep", "Keep the valid version", effect, [Pick(lead, valid)], is_current=True)
        elif self._has_valid_version():
            effect = f"Shows {self._phrase} on every device as it was before the refused change."
            # For a row that fails its checks, picking the refused side restores its last valid version.
            yield Option("keep", "Restore the last valid version", effect, [Pick(lead, refused)])
        if workspace is not None and (column := _editable_column(lead)):
            effect = (
                f"Sets {self._label(column)} to what you enter, and shows the corrected {self._noun} on every device."
            )
            start = lead.detail.first.value.get(column)
            yield from _value_option(f"Correct the {self._label(column)}", effect, "" if start is None else start)
        if not valid.is_write:
            # The second side stands for a delete, both of the refused row and of each child that is hidden with it.
            picks = [Pick(each, each.sides[1]) for each in self._group.entries]
            effect = f"Deletes all of {self._phrase}{self._hidden_children()} on every device."
            yield Option("delete", f"Delete this {self._noun}", effect, picks, cascades=True)

    def _for_cycle(self) -> Iterator[Option]:
        """Offer to keep either of two moves that put rows inside each other, and to undo the other."""
        causes, found = self._causes, candidates(self._causes, self._group)
        for each, other in (found, found[::-1]):
            effect = (
                f"Keeps the move of {causes.destination(self._lead, each.side)}, and puts {causes.name(other.row)} "
                "back where it was, on every device."
            )
            yield _version_option(each, f"Keep {each.owner} move", effect)

    def _for_whole_versions(self) -> Iterator[Option]:
        """Offer each device's version of a whole row: of two merged duplicates, or of content with several origins."""
        for each in candidates(self._causes, self._group):
            if self._lead.kind is Kind.ORIGIN:
                effect = f"Makes {each.owner} version the one that counts, on this device only. No version is deleted."
                yield _version_option(each, f"Prefer {each.owner} on this device", effect)
            else:
                effect = f"Gives the merged {self._noun} {each.owner} values, on every device."
                effect += "" if each.shown else " Where that version has none, the other's value stays."
                yield _version_option(each, f"Use {each.owner} version", effect)

    def _has_valid_version(self) -> bool:
        """Return whether a row that its adopted file refuses has an earlier version that could be restored."""
        workspace, row = self._scope.workspace, self._lead.row
        base = base_of(self._causes.tx, row)
        return bool(workspace and base and file_resolution.last_valid_version(workspace, row, base) is not None)

    def _present_state(self) -> str:
        """Return the clause that says what stays as it is if the conflict is dismissed."""
        lead = self._lead
        if lead.kind is Kind.CYCLE:
            return "each stays inside the other"
        if lead.detail.is_rival_child:
            return f"the {self._noun} stays hidden"
        is_moved = self._new_key or self._removal is not DELETED
        if lead.kind is Kind.CELL or is_moved or not is_gone(self._causes, self._group):
            return "what is shown now stays"
        # If an orphan's parent is unknown, the card is about the orphan itself, which is only hidden.
        if lead.kind in (Kind.DELETE, Kind.ORPHAN) and not self._lacks_parent:
            return f"the {self._noun} stays deleted"
        return f"{self._causes.device(lead.sides[0])}'s {self._noun} stays hidden"

    def _hidden_children(self) -> str:
        """Return " with" and the names of the rows that are hidden along with the lead's row, or an empty string."""
        rows = [each.row for each in self._group.entries[1:]]
        return f" with {self._causes.phrases(rows)}" if rows else ""

    def _lacks_file(self) -> bool:
        """Return whether the row belongs to an adopted file that cannot be used now, so no new value can be checked."""
        is_of_file = self._group.row.table_no in self._scope.context.adopted or not self._lead.between_events
        return is_of_file and self._scope.workspace is None


def _version_option(version: Candidate, label: str, effect: str, dismisses: Sequence[Conflict] = ()) -> Option:
    """Return the choice of one version."""
    side = version.side
    # A value that only a file had has no event ID, so its rank alone may not be unique.
    name = version_name(side, b"" if any(side.event_id) else version.entry.id)
    return Option(name, label, effect, [Pick(version.entry, side)], dismisses, [side.site], version.shown)


def version_name(side: Side, suffix: bytes = b"") -> str:
    """Name the choice of a side. The name depends on the write, so an outdated card cannot pick another."""
    return f"version-{blake3_256(side.rank + suffix).hex()[:6]}"


def _value_option(label: str, effect: str, start: Any) -> Iterator[Option]:
    """Yield the choice of a value of the user's own, unless the value to start from cannot be typed."""
    # `reference_in` detects text that refers to an attachment.
    is_text = isinstance(start, str) and len(start) <= _EDITABLE and "\0" not in start and not reference_in(start)
    if is_text or isinstance(start, int | float):
        yield Option(VALUE, label, effect, value=start)
