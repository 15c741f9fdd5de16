"""The card for all the conflicts of one batch, which can be thousands.

Its choices keep what is shown, add up equal counts, or take what a file had before its accident. Each of its *parts*
also has a card of its own, with the usual choices.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from meshnode.api.views.conflicts import CardChoice, ConflictCard
from meshnode.engine.conflicts import conflict_store
from meshnode.mesh.retention.adoption_copies import BACKUPS
from meshnode.model.formatting import pluralize
from meshnode.review.conflicts.cards import COUNT, CURRENT, DISMISS, OF_FILE
from meshnode.review.conflicts.causes import Batch, Causes, Group
from meshnode.review.conflicts.labels import Labels

KEEP_ALL: Final = "keep-all"
COUNT_ALL: Final = "count-all"
FILE_ALL: Final = "file-all"
PART_CHOICES: Final = {KEEP_ALL: CURRENT, COUNT_ALL: COUNT, FILE_ALL: OF_FILE}
"""The choice that each of a batch's choices makes in its parts."""
_MIGRATED: Final = "The application was upgraded at different times, so a value may come from its migration."
_EQUAL_COUNTS: Final = "The same number may be one change made twice, or two changes that both count."
_ACCIDENT: Final = (
    "This device's file or home was restored or replaced, and the file differed from the mesh. Until this is decided, "
    "the home keeps a copy of it in {}."
)


def offers(batch: Batch | None, choice: str) -> bool:
    return batch is not None and choice in labels(batch)


def labels(batch: Batch) -> dict[str, str]:
    """Return the label of each choice that a batch has."""
    if batch.copy:
        return {KEEP_ALL: "Keep the mesh's rows", FILE_ALL: "Take this file's rows"}
    return {KEEP_ALL: "Keep what is shown for all"} | ({COUNT_ALL: "Count both for all"} if batch.column else {})


def open_ids(causes: Causes, batch: Batch) -> list[bytes]:
    """Return the IDs of a batch's open conflicts. Those of a migration need no decoding."""
    if batch.copy:
        return [conflict_id for conflict_id, each in causes.accidents.items() if each == batch]
    if batch.column:
        cells = conflict_store.select(causes.tx, "status = 'open' AND joined IS NULL AND column_name = ?", batch.column)
        return [each.id for each in cells if causes.batch([each]) == batch]
    found = (each for each in conflict_store.open_ranks(causes.tx) if each[0] not in causes.accidents)
    return [*dict.fromkeys(each for each, no, *ranks in found if causes.migration_at(no, ranks) == batch)]


def parts(causes: Causes, batch: Batch) -> list[Group]:
    return causes.groups([*filter(None, (conflict_store.get(causes.tx, each) for each in open_ids(causes, batch)))])


def title(batch: Batch, count: int, words: Labels) -> str:
    if batch.copy:
        return f"A restored or replaced file: {pluralize(count, 'conflict')}"
    if batch.column:
        place = f"{words.column(batch.table, batch.column)} of {words.several(batch.table)}"
        return f"Equal counts in {place}: {pluralize(count, 'conflict')}"
    version = f" to version {batch.version.label}" if batch.version else ""
    return f"The application's migration{version}: {pluralize(count, 'conflict')}"


def view(causes: Causes, batch: Batch, named: Sequence[Group], part: ConflictCard) -> ConflictCard:
    """Return the batch's card if several parts are named. Otherwise add its choices to the `part`'s own card."""
    ids = [*dict.fromkeys([*(x for each in named for x in each.ids), *map(bytes.hex, open_ids(causes, batch))])]
    cause = _cause(batch)
    choices = list(_choices(batch, part, len(ids), causes.labels)) if len(ids) > len(part.conflicts) else []
    if len(named) == 1:
        return replace(part, summary=f"{cause} Here, {part.summary}", choices=[*part.choices, *choices])
    shown = "".join(f" Shown now: {each.heading}." for each in part.sides if each.shown)
    summary = f"{cause} For example, in {causes.phrase(named[0].row)}: {part.summary}{shown}"
    return replace(
        part, conflicts=ids, title=title(batch, len(ids), causes.labels), summary=summary, sides=[], choices=choices
    )


def _cause(batch: Batch) -> str:
    if batch.copy:
        return _ACCIDENT.format(f"{BACKUPS}/{batch.copy}")
    return _EQUAL_COUNTS if batch.column else _MIGRATED


def _choices(batch: Batch, part: ConflictCard, count: int, words: Labels) -> Iterator[CardChoice]:
    """Yield the choices for a whole batch, going by those that one of its parts has."""
    offered = {each.name for each in part.choices}
    if offered - {DISMISS}:
        effect = (
            f"Keeps what this device shows in all {count:,} such conflicts, on every device, and discards the rest."
        )
        yield CardChoice(name=KEEP_ALL, label=labels(batch)[KEEP_ALL], effect=effect)
    if offers(batch, COUNT_ALL) and COUNT in offered:
        column = words.column(batch.table, batch.column)
        effect = f"Adds up the devices' changes to {column} in all {count:,} such conflicts, on every device."
        yield CardChoice(name=COUNT_ALL, label=labels(batch)[COUNT_ALL], effect=effect)
    if offers(batch, FILE_ALL) and offered - {DISMISS}:
        effect = f"Writes what the file had in all {count:,} conflicts, on every device. Rows that are new to it stay."
        yield CardChoice(name=FILE_ALL, label=labels(batch)[FILE_ALL], effect=effect)
