"""The card for all the conflicts of one migration, which can be thousands.

Its only choice keeps what is shown. Each of its *parts* also has a card of its own, with the usual choices.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from meshnode.api.views.conflicts import CardChoice, ConflictCard
from meshnode.engine.conflicts import conflict_store
from meshnode.features.conflicts.causes import Causes, Group, Migration
from meshnode.model.formatting import pluralize

KEEP_ALL: Final = "keep-all"
LABEL: Final = "Keep what is shown for all"


def open_ids(causes: Causes, migration: Migration) -> list[bytes]:
    """Return the IDs of a migration's open conflicts, without decoding any."""
    found = conflict_store.open_ranks(causes.tx)
    return [*dict.fromkeys(each for each, no, *ranks in found if causes.migration_at(no, ranks) == migration)]


def parts(causes: Causes, migration: Migration) -> list[Group]:
    return causes.groups([*filter(None, (conflict_store.get(causes.tx, each) for each in open_ids(causes, migration)))])


def title(migration: Migration, count: int) -> str:
    version = f" to version {migration.version.label}" if migration.version else ""
    return f"The application's migration{version}: {pluralize(count, 'conflict')}"


def view(causes: Causes, migration: Migration, named: Sequence[Group], part: ConflictCard) -> ConflictCard:
    """Return the migration's card if several parts are named. Otherwise add its choice to the `part`'s own card."""
    ids = [*dict.fromkeys([*(x for each in named for x in each.ids), *map(bytes.hex, open_ids(causes, migration))])]
    if len(ids) == len(part.conflicts):
        return part
    effect = f"Closes all {len(ids):,} conflicts of this migration. Your application sees no change."
    choice = CardChoice(name=KEEP_ALL, label=LABEL, effect=effect)
    if len(named) == 1:
        return replace(part, choices=[*part.choices, choice])
    summary = (
        "One side of each was written along with the migration, by the migration itself or by a user. "
        f"For example, in {causes.phrase(named[0].row)}: {part.summary}"
    )
    return replace(part, conflicts=ids, title=title(migration, len(ids)), summary=summary, sides=[], choices=[choice])
