"""Create and drop the tables of a profile's `create` as the application does on other devices (protocol §21.6).

A name does not identify such a table: two devices may each make a `field_1`, and one may drop it and make another. So
each gets a random *origin* where the application creates it, and its copies share that.

| This file | The members' files            | Result                                                       |
|-----------|-------------------------------|--------------------------------------------------------------|
| Lacks it  | Have it                       | It is created                                                |
| Has it    | Have one with another origin  | A question, unless name and definition show that it is one   |
| Drops it  |                               | The rows that it had are deleted, and its origin is dropped  |
| Has it    | Have dropped it               | It is dropped once it has neither rows nor open conflicts    |
| Has it    | Have dropped it for a new one | It is created again, and shows the rows that are not deleted |

`state.runtime_tables` has this file's record of each table. Its `objects` name the table and its indexes and
triggers, and are empty once it is dropped. FileChangedError makes the caller read the file's schema again.
"""

import sqlite3
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from msgspec.structs import replace

from meshnode.app_files.adoption.rounds.reading import PAGE_ROWS
from meshnode.app_files.adoption.showing.created_tables import is_same_file
from meshnode.app_files.adoption.state import base_rows, bindings, questions
from meshnode.app_files.adoption.state.base_rows import Hidden
from meshnode.app_files.adoption.state.bindings import BoundTable, Scan
from meshnode.app_files.adoption.state.session import FileChangedError, Session
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import app_file, peer_sql
from meshnode.engine.apply.local_changes import CURRENT, LocalChange
from meshnode.engine.apply.local_writes import may_write, write_captured
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.schema.publishing import publish
from meshnode.model.collations import fold_case
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.problems import Problem, Remedy
from meshnode.model.profiles import match
from meshnode.model.record import READER
from meshnode.model.schema_records import MAX_ORIGINS, MAX_SQL_BYTES, ORIGIN_BYTES, Creation, SchemaObject
from meshnode.store.log import schema_records
from meshnode.store.tables import file_rows, pending_rows, row_states
from meshnode.store.tables.adopted_files import Existing, FileState, RuntimeTable
from meshnode.store.tables.queries import key_of
from meshnode.tables.definitions.versions import Order, version_of

RUNTIME_TABLE: Final = "runtime-table"
"""The notice kind for a table that has rows from two creations, or that stays although a member has dropped it."""

_ADOPTED: Final = bytes(ORIGIN_BYTES)  # the origin of a table that is older than the adoption or the profile


@dataclass
class _MemberTables:
    existing: list[Creation] = field(default_factory=list)  # those that no device has dropped
    dropped: set[bytes] = field(default_factory=set)  # the origins of the dropped tables
    sources: list[Creation] = field(default_factory=list)  # the existing ones in files with this file's version


class RuntimeTables:
    """The run-time tables of one file. A round calls `identify`, `follow` and `drop_emptied` in this order."""

    def __init__(self, session: Session) -> None:
        self.problem: Problem | str = ""  # why a member's table is not in the file
        self._session = session
        self._objects: dict[str, tuple[SchemaObject, ...]] = {}  # of the tables that the file has
        self._of_members: dict[str, _MemberTables] = {}
        self._refused: tuple[object, str] | None = None  # the last failed attempt, and the reason
        self._reported: set[str] = set()

    @property
    def gone(self) -> set[str]:
        """The folded names of the tables that were dropped, so that no row need wait for them."""
        return {fold_case(name) for name, others in self._of_members.items() if not others.existing}

    @property
    def needs_new_position(self) -> bool:
        """Whether the file needs a checkout, because it has had none since one of these tables appeared.

        A restored backup is recognized by its older checkout position. Until the position moves on, a backup without
        the table would look as if the application had dropped it.
        """
        state = self._session.state
        return any(own.objects and own.since == state.position.count for own in state.runtime_tables.values())

    def verify(self, workspace: Workspace, state: FileState) -> None:
        """Raise FileChangedError if a member has created or dropped a table since `identify` ran."""
        if self._session.options.profile.create and self._read_members(workspace, state) != self._of_members:
            raise FileChangedError

    # --- Before capture

    def identify(self, db: sqlite3.Connection) -> bool:
        """Give each of the file's tables its origins. Raises QuestionError if a member has another with its name.

        Return False if the member has dropped that other table, and the deletes of its rows may still be on their way.
        """
        session, patterns = self._session, self._session.options.profile.create
        if patterns or session.state.runtime_tables or self._of_members:
            # Skip tables that a migration renamed or `table add` created: neither is a runtime table.
            names = {each.app.name for each in session.tables} - {*session.options.renamed, *session.options.created}
            self._objects = peer_sql.read_objects(db, [name for name in names if peer_sql.matches(patterns, name)])
            session.update(self._identify)
        return self._await_earlier_deletes()

    def _await_earlier_deletes(self) -> bool:
        """Return False until this device has caught up with a peer, if a member dropped a table named like one here.

        Both tables replicate under that name, so the deletes of the old rows must arrive first. `passed` remembers the
        drops that have been waited for.
        """
        session, updated = self._session, dict[str, RuntimeTable]()
        for name in self._objects.keys() & self._of_members.keys():
            own, dropped = session.state.runtime_tables[name], self._of_members[name].dropped
            if dropped.isdisjoint(own.origins) and (new_drops := dropped.difference(own.dropped, own.passed)):
                updated[name] = replace(own, passed=(*own.passed, *sorted(new_drops)))
        if updated and not session.host.caught_up():
            return False
        if updated:
            session.update(lambda _workspace, state: state.runtime_tables.update(updated))
        return True

    def _identify(self, workspace: Workspace, state: FileState) -> None:
        self._record_absent_tables(workspace, state)
        self._of_members = self._read_members(workspace, state)
        if clashes := [table.app.name for table in self._tables() if not self._join(workspace, state, table)]:
            raise questions.about_table_clash(sorted(clashes))
        state.same_tables = []  # the user's answers to that question have been applied
        self._publish(workspace, state)

    def _record_absent_tables(self, workspace: Workspace, state: FileState) -> None:
        """Keep the rows of a missing table from being deleted, if the application may not have dropped it in use.

        Its record is removed if the file is new, or the table is no longer a run-time table. After a rename, a
        migration or a possible restore, it is marked as dropped without signing a delete. Any other missing table is
        left to `_record_drops`, which deletes its rows.
        """
        session, known = self._session, state.runtime_tables
        bound = {each.name for each in workspace.bindings.values()}
        is_new_file = state.table_names is None
        for name in [name for name, own in known.items() if own.objects and name not in self._objects]:
            is_covered = peer_sql.matches(session.options.profile.create, name)
            no_longer_tracked = fold_case(name) in session.present or not is_covered
            was_renamed = name not in bound  # a dropped table keeps its binding
            may_be_backup = known[name].since == state.position.count  # no checkout since the table was created
            if is_new_file or no_longer_tracked:
                del known[name]
            elif was_renamed or self._is_migrated(state) or may_be_backup:
                known[name] = _as_dropped(known[name])

    def _join(self, workspace: Workspace, state: FileState, table: BoundTable) -> bool:
        """Give a table the origins of the members' tables with its name. Return False if one may be another table."""
        name = table.app.name
        own = state.runtime_tables.get(name, RuntimeTable())
        others = self._of_members.get(name, _MemberTables())
        origins = set(own.origins or self._first_origins(workspace, state, name, others))
        if origins.isdisjoint(others.dropped):  # a table that a member has dropped is not joined with its successor
            origins = _with_linked(origins, others.existing)
            rivals = [each for each in others.existing if origins.isdisjoint(each.origins)]
            if rivals and name not in state.same_tables:  # created separately, and the user has not been asked
                # Each device counts for itself, so two tables named `field_1` may be unrelated even if defined alike.
                if self._is_numbered(name) or not self._has_definition(name, rivals):
                    return False
                workspace.notice(RUNTIME_TABLE, table, "two devices created this table; it has the rows of both")
            origins.update(*(each.origins for each in rivals))
        objects = sorted({*own.objects, *(each.name for each in self._objects[name])})
        if not own.objects:  # the table is new in this file, so it need not wait for earlier drops of its name
            own = replace(own, since=state.position.count, passed=tuple(sorted(others.dropped)))
        state.runtime_tables[name] = replace(own, origins=tuple(sorted(origins))[:MAX_ORIGINS], objects=objects)
        return True

    def _first_origins(
        self, workspace: Workspace, state: FileState, name: str, others: _MemberTables
    ) -> Iterable[bytes]:
        """Return a new origin if the application has created the table here, or else that of the table it copies."""
        # A file that was adopted empty has got its tables from the members.
        if self._was_created_here(state, name, others) and not self._session.options.was_empty:
            return [workspace.context.env.random_bytes(ORIGIN_BYTES)]
        if others.existing:
            return others.existing[0].origins
        return others.dropped or [_ADOPTED]  # if no member knows it, take the fixed origin that all its copies get

    def _was_created_here(self, state: FileState, name: str, others: _MemberTables) -> bool:
        """Return whether a table without an origin is this device's own, rather than one that other files have too."""
        if state.table_names is None:  # just adopted: only a database that is no copy of the mesh's has its own tables
            differs_from_mesh = state.existing is Existing.NEW and not self._has_definition(name, others.sources)
            return differs_from_mesh or state.existing is Existing.MERGE
        was_dropped_before = name in state.runtime_tables
        is_new = name not in state.table_names
        return was_dropped_before or (is_new and not self._is_migrated(state))  # a migration creates it everywhere

    def _is_migrated(self, state: FileState) -> bool:
        return version_of(state.version) != version_of(self._session.file_version)

    def _is_numbered(self, name: str) -> bool:
        """Return whether a table is named by a number, which each device may have counted for itself."""
        return any((match(pattern, name) or "").isdigit() for pattern in self._session.options.profile.create)

    def _has_definition(self, name: str, creations: Iterable[Creation]) -> bool:
        return all(each.objects[:1] == self._objects[name][:1] for each in creations)

    # --- After signing

    def follow(self, db: sqlite3.Connection) -> None:
        """Publish the application's drops, and create the members' tables.

        Raises FileChangedError after changing the file's schema. Sets `problem` if a table cannot be created, or this
        device's user has not accepted its name pattern.
        """
        session, known = self._session, self._session.state.runtime_tables
        if dropped := [name for name, own in known.items() if own.objects and name not in self._objects]:
            session.update(partial(self._record_drops, dropped))
        wanted = {name: source for name in sorted(self._of_members) if (source := self._missing_objects(name))}
        unaccepted = [name for name in wanted if not peer_sql.matches(session.options.accepted, name)]
        self.problem = _unaccepted(unaccepted) if unaccepted else ""
        if recreated := [table for table in self._dropped_elsewhere() if self._of_members[table.app.name].sources]:
            self._drop_recreated(db, recreated)
        if accepted := {name: source for name, source in wanted.items() if name not in unaccepted}:
            # `_create` returns only if it fails, and is not tried again until one of these has changed.
            attempt = (accepted, session.schema_version, session.options)
            if self._refused is None or self._refused[0] != attempt:
                self._refused = (attempt, self._create(db, accepted))
            self.problem = self.problem or self._refused[1]

    def _record_drops(self, names: list[str], workspace: Workspace, state: FileState) -> None:
        """Delete the rows of the tables that the application has dropped, and tell the members."""
        for no, binding in workspace.bindings.items():
            if binding.name in names:
                is_own_drop = binding.scan is not Scan.MATCH  # the node sets MATCH before it drops a table itself
                if is_own_drop and may_write(workspace.context):
                    write_captured(workspace.context, workspace.tx, _deletes(workspace, no))
                file_rows.clear_base(workspace.tx, no)
                bindings.set_scan(workspace.tx, workspace.file_no, Scan.NONE, only=no)
        state.runtime_tables.update({name: _as_dropped(state.runtime_tables[name]) for name in names})
        self._publish(workspace, state)
        self._of_members = self._read_members(workspace, state)

    def _missing_objects(self, name: str) -> Creation | None:
        """Return a member's table with only the objects that this file has never had, or None if there are none."""
        session = self._session
        own = session.state.runtime_tables.get(name, RuntimeTable())
        is_present = fold_case(name) in session.present
        for each in self._of_members[name].sources:
            # An existing table gets the new indexes of its copies. Only a file that syncs all tables gets new ones.
            applies = not set(own.origins).isdisjoint(each.origins) if is_present else session.options.whole
            if applies:
                unseen = (item for item in each.objects if item.name not in own.objects)
                if lacking := tuple(item for item in unseen if fold_case(item.name) not in session.present):
                    return replace(each, objects=lacking)
        return None

    def _create(self, db: sqlite3.Connection, sources: Mapping[str, Creation]) -> str:
        """Create as many of the members' tables as possible, and raise FileChangedError. If all fail, return why."""
        session, refusals = self._session, dict[str, str]()

        def job(workspace: Workspace, state: FileState) -> None:
            # Only new tables take the origins. A table in `_objects` has merely gained an index or trigger.
            for name in sources.keys() - refusals.keys() - self._objects.keys():
                own = state.runtime_tables.get(name, RuntimeTable())
                state.runtime_tables[name] = replace(own, origins=sources[name].origins)
                for no in (no for no, binding in workspace.bindings.items() if binding.name == name):
                    # An earlier table had this name. Its rows must not count as deleted from the new, empty one.
                    bindings.set_scan(workspace.tx, session.file_no, Scan.MATCH, only=no)

        with session.verified(db, write=True):
            # A member's SQL must not reach what does not sync.
            private = peer_sql.private_names(db, {table.app.name for table in session.tables})
            for name, source in sources.items():
                try:
                    peer_sql.create(db, name, source.objects, session.options.accepted, private)
                except peer_sql.RefusedError as error:
                    refusals[name] = f"table {name!r} cannot be created as another device has it: {error}"
            if len(refusals) == len(sources):
                db.rollback()
                return f"{min(refusals.values())}; create it with the application, or leave it out with `--local`"
            session.update(job)
        raise FileChangedError

    def _drop_recreated(self, db: sqlite3.Connection, tables: list[BoundTable]) -> None:
        """Drop the tables that a member has dropped and created again, so that the next round creates the new ones.

        Raises QuestionError if that is not allowed or would lose an unsigned change, and otherwise FileChangedError.
        """

        def job(workspace: Workspace) -> None:
            for table in tables:
                if not self._droppable([table]) or any(base_rows.unsigned_rows(workspace.tx, table.no)):
                    raise questions.about_renewed_table(table.app.name)
                sample = "another device has replaced this table; rows that it had not seen are in the new one"
                workspace.notice(RUNTIME_TABLE, table, sample)

        self._session.run(job)
        self._drop(db, tables)

    # --- After checkout

    def drop_emptied(self, db: sqlite3.Connection) -> bool:
        """Drop the tables that a member has dropped, if nothing is left in them. Raises FileChangedError after a drop.

        Return False if that must wait for a peer, because the rows that name a table should leave the file first.
        """
        session, tables = self._session, self._dropped_elsewhere()
        if not tables or session.is_behind:  # behind: this file lacks a migration that a member has run
            return True
        if not session.host.caught_up() or session.run(lambda each: pending_rows.exist(each.tx, each.file_no)):
            return False

        def without_conflicts(workspace: Workspace) -> list[BoundTable]:
            open_conflict = partial(conflict_store.page, workspace.tx, everything=False, limit=1)
            return [table for table in tables if not open_conflict(table_no=table.no)]

        def report(workspace: Workspace) -> None:
            for table in (each for each in tables if each.app.name not in self._reported):
                workspace.notice(RUNTIME_TABLE, table, "another device has dropped this table, but it is in use here")

        names = self._droppable(each for each in session.run(without_conflicts) if not app_file.has_rows(db, each.app))
        # Keep the tables that the remaining schema refers to, and in turn those that they refer to.
        while needed := {name for name in names if peer_sql.is_needed(db, name, names)}:
            names -= needed
        if names:
            self._drop(db, [table for table in tables if table.app.name in names])
        session.run(report)
        self._reported = {table.app.name for table in tables}
        return True

    def _dropped_elsewhere(self) -> list[BoundTable]:
        known = self._session.state.runtime_tables
        shared = ((each, each.app.name) for each in self._tables() if each.app.name in self._of_members)
        return [table for table, name in shared if self._of_members[name].dropped.intersection(known[name].origins)]

    def _droppable(self, tables: Iterable[BoundTable]) -> set[str]:
        """Return the names of those tables that the user has allowed other devices to create and drop in this file."""
        return {each.app.name for each in tables if peer_sql.matches(self._session.options.accepted, each.app.name)}

    def _drop(self, db: sqlite3.Connection, tables: list[BoundTable]) -> None:
        """Drop tables from the file, unless it has uncaptured writes. Always raises FileChangedError."""
        session = self._session

        def job(workspace: Workspace, _state: FileState) -> None:
            for table in tables:  # without a base, no row counts as deleted, whether or not the file commits
                bindings.set_scan(workspace.tx, session.file_no, Scan.MATCH, only=table.no)

        with session.verified(db, write=True):
            if app_file.last_note(db) == session.state.note:
                session.update(job)
                for table in tables:
                    peer_sql.drop(db, table.app.name)
        raise FileChangedError

    # --- The members' records

    def _tables(self) -> list[BoundTable]:
        return [table for table in self._session.tables if table.app.name in self._objects]

    def _read_members(self, workspace: Workspace, state: FileState) -> dict[str, _MemberTables]:
        """Return the members' existing and dropped tables by name. A drop on any device ends all copies of a table."""
        session, by_name = self._session, defaultdict[str, _MemberTables](_MemberTables)
        for name, creation, is_source in self._published(workspace):
            by_name[name].existing += [creation] if creation.origins else []
            by_name[name].sources += [creation] if is_source else []
            by_name[name].dropped.update(creation.dropped, state.runtime_tables.get(name, RuntimeTable()).dropped)
        for others in by_name.values():
            others.dropped = _with_linked(others.dropped, others.existing)
            others.existing = [each for each in others.existing if others.dropped.isdisjoint(each.origins)]
            others.sources = [each for each in others.sources if each in others.existing]
        return {name: others for name, others in by_name.items() if not session.options.profile.is_local(name)}

    def _published(self, workspace: Workspace) -> Iterator[tuple[str, Creation, bool]]:
        """Yield the name and creation record of each run-time table of the other members that may write.

        The third item says whether its SQL may be run here. It must come from the member's copy of this file, at no
        other version, and have been small enough to publish.
        """
        session, context, mesh = self._session, workspace.context, workspace.mesh
        for (schema, _), defined in mesh.tables.items():
            for site, definition in defined.by_site.items() if schema == session.options.schema else ():
                file, member = definition.file, context.membership.by_site.get(site)
                if file is None or file.creation is None or member is None or site == context.site:
                    continue
                if member.role == READER or context.membership.retired(site):
                    continue
                if peer_sql.matches(session.options.profile.create, file.name):
                    order = mesh.versions.compare(defined.version_at(site), version_of(session.file_version))
                    is_usable = order in (Order.SAME, Order.UNKNOWN) and not definition.removed
                    is_source = is_usable and bool(file.creation.objects) and is_same_file(workspace, site, file.file)
                    yield file.name, file.creation, is_source

    def _publish(self, workspace: Workspace, state: FileState) -> None:
        """Publish each table's origins and SQL. If it has no definition yet, `session.creations` keeps them for it."""
        context, tx = workspace.context, workspace.tx
        self._session.creations = creations = {
            name: Creation(own.origins, own.dropped, _within_limit(self._objects.get(name, ())))
            for name, own in state.runtime_tables.items()
        }
        for no in (no for no, binding in workspace.bindings.items() if binding.name in creations):
            entry = context.tables.numbered(tx, no)
            own = schema_records.definition_by(tx, context.site, entry.schema, entry.name)
            if own and own.file and own.file.creation != (creation := creations.get(own.file.name)):
                publish(context, tx, replace(own, file=replace(own.file, creation=creation)))


def _unaccepted(tables: list[str]) -> Problem:
    text = f"another device has created {', '.join(map(repr, tables))}, and doing that here runs its SQL"
    remedy = Remedy("adopt FILE", after="to accept the patterns in the profile's `create`")
    return Problem("unaccepted-table", text, remedy)


def _as_dropped(table: RuntimeTable) -> RuntimeTable:
    return RuntimeTable(dropped=(*table.dropped, *table.origins)[-MAX_ORIGINS:])


def _with_linked(origins: set[bytes], creations: list[Creation]) -> set[bytes]:
    """Return `origins` and, transitively, every origin that one of `creations` lists together with them."""
    while more := {one for each in creations if origins.intersection(each.origins) for one in each.origins} - origins:
        origins = origins | more
    return origins


def _within_limit(objects: tuple[SchemaObject, ...]) -> tuple[SchemaObject, ...]:
    return objects if sum(each.size for each in objects) <= MAX_SQL_BYTES else ()


def _deletes(workspace: Workspace, table_no: int) -> Iterator[tuple[int, LocalChange]]:
    """Yield a delete for each row that a dropped table had, unless it has a write that the file never showed."""
    tx, context = workspace.tx, workspace.context
    entry = context.tables.numbered(tx, table_no)
    versions = workspace.mesh.versions
    is_behind = versions.any_ahead_of(workspace.version)  # a newer version's writes wait outside the queue
    queued = {key for no, key in pending_rows.of_file(tx, workspace.file_no) if no == table_no}
    for page in base_rows.pages(tx, table_no, PAGE_ROWS):
        # A duplicate counts as shown, because another row stood for it in the file.
        shown = [key for key, base in page if base.hidden in (Hidden.NO, Hidden.DUPLICATE)]
        for key, (state, _) in row_states.load(tx, table_no, shown).items():
            is_own = all(rank[SITE_OF_RANK] == context.site for rank in (state.upsert, *state.columns.values()) if rank)
            may_have_unseen_write = not is_own and (is_behind or key in queued)
            if state.exists and not may_have_unseen_write:
                yield workspace.now_ms, LocalChange(entry.schema, entry.name, key_of(key), None, view=CURRENT)
