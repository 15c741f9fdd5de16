"""Bind each table of a file to a plain replicated table, which has its columns and none of its constraints.

Without constraints, the store can merge any writes in any order. Which of its rows the file can show is decided later,
by `visibility`. The store's table also keeps the columns that the file drops, since other devices may still write them.

A `Binding` is the stored record of a table as it was last seen. `bind` compares it with the table's present definition,
lists the differences, and schedules the `Scan` that they need. Capture reads those lists to tell a migration's values
from a user's, and `finish_scans` clears them. A `BoundTable` is the present definition, and is not stored.

The key with a token and the key without it are the table's two *key forms*.
"""

from collections.abc import Collection, Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from functools import cached_property, lru_cache
from itertools import chain, groupby, islice, starmap
from operator import itemgetter
from typing import Any

import msgspec
from msgspec.structs import replace

from meshnode.api.views.common import parse_table
from meshnode.app_files.adoption.state import file_conflicts
from meshnode.app_files.sqlite import peer_sql
from meshnode.app_files.sqlite.paths import Root
from meshnode.app_files.sqlite.row_checks import RowChecks
from meshnode.app_files.sqlite.setup import Traces
from meshnode.app_files.sqlite.tables import AppTable, Reference
from meshnode.codec import cbor
from meshnode.engine.apply.local_changes import CURRENT, EVERYTHING, LocalChange, View
from meshnode.engine.core.context import Context
from meshnode.engine.core.missed_events import request_table_history
from meshnode.engine.schema import registry
from meshnode.engine.schema.registry import TableSpec
from meshnode.errors import RegistrationError
from meshnode.limits import WAITING_EVENTS
from meshnode.model.changeset import Mark, is_state, mark_of, mark_of_rank
from meshnode.model.collations import Collation, fold_case
from meshnode.model.profiles import Ids, TableProfile
from meshnode.model.tokens import plain_name, token_column, token_name
from meshnode.store.blobs import waiting_rows
from meshnode.store.log import changesets, event_counts, schema_records
from meshnode.store.sqlite import meta, row_hashes
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import pending_rows, row_states, token_keys
from meshnode.store.tables.adopted_files import AdoptedFile, Existing, FileOptions
from meshnode.store.tables.affinity import Affinity, affinity_of
from meshnode.store.tables.conversion import convert_copied
from meshnode.store.tables.definition import Column, quote
from meshnode.store.tables.eligibility import table_exists
from meshnode.store.tables.file_rows import KEPT_BINDING, clear_base
from meshnode.store.tables.pending_rows import RowId

UNWATCHED = "unwatched"
"""The notice kind for a table whose capture triggers were missing, or could be skipped."""
SAME_NAME = "has a table with the same name"


class Scan(StrEnum):
    """Why every row of a table must be read."""

    NONE = ""
    COMPARE = "compare"  # writes may have left no notes: compare the rows with their base
    REBUILT = "rebuilt"  # the same, and no trigger saw its writes, so the rows that it lacks were deleted
    MATCH = "match"  # there is no base: match the rows with the store's


class FormerKey(msgspec.Struct, frozen=True):
    """The primary key that a table had until a migration, and the replicated table that has the events under it."""

    table_no: int
    columns: list[str]
    changed_ms: int


class Binding(msgspec.Struct, frozen=True):
    """What the store remembers about a table of a file."""

    name: str
    definition: str  # changes whenever base rows must be read again
    key: list[str]
    columns: list[str]
    scan: Scan
    added: list[str] = []  # columns that are new since the last scan
    dropped: list[str] = []  # and those that are gone
    traced: dict[str, str] = {}  # the dropped column that ALTER TABLE has renamed to each of those new ones
    once_dropped: list[str] = []  # every column that the table has lost; the store still has their values
    renamed: dict[str, str] = {}  # the former name of each column that took over another's values
    fillers: dict[str, Any] = {}  # the value that a migration gave to each column when it added it
    rewritten_by: dict[str, list[bytes]] = {}  # the ids of the versions that rewrote each column
    computed_by: dict[str, bytes] = {}  # and of the one that added it and may have computed its values
    filled: dict[str, tuple[int, bool]] = {}  # when each column got its filler, and whether every row had it
    local: list[str] = []  # the columns that do not sync
    shared: list[str] = []  # those that have stopped being local since the last scan
    # The node's replacements for the application's collations in the key. Base rows are indexed under these.
    key_stand_ins: tuple[tuple[str, Collation], ...] = ()
    roots: dict[str, Root] = {}  # the folder that each path column is relative to
    has_new_roots: bool = False  # since the last scan
    once_renamed: dict[str, str] = {}  # as `renamed`, for the columns that have been renamed again or dropped
    unchecked_renames: dict[str, str] = {}  # traced while no base could show whether the values were converted too
    former_key: FormerKey | None = None
    replaced_ms: int = 0  # when a migration added the table, if it also dropped a synced one whose rows these may be
    only_grew: bool = False  # the scan is due only to `added` columns, which have no past and no constraint
    independent: list[str] = []  # the columns that are in no unique index, unique rule or foreign key

    @property
    def lost_columns(self) -> set[str]:
        """The `dropped` columns that are not known to go on under another name."""
        return set(self.dropped).difference(self.renamed.values())

    def filled_every_row(self, column: str) -> bool:
        """Return whether the migration that added a column is known to have given all rows one value."""
        return column in self.filled and self.filled[column][1]

    def has_had(self, column: str) -> bool:
        """Return whether the table has a column, or is known to have had it."""
        return column in (*self.key, *self.columns, *self.local, *self.once_dropped, *self.renamed.values())


# Every round reads all of a file's bindings again, and they rarely change.
_decode = lru_cache(maxsize=1024)(msgspec.msgpack.Decoder(Binding).decode)


@dataclass(frozen=True)
class BoundTable:
    """A table of the file, together with the replicated table that it shows."""

    app: AppTable
    no: int
    schema: str
    name: str  # as in events
    token: str | None  # the token column, if the table is token-keyed
    profile: TableProfile

    @cached_property
    def checks(self) -> RowChecks:
        return RowChecks(self.app)

    @cached_property
    def key_names(self) -> tuple[str, ...]:
        return self.app.key_names if self.token is None else (*self.app.key_names, self.token)

    @cached_property
    def cells(self) -> tuple[str, ...]:
        return (*self.app.columns, *self.app.internal_cells)

    @cached_property
    def stated_defaults(self) -> dict[str, Any]:
        """The profile's `defaults` as the file stores them: a REAL column turns 1 into 1.0."""
        reals = {name for name, column in self.app.columns.items() if column.affinity is Affinity.REAL}
        stated = self.profile.defaults.items()
        return {name: float(each) if name in reals and type(each) is int else each for name, each in stated}

    @cached_property
    def owner(self) -> Reference | None:
        """The foreign key that is also the table's key, as in a one-to-one relation."""
        return next((each for each in self.app.references if each.columns == self.app.key_names), None)

    @cached_property
    def text(self) -> str:
        return TableEntry(self.schema, self.name, self.no).text

    @property
    def is_numbered(self) -> bool:
        """Whether SQLite chooses the table's ids."""
        return self.has_own_token and self.app.rowid_key

    @property
    def has_own_token(self) -> bool:
        """Whether each row gets a token when it is inserted. A one-to-one child uses its parent's instead."""
        return self.token is not None and self.owner is None

    @property
    def has_blocks(self) -> bool:
        """Whether new ids come from ranges reserved for this device, rather than being consecutive on all devices."""
        return self.is_numbered and not self.app.renumbers_key

    def largest_id(self, tx: Tx) -> int:
        """Return the largest id in the store, hidden rows included."""
        sql = f"SELECT coalesce(max({quote(self.key_names[0])}), 0) FROM {quote(self.text)}"  # noqa: S608
        largest: int = tx.execute(sql).fetchone()[0]
        return largest

    def keys_like(self, tx: Tx, values: Mapping[str, Any]) -> list[dict[str, Any]]:
        """Return the replicated keys that a key of the file may stand for: live rows first, and then the oldest."""
        key = {name: values[name] for name in self.app.key_names}
        if self.token is None:
            return [key]
        return [{**key, self.token: token} for token, _ in token_keys.rows_with_key(tx, self.no, key)]

    def encode_key(self, values: Mapping[str, Any]) -> bytes:
        return cbor.encode({name: values[name] for name in self.key_names})

    def change(
        self, values: Mapping[str, Any], columns: Mapping[str, Any] | None, read: Container[str] | None = None
    ) -> LocalChange:
        """Return a write to the row with these values, or with None its deletion.

        It conflicts with each value that it replaces, except in the columns that its author has `read`.
        """
        key = {name: values[name] for name in self.key_names}
        view = None if read is None else CURRENT if read is EVERYTHING else View(read)
        return LocalChange(self.schema, self.name, key, columns, view=view)


def read_bindings(tx: Tx, file_no: int) -> dict[int, Binding]:
    found = tx.execute("SELECT table_no, binding FROM meshnode_file_tables WHERE file_no = ?", (file_no,))
    return {no: _decode(binding) for no, binding in found}


def read_binding(tx: Tx, table_no: int) -> Binding:
    (binding,) = tx.execute("SELECT binding FROM meshnode_file_tables WHERE table_no = ?", (table_no,)).fetchone()
    return _decode(binding)


def set_scan(tx: Tx, file_no: int, scan: Scan, *, only: int | None = None) -> None:
    for no, binding in read_bindings(tx, file_no).items():
        if only in (None, no):
            save(tx, no, file_no, replace(binding, scan=scan, only_grew=False))


def finish_scans(tx: Tx, file_no: int, table_nos: Collection[int], skipped: Collection[int]) -> None:
    """Record that some tables were scanned, and queue all their rows for checkout. Others' scans were `skipped`."""
    for no, binding in read_bindings(tx, file_no).items():
        if no in table_nos or no in skipped:
            scanned = replace(binding, scan=Scan.NONE, added=[], dropped=[], traced={}, shared=[], has_new_roots=False)
            save(tx, no, file_no, replace(scanned, only_grew=False))
        if no in table_nos:
            pending_rows.add_table(tx, no)
            if binding.scan is Scan.MATCH:
                _queue_with_changesets(tx, no)


def _queue_with_changesets(tx: Tx, table_no: int) -> None:
    """Queue the rows that arrived before the file had their table with their changesets, so that those appear whole."""
    arriving_states = list(filter(is_state, changesets.incomplete(tx)))
    sql = "SELECT key, state FROM meshnode_rows LEFT JOIN meshnode_base USING (table_no, key)"
    unshown = tx.execute(f"{sql} WHERE table_no = ? AND meshnode_base.key IS NULL", (table_no,))
    # A row also belongs to the changesets of its overwritten events. In a long log, those could link more rows than
    # one checkout should write, so only the winning events count there.
    uses_history = event_counts.total(tx) <= WAITING_EVENTS

    def marks_of(key: bytes, packed: bytes) -> Iterable[Mark | None]:
        if uses_history:
            return starmap(mark_of, row_hashes.clocks(tx, table_no, key))
        return map(mark_of_rank, row_states.read_state(tx, packed).ranks())

    def entries() -> Iterator[tuple[bytes, bytes]]:
        merged = ((key, marks_of(key, packed)) for key, packed in unshown)
        waiting = ((key, map(mark_of_rank, ranks)) for key, ranks in waiting_rows.of_rows(tx, table_no).items())
        for key, marks in chain(merged, waiting):
            for changeset in (*arriving_states, *sorted({mark.changeset for mark in marks if mark})):
                yield changeset, key

    queued = entries()
    while page := list(islice(queued, pending_rows.BATCH_ROWS)):
        for changeset, run in groupby(sorted(page, key=itemgetter(0)), itemgetter(0)):
            pending_rows.add(tx, (RowId(table_no, key) for _, key in run), changeset)


def mesh_name(options: FileOptions, table: str) -> tuple[str, str]:
    table = options.renamed.get(table, table)
    return parse_table(table) if "." in table else (options.schema, table)


def stated_columns(options: FileOptions, table: str) -> dict[str, str]:
    """Return the new names that the user has stated for a table's columns. An empty one says that it was dropped."""
    names = (table, options.renamed.get(table))  # the user may have given its present name or its first one
    parts = ((old.rpartition("."), new) for old, new in options.stated_renames.items())
    return {column: new for (its_table, _, column), new in parts if its_table in names}


def with_members_renames(options: FileOptions, new: Iterable[str], renamed: Mapping[str, str]) -> FileOptions:
    """Return the options with the replicated names of those `new` tables that other members have `renamed`."""
    return replace(options, renamed=options.renamed | {name: renamed[name] for name in new if name in renamed})


def choose_entry(
    context: Context, tx: Tx, options: FileOptions, table: AppTable, *, has_new_key: bool = False
) -> TableEntry:
    """Return the replicated table for a table of the file. It `has_new_key` if a migration has changed that."""
    schema, name = mesh_name(options, table.name)
    plain = context.tables.entry(tx, schema, name)
    keyed = context.tables.entry(tx, schema, token_name(name))
    # A token is needed if a profile's rule renumbers the key, or if SQLite picks the ids rather than the application.
    wants_token = table.has_moving_key or (table.rowid_key and options.profile.table(table.name).ids is not Ids.OWN)
    preferred, other = (keyed, plain) if wants_token else (plain, keyed)
    if table.has_moving_key and not has_events(tx, plain.no):  # renumbering needs a token, and no row is lost by it
        return keyed
    if table.rowid and not wants_token:  # the profile states a key; the form with a token is keyed by the id instead
        return plain
    if has_new_key and not (wants_token or table.rowid_key):  # the form with a token has the former key
        return plain
    return other if _is_used(context, tx, other) and not _is_used(context, tx, preferred) else preferred


def _is_used(context: Context, tx: Tx, entry: TableEntry) -> bool:
    return has_events(tx, entry.no) or (entry.no not in context.adopted and is_copy(tx, entry))


def is_copy(tx: Tx, entry: TableEntry) -> bool:
    """Return whether a table of the store is defined by a member's adopted file.

    This device's own file counts too, so callers first rule out the tables that are adopted here.
    """
    definitions = (each for _, each in schema_records.definitions(tx)) if entry.registered else ()
    return any((each.schema, each.table) == (entry.schema, entry.name) and each.file for each in definitions)


def has_events(tx: Tx, table_no: int | None) -> bool:
    sql = "SELECT 1 FROM meshnode_rows WHERE table_no = ? UNION ALL SELECT 1 FROM meshnode_held WHERE table_no = ?"
    return tx.execute(sql, (table_no, table_no)).fetchone() is not None


def has_later_key_form(tx: Tx, table: BoundTable) -> bool:
    """Return whether the mesh used the table's other key form first. This scans the log."""
    earliest_event = tx.execute(
        "SELECT table_no FROM meshnode_log JOIN meshnode_tables ON no = table_no WHERE schema = ? AND name IN (?, ?)"
        " ORDER BY physical, logical, id_prefix LIMIT 1",
        (table.schema, plain_name(table.name), token_name(plain_name(table.name))),
    ).fetchone()
    return earliest_event is not None and earliest_event[0] != table.no


def with_other_key_form(tx: Tx, tables: Iterable[BoundTable]) -> list[BoundTable]:
    """Return the tables for which events are held under the key form that this file does not use."""
    # Events are held while their table is not registered here, and only one key form can be.
    held = set(tx.execute("SELECT schema, name FROM meshnode_held JOIN meshnode_tables ON no = table_no"))
    forms = ((each, plain_name(each.name) if each.token else token_name(each.name)) for each in tables)
    return [table for table, other in forms if (table.schema, other) in held]


def bind(
    context: Context, tx: Tx, file: AdoptedFile, tables: Sequence[AppTable], unwatched: Collection[str], traces: Traces
) -> list[BoundTable]:
    """Create or update the replicated tables, and schedule the scans that new definitions need.

    `unwatched` has the tables whose triggers may have missed writes, and `traces` the columns that were renamed.
    A table that has left the file keeps its binding and base, because a migration may be about to put it back.
    """
    known = {binding.name: (no, binding) for no, binding in read_bindings(tx, file.no).items()}
    dropped = known.keys() & set(file.state.table_names or ()) - {table.name for table in tables}
    bound_tables = []
    for table in tables:
        no, earlier = known.get(table.name, (None, None))
        has_base, trace = False, traces.get(fold_case(table.name), {})
        if no is not None and earlier is not None and _has_valid_base(context, tx, no, earlier, table):
            has_base = True
            entry = context.tables.numbered(tx, no)
        else:  # nothing depends on the replicated table, so its key form can be chosen again
            if no is not None and earlier is not None:
                earlier = _with_former_key(context, tx, file.options, no, earlier, table)
            entry = choose_entry(context, tx, file.options, table, has_new_key=bool(earlier and earlier.former_key))
            if no is not None and no != entry.no:
                unbind(context, tx, no, unregister=True)
            if kept := _take_kept(context, tx, file, entry.no, table):
                # No trigger has traced a rename, but one leaves the column in its place.
                earlier, has_base, trace = kept, True, dict(zip(table.columns, kept.columns, strict=False))
        _, name_without_token = mesh_name(file.options, table.name)
        token = None if entry.name == name_without_token else token_column(table.key_names)
        profile = file.options.profile.table(table.name)
        bound = BoundTable(table, context.tables.number(tx, entry), entry.schema, entry.name, token, profile)
        bound_tables.append(bound)
        stated = stated_columns(file.options, table.name)
        register(context, tx, bound, stated)
        if has_base and table.name in unwatched and not file.state.declares_migrations:
            sample = "the triggers that record changes were missing or could be skipped; scanning the table"
            context.record_notice(tx, UNWATCHED, None, sample, table=entry.text)
        binding = _new_binding(table, earlier)
        if has_base and earlier is not None:
            binding = _with_differences(binding, earlier, trace, unwatched=table.name in unwatched)
            binding = replace(binding, only_grew=_only_grew(table, binding, earlier))
        else:
            # Without base rows, it is unknown whether these renames also converted the values.
            binding = replace(binding, unchecked_renames={**binding.unchecked_renames, **trace})
        if dropped and earlier is None and not peer_sql.matches(file.options.profile.create, table.name):
            binding = replace(binding, replaced_ms=context.env.wall_ms())
        save(tx, bound.no, file.no, _with_stated(binding, stated))
    tx.adopted = context.adopted = pending_rows.adopted_tables(tx)  # refresh the cached set of bound tables
    return bound_tables


def _with_former_key(
    context: Context, tx: Tx, options: FileOptions, no: int, earlier: Binding, table: AppTable
) -> Binding:
    """Return a binding that remembers its key, if a migration has just given the table another."""
    if earlier.scan is Scan.MATCH or earlier.key == list(table.key_names):
        return earlier
    successor = context.tables.number(tx, choose_entry(context, tx, options, table, has_new_key=True))
    file_conflicts.keep_hidden_rows(tx, no, successor, context.env.wall_ms())
    return replace(earlier, former_key=FormerKey(no, earlier.key, context.env.wall_ms()))


def _has_valid_base(context: Context, tx: Tx, table_no: int, earlier: Binding, table: AppTable) -> bool:
    """Return whether a table has base rows, and still has the key under which they are stored."""
    if earlier.scan is Scan.MATCH or earlier.key != list(table.key_names):
        return False
    # A new profile that renumbers rows adds a token to the key, which is possible while the table has no events.
    name = context.tables.numbered(tx, table_no).name
    gains_token = table.has_moving_key and name == plain_name(name) and not has_events(tx, table_no)
    return not gains_token


def _take_kept(context: Context, tx: Tx, file: AdoptedFile, no: int | None, table: AppTable) -> Binding | None:
    """Return the binding with which a table was released, if its base still describes this file."""
    data = meta.read(tx, KEPT_BINDING.format(no))
    if data is None or no is None:
        return None
    mark, kept = msgspec.msgpack.decode(data, type=tuple[int, Binding])
    is_same_file = file.state.existing is Existing.EDITED and mark == file.state.released_mark
    is_same_table = (kept.name, kept.roots) == (table.name, table.paths.roots)
    if not (is_same_file and is_same_table and _has_valid_base(context, tx, no, kept, table)):
        clear_base(tx, no)
        return None
    meta.remove(tx, KEPT_BINDING.format(no))
    tx.execute("UPDATE meshnode_unsigned SET file_no = ? WHERE table_no = ?", (file.no, no))  # it may have been moved
    return replace(kept, scan=Scan.REBUILT)


def unbind(
    context: Context, tx: Tx, table_no: int, *, unregister: bool, keep_values: bool = False, mark: int = 0
) -> None:
    """Stop showing a replicated table in a file. With `unregister`, its later events are held.

    `keep_values` spares the conflicts that may have the only copy of a value. With the `mark` of a released file, the
    base is kept until that file is adopted again.
    """
    if mark:
        meta.write(tx, KEPT_BINDING.format(table_no), msgspec.msgpack.encode((mark, read_binding(tx, table_no))))
    else:
        clear_base(tx, table_no)
    file_conflicts.remove_table(tx, table_no, keep_values=keep_values)
    for name in ("file_tables", "pending"):
        tx.execute(f"DELETE FROM meshnode_{name} WHERE table_no = ?", (table_no,))  # noqa: S608
    tx.adopted = context.adopted = pending_rows.adopted_tables(tx)  # refresh the cached set of bound tables
    if unregister:
        context.tables.unregister(tx, context.tables.numbered(tx, table_no))
        context.schema.definitions.clear()


def clash(context: Context, tx: Tx, file_no: int | None, options: FileOptions, table: AppTable) -> str:
    """Return why another table is in the way of replicating this one, or an empty string."""
    entry = context.tables.named(tx, *mesh_name(options, table.name))
    sql = "SELECT path FROM meshnode_file_tables JOIN meshnode_files ON no = file_no WHERE table_no = ? AND no IS NOT ?"
    if other := tx.execute(sql, (entry.no, file_no)).fetchone():
        return f"{other[0]} {SAME_NAME}"
    destination = context.destination(tx, entry)
    if destination is None:
        # A table with a stored shape has replicated before, so it is not an unrelated local one.
        sql = "SELECT shape FROM meshnode_tables WHERE schema = ? AND name IN (?, ?)"
        known = any(shape for (shape,) in tx.execute(sql, (entry.schema, entry.name, token_name(entry.name))))
        is_taken = table_exists(tx, entry.text) and not known
        return "the node's database has another table with this name" if is_taken else ""
    key = [column.name for column in destination.key][: len(destination.key) - destination.has_token]
    # A table that shows a file, here or at a member, can be rebuilt with the new key.
    if entry.no not in context.adopted and key != list(table.key_names) and not is_copy(tx, entry):
        return "the node has a table with the same name and another key"
    return ""


def _definition(table: AppTable, columns: Collection[str]) -> str:
    """Return `Binding.definition` for a table with only these of its columns."""
    present = (*table.key, *(column for name, column in table.columns.items() if name in columns))
    types = [(column.name, column.declared, column.not_null) for column in present]
    definition = repr((types, table.uniques, table.references, sorted(table.checked)))
    # Stand-ins replace the application's own collations, so they also decide which values are equal.
    return definition + "".join(repr(each.stand_ins) for each in table.uniques if each.stand_ins)


def _only_grew(table: AppTable, new: Binding, old: Binding) -> bool:
    if new.scan is not Scan.COMPARE or (old.scan and not old.only_grew) or new.shared or new.has_new_roots:
        return False
    has_past = any(name in new.once_dropped or name in new.roots for name in new.added)
    return bool(new.added) and not has_past and _definition(table, old.columns) == old.definition


def _new_binding(table: AppTable, earlier: Binding | None) -> Binding:
    """Return a binding for a table's present definition, with what an earlier one knows about its columns' past."""
    related = table.claimed.union(*(each.columns for each in table.references))
    binding = Binding(
        table.name,
        _definition(table, table.columns),
        [*table.key_names],
        [*table.columns],
        Scan.MATCH,
        local=[*table.local],
        key_stand_ins=table.uniques[0].stand_ins,
        roots={**table.paths.roots},
        independent=[name for name in table.columns if name not in related],
    )
    if earlier is None:
        return binding
    of_remaining_columns = {
        field: {name: fact for name, fact in getattr(earlier, field).items() if name in table.columns}
        for field in ("renamed", "unchecked_renames", "fillers", "rewritten_by", "computed_by", "filled")
    }
    present = {*table.columns, *table.local}
    # A restored file may only predate a column, whose values must return with it.
    dropped = set() if earlier.scan is Scan.MATCH else set(earlier.columns) - present
    return replace(
        binding,
        once_dropped=sorted({*earlier.once_dropped, *dropped}),
        once_renamed={new: old for new, old in (earlier.once_renamed | earlier.renamed).items() if new not in present},
        former_key=earlier.former_key,
        replaced_ms=earlier.replaced_ms,
        **of_remaining_columns,
    )


def _with_differences(new: Binding, old: Binding, trace: Mapping[str, str], *, unwatched: bool) -> Binding:
    """Return a new binding with its differences from the old one, and the scan that they need."""
    scan = Scan.COMPARE if (new.definition, new.roots) != (old.definition, old.roots) else Scan.NONE
    # Several migrations may run before the next scan, so their changes add up.
    added = [name for name in new.columns if name in old.added or name not in (*old.columns, *old.local)]
    present = {*new.columns, *new.local}
    dropped = [name for name in (*old.dropped, *old.columns) if name not in present]
    traced = {**old.traced, **{name: old.traced.get(former, former) for name, former in trace.items()}}
    return replace(
        new,
        scan=Scan.REBUILT if unwatched else old.scan or scan,
        added=added,
        dropped=dropped,
        shared=[name for name in new.columns if name in (*old.shared, *old.local)],  # no longer local
        has_new_roots=old.has_new_roots or new.roots != old.roots,
        traced={name: former for name, former in traced.items() if name in added and former in dropped},
    )


def _with_stated(binding: Binding, stated: Mapping[str, str]) -> Binding:
    """Let the renames that the user has stated, from old name to new, override those that were detected."""
    # A rename may be stated before its migration, and applies only once the old column is gone.
    carried_out = {old: new for old, new in stated.items() if old not in binding.columns}
    renamed = {name: former for name, former in binding.renamed.items() if former not in carried_out}
    renamed.update({new: old for old, new in carried_out.items() if new in binding.columns})
    if renamed == binding.renamed:
        return binding
    return replace(binding, renamed=renamed, scan=binding.scan or Scan.COMPARE, only_grew=False)


def save(tx: Tx, table_no: int, file_no: int, binding: Binding) -> None:
    tx.execute(
        "INSERT OR REPLACE INTO meshnode_file_tables VALUES (?, ?, ?)",
        (table_no, file_no, msgspec.msgpack.encode(binding)),
    )


def register(context: Context, tx: Tx, table: BoundTable, renames: Mapping[str, str]) -> None:
    """Create or update the store's table and register it. `renames` maps former column names to new ones."""
    entry = context.tables.numbered(tx, table.no)
    key = {column.name: store_type(column) for column in table.app.key}
    key.update({table.token: "INTEGER"} if table.token else {})
    columns = {name: store_type(column) for name, column in table.app.columns.items()}
    columns.update(dict.fromkeys(table.app.internal_cells, "BLOB"))
    # Add the former names too. Older devices still write them, and this file may have joined after the rename.
    for old, new in renames.items():
        if new in columns and fold_case(old) not in map(fold_case, (*key, *columns)):
            columns[old] = columns[new]
    before = context.destination(tx, entry)
    if not create_store_table(tx, entry.text, key, columns) and entry.registered:
        return  # the store's table needed no change
    if before is not None and before.key_names != key.keys():
        request_table_history(context, tx, entry)  # events with the new key were dropped on arrival
    # Both key forms share one SQL table, so only one can be registered.
    sibling = context.tables.named(tx, entry.schema, plain_name(entry.name))
    if sibling.registered and sibling is not entry:
        context.tables.unregister(tx, sibling)
    try:
        registry.register(context, tx, TableSpec(entry.schema, entry.name, own_numbers=entry.own_numbers))
    except RegistrationError as error:
        raise RegistrationError(f"table {table.app.name!r} cannot be replicated: {error}") from error


def create_store_table(tx: Tx, name: str, key: Mapping[str, str], columns: Mapping[str, str]) -> bool:
    """Make the store's table have this key and these columns, keeping its rows. Return whether it changed."""
    found = tx.execute("SELECT name, type, pk FROM pragma_table_info(?, 'main') ORDER BY pk", (name,)).fetchall()
    old_key = [(column, _affinity(declared)) for column, declared, in_key in found if in_key]
    same_key = old_key == [(column, _affinity(declared)) for column, declared in key.items()]
    before = {column: declared for column, declared, in_key in found if not in_key} if same_key else {}
    has_columns = all(each in before and _affinity(before[each]) is _affinity(columns[each]) for each in columns)
    if same_key and has_columns:
        return False
    new = [column for column in columns if fold_case(column) not in map(fold_case, before)]
    if same_key and all(column in new or before.get(column) == declared for column, declared in columns.items()):
        for column in new:
            tx.execute(f"ALTER TABLE main.{quote(name)} ADD COLUMN {quote(column)} {columns[column]}")
        return True
    # SQLite cannot alter a key or a type, so the table is rebuilt. Rows under another key cannot be kept.
    wanted = {fold_case(column) for column in (*key, *columns)}
    # An old column is lost only if its name differs from a new one just in case, which SQLite does not allow.
    kept = {
        column: declared for column, declared in before.items() if column in columns or fold_case(column) not in wanted
    }
    definitions = ", ".join(f"{quote(column)} {declared}" for column, declared in {**key, **kept, **columns}.items())
    created = "meshnode_new" if found else quote(name)  # a rename parses the whole schema again
    tx.execute(f"CREATE TABLE {created} ({definitions}, PRIMARY KEY ({', '.join(map(quote, key))})) WITHOUT ROWID")
    if not found:
        return True
    if same_key:
        copied = ", ".join(map(quote, (*key, *kept)))
        tx.execute(f"INSERT INTO meshnode_new ({copied}) SELECT {copied} FROM main.{quote(name)}")  # noqa: S608
        retyped = {each: _affinity(columns[each]) for each in kept if columns.get(each, kept[each]) != kept[each]}
        convert_copied(tx, f"main.{quote(name)}", "meshnode_new", list(key), retyped)
    tx.execute(f"DROP TABLE main.{quote(name)}")
    tx.execute(f"ALTER TABLE meshnode_new RENAME TO {quote(name)}")
    return True


def store_type(column: Column) -> str:
    """Return a type that gives a column of the store the same affinity, which is the declared one if possible."""
    if registry.is_type_name(column.declared) and _affinity(column.declared) is column.affinity:
        return column.declared
    return column.affinity.value


def _affinity(declared: str) -> Affinity:
    return affinity_of(declared, strict=False)
