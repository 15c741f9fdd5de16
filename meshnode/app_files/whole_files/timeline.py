"""List the versions of whole files, and say what each has changed. Importing this does not load the engine.

Comparing two versions reads both in full. A listing therefore compares only as many as fit into `QUICK_BYTES`, and
describes the rest by their records, which have each table's number of rows. `explain` compares any two.
"""

from collections.abc import Sequence
from itertools import takewhile
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from meshnode.api.times import local_text
from meshnode.api.views.history import ChangedRow, FileChanges, FileRevertView, FileVersionView, TransactionView
from meshnode.app_files.adoption.profiles.applications import application_of
from meshnode.app_files.whole_files import differences, retention, summaries, version_table
from meshnode.app_files.whole_files.differences import QUICK_BYTES
from meshnode.app_files.whole_files.version_table import VersionTable, device_names
from meshnode.app_files.whole_files.versions import Version, line_of, sides_before
from meshnode.engine.members.membership import stored_membership
from meshnode.errors import NotFoundError
from meshnode.model.formatting import first_names, quoted
from meshnode.model.membership import Membership
from meshnode.model.site import site_text
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx

_CAUSES: Final = {"edit": "edit of", "revert": "revert of", "decision": "decision on"}
_REPLACED_LISTED: Final = 10  # in the preview of a revert


class FileHistory:
    """The versions of one file whose content is here, or may come from another device."""

    def __init__(self, tx: Tx, table: VersionTable) -> None:
        self.table = table
        self.name = version_table.file_name(tx, table)
        self.kept = retention.kept(tx, table)
        self.by_id = {key: each.version for key, each in self.kept.items()}
        own = stored_membership(tx).by_site.get(meta.read_bytes(tx, meta.SITE))
        for version in table.graph.versions:
            chain = table.graph.chain_of(version)
            if chain and (own is None or chain[0].hlc > own.admitted_at):
                self.by_id.setdefault(version.id, version)

    def distinct(self) -> list[Version]:
        """Return each version once, even if it was stored again."""
        return list({each.name: each for each in reversed(self.by_id.values())}.values())

    def line(self, version: Version) -> list[Version]:
        """Return a version and those that led to it, newest first."""
        return line_of(version, self.by_id.values())

    def previous(self, version: Version) -> Version | None:
        """Return a version's parent, or the nearest ancestor that is left."""
        return self.by_id.get(version.record.parent or "") or next(iter(self.line(version)[1:]), None)

    def way_back(self, version: Version) -> Version | None:
        """Return the version to which going back from this one leads. From the current one, that is the one before."""
        current = self.table.graph.current
        if current is None or version.digest != current.digest:
            return version
        if version.name != current.name:
            return None
        earlier = self.line(version)
        if version.record.cause == "decision":  # it has the content of its parent, and has replaced the other side
            earlier = [side[0] for side in sides_before(version, self.by_id.values())]
        return next((each for each in earlier if each.digest != version.digest), None)


class Timeline:
    """The versions of all files, within one snapshot of the store."""

    def __init__(self, tx: Tx, membership: Membership) -> None:
        self._tx = tx
        self._files = {each.text: FileHistory(tx, each) for each in version_table.read_all(tx)}
        self._names = device_names(tx, membership) if self._files else {}
        self._bytes_left = QUICK_BYTES

    def lines(self) -> list[TransactionView]:
        """List the versions that can be brought back, newest first, and as yet without their details."""
        lines = [self._line(file, version) for file in self._files.values() for version in file.distinct()]
        return sorted(lines, key=lambda each: (each.time_ms, each.id), reverse=True)

    def with_details(self, lines: Sequence[TransactionView]) -> list[TransactionView]:
        """Say what each version among the lines has changed. Transactions stay as they are."""
        detailed = []
        for line in lines:
            file = self._files.get(line.tables[0])
            detailed.append(replace(line, version=self._details(file, file.by_id[line.id])) if file else line)
        return detailed

    def preview(self, table: str, current: Version, target: Version) -> FileRevertView:
        """Say what bringing a version back changes in a file, and which later versions it replaces."""
        file = self._files[table]

        def is_replaced(version: Version) -> bool:
            return version.digest != target.digest and not target.descends_from(version)

        changes = self._quick_changes(file, current, target)
        replaced = list(takewhile(is_replaced, file.line(current)))
        return FileRevertView(
            time_ms=target.record.time_ms,
            name=self._author(file, target),
            changes=changes,
            replaced=self.with_details([self._line(file, each) for each in replaced[:_REPLACED_LISTED]]),
            replaced_more=len(replaced[_REPLACED_LISTED:]),
        )

    def explain(self, version_id: str, since_id: str | None, folder: Path | None) -> FileChanges:
        """Compare a version with another, or with the one before it. Large files need a folder for their copies."""
        for file in self._files.values():
            if version_id in file.by_id and since_id in (None, *file.by_id):
                version = file.by_id[version_id]
                since = file.previous(version) if since_id is None else file.by_id[since_id]
                return self._compared(file, since, version, folder) if since else _without_previous(version)
        names = " and ".join(quoted(each) for each in (version_id, since_id) if each is not None)
        raise NotFoundError(f"this device has no file with the version {names}: see `meshnode history`")

    def _line(self, file: FileHistory, version: Version) -> TransactionView:
        record, site = version.record, file.table.graph.origin(version).site
        parent = file.by_id.get(record.parent or "")
        unchanged = parent.record.content.parts if parent else ()
        changed = [each.name for each in record.content.parts if each not in unchanged]
        application = application_of(file.table.graph.file_name, file.table.schema)
        subject = application.title if application else first_names(changed) or file.name
        label = f"{_CAUSES[record.cause] if record.parent else 'first version of'} {subject}"
        return TransactionView(
            id=version.id,
            time_ms=record.time_ms,
            site=site_text(site),
            name=self._names.get(site, ""),
            tables=[file.table.text],
            rows=[ChangedRow(table="", key={"id": version.id}, label=label, action="version")],
            count=1,
        )

    def _details(self, file: FileHistory, version: Version) -> FileVersionView:
        graph, previous, way_back = file.table.graph, file.previous(version), file.way_back(version)
        if previous is None:
            changes = _without_previous(version)
        elif version.record.cause == "decision" and previous.digest == version.digest:
            changes = FileChanges(version=version.id, summary=f"Kept the version from {self._author(file, previous)}.")
        else:
            changes = self._quick_changes(file, previous, version)
        return FileVersionView(
            changes=changes,
            note=_note(file, version, previous),
            is_current=graph.current is not None and version.name == graph.current.name,
            has_lost=any(head.has_overruled(version) for head in graph.heads),
            goes_back_to=way_back.id if way_back else "",
        )

    def _quick_changes(self, file: FileHistory, old: Version, new: Version) -> FileChanges:
        """Compare two versions if they fit into what is left of this listing's allowance."""
        size = max(old.record.content.size, new.record.content.size)
        if size > self._bytes_left:
            return _from_records(old, new, is_pending=file.kept.keys() >= {old.id, new.id})
        self._bytes_left -= size
        return self._compared(file, old, new, None)

    def _compared(self, file: FileHistory, old: Version, new: Version, folder: Path | None) -> FileChanges:
        if not file.kept.keys() >= {old.id, new.id}:
            return _from_records(old, new, is_pending=False)
        found, is_complete = differences.find(
            differences.Comparison(file.kept[old.id], file.kept[new.id], folder, self._tx)
        )
        if not is_complete:
            return replace(_from_records(old, new, is_pending=False), highlights=summaries.examples(found))
        return FileChanges(
            version=new.id,
            since=old.id,
            summary=summaries.counted(found) or "No rows changed.",
            highlights=summaries.examples(found),
            removals=summaries.removals(old.record.content, new.record.content, found),
        )

    def _author(self, file: FileHistory, version: Version) -> str:
        return self._names.get(file.table.graph.origin(version).site, "another device")


def _from_records(old: Version, new: Version, *, is_pending: bool) -> FileChanges:
    unknown = "Not compared yet." if is_pending else "Its changes could not all be listed."
    return FileChanges(
        version=new.id,
        since=old.id,
        summary=summaries.estimated(old.record.content, new.record.content) or unknown,
        removals=summaries.removals(old.record.content, new.record.content, None),
        is_pending=is_pending,
    )


def _without_previous(version: Version) -> FileChanges:
    if version.record.parent is None:
        return FileChanges(version=version.id, summary="The file as it was when it was added.")
    return FileChanges(version=version.id, summary="This device has no earlier version to compare it with.")


def _note(file: FileHistory, version: Version, previous: Version | None) -> str:
    """Say where a version's changes come from, unless they are simply one edit."""
    if previous is not None and previous.id != version.record.parent and previous.digest != version.digest:
        return f"These are all changes since {local_text(previous.record.time_ms)}. The versions between are not kept."
    if version.record.cause != "revert":
        return ""
    written_ms = min(each.record.time_ms for each in file.by_id.values() if each.digest == version.digest)
    return f"Brought back the version of {local_text(written_ms)}." if written_ms < version.record.time_ms else ""
