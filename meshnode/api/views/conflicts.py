"""Result types of the conflict operations."""

import msgspec

from meshnode.api.views.common import Value, Values, View


class SideView(View, frozen=True, kw_only=True):
    """One write in a conflict. If the conflict's `column` is null, `value` is the written row, or null for a delete."""

    site: str
    name: str = ""
    value: Value = None
    hlc: tuple[int, int]
    event: str  # event id
    kept: bool = True  # False if the value has left the log and was too large for the conflict store
    left_out: bool = False  # the value was omitted to limit the listing's size; see `meshnode events`


class ConflictView(View, frozen=True, kw_only=True):
    """Two writes to one cell by different sites, neither of which is known to have seen the other.

    If `kind` is `origin`, the sides are two origins' versions of a row, and neither need be this device's. `shown` is
    then the preferred side, or `neither` until one is chosen.
    """

    id: str  # the same on every device
    table: str
    key: Values  # empty if omitted to limit the listing's size
    column: str | None  # null if the conflict is over the row's existence
    ours: SideView
    theirs: SideView
    shown: str  # the current value: "ours", "theirs", or "neither" after a later write
    other: Value = None  # the current value if `shown` is "neither"; null if too large for the listing
    certainty: str  # "certain", or "possible" if the later write does not say what its author had seen
    status: str  # open, acknowledged, resolved, withdrawn
    reason: str = ""  # why it was closed
    recorded_ms: int
    change: int  # position from which a subscriber resumes
    kind: str = "write"  # origin, file; if adopted: value, unique, id, duplicate, orphan, incomplete, invalid or cycle
    detail: str = ""  # why an adopted file or a typed table does not show the row
    content_id: str = ""  # the values of the key, without any origin, as text
    preferred: str | None = None  # in a resolved conflict between origins: the chosen site
    ancestor: SideView | None = None  # the latest value in this device's log that both sides started from
    row_name: str = ""  # the value of a readable column, or else the key
    summary: str = ""  # what happened, as a sentence
    group: str = ""  # equal, within one listing, for conflicts that share a card

    @property
    def value(self) -> Value:
        """The cell's current value, unless it was omitted from this view."""
        if self.shown == "neither":  # for example, a later write has replaced both sides
            return self.other
        return self.ours.value if self.shown == "ours" else self.theirs.value


class ConflictReceipt(View, frozen=True, kw_only=True):
    """The result of resolving or acknowledging a conflict."""

    id: str
    status: str
    preferred: str | None = None  # the site whose value was chosen
    event: str | None = None  # the event that restored the value; null if it was already current
    shown: str
    kind: str = "write"
    content_id: str | msgspec.UnsetType = msgspec.UNSET  # only for a conflict between origins
    note: str | msgspec.UnsetType = msgspec.UNSET  # only for a whole file: where the other version is kept


class VersionView(View, frozen=True, kw_only=True):
    """One origin's version of a row in a table with an origin key."""

    origin: str  # the site that signed it
    columns: Values
    hlc: tuple[int, int]
    event: str  # id of the latest event
    preferred: bool  # all origins have these values, or the operator chose them


class TextPart(View, frozen=True, kw_only=True):
    """A piece of a value's text."""

    text: str
    differs: bool = False  # the other version lacks it
    omitted: bool = False  # `text` only says how much was left out here


class CardField(View, frozen=True, kw_only=True):
    """One column of a version, formatted for display."""

    column: str
    parts: list[TextPart] = msgspec.field(default_factory=list)
    note: str = ""  # what the text does not tell, such as "no value" or "12 bytes"
    clashes: bool = False  # the conflict is about this column


class CardSide(View, frozen=True, kw_only=True):
    """One version of a value or row, or its deletion."""

    heading: str  # such as "Edited on lap"
    written_ms: int = 0  # 0 if unknown
    shown: bool = False  # the application sees this version now
    fields: list[CardField] = msgspec.field(default_factory=list)
    note: str = ""
    version: str = ""  # of a whole file, for `save_version`
    summary: str = ""  # of a whole file: how much has changed
    highlights: list[CardField] = msgspec.field(default_factory=list)  # the readable part of `fields`, to show first


class CardChoice(View, frozen=True, kw_only=True):
    """One way to settle the conflicts of a card."""

    name: str  # for `settle_conflicts`: keep, delete, both, count, value, dismiss, or the name of a version
    label: str  # for a button
    effect: str  # what will happen
    unavailable: str = ""  # why it cannot be chosen now
    value: Value = None  # for the choice `value`: the one to start editing from


class ConflictCard(View, frozen=True, kw_only=True):
    """Conflicts that one choice decides, explained for a person. All text is untrusted, so escape it for display."""

    conflicts: list[str]  # their IDs, starting with the one that the card is about
    table: str
    title: str
    summary: str
    status: str  # as in a conflict
    sides: list[CardSide]
    choices: list[CardChoice]  # empty if nothing is left to decide


class SettleReceipt(View, frozen=True, kw_only=True):
    """What `settle_conflicts` did with one card."""

    conflicts: list[str]
    title: str
    settled: bool
    text: str  # the label of the choice, or why the conflicts were left open
