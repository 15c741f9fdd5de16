"""The card for all the conflicts of one batch, which can be thousands.

Its only choice keeps what is shown. Each of its *parts* also has a card of its own, with the usual choices.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from meshnode.api.views.conflicts import CardChoice, ConflictCard
from meshnode.engine.conflicts import conflict_store
from meshnode.features.conflicts.cards import DISMISS
from meshnode.features.conflicts.causes import Batch, Causes, Group
from meshnode.model.formatting import pluralize

KEEP_ALL: Final = "keep-all"
LABEL: Final = "Keep what is shown for all"
_MIGRATED: Final = "The application was upgraded at different times, so a value may come from its migration."
_EQUAL_COUNTS: Final = "Each pair may be copies of one count or two separate counts, so it has not been added up."


def open_ids(causes: Causes, batch: Batch) -> list[bytes]:
    """Return the IDs of a batch's open conflicts. Those of a migration need no decoding."""
    if batch.is_equal_counts:
        cells = conflict_store.select(causes.tx, "status = 'open' AND joined IS NULL AND column_name NOT NULL")
        return [each.id for each in cells if causes.batch([each]) == batch]
    found = conflict_store.open_ranks(causes.tx)
    return [*dict.fromkeys(each for each, no, *ranks in found if causes.migration_at(no, ranks) == batch)]


def parts(causes: Causes, batch: Batch) -> list[Group]:
    return causes.groups([*filter(None, (conflict_store.get(causes.tx, each) for each in open_ids(causes, batch)))])


def title(batch: Batch, count: int) -> str:
    if batch.is_equal_counts:
        return f"Equal counts in rows that were joined: {pluralize(count, 'conflict')}"
    version = f" to version {batch.version.label}" if batch.version else ""
    return f"The application's migration{version}: {pluralize(count, 'conflict')}"


def view(causes: Causes, batch: Batch, named: Sequence[Group], part: ConflictCard) -> ConflictCard:
    """Return the batch's card if several parts are named. Otherwise add its choice to the `part`'s own card."""
    ids = [*dict.fromkeys([*(x for each in named for x in each.ids), *map(bytes.hex, open_ids(causes, batch))])]
    cause = _EQUAL_COUNTS if batch.is_equal_counts else _MIGRATED
    effect = f"Keeps what this device shows in all {len(ids):,} such conflicts, on every device, and discards the rest."
    offers_all = len(ids) > len(part.conflicts) and any(each.name != DISMISS for each in part.choices)
    choices = [CardChoice(name=KEEP_ALL, label=LABEL, effect=effect)] if offers_all else []
    if len(named) == 1:
        return replace(part, summary=f"{cause} Here, {part.summary}", choices=[*part.choices, *choices])
    shown = "".join(f" Shown now: {each.heading}." for each in part.sides if each.shown)
    summary = f"{cause} For example, in {causes.phrase(named[0].row)}: {part.summary}{shown}"
    return replace(part, conflicts=ids, title=title(batch, len(ids)), summary=summary, sides=[], choices=choices)
