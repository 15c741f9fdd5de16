"""Start syncing an application's file (*adopt*), and stop (*release*). This code blocks, like that of `WorkingCopy`.

Adopting only stores a record. `propose` reads the file and returns the options to store, so a dry run is the same call.
The rounds of `working_copy`, which lists the states of an adopted file, make every change to the file. An interrupted
adoption therefore continues by itself.

| From     | Event                          | To       | The file's rows are taken for                  |
|----------|--------------------------------|----------|------------------------------------------------|
| New      | `adopt`                        | Adopted  | `Existing.ASK`: unrelated to the mesh's        |
| New      | `adopt`, and it names the mesh | Adopted  | `COPY`: the mesh's, with notes for later edits |
| Adopted  | `adopt`, with more tables      | Adopted  | `ASK`, in those tables                         |
| Adopted  | `release`, which sets a mark   | Released |                                                |
| Released | `adopt`, and it has the mark   | Adopted  | `EDITED`: the mesh's, edited since the release |
| Released | `adopt`, and it lacks the mark | Adopted  | `UNIDENTIFIED`: a backup, or another database  |

The user's `--existing` overrides the last column. The *mark* is a random `PRAGMA schema_version`, by which a released
file is recognized. Its base is kept, so that adopting it again finds exactly what the application has changed.
"""

import os
import sqlite3
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path

import msgspec
from msgspec.structs import replace

from meshnode.api.views.common import parse_table
from meshnode.app_files.adoption.adopting import joining
from meshnode.app_files.adoption.declarations.sections import with_sections
from meshnode.app_files.adoption.migrations import announce, renames, table_choice
from meshnode.app_files.adoption.migrations.table_choice import Choice
from meshnode.app_files.adoption.profiles import fit, selection
from meshnode.app_files.adoption.state import bindings
from meshnode.app_files.adoption.state.bindings import Scan
from meshnode.app_files.adoption.state.session import Host, is_expected
from meshnode.app_files.adoption.state.workspace import mesh_schema
from meshnode.app_files.sqlite import app_file, page_check, roots, schema, setup
from meshnode.app_files.sqlite.paths import Root
from meshnode.app_files.sqlite.setup import Catalog
from meshnode.app_files.sqlite.tables import AppTable
from meshnode.engine.core.context import Context
from meshnode.errors import NotFoundError, RegistrationError, StoreError, UsageError
from meshnode.home import file_keys
from meshnode.home.config import Config
from meshnode.home.database_file import is_encrypted
from meshnode.home.directory import Home
from meshnode.limits import ID_BLOCK, SMALLEST_ID_BLOCK
from meshnode.model.conflict import Status
from meshnode.model.declarations import Declarations
from meshnode.model.event import is_reserved
from meshnode.model.fingerprint import Match
from meshnode.model.formatting import pluralize, quoted
from meshnode.model.policy import TableClass
from meshnode.model.problems import Problem, Remedy
from meshnode.model.profiles import ANY, Access, Ids, Profile, TableProfile, overlay
from meshnode.model.schema_records import FileId
from meshnode.model.tokens import plain_name
from meshnode.store.sqlite import meta, migrations
from meshnode.store.sqlite.database import BUSY_MS, Tx, no_fault
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import adopted_files
from meshnode.store.tables.adopted_files import (
    AdoptedFile,
    CaptureGap,
    Existing,
    FileOptions,
    FileState,
    Missing,
    Question,
)
from meshnode.store.tables.definition import quote
from meshnode.tables.definitions.naming import Candidate

_BUSY_S = BUSY_MS / 1000
_MERGE_WARNING = (
    "a merge adds rows to every device's file, and cannot see ids inside text or JSON, or numbering that only the "
    "application keeps unique: keep a copy of the other devices' files until you have checked the result"
)


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """The arguments of `adopt_file`, validated. None keeps what an earlier adoption of the file chose."""

    tables: Sequence[str] = ()
    local: Sequence[str] = ()
    schema: str | None = None
    joins_at: Match | None = None  # as in `FileOptions`; with `schema`, it says that the node has chosen that
    own_numbers: bool = False
    existing: Existing | None = None
    references: Mapping[str, str] | None = None
    renames: Mapping[str, str] | None = None
    id_block: int | None = None
    table_class: TableClass | None = None
    missing: Missing | None = None
    check_versions: bool | None = None
    profile: Profile | None = None
    roots: Mapping[str, str] | None = None
    declared: Declarations | None = None  # from `node.database`


class Proposal(msgspec.Struct, frozen=True):
    """What adopting a file would do."""

    options: FileOptions
    state: FileState
    tables: list[str]  # by their names in the mesh
    destinations: list[tuple[str, str]]  # the schema and replicated name of each table that was asked for
    changes: list[str]  # what it would alter in the file, as text for the user
    is_new: bool  # the file is not adopted now
    warnings: list[str]
    is_undecided: bool  # the file has rows that the mesh may have too, and the user has not said what they are


class _FileFacts(msgspec.Struct, frozen=True):
    catalog: Catalog
    journal: str
    choice: Choice
    with_rows: set[str]  # the chosen tables that are not empty, unless the profile says that the file is new
    store_mesh: bytes | None  # the mesh of a node's store that is inside the file, as it was up to format 7
    stamp_mesh: bytes | None  # the mesh in which it was adopted
    released: AdoptedFile | None  # the record of its release, by its mark; it may have been moved since
    answer_warnings: list[str]  # about what the user says its rows are


def check_openable(path: Path) -> None:
    """Raise unless the path is a writable SQLite database that is plain or has the home's key."""
    if not path.is_file():
        raise NotFoundError(f"there is no database {path}")
    if is_encrypted(path) and not file_keys.at(path):
        raise UsageError(f"{path} is encrypted or is not a database, and cannot be adopted")
    if not (os.access(path, os.W_OK) and os.access(path.resolve().parent, os.W_OK)):
        raise StoreError(f"{path} cannot be adopted: it or its folder is read-only")


def check_adoptable(path: Path) -> None:
    """Raise unless the path is a database that `check_openable` accepts, and is intact."""
    check_openable(path)
    with app_file.open_file(path, _BUSY_S) as db:
        if page_check.faults(db, path, limit=1):
            raise StoreError(f"{path} cannot be adopted: it is damaged (see `PRAGMA integrity_check`)")


def has_table(path: Path, name: str) -> bool:
    with app_file.open_file(path, _BUSY_S) as db:
        return app_file.has_table(db, name)


def describe(host: Host, path: Path, tables: Sequence[str], local: Sequence[str]) -> Candidate:
    """Describe a file that is about to be adopted, with or without these tables, so that it can be given a name."""
    site, records = host.transact(lambda context, tx: (context.site, adopted_files.read_all(tx, released=True)))
    with app_file.open_file(path, _BUSY_S) as db, app_file.transaction(db):
        synced = set(tables or schema.application_tables(db)) - set(local)
        ours = Candidate(file_name=path.name, fingerprints=joining.read_fingerprints(db, synced), whole=False)
        released = released_as(db, app_file.read_catalog(db), [each for each in records if each.state.released])
    if released is None:
        return ours
    return replace(ours, partners=[FileId(site, released.no), *released.state.partners])


def propose(host: Host, path: Path, known: AdoptedFile | None, request: Request, *, is_store: bool) -> Proposal:
    """Work out what to sync, changing nothing. Raises RegistrationError if a named table cannot sync.

    `known` is the record of an earlier adoption at this path. `is_store` says that it is the node's own database.

    The file is read first, without the store's lock. `check_against_store` then builds the options that say what to
    sync, refuses those that clash with the mesh or another file, and works out the state in which the file starts.
    """
    active = known if known is not None and not known.state.released else None
    before = _options(FileOptions() if active is None else active.options, request, is_new=active is None)
    with app_file.open_file(path, _BUSY_S) as db, app_file.transaction(db):
        chosen, profile_warnings = selection.select(
            host, db, before, request.profile, is_new=active is None, may_migrate=request.declared is not None
        )
        before = with_sections(db, selection.with_profile(before, chosen))
    only_adds_tables = active is not None and request.tables and request.profile is None  # as `table add` does
    # Running `adopt` is the user's consent to other devices creating the tables in the profile's `create`.
    accepted = before.accepted if only_adds_tables else chosen.profile.create
    before = replace(before, accepted=accepted)
    profile_warnings += selection.check_roots(before, request.roots or ())
    records = host.transact(lambda _, tx: adopted_files.read_all(tx, released=True))
    file = _read_file(path, before, request, [each for each in records if each.state.released], is_store=is_store)
    tables, local, warnings = file.choice
    names = [table.name for table in tables]
    added = [name for name in names if name not in before.tables]

    def check_against_store(context: Context, tx: Tx) -> Proposal:
        matched = _matched_tables(tx, active)
        _check_local(request.local, matched, known={*names, *local, *mesh_schema(context, tx).table_names()})
        journal = before.journal_mode if active else file.journal
        options = replace(_with_tables(before, request, names, local), journal_mode=journal)
        if active is not None:
            _check_change(tx, active, options, local)
        mesh = mesh_schema(context, tx)
        options = bindings.with_members_renames(options, added, mesh.renamed(options.schema))
        if request.renames:
            bound = bindings.read_bindings(tx, active.no).values() if active else ()
            options = renames.add_stated(options, request.renames, tables, bound, mesh)
        has_store = known is None and file.store_mesh is not None
        if has_store and (file.store_mesh != context.mesh_id or Home(path.parent, Config()).founded):
            raise StoreError(f"the database {path} belongs to another node: release it there first")
        # The first file in the schema `main` also shows the tables of `meshnode table add`.
        primary = options.primary or (options.schema == "main" and adopted_files.primary(tx) is None)
        if not is_store:
            _check_clashes(context, tx, active and active.no, options, tables, local if primary and not active else {})
        entries = {table.name: bindings.choose_entry(context, tx, options, table) for table in tables}
        if request.profile is not None:
            _check_tokens(tables, entries)

        state = active.state if active else FileState(pristine=not setup.has_traces(file.catalog))
        if added or not tables:  # an empty file gets its tables later
            _expect_matching(context, tx, state, path, [entries[name] for name in added])
        if active is None:
            _infer_existing(state, known, file, context)
        _record_answers(state, request, has_unmatched=not tables or not matched.issuperset(names))
        if active is not None and active.options.joins_at is not None and options.joins_at is None:
            joining.join_all(context, tx, state, options.schema)
        state.local = local

        # A marked name means that the key has a token. Such a table takes ids from this device's blocks, unless the
        # profile renumbers them.
        keyed = (table for table in tables if entries[table.name].name != plain_name(entries[table.name].name))
        numbered = [table for table in keyed if table.rowid_key and not table.has_moving_key]
        answer_warnings = file.answer_warnings if state.existing == request.existing else ()
        return Proposal(
            options=replace(options, primary=primary),
            state=state,
            tables=sorted(entry.text for entry in entries.values()),
            destinations=[(entries[name].schema, entries[name].name) for name in request.tables or names],
            changes=_describe_changes(file, options, tables, numbered),
            is_new=active is None,
            warnings=[*profile_warnings, *warnings, *answer_warnings],
            is_undecided=state.existing is Existing.ASK and state.awaits_peer and not matched >= file.with_rows,
        )

    return host.transact(check_against_store)


def _expect_matching(context: Context, tx: Tx, state: FileState, path: Path, added: Sequence[TableEntry]) -> None:
    # An earlier answer about existing rows does not cover the new tables, unless it describes the whole file:
    # NEW (the mesh's rows replace the file's) or UNIDENTIFIED (this may not be the file that synced).
    if state.existing not in (Existing.NEW, Existing.UNIDENTIFIED):
        state.existing = Existing.ASK
    state.modified_ms = app_file.modified_ms(path)  # dates the existing rows, whose write times are unknown
    state.awaits_peer |= _may_be_behind(context, tx, added)  # sign no rows until the store has caught up


def _read_file(
    path: Path, options: FileOptions, request: Request, released: Sequence[AdoptedFile], *, is_store: bool
) -> _FileFacts:
    """Read all that `propose` needs from one snapshot of the file."""
    with app_file.open_file(path, _BUSY_S) as db, app_file.transaction(db):
        catalog, stamp = app_file.read_catalog(db), app_file.read_stamp(db)
        setup.check_names_free(catalog)
        store_mesh = None if is_store else _old_store_mesh(db, path)
        choice = table_choice.choose(db, path, options, request.tables, request.local)
        table_choice.check_references(db, choice, request.references or {})
        warnings = [_MERGE_WARNING] if request.existing == Existing.MERGE else []
        if request.existing == Existing.NEW:  # the mesh's rows will replace the file's
            warnings = table_choice.replace_warnings(db, choice, options)
        with_rows = {table.name for table in choice.tables if app_file.has_rows(db, table)}
        return _FileFacts(
            catalog=catalog,
            journal=setup.journal_mode(db),
            choice=choice,
            with_rows=set() if fit.is_new(db, options.profile) else with_rows,
            store_mesh=store_mesh,
            stamp_mesh=stamp.mesh_id if stamp else None,
            released=released_as(db, catalog, released),
            answer_warnings=warnings,
        )


def released_as(db: sqlite3.Connection, catalog: Catalog, released: Sequence[AdoptedFile]) -> AdoptedFile | None:
    """Return the record of a file's release, by its mark."""
    return next((each for each in released if _has_mark(db, catalog, each)), None)


def _has_mark(db: sqlite3.Connection, catalog: Catalog, released: AdoptedFile) -> bool:
    """Return whether the file still has the random mark that it got when it was released."""
    is_migrated = setup.schema_checksum(catalog, released.options.created) != released.state.released_schema
    return setup.has_mark(db, released.state.released_mark, is_migrated=is_migrated)


def rename(context: Context, tx: Tx, *, path: Path, file_no: int, name: str) -> None:
    """Move an adopted file to the name that the user has chosen. Raises UsageError if it cannot have that."""
    parse_table(f"{name}.table")  # validates the name
    if is_reserved(name, "table") or name in joining.names_in_use(tx):
        raise UsageError(f"the name {quoted(name)} is reserved, or another file on this device has it")
    check_nothing_hidden(tx, path, file_no, "renamed")
    (file,) = (each for each in adopted_files.read_all(tx) if each.no == file_no)
    joining.move(context, tx, file._replace(options=replace(file.options, joins_at=None)), name)
    joining.join_all(context, tx, file.state, name)
    adopted_files.save_state(tx, file_no, file.state)


def check_nothing_hidden(tx: Tx, path: Path, file_no: int, action: str = "released") -> None:
    """Raise UsageError if an open conflict keeps a row out of the file. After a release, nothing would list it."""
    tables = bindings.read_bindings(tx, file_no)
    sql = "SELECT DISTINCT table_no, key FROM meshnode_conflicts WHERE active AND status = ?"
    count = sum(table_no in tables for table_no, _ in tx.execute(sql, (Status.OPEN.value,)))
    if count:
        text = f"{path} was not {action}, because conflicts keep {pluralize(count, 'row')} out of it"
        raise UsageError(Problem("hidden-rows", text, Remedy("conflicts", after="and resolve or dismiss them first")))


def release(host: Host, path: Path, file: AdoptedFile | None) -> list[str]:
    """Stop syncing a file and remove what adoption added. Return the tables that no longer replicate.

    The store commits first, so after a crash in between, releasing again finishes the job. `file` is None if this node
    never adopted the file, as with a copy from another device.
    """

    def job(context: Context, tx: Tx, checksum: int = 0, *, is_current: bool = False) -> tuple[list[str], int]:
        """Release the file in the store. Return the tables that stop replicating, and the mark for the file.

        The base is kept if it `is_current`: the file is where the last round left it, apart from new writes.
        """
        assert file is not None
        if file.state.released:
            return [], file.state.released_mark
        names = []
        state = _released_state(context, tx, file, checksum)
        for no, binding in bindings.read_bindings(tx, file.no).items():
            is_own = binding.name not in file.options.created  # a table of `table add` goes on syncing without the file
            if is_own:
                names.append(context.tables.numbered(tx, no).text)
                announce.announce_removal(context, tx, no)
            mark = state.released_mark if is_own and is_current else 0
            bindings.unbind(context, tx, no, unregister=is_own, keep_values=True, mark=mark)
        adopted_files.save(tx, file.path, file.options, state)
        return sorted(names), state.released_mark

    options = FileOptions() if file is None else file.options
    if file is not None and not path.exists():  # the file was deleted or moved, so only the store changes
        return host.transact(job)[0]
    with app_file.open_file(path, _BUSY_S) as db:
        with app_file.transaction(db, write=True):
            if _old_store_mesh(db, path) and file is None:
                raise StoreError(f"the database {path} belongs to another node: release it there")
            checksum = setup.schema_checksum(app_file.read_catalog(db), options.created)
            is_current = file is not None and not file.state.planned and is_expected(db, file.state)
            tables, mark = host.transact(partial(job, checksum=checksum, is_current=is_current)) if file else ([], 0)
            was_adopted = app_file.read_stamp(db) is not None
            # Drop the tables that `table add` created, unless this is no longer the adopted file.
            for name in options.created if was_adopted else ():
                db.execute(f"DROP TABLE IF EXISTS main.{quote(name)}")
            setup.uninstall(db)
            if mark and was_adopted:
                setup.set_mark(db, mark)
        setup.restore_journal_mode(db, options.journal_mode)
    return tables


def _released_state(context: Context, tx: Tx, file: AdoptedFile, checksum: int) -> FileState:
    """Return the record by which a later adoption recognizes the file, and knows whether it was migrated."""
    now_ms = max(context.env.wall_ms(), context.clock.physical)  # events may be dated ahead, as after a rebuild
    state = FileState(released=True, released_ms=now_ms, released_schema=checksum, version=file.state.version)
    state.partners = file.state.partners
    # A file whose rows were never matched is no copy of the mesh's, and must not be recognized as one.
    if all(each.scan is not Scan.MATCH for each in bindings.read_bindings(tx, file.no).values()):
        state.released_mark = setup.new_mark(context.env.random_bytes(4))
    state.gap = CaptureGap([*file.options.tables], now_ms, now_ms)  # in case the base is gone by then
    return state


def _options(before: FileOptions, request: Request, *, is_new: bool) -> FileOptions:
    """Return the file's options with the request applied, except for its tables. Raises UsageError."""
    if request.schema is not None:
        parse_table(f"{request.schema}.table")  # validates the schema's name
        if not is_new and request.schema != before.schema:
            raise UsageError(f"the file is adopted under the schema {before.schema!r}: release it to change that")
    if request.id_block is not None and not SMALLEST_ID_BLOCK <= request.id_block <= ID_BLOCK:
        raise UsageError(f"the id block must be between {SMALLEST_ID_BLOCK} and {ID_BLOCK}, got {request.id_block}")
    return replace(
        before,
        schema=request.schema or before.schema,
        joins_at=_joins_at(before, request),
        own=before.own or request.declared is not None,
        declared=request.declared or before.declared,
        tables=[name for name in before.tables if name not in request.local],
        flags=overlay(before.flags, Profile(id_block=request.id_block)).with_references(request.references or {}),
        roots={**before.roots, **(request.roots or {})},
        # A new file records its migration ledgers. The default, None, is for files of earlier releases.
        ledgers=[] if is_new else before.ledgers,
        check_versions=before.check_versions if request.check_versions is None else request.check_versions,
    )


def _joins_at(before: FileOptions, request: Request) -> Match | None:
    if request.schema is not None:
        return request.joins_at
    if before.joins_at is None or request.joins_at is None:
        return before.joins_at
    return min(before.joins_at, request.joins_at)  # a later answer about its rows also says that the mesh has them


def _with_tables(options: FileOptions, request: Request, names: Sequence[str], local: Mapping[str, str]) -> FileOptions:
    """Add the chosen tables. If none was named, the choices also hold for the tables that the application adds.

    `names` are the tables that sync, and `local` has the reason for each other one. The choices are stored in `flags`,
    this device's overrides of the profile.
    """
    is_local = options.profile.is_local
    left_out = {name for name, reason in local.items() if reason == schema.NOT_CHOSEN}
    left_out.update(name for name in request.local if name not in local)  # another device's file has it
    flags = options.flags.with_tables(sorted(left_out - set(names)), local=True)
    flags = flags.with_tables(filter(is_local, names), local=False)
    if request.own_numbers:  # the application's ids mean the same row on every device
        flags = flags.with_tables((name for name in names if name not in options.tables), ids=Ids.OWN)
    if request.own_numbers and not request.tables:
        flags = overlay(flags, Profile(tables={ANY: TableProfile(ids=Ids.OWN)}))
    options = replace(options, tables=sorted({*options.tables, *names}), flags=flags)
    if request.tables:
        return options
    return replace(
        options,
        whole=True,  # tables that the application adds sync too
        nullable_keys=True,  # a UNIQUE index that allows nulls can be a key
        # A file without tables gets those of the other members' files, unless its own program creates them.
        was_empty=not options.own and (options.was_empty or not (names or local)),
        table_class=request.table_class or options.table_class,
    )


def _matched_tables(tx: Tx, file: AdoptedFile | None) -> set[str]:
    if file is None:
        return set()
    bound = bindings.read_bindings(tx, file.no).values()
    return {each.name for each in bound if each.scan is not Scan.MATCH}.intersection(file.options.tables)


def _check_change(tx: Tx, file: AdoptedFile, after: FileOptions, local: Mapping[str, str]) -> None:
    """Raise UsageError unless every table that syncs can go on with the new options, or is meant to stop."""
    reason = selection.refusal(file.options, after, bindings.read_bindings(tx, file.no).values())
    if file.options.chosen != after.chosen:  # the profile has changed
        stopped = (name for name in after.tables if name in local and name not in file.state.local)
        reason = reason or next((f"table {name!r} would stop syncing, because {local[name]}" for name in stopped), "")
    if reason:
        raise UsageError(f"nothing was changed: {reason}")


def _check_tokens(tables: Sequence[AppTable], entries: Mapping[str, TableEntry]) -> None:
    """Raise UsageError if a profile renumbers the key of a table that already syncs without birth tokens.

    Without a token, two devices' rows with the same number would become one row before either could be renumbered.
    """
    for table in tables:
        if table.has_moving_key and entries[table.name].name == plain_name(entries[table.name].name):
            raise UsageError(
                f"nothing was changed: the profile renumbers part of the key of table {table.name!r}, which already "
                "syncs without that. To start over, sync all devices, release the file on each, and adopt it with this "
                "profile and a new `--schema NAME`"
            )


def _check_local(left_out: Sequence[str], matched: set[str], known: set[str]) -> None:
    """Raise unless each table that `--local` names exists, and does not sync yet."""
    if synced := matched.intersection(left_out):
        raise UsageError(f"table {min(synced)!r} already syncs: release the file to make it local")
    if unknown := set(left_out) - known:
        raise NotFoundError(f"the file has no table {min(unknown)!r}")


def _check_clashes(
    context: Context,
    tx: Tx,
    file_no: int | None,
    options: FileOptions,
    tables: Sequence[AppTable],
    local: Mapping[str, str],
) -> None:
    """Raise RegistrationError if the node or another file already uses the name of one of the file's tables."""
    clashes = {table.name: bindings.clash(context, tx, file_no, options, table) for table in tables}
    for name in local:  # the primary file would show the node's table under that name
        entry = context.tables.entry(tx, "main", name)
        # The node's own tables are those that come neither from an adopted file here nor from another member's.
        if entry.registered and entry.no not in context.adopted and not bindings.is_copy(tx, entry):
            raise RegistrationError(
                f"nothing was adopted: the node has a table {name!r} too; adopt the file's as well, or rename one"
            )
    if found := [f"table {name!r}: {why}" for name, why in clashes.items() if why]:
        option = "another name" if options.own else "`--schema NAME`"
        raise RegistrationError(f"nothing was adopted; {'; '.join(found)}. Use {option} for this file, on every device")


def _old_store_mesh(db: sqlite3.Connection, path: Path) -> bytes | None:
    """Return the mesh id of the store inside a file, or None. Up to format 7, an adopted file contained the store."""
    tx = Tx(db, no_fault)
    if not migrations.is_present(tx):
        return None
    if meta.read(tx, meta.PROJECTION) is not None:
        raise StoreError(f"{path} is the database of an attached app and cannot be adopted or released")
    return meta.read(tx, meta.MESH_ID)  # type: ignore[no-any-return]


def _may_be_behind(context: Context, tx: Tx, entries: Sequence[TableEntry]) -> bool:
    """Return whether other devices may have newer rows: this one joined the mesh, or has seen their events."""
    held = {no for (no,) in tx.execute("SELECT table_no FROM meshnode_held")}
    # Events are waiting for the table, or the store has created it from another member's file.
    is_shared = any(
        each.no in held or (each.no not in context.adopted and bindings.is_copy(tx, each)) for each in entries
    )
    return is_shared or context.membership.has_joined(context.site)


def _infer_existing(state: FileState, known: AdoptedFile | None, file: _FileFacts, context: Context) -> None:
    """Record what is known about a file that may have been in this mesh before, so that the user need not be asked."""
    mesh_id = context.mesh_id
    if mesh_id in (file.store_mesh, file.stamp_mesh):  # it contains an old store of this mesh, or was adopted in it
        state.existing, state.awaits_peer = Existing.COPY, True
        state.was_ahead = file.stamp_mesh == mesh_id  # it has synced elsewhere, and may have rows that we lack
    elif (released := file.released) is not None:
        state.existing = Existing.EDITED  # any writes since its release were not captured
        state.released_ms, state.released_mark = released.state.released_ms, released.state.released_mark
        state.version, state.gap = released.state.version, released.state.gap
        state.partners = released.state.partners
    elif known is not None:  # a file was released at this path, but this may be another one
        state.existing = Existing.UNIDENTIFIED
    elif file.stamp_mesh and len(context.membership.by_site) == 1:
        # A reinstall may have removed only the home. Checkouts then keep the file's notes, so that if this device
        # rejoins that mesh, the file is matched as a copy and the deletes that it has noted still count.
        state.former_mesh = file.stamp_mesh


def _record_answers(state: FileState, request: Request, *, has_unmatched: bool) -> None:
    """Record the user's answers.

    An answer about existing rows is kept only if some are unmatched, or it would apply to a table that is added later.
    """
    state.missing = request.missing or state.missing  # whether to delete or restore rows that a table rebuild left out
    if state.question is Question.TABLE:  # `--table` then says that two devices' tables with one name are the same
        state.same_tables = [*state.same_tables, *request.tables]
    if request.existing is not None and has_unmatched:
        state.existing, state.existing_if_used = request.existing, None
        # A copy that was ahead of this store still is, but it no longer waits for every member.
        state.is_ahead_of_all = state.was_ahead = state.was_ahead and request.existing is Existing.COPY
        state.pristine &= request.existing != Existing.EDITED  # an edited file has been adopted before


def _describe_changes(
    file: _FileFacts, options: FileOptions, tables: Sequence[AppTable], numbered: Sequence[AppTable]
) -> list[str]:
    """Describe to the user what adoption will change in the file."""
    catalog, profile = file.catalog, options.profile
    without_triggers = [table for table in tables if not setup.is_watched(catalog, table)]
    no_autoincrement = [table.name for table in numbered if setup.lacks_autoincrement(table)]
    renumbered = [table for table in numbered if table in without_triggers]
    unindexed = [table.name for table in without_triggers if table.has_loose_key]
    recorded = {root for table in tables for root in table.paths.roots.values()}
    named = {root for table in tables for root in profile.table(table.name).paths.values()}
    new_folders = [
        each for name, each in options.roots.items() if name in named and Root.at(name, each) not in recorded
    ]
    applies_by_text = {
        "switch to WAL mode": file.journal != "wal" and profile.access is Access.LIVE,
        f"add the tables {app_file.NOTES} and {app_file.POSITION}": ("table", app_file.NOTES) not in catalog,
        f"add triggers that record changes to {pluralize(len(without_triggers), 'table')}": without_triggers,
        f"add AUTOINCREMENT to {', '.join(no_autoincrement)}": no_autoincrement,
        f"give new rows in {pluralize(len(renumbered), 'table')} large ids that no other device uses": renumbered,
        f"add an index on the key of {', '.join(unindexed)}": unindexed,
        f"keep paths under {', '.join(new_folders)}, and record that in the view {roots.VIEW}": new_folders,
    }
    return [text for text, applies in applies_by_text.items() if applies]
