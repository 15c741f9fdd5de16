"""The status of adopted files, whether they sync by rows or whole. Reasons and problems are returned by path."""

from pathlib import Path

from msgspec.structs import replace

from meshnode.api import states
from meshnode.api.views.common import AdoptedFileView
from meshnode.app_files.adoption import status as by_rows
from meshnode.app_files.whole_files import status as whole
from meshnode.model.membership import Membership
from meshnode.store.sqlite.database import Tx


def file_views(tx: Tx, home: Path, membership: Membership) -> list[AdoptedFileView]:
    causes = whole.forgotten_whole(tx, home, membership)
    views = by_rows.file_views(tx, home)
    for index, view in enumerate(views):
        if view.problem and (cause := causes.get(view.database)):
            views[index] = replace(view, own_state=states.PAUSED, problem=cause, cause=None, question="", waits_for="")
    return [*views, *whole.file_views(tx, home, membership)]


def unfinished_work(tx: Tx, home: Path, membership: Membership) -> dict[str, str]:
    """Return why each file of a stopped node is not current."""
    reasons = by_rows.unfinished_work(tx, home) | whole.unfinished_work(tx, home, membership)
    return with_causes(tx, home, membership, reasons)


def lasting_problems(tx: Tx, home: Path, membership: Membership) -> dict[str, str]:
    """Return the problems that a running node cannot resolve by itself."""
    reasons = by_rows.lasting_problems(tx, home) | whole.lasting_problems(tx, home, membership)
    return with_causes(tx, home, membership, reasons)


def with_causes(tx: Tx, home: Path, membership: Membership, reasons: dict[str, str]) -> dict[str, str]:
    """Replace the reason why a file is not current, if the cause is that other devices sync it whole."""
    causes = whole.forgotten_whole(tx, home, membership)
    return {path: causes.get(path, reason) for path, reason in reasons.items()}
