"""The lines that describe versions of whole files. They have stored values, so escape them before printing."""

from collections.abc import Iterator

from meshnode.api.times import local_iso
from meshnode.api.views.history import FileChanges, FileRevertView, FileVersionView
from meshnode.model.formatting import pluralize


def change_lines(changes: FileChanges) -> Iterator[str]:
    yield changes.summary
    for removal in changes.removals:
        yield f"Large removal: {removal}."
    for field in changes.highlights:
        text = "".join(part.text for part in field.parts)
        lines = [*text.splitlines(), *filter(None, [field.note])]
        yield from (f"{field.column}: {line}" for line in lines)


def version_lines(label: str, version: FileVersionView) -> Iterator[str]:
    """Yield a version's title, and then its changes."""
    yield label + (" (current)" if version.is_current else "") + (" (lost a conflict)" if version.has_lost else "")
    if version.note:
        yield version.note
    yield from change_lines(version.changes)


def revert_lines(name: str, revert: FileRevertView) -> Iterator[str]:
    """Yield what going back changes in a file, and the edits that it replaces."""
    yield f"{name} goes back to the version that {revert.name} wrote at {local_iso(revert.time_ms, 'seconds')}:"
    yield from (f"  {line}" for line in change_lines(revert.changes))
    yield "That replaces these later edits, which stay in its history:"
    for each in revert.replaced:
        summary = each.version.changes.summary if each.version else ""
        yield f"  {each.id}  {local_iso(each.time_ms, 'seconds')}  {each.name}  {summary}"
    if revert.replaced_more:
        yield f"  and {pluralize(revert.replaced_more, 'earlier edit')}"
