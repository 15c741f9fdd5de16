"""Check that adopted files are current."""

from __future__ import annotations

from contextlib import closing

from meshnode.api.views.doctor import FindingView
from meshnode.engine.members.membership import load_membership
from meshnode.features.adoption import status
from meshnode.features.doctor.context import CheckSkippedError, DiagnosticContext
from meshnode.features.doctor.findings import or_passed, warned
from meshnode.features.whole_files import status as whole_status
from meshnode.model.formatting import pluralize
from meshnode.store.sqlite import meta, migrations
from meshnode.store.tables import whole_files


def check_adopted(context: DiagnosticContext) -> list[FindingView]:
    """Report the files that are not current, and the tables that should sync and do not."""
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
    todo = "see `meshnode status` if it persists" if context.running else "run `meshnode up`"
    findings = [warned("adopted", f"{path} is not current: {why}", todo) for path, why in problems.items()]
    findings += [warned("adopted", *gap) for gap in gaps]
    counts = ((sum(len(file.tables) for file in files), "table"), (len(whole), "whole file"))
    watched = " and ".join(pluralize(count, noun) for count, noun in counts if count)
    return or_passed("adopted", findings, f"{watched} watched" if watched else "no table is adopted")
