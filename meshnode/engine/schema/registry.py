"""Create, check and register replicated tables, and apply their held events (protocol §5, §6)."""

import math
from collections.abc import Collection, Container, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any

import msgspec

from meshnode.codec import cbor
from meshnode.engine.apply.local_changes import CURRENT, LocalChange
from meshnode.engine.apply.local_writes import require_table, write_changes
from meshnode.engine.apply.materialize import Materializer
from meshnode.engine.core.context import Context
from meshnode.engine.delivery.policy import NO_PEERS, set_class
from meshnode.engine.schema import merge_rules, schema_changes
from meshnode.errors import RegistrationError
from meshnode.limits import BATCH_EVENTS, KEY_COLUMNS, NAME_BYTES, PAYLOAD_COLUMNS
from meshnode.model.event import is_reserved
from meshnode.model.formatting import quoted
from meshnode.model.policy import TableClass
from meshnode.model.schema_records import is_type_name as is_type_name
from meshnode.model.tokens import is_internal
from meshnode.model.verdict import key_mismatch_message
from meshnode.store.blobs import waiting_rows
from meshnode.store.log import event_log, held, watermarks
from meshnode.store.sqlite.database import Tx, UnreadableText
from meshnode.store.sqlite.id_maps import TableEntry, mark_removed, removed_class
from meshnode.store.tables import row_states, unsigned_columns, write_guards
from meshnode.store.tables.definition import ReplicatedTable, quote
from meshnode.store.tables.eligibility import inspect, table_exists


class TableSpec(msgspec.Struct, frozen=True):
    """A table to create and register. If `key` is empty, an existing table is registered unchanged."""

    schema: str
    name: str
    key: Mapping[str, str] = {}  # column name to SQLite type
    columns: Mapping[str, str] = {}
    own_numbers: bool = False  # the application chooses INTEGER PRIMARY KEY values itself
    table_class: TableClass | None = None  # None keeps the current class
    renamed: Mapping[str, str] = {}  # former column name to current one
    merge: Mapping[str, str] = {}  # column name to merge rule

    @property
    def text(self) -> str:
        """The table's name in SQL."""
        return TableEntry(self.schema, self.name, None).text


def register(context: Context, tx: Tx, spec: TableSpec, *, linked: Collection[bytes] = NO_PEERS) -> ReplicatedTable:
    """Register a table and apply its held events. Raises RegistrationError if it cannot be replicated.

    `linked` lists the connected peers, whose sessions handle a change of the table's class themselves.
    """
    check_spec(spec)
    entry = context.tables.named(tx, spec.schema, spec.name)
    # `named` also tries the internal name under which an adopted table replicates. A new table needs the exact name.
    if not entry.registered:
        entry = context.tables.entry(tx, spec.schema, spec.name)
    if spec.key and not table_exists(tx, spec.text):
        tx.execute(create_sql(spec))
    destination = inspect(tx, entry, own_numbers=spec.own_numbers)
    if spec.key:
        _check_same(spec, destination)
    was_registered = entry.registered
    if not was_registered or entry.own_numbers != spec.own_numbers:
        context.tables.mark_registered(tx, entry, own_numbers=spec.own_numbers)
    former_class = removed_class(tx, entry.no)
    if former_class is not None:  # the table was removed earlier, which made it private
        mark_removed(tx, destination.no, None)
    if table_class := spec.table_class or former_class:
        set_class(context, tx, entry, table_class, linked=linked)
    if not was_registered:
        schema_changes.learn_published_renames(context, tx)
        merge_rules.learn_published(context, tx)
    context.schema.definitions.clear()  # so that it is read again, with the members' renames and rules
    ready = context.destination(tx, entry)
    assert ready is not None
    if not was_registered:
        # A table that was removed earlier may have changed in the meantime.
        schema_changes.reregister_table(context, tx, entry, ready)
    write_guards.add(tx, ready.text)
    schema_changes.record_new_table(tx, ready)  # so that its creation is not taken for a schema change
    apply_pending(context, tx, entry, ready)
    return ready


def refresh(context: Context, tx: Tx) -> None:
    """Recheck every replicated table, at startup and after a schema change (protocol §5).

    This also stores the column renames and merge rules that other members have published.
    """
    schema_changes.learn_published_renames(context, tx)
    schema_changes.detect_schema_changes(context, tx)
    merge_rules.learn_published(context, tx)
    for entry in context.tables.registered(tx):
        destination = context.destination(tx, entry)
        if destination is not None:
            apply_pending(context, tx, entry, destination)


def apply_pending(context: Context, tx: Tx, entry: TableEntry, destination: ReplicatedTable) -> None:
    """Apply a table's held events, if their keys resolve, and retry its withheld rows (protocol §5, §6)."""
    _apply_held(context, tx, entry, destination)
    # Recheck the rows that wait for a large value, since the columns that need it may have changed.
    context.pending.waiting_rows |= waiting_rows.make_due(tx)
    withheld = row_states.withheld(tx, destination.no)
    if withheld:
        materializer = Materializer(context, tx)
        materializer.retry(entry, destination, withheld)
        materializer.write(context.env.wall_ms())


def _apply_held(context: Context, tx: Tx, entry: TableEntry, destination: ReplicatedTable) -> None:
    """Apply the events that were held while the table was missing, and let their watermarks advance."""
    position = 0
    released = False
    while batch := event_log.read_table_after(tx, destination.no, event_log.HELD, position, BATCH_EVENTS):
        position = batch[-1].position
        released = True
        events = [(each.position, event_log.parse(each.event)) for each in batch]
        materializer = Materializer(context, tx)
        applied, unresolved = [], []
        for at, event in events:
            if destination.takes(event):  # its key fits the table, and its author may write that row
                materializer.add(entry, destination, event)
                applied.append(at)
            else:
                unresolved.append(at)
                sample = (
                    f"waiting change {event.event_id.hex()[:16]} matches no row: {key_mismatch_message(entry.text)}"
                )
                context.record_notice(tx, "unresolved-key", event.site, sample, table=entry.text)
        event_log.set_states(tx, event_log.APPLIED, applied)
        event_log.set_states(tx, event_log.UNRESOLVED, unresolved)
        materializer.write(context.env.wall_ms())
    if released:
        context.pending.jobs.clear()  # restart any rebuild, since it skipped these events while they were held
        held.release_table(tx, destination.no)
        watermarks.advance_table(tx, destination.no)


def check_spec(spec: TableSpec) -> None:
    """Raise RegistrationError if a name or type is invalid, or there are too many columns."""
    for name in (spec.schema, spec.name, *spec.key, *spec.columns):
        if not name or "\0" in name or len(name.encode("utf-8", "replace")) > NAME_BYTES:
            raise RegistrationError(f"invalid name {name[:40]!r}: must be 1 to {NAME_BYTES} bytes, without NUL")
    if is_reserved(spec.schema, spec.name):
        raise RegistrationError(
            f"{spec.schema}.{spec.name} is reserved: names cannot contain a dot or start with sqlite_ or meshnode_"
        )
    if len(spec.key) > KEY_COLUMNS or len(spec.columns) > PAYLOAD_COLUMNS:
        raise RegistrationError(f"a table can have at most {KEY_COLUMNS} key columns and {PAYLOAD_COLUMNS} others")
    if spec.columns and not spec.key:
        raise RegistrationError(f"table {spec.text!r} needs a key, for example --key id:TEXT")
    for name, declared in (*spec.key.items(), *spec.columns.items()):
        if not is_type_name(declared):
            raise RegistrationError(
                f"column {quoted(name)}: {declared[:40]!r} is not a SQLite type name; for constraints, CREATE the "
                "table in SQL and then add it without listing columns"
            )
    folded = [name.lower() for name in (*spec.key, *spec.columns)]
    if len(set(folded)) != len(folded):
        raise RegistrationError(f"two columns of table {spec.text!r} have the same name (ignoring case)")


def create_sql(spec: TableSpec) -> str:
    """Build the CREATE TABLE statement. WITHOUT ROWID gives direct key lookups and no auto-assigned keys."""
    columns = [f"{quote(name)} {declared}".rstrip() for name, declared in (*spec.key.items(), *spec.columns.items())]
    key = ", ".join(quote(name) for name in spec.key)
    return f"CREATE TABLE main.{quote(spec.text)} ({', '.join(columns)}, PRIMARY KEY ({key})) WITHOUT ROWID"


def _check_same(spec: TableSpec, destination: ReplicatedTable) -> None:
    """Raise RegistrationError unless the existing table matches the spec. Registration never alters a table."""
    key = _shape((column.name, column.declared) for column in destination.key if not is_internal(column.name))
    columns = _shape((column.name, column.declared) for column in destination.columns.values())
    for name in sorted(spec.columns.keys() & destination.aliases.keys()):
        raise RegistrationError(
            f"column {quoted(name)} of table {spec.text!r} was renamed to {quoted(destination.aliases[name])}"
        )
    if key != _shape(spec.key.items()) or not _shape(spec.columns.items()) <= columns:
        raise RegistrationError(
            f"table {spec.text!r} exists with other columns: key {sorted(dict(key))}, others {sorted(dict(columns))}; "
            "add it without listing columns, or change it with `meshnode table alter`"
        )


def _shape(columns: Iterable[tuple[str, str]]) -> set[tuple[str, str]]:
    return {(name, declared.upper()) for name, declared in columns}


def adopt_rows(context: Context, schema: str, name: str) -> None:
    """Sign every row that has no events, and the values of unsigned columns, one batch per transaction.

    Safe to call again after an interruption. Does nothing if this device may not write.
    """
    # Which values are unsigned is known only once the log has filled the new columns.
    while context.transact(lambda tx: bool(unsigned_columns.read_all(tx)) and schema_changes.step(context, tx)):
        pass
    after: tuple[Any, ...] | None = None  # the key of the last row read
    while after := context.transact(partial(_adopt_batch, context, schema=schema, name=name, after=after)):
        pass


def _adopt_batch(
    context: Context, tx: Tx, schema: str, name: str, after: tuple[Any, ...] | None
) -> tuple[Any, ...] | None:
    """Sign the next page of rows. Return the last key read, which is None at the end."""
    if context.key is None or context.membership.judge(context.site, context.next_hlc(context.env.wall_ms())):
        return None  # this device may not write
    entry, destination = require_table(context, tx, schema, name)
    page = read_page(tx, destination, after, BATCH_EVENTS)
    # Skip rows whose key cannot be put in an event, such as a null or a float.
    keyed = [(key, row) for row in page if (key := _key(destination, row)) is not None]
    states = row_states.load(tx, destination.no, [cbor.encode(dict(key)) for key, _ in keyed])
    # An empty view says that the values are not edits. A `sum` rule would otherwise add up two devices' equal copies.
    view = CURRENT if destination.merge_rules else None
    unsigned = unsigned_columns.read(tx, destination.no)
    changes: list[LocalChange] = []
    for key, row in keyed:
        key_bytes = cbor.encode(dict(key))
        if entry.forgotten and held.is_forgotten(tx, destination.no, key_bytes):
            continue  # the user has erased it with `forget`
        payloads: Iterable[dict[str, Any]] = ()
        if key_bytes not in states:
            payloads = _payloads(destination, row, destination.columns)
        elif unsigned and (state := states[key_bytes][0]).exists:
            payloads = filter(None, _payloads(destination, row, unsigned - state.columns.keys()))
        changes += [LocalChange(schema, name, key, columns, view=view) for columns in payloads]
    if changes:
        write_changes(context, tx, changes, checks_triggers=False)
    is_last_page = len(page) < BATCH_EVENTS
    if is_last_page and unsigned:
        unsigned_columns.write(tx, destination.no, ())
    return None if is_last_page else tuple(page[-1][: len(destination.key)])


def read_page(tx: Tx, destination: ReplicatedTable, after: Sequence[Any] | None, limit: int) -> list[Sequence[Any]]:
    """Return up to `limit` rows with keys above `after`, key columns first. Keys with a NULL cannot replicate."""
    key = [quote(column.name) for column in destination.key]
    names = ", ".join([*key, *map(quote, destination.columns)])
    key_list = ", ".join(key)
    # Text that is not UTF-8 is bound as a blob, which would sort after all text.
    placeholders = ["CAST(? AS TEXT)" if isinstance(value, UnreadableText) else "?" for value in after or ()]
    beyond = f"({key_list}) > ({', '.join(placeholders)})" if after is not None else "1"
    key_not_null = " AND ".join(f"{name} IS NOT NULL" for name in key)
    sql = f"SELECT {names} FROM {destination.quoted} WHERE {key_not_null} AND {beyond} ORDER BY {key_list} LIMIT ?"  # noqa: S608
    return list(tx.execute(sql, (*(after or ()), limit)).fetchall())


def _key(destination: ReplicatedTable, row: Sequence[Any]) -> Mapping[str, Any] | None:
    """Return the row's key, or None if it has a type that event keys do not allow (protocol §4)."""
    key = {column.name: value for column, value in zip(destination.key, row, strict=False)}
    return key if all(type(value) in (int, str, bytes) for value in key.values()) else None


def _payloads(destination: ReplicatedTable, row: Sequence[Any], columns: Container[str]) -> Iterator[dict[str, Any]]:
    """Split a row's values in some columns into payloads, omitting NULLs and values that an event cannot carry."""
    values = row[len(destination.key) :]
    carried = {
        name: value
        for name, value in zip(destination.columns, values, strict=True)
        if name in columns
        and not (
            value is None or isinstance(value, UnreadableText) or (type(value) is float and not math.isfinite(value))
        )
    }
    names = list(carried)
    for start in range(0, max(len(names), 1), PAYLOAD_COLUMNS):  # a row without values still needs one event
        yield {name: carried[name] for name in names[start : start + PAYLOAD_COLUMNS]}
