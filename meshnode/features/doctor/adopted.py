"""Check that adopted files are current."""

from __future__ import annotations

import asyncio
from contextlib import closing
from dataclasses import dataclass, field

from meshnode.api.views.doctor import FindingView
from meshnode.engine.members.membership import load_membership
from meshnode.features.adoption import status
from meshnode.features.doctor.context import CheckSkippedError, DiagnosticContext
from meshnode.features.doctor.findings import or_passed, warned
from meshnode.features.whole_files import status as whole_status
from meshnode.model.formatting import pluralize
from meshnode.store.sqlite import meta, migrations
from meshnode.store.tables import whole_files


@dataclass(frozen=True, slots=True)
class AdoptedFacts:
    """The state of the adopted files."""

    tables: int = 0
    problems: dict[str, str] = field(default_factory=dict)  # by path
    running: bool = False
    gaps: list[tuple[str, str]] = field(default_factory=list)  # tables that should sync and do not, and what to do
    whole_files: int = 0


async def probe_adopted(context: DiagnosticContext) -> AdoptedFacts:
    """Find out why files are not current. A running node is always a little behind, which is no problem."""
    return await asyncio.to_thread(_read_facts, context)


def _read_facts(context: DiagnosticContext) -> AdoptedFacts:
    """Read the state of the adopted files. Raises CheckSkippedError if the store is missing or in another format."""
    if not context.home.database_path.exists():
        raise CheckSkippedError("the database is missing (see the `database` check)")
    with closing(context.database().reader()) as reader, reader.snapshot() as tx:
        if migrations.format_of(tx) != migrations.FORMAT:
            raise CheckSkippedError("the database has a different format version (see the `database` check)")
        files = status.file_views(tx, context.home.path)
        # A running node catches up by itself, so pending work is a problem only while it is stopped.
        problems = (status.lasting_problems if context.running else status.unfinished_work)(tx, context.home.path)
        gaps = status.schema_gaps(tx, context.home.path)
        if whole := whole_files.read_all(tx):
            find = whole_status.lasting_problems if context.running else whole_status.unfinished_work
            problems |= find(tx, context.home.path, load_membership(tx, meta.read_bytes(tx, meta.FOUNDER)))
        return AdoptedFacts(sum(len(file.tables) for file in files), problems, context.running, gaps, len(whole))


def evaluate_adopted(facts: AdoptedFacts) -> list[FindingView]:
    """Report the files that are not current, and the `gaps`: tables that should sync and do not, with advice."""
    todo = "see `meshnode status` if it persists" if facts.running else "run `meshnode up`"
    findings = [warned("adopted", f"{path} is not current: {why}", todo) for path, why in facts.problems.items()]
    findings += [warned("adopted", *gap) for gap in facts.gaps]
    counts = ((facts.tables, "table"), (facts.whole_files, "whole file"))
    watched = " and ".join(pluralize(count, noun) for count, noun in counts if count)
    return or_passed("adopted", findings, f"{watched} watched" if watched else "no table is adopted")
