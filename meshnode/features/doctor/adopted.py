"""Check that SQL writes to adopted tables are captured and signed."""

from __future__ import annotations

import asyncio
from contextlib import closing
from dataclasses import dataclass
from typing import Final

from meshnode.api.views.doctor import FindingView
from meshnode.features.doctor.context import CheckSkippedError, DiagnosticContext
from meshnode.features.doctor.findings import or_passed, warned
from meshnode.model.formatting import pluralize
from meshnode.store.sqlite import migrations
from meshnode.store.tables import capture_triggers, queries
from meshnode.store.tables.definition import ReplicatedTable

MAX_PENDING: Final = 10_000  # stop counting pending writes here


@dataclass(frozen=True, slots=True)
class AdoptedFacts:
    """The capture state of the adopted tables."""

    tables: int = 0
    unwatched: tuple[str, ...] = ()  # existing tables with missing triggers
    scanning: int = 0  # tables not yet fully compared with the log
    waiting: int = 0  # unsigned writes, up to `MAX_PENDING`
    running: bool = False


async def probe_adopted(context: DiagnosticContext) -> AdoptedFacts:
    """Inspect the capture triggers and their queue."""
    return await asyncio.to_thread(_read_facts, context)


def _read_facts(context: DiagnosticContext) -> AdoptedFacts:
    if not context.home.database_path.exists():
        raise CheckSkippedError("the database is missing (see the `database` check)")
    with closing(context.database().reader()) as reader, reader.snapshot() as tx:
        if migrations.format_of(tx) != migrations.FORMAT:
            raise CheckSkippedError("the database has a different format version (see the `database` check)")
        places = capture_triggers.adopted(tx)
        found = [
            destination for _, destination in queries.registered_tables(tx) if isinstance(destination, ReplicatedTable)
        ]
        return AdoptedFacts(
            len(places),
            tuple(each.text for each in found if each.no in places and not capture_triggers.is_watched(tx, each)),
            sum(place is not None for place in places.values()),
            capture_triggers.count_pending(tx, MAX_PENDING),
            context.running,
        )


def evaluate_adopted(facts: AdoptedFacts) -> list[FindingView]:
    """Report missing triggers and unsigned writes."""
    todo = "run `meshnode up` to sign the changes" if not facts.running else "wait; if it persists, see `notices`"
    findings = [
        warned(
            "adopted",
            f"the triggers on table {table} are missing, so SQL writes to it are not captured",
            "the node recreates them and rescans the table within 2 s"
            if facts.running
            else "run `meshnode up` to recreate them",
        )
        for table in facts.unwatched
    ]
    if facts.waiting and (not facts.running or facts.waiting >= MAX_PENDING):
        more = "at least " if facts.waiting >= MAX_PENDING else ""
        findings.append(warned("adopted", f"{more}{pluralize(facts.waiting, 'SQL write')} not signed yet", todo))
    if facts.scanning and not facts.running:
        found = f"{pluralize(facts.scanning, 'table')} not yet scanned for unsigned changes"
        findings.append(warned("adopted", found, todo))
    tables = f"{pluralize(facts.tables, 'table')} watched" if facts.tables else "no table is adopted"
    return or_passed("adopted", findings, tables)
