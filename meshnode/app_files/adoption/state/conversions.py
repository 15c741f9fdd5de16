"""Find out how far the members' migrations have converted a write that an older version of the application made.

A migration signs only the values that it changes. A price of 0 stays the old write, although it is now in cents, and so
does a price that no migration has met. They are told apart by the migration's *input*: for each author, the clock up to
which its file had all writes. An upgrade *covers* a write of its input, once all its own events have arrived.

Suppose that `desk` writes a price at version 1, and that version 2 converts prices:

| Then                                          | For a file at version 2, the write is                   |
|-----------------------------------------------|---------------------------------------------------------|
| `desk` migrates, or a device that showed it   | Converted                                               |
| `desk` is retired, or starts with a new file  | Missed for good, so it is shown, and listed             |
| Neither                                       | Awaited, since `desk` will convert it                   |

A reader cannot sign the values that its migration computes, so they stay in its file until a writer sends its own. A
table is *final* once every writer has migrated it and those events have arrived. The reader then clears the values that
no writer has sent, as in a row that was hidden in the writers' files when they migrated.

A release reads the writes of its own version, and those of an older one only if its `accepts` says so.

A table can be final in any file, but a write is awaited or missed only in one that declares its migrations. Nothing
here discards a write.
"""

from collections.abc import Iterator
from functools import cached_property
from typing import Any, Final, NamedTuple

from msgspec import msgpack

from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import same_value
from meshnode.codec.digest import blake3_256
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.hlc import U64_MAX, ZERO, Hlc, Rank, hlc_of_rank, split_clock
from meshnode.store.log import changesets, event_log, history_gaps, watermarks
from meshnode.store.tables.adopted_files import FileState
from meshnode.tables.definitions.mesh_schema import MeshTable
from meshnode.tables.definitions.versions import AppVersion, Order, Upgrade

_LATEST: Final = Hlc(U64_MAX, U64_MAX)


class _Write(NamedTuple):
    site: bytes
    hlc: Hlc
    version: AppVersion | None


class _Rewrite(NamedTuple):
    """Some migration after the version `before`, and up to `after`, has changed a column's values."""

    before: AppVersion | None
    after: AppVersion


class Conversions:
    """The facts for one file. They hold until `is_current` says otherwise."""

    def __init__(self, workspace: Workspace, state: FileState) -> None:
        self._inputs = _inputs(workspace, state)
        self._mesh, self._own, self._site = workspace.mesh, workspace.version, workspace.context.site
        self._accepts = state.accepts
        self._compare = self._mesh.versions.compare
        self.awaits_history = history_gaps.is_arriving(workspace.tx)
        """A catch-up has yet to bring the writes that the current ones have replaced."""
        membership = workspace.context.membership
        self._retired = {site for site in membership.by_site if membership.retired(site)}
        self._writers = {site for site in membership.by_site if membership.judge(site, _LATEST) is None}
        self._is_declared, is_reader = state.declares_migrations, self._site not in self._writers
        tables = workspace.tables.values() if (self._is_declared or is_reader) and self._own else ()
        self._tables = {table.no: self._mesh.table(table.schema, table.name) for table in tables}
        files = sorted({file for each in self._tables.values() for file in each.files})
        self._upgrades = [each for file in files for each in self._mesh.versions.upgrades(*file)]
        # The events of a reader's migration do not exist, and those after a retirement do not count.
        signed = [
            each for each in self._upgrades if membership.judge(each.site, (each.end or each.change).after) is None
        ]
        self._arriving = [each for each in signed if not self._has_arrived(workspace, each)]
        self._arrived = [each for each in signed if each not in self._arriving]
        self._rewrites = {no: self._rewrites_in(each) if self._is_declared else {} for no, each in self._tables.items()}
        self.unsettled = {no for no in self._tables if self._has_unconverted_period(no)}
        """The tables that may have a write which is awaited or missed."""
        has_results = is_reader and any(each.site == self._site for each in self._upgrades)
        self.final = {no for no in self._tables if has_results and self._has_all_results(no)}

    def is_current(self, workspace: Workspace, state: FileState) -> bool:
        is_same = self._inputs == _inputs(workspace, state)
        return is_same and not any(self._has_arrived(workspace, each) for each in self._arriving)

    @cached_property
    def digest(self) -> bytes:
        """Return a hash that changes when a write may get another verdict. It is empty if none can."""
        if not (self.unsettled or self.final):
            return b""
        arrived = [(each.site, each.change.issued) for each in self._arrived]
        sets = [sorted(each) for each in (self.unsettled, self.final, self._retired, self._writers)]
        return blake3_256(msgpack.encode([self._mesh.digest(), arrived, self._accepts, self.awaits_history, sets]))

    # --- Verdicts

    def is_awaited(self, table: BoundTable, rank: Rank) -> bool:
        """Return whether a write must stay out of the file for now."""
        write = self._write(table.no, rank)
        return self._is_unreadable(table.no, write) and self._will_be_converted(table.no, write)

    def is_unreadable(self, table: BoundTable, rank: Rank) -> bool:
        """Return whether a write is older than the release accepts, and has not been converted."""
        return self._is_unreadable(table.no, self._write(table.no, rank))

    def is_unconverted(self, table: BoundTable, rank: Rank, column: str, *, was_shown: bool = False) -> bool:
        """Return whether a value has missed a rewrite of its column. With `was_shown`, the file has it unlisted."""
        write = self._write(table.no, rank)
        missed = [is_certain for _, is_certain in self._missed(table.no, write, column, was_shown=was_shown)]
        return bool(missed) if self._is_unreadable(table.no, write) else any(missed)  # in doubt, the release knows best

    def may_show(self, table: BoundTable, rank: Rank, column: str) -> bool:
        """Return whether an older version's edit may replace a converted value: it is accepted, or converted too."""
        if not self._is_declared or table.no not in self._tables:
            return False
        # Another device's result for an earlier version is no edit, and this file has its own.
        if self._tables[table.no].came_with_migration(rank):
            return not any(self._missed(table.no, self._write(table.no, rank), column))
        return not self.is_awaited(table, rank)

    def knows_column(self, table: BoundTable, rank: Rank) -> bool:
        """Return whether a write is older than a known rewrite of any of the table's columns."""
        version = self._write(table.no, rank).version
        rewrites = (each for found in self._rewrites[table.no].values() for each in found)
        return any(self._compare(version, each.after) is Order.OLDER for each in rewrites)

    def is_in_unknown_format(self, table: BoundTable, rank: Rank) -> bool:
        """Return whether an unreadable write's author never migrates it, and no rewritten column is known."""
        if not self.is_unreadable(table, rank) or self.is_awaited(table, rank) or self.knows_column(table, rank):
            return False
        write = self._write(table.no, rank)
        later = (each for each in self._arrived if each.site == write.site and write.hlc <= each.change.after)
        return not any(self._is_accepted(each.after) and not self._is_accepted(each.before) for each in later)

    def is_left_over(self, table: BoundTable, column: str, value: Any) -> bool:
        """Return whether a reader's value in a cell without a write is a result that no writer's file has.

        A writer's filler is not, because a column's first default stays in its rows without being signed.
        """
        if table.no not in self.final:
            return False
        definitions = (each for site, each, _ in self._tables[table.no].in_files() if site in self._writers)
        if not all(any(x.name == column for x in each.columns) for each in definitions):
            return False  # it was added without a new version, for example by a plugin
        fillers = self._tables[table.no].fillers.get(column, {})
        return not any(site in self._writers and same_value(value, each.filler) for site, each in fillers.items())

    def rewritten(self, table: BoundTable) -> list[str]:
        return list(self._rewrites[table.no]) if table.no in self.unsettled else []

    # --- One write

    def _write(self, table_no: int, rank: Rank) -> _Write:
        period = self._tables[table_no].period(rank)
        return _Write(rank[SITE_OF_RANK], hlc_of_rank(rank), period and period.version)

    def _has(self, version: AppVersion | None, migration: AppVersion | None) -> bool:
        return self._compare(version, migration) in (Order.SAME, Order.NEWER)

    def _is_accepted(self, version: AppVersion | None) -> bool:
        own = self._own
        if version is None or own is None or self._compare(version, own) is not Order.OLDER:
            return True
        if self._accepts is None:
            return False
        # A release from before the application declared its versions may have used the same numbers in `user_version`.
        undeclared = version.number if own.number == own.declared else -1
        return (undeclared if version.declared is None else version.declared) >= self._accepts

    def _is_unreadable(self, table_no: int, write: _Write) -> bool:
        return not self._is_accepted(write.version) and not any(
            self._is_accepted(each.after) and not self._is_accepted(each.before)
            for each in self._covering(table_no, write)
        )

    def _covering(self, table_no: int, write: _Write) -> Iterator[Upgrade]:
        """Yield the upgrades that had a write as input. One that does not name its input had at least its own."""
        for each in self._arrived:
            known = {each.site: each.change.after} if each.change.input is None else dict(each.change.input)
            if write.hlc <= known.get(write.site, ZERO) and self._could_show(table_no, each, write):
                yield each

    def _could_show(self, table_no: int, upgrade: Upgrade, write: _Write) -> bool:
        has_table = (upgrade.site, upgrade.change.file) in self._tables[table_no].files
        return has_table and self._has(upgrade.before, write.version)

    def _missed(
        self, table_no: int, write: _Write, column: str, *, was_shown: bool = False
    ) -> Iterator[tuple[_Rewrite, bool]]:
        """Yield each rewrite that a value may have missed, and whether that is certain.

        It is not if a device has reported the rewrite for versions 1 to 3, and the value has got as far as version 2.
        """
        known = self._rewrites[table_no].get(column, ())
        rewrites = [each for each in known if self._compare(write.version, each.after) is Order.OLDER]
        covering = [*self._covering(table_no, write)] if rewrites else []
        if was_shown:  # an unconverted value would have been listed ever since this file's own rewrite
            own = (each for each in self._reporters(self._tables[table_no], column) if each.site == self._site)
            covering += [x for x in own if write.hlc <= x.change.after and self._could_show(table_no, x, write)]
        for rewrite in rewrites:
            reached = rewrite.before if self._has(rewrite.before, write.version) else write.version
            for _ in covering:  # each pass follows at least one more upgrade of a chain
                for each in covering:
                    if self._has(reached, each.before) and self._has(each.after, reached):
                        reached = each.after
            if not self._has(reached, rewrite.after):
                yield rewrite, reached == rewrite.before

    def _will_be_converted(self, table_no: int, write: _Write) -> bool:
        """Return whether a write's author has yet to migrate far enough, or the results are still on their way."""
        table = self._tables[table_no]
        if write.site in self._retired or write.site == self._site:
            return False
        if any(each.site == write.site and not self._is_accepted(each.before) for each in self._arriving):
            return True
        version = table.version_at(write.site)
        has_table = any(site == write.site for site, _, _ in table.in_files())
        return has_table and not self._is_accepted(version)

    # --- Setting up

    def _reporters(self, table: MeshTable, column: str) -> Iterator[Upgrade]:
        """Yield the upgrades that are known to have rewritten a column."""
        for each in self._upgrades:
            definition = table.by_site.get(each.site)
            columns = definition.columns if definition else ()
            if any(x.name == column and each.after.id in x.rewritten_by for x in columns):
                yield each

    def _rewrites_in(self, table: MeshTable) -> dict[str, set[_Rewrite]]:
        """Return the rewrites that this file has had, by column."""
        rewrites = dict[str, set[_Rewrite]]()
        for name, versions in table.rewritten_by.items():
            for version in (each for each in versions if self._has(self._own, each)):
                starts = [each.before for each in self._reporters(table, name) if each.after == version] or [None]
                rewrites.setdefault(name, set()).update(_Rewrite(start, version) for start in starts)
        return rewrites

    def _has_unconverted_period(self, table_no: int) -> bool:
        """Test the last write that each period can have. If that is converted, so are the earlier ones."""
        columns = self._rewrites[table_no]
        for site, file in self._tables[table_no].files if self._is_declared else ():
            periods = self._mesh.versions.periods(site, file)
            for period, end in zip(periods, [*(each.change.after for each in periods[1:]), _LATEST], strict=False):
                write = _Write(site, end, period.version)
                is_missed = any(True for name in columns for _ in self._missed(table_no, write, name))
                if end > period.change.after and (is_missed or self._is_unreadable(table_no, write)):
                    return True
        return False

    def _has_all_results(self, table_no: int) -> bool:
        """Return whether every writer with the table is at this file's version, and its migrations have arrived."""
        table = self._tables[table_no]
        versions = [table.version_at(site) for site, _, _ in table.in_files() if site in self._writers]
        return not self._arriving and {self._compare(each, self._own) for each in versions} == {Order.SAME}

    def _has_arrived(self, workspace: Workspace, upgrade: Upgrade) -> bool:
        """Return whether the store has all events of a migration. Its records come first."""
        tx, (site, _, _, change, end) = workspace.tx, upgrade
        if site == self._site:
            return True
        if self._lacks_replacements(workspace, change.after):
            return False
        if change.declared and end and end.after == change.after:  # it signed nothing
            return True
        site_no = workspace.context.sites.find(tx, site)
        if change.declared and end is None:
            return False
        last_ms = end.after.physical if change.declared and end else change.until_ms
        newest = (split_clock(each.newest) for each in changesets.incomplete(tx).values())
        if any(author == site and change.after.physical <= at_ms <= last_ms for at_ms, _, author in newest):
            return False
        if change.input is not None and end is not None:  # `end.after` is then the clock of its last event
            groups = watermarks.of_site(tx, site_no) if site_no else []
            is_passed = any(each.applied >= end.after for each in groups)  # that event may have been compacted
            return is_passed or bool(site_no and event_log.has_clock(tx, site_no, end.after))
        tables = self._tables.values()
        has_rewritten = any(upgrade in self._reporters(each, name) for each in tables for name in each.rewritten_by)
        newest_event = event_log.newest(tx, site_no) if site_no else None
        return not has_rewritten or (newest_event or ZERO) > change.after

    def _lacks_replacements(self, workspace: Workspace, since: Hlc) -> bool:
        """Return whether members have compacted events since a clock, and the writes that replaced them are to come.

        If 5 euros became 500 cents and then 0, the 500 may be gone. The 5 must not show as converted before the 0.
        """
        tx, context = workspace.tx, workspace.context
        for table_no in self._tables:
            entry = context.tables.numbered(tx, table_no)
            gaps = (each for each in history_gaps.of_table(tx, entry) if each.reason == history_gaps.NOT_SENT)
            authors = (author for each in gaps if each.until_ms >= since.physical for author in each.expected or ())
            for author in (each for each in authors if each.site != self._site and each.site not in self._retired):
                site_no = context.sites.find(tx, author.site)
                group = watermarks.load(tx, site_no, table_no) if site_no else None
                is_behind = group is None or group.applied < author.newest
                if is_behind and context.policy.accepts_full_history(entry.schema, entry.name, entry.table_class):
                    return True
        return False


def _inputs(workspace: Workspace, state: FileState) -> object:
    declared = state.declares_migrations, state.accepts
    is_arriving = history_gaps.is_arriving(workspace.tx)
    return workspace.mesh, workspace.context.generation, workspace.version, declared, is_arriving, [*workspace.tables]
