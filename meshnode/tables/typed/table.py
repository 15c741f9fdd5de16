"""Typed access to one replicated table. `field_types` defines the supported values (SSP/1 §2, protocol §4)."""

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any, Final, Protocol, Self

from msgspec.structs import replace

from meshnode.api.views.apps import WRITES_PER_CALL
from meshnode.api.views.common import ChangeView, Receipt, RowView, TableView, parse_table, table_text
from meshnode.api.views.common import Key as Key
from meshnode.errors import ClosedError, MembershipError, NotFoundError, RegistrationError, RowError, UsageError
from meshnode.model.tokens import is_internal
from meshnode.runtime.storage import Storage
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import queries
from meshnode.store.tables.affinity import affinity_of
from meshnode.store.tables.definition import ReplicatedTable, quote
from meshnode.store.tables.renames import latest_names
from meshnode.tables.typed.change import Change
from meshnode.tables.typed.indexes import Indexes, parse_indexes
from meshnode.tables.typed.partial_rows import PartialRows
from meshnode.tables.typed.pydantic_models import copy_row
from meshnode.tables.typed.read_cache import ReadCache
from meshnode.tables.typed.row_pages import RowPages, row_by_key
from meshnode.tables.typed.row_types import SHARED_COLUMN, Page, RowType
from meshnode.tables.typed.row_types import MismatchHandler as MismatchHandler
from meshnode.tables.typed.row_writes import Intent, RequestedWrite, SavedObjects, check_one_base, no_row_to_edit
from meshnode.tables.typed.seen_rows import SEEN_ROWS, Origin, Source
from meshnode.tables.typed.where import Where, condition_of, stored_key
from meshnode.util.public_errors import public_methods

_ROWS_ON_THE_LOOP: Final = 64  # larger batches are converted on a thread, to keep the event loop responsive


class TableHost(Protocol):
    @property
    def storage(self) -> Storage: ...

    async def write_rows(self, writes: Sequence[RequestedWrite]) -> Receipt: ...

    async def _capture_sql_writes(self, schema: str, table: str) -> None: ...

    async def _set_indexes(self, name: tuple[str, str], indexes: Indexes) -> None: ...

    async def add_table(
        self,
        table: str,
        key: Mapping[str, str],
        columns: Mapping[str, str],
        *,
        own_numbers: bool = False,
        table_class: str | None = None,
        renamed: Mapping[str, str] | None = None,
        merge: Mapping[str, str] | None = None,
    ) -> TableView: ...

    async def alter_table(
        self, table: str, *, add_columns: Mapping[str, str], merge: Mapping[str, str] | None = None
    ) -> TableView: ...

    def change_pages(
        self, *, since: int | None, table: str | None, with_rows: bool
    ) -> AsyncIterator[list[tuple[ChangeView, RowView | None]]]: ...


@public_methods
class Table[T]:
    """A replicated table whose rows are a dataclass, a msgspec.Struct, a pydantic model or dicts.

    Get one with `node.table("notes", Note)`. That does not touch the database; call `create` to set the table up.
    Fields may be bool, int, float, str, bytes, datetime, date, Decimal, UUID, Path, an Enum, a Literal, a collection or
    a nested object, each optionally None.

    If one device deletes a row while another edits it, the row is absent until the conflict is resolved for the editor.
    Dict rows show what is left of it.

    Methods raise NotFoundError if the table is not registered. They raise RowError, naming the table and column, for a
    value that cannot be stored: a naive datetime, NaN, an infinity, an integer beyond 64 bits or an unpaired surrogate.
    """

    def __init__(self, host: TableHost, name: str, python: type[T]) -> None:
        self.schema, self.plain_name = parse_table(name)
        self.row_type: RowType[T] = RowType.of(table_text(self.schema, self.plain_name), python)
        self._host = host

    @property
    def name(self) -> str:
        """The table's name, as `name` or `schema.name`."""
        return self.row_type.table

    async def create(
        self,
        *,
        key: str | Sequence[str],
        own_numbers: bool = False,
        table_class: str | None = None,
        renamed: Mapping[str, str] | None = None,
        merge: Mapping[str, str] | None = None,
        indexes: Sequence[str | Sequence[str]] | None = None,
        search: str | Sequence[str] | None = None,
        substrings: bool = False,
    ) -> Self:
        """Create the SQL table from the row type if it is missing, register it for replication, and return self.

        `key` names the primary key field or fields. `own_numbers=True` allows an integer key; the application must then
        ensure that two devices never choose the same number. `table_class` is `shared`, `raw` or `private`.

        An existing table keeps its rows and columns, and gains a column for each new field, which must have a default
        or be optional. Raises RegistrationError if the table cannot be replicated, or if a field or the key has changed
        incompatibly; the error names the field.

        `renamed` maps the former names of fields to their new ones. The values are kept, and versions of the
        application that use a former name keep working. `merge` maps fields to their merge rules, as in
        `Node.alter_table`.

        `indexes` lists the fields, or tuples of fields, to index on this device. `search` lists the fields of a
        full-text index, which queries read as the FTS5 table `NAME_search`. Each replaces its earlier declaration.
        With `substrings`, a search finds any three or more characters, as Chinese, Japanese and Thai need.
        """
        if not self.row_type.fields:
            raise UsageError(f"create() on table {self.name!r} needs a row type; pass one, or use `node.add_table`")
        names = [key] if isinstance(key, str) else list(key)
        fields = {field.column: field.kind for field in self.row_type.fields}
        declared = {name: kind.sql for name, kind in fields.items()}
        for name in names:
            if name not in fields:
                raise RowError(self.name, name, f"{self.row_type.python.__name__} has no such field to use as a key")
            if not fields[name].keyable:
                raise RowError(self.name, name, f"a {fields[name].name} cannot be a key; use str, int, bytes or UUID")
        keys = {name: declared.pop(name) for name in names}
        check_renamed(self.row_type, renamed or {})
        parsed_indexes = parse_indexes(self.row_type, names, indexes, search, substrings)
        add = partial(
            self._host.add_table, self.name, own_numbers=own_numbers, table_class=table_class, renamed=renamed
        )
        try:
            await add(keys, declared, merge=merge)
        except RegistrationError:
            # The table may exist with other columns, from another version of the application. If so, extend it.
            existing = await self._host.storage.read(self._definition)
            if existing is None:
                raise
            missing = missing_columns(self.row_type, names, existing, renamed or {})
            # Register the table as it is, and apply the renames, before adding columns.
            await add({column.name: column.declared for column in existing.key if column.name in keys}, {})
            if missing or merge:
                await self._host.alter_table(self.name, add_columns=missing, merge=merge)
        await self._host._set_indexes((self.schema, self.plain_name), parsed_indexes)
        SEEN_ROWS.set_key_names(self._source, names)
        await self._write_defaults(names)
        return self

    async def _write_defaults(self, key: Sequence[str]) -> None:
        """Give each row that lacks one its own value of a varying default, such as a new field's `uuid4`."""
        varying = [field.column for field in self.row_type.varying if field.column not in key]
        if not varying:
            return
        pages = self._pages(Where(" OR ".join(f"{quote(name)} IS NULL" for name in varying)))
        writes: list[RequestedWrite] = []
        while not pages.done:
            page = await self._read(pages.read, slow=True)
            writes += await asyncio.to_thread(self._default_writes, page, key)
        for start in range(0, len(writes), WRITES_PER_CALL):
            # This device may only read, or a row may just have been deleted. Reads then compute the defaults.
            with suppress(MembershipError, NotFoundError, UsageError):
                await self._host.write_rows(writes[start : start + WRITES_PER_CALL])

    def _default_writes(self, page: Page, key: Sequence[str]) -> list[RequestedWrite]:
        writes = []
        for values in (dict(zip(page.names, cells, strict=False)) for cells in page.cells):
            if defaults := page.own_defaults(values):
                row_key = {name: values[name] for name in key}
                writes.append(RequestedWrite(self.schema, self.plain_name, Intent.PATCH, defaults, row_key))
        return writes

    @property
    def _source(self) -> Source:
        return Source.of(self._host.storage.file.path, self.name)

    def _definition(self, tx: Tx) -> ReplicatedTable | None:
        try:
            return queries.Table(tx, self.schema, self.plain_name).destination
        except NotFoundError:
            return None

    async def upsert(self, *rows: T, base: T | None = None) -> Receipt:
        """Insert or update rows atomically. They are signed and on disk when this returns.

        For an existing row, only the columns that differ are written. `receipt.events` is 0 if nothing changed.

        If you have read the row, or a row that it is a copy of, only the fields that you changed are written. Whatever
        else has been written since is kept or becomes a conflict. For one row that you have built in another way, pass
        the row that you started from as `base`.
        """
        check_one_base(rows, base)
        if len(rows) > _ROWS_ON_THE_LOOP:
            writes = await asyncio.to_thread(lambda: [self.upserting(row) for row in rows])
        else:
            writes = [self.upserting(row, base) for row in rows]
        return await self._host.write_rows(writes)

    async def patch(self, key: Key, /, **columns: Any) -> Receipt:
        """Set the given columns of a row; None sets null. Raises NotFoundError if the row does not exist.

        If another device has deleted the row since you read it, the edit is kept as a conflict instead.

        If `base=` is a row, it is the one that you started from, as in `upsert`. Otherwise it names a column.
        """
        return await self._host.write_rows([self.patching(key, columns)])

    @asynccontextmanager
    async def edit(self, key: Key, /) -> AsyncIterator[T]:
        """Read a row, and save the fields that the block changes with that row as the `base` (see `upsert`).

        Nothing is written if the block raises. Raises NotFoundError if the row does not exist.
        """
        if (base := await self.get(key)) is None:
            raise no_row_to_edit(self.name, repr(key))
        yield (row := copy_row(base))
        await self.upsert(row, base=base)

    async def delete(self, key: Key, /) -> Receipt:
        """Delete a row. Raises NotFoundError if it does not exist.

        Another device's edit that has arrived since you last read the row is kept as a conflict.
        """
        return await self._host.write_rows([self.deleting(key)])

    async def delete_where(self, where: Where | Mapping[str, Any], /) -> Receipt:
        """Delete all rows that match `where` (see `rows`). Pass `{}` to delete every row.

        `receipt.events` is the number deleted, which may be 0. The delete is one transaction, so a very large one
        delays other writes on this node.
        """
        return await self._host.write_rows([self.deleting_where(where)])

    async def get(self, key: Key, /) -> T | None:
        """Return the row with this key, or None. Raises RowError if it does not fit the row type."""
        row: T | None = (await self._read(self._getting(key))).first()
        return row

    async def rows(
        self,
        where: Where | Mapping[str, Any] | None = None,
        *,
        order_by: str | Sequence[str] = (),
        limit: int | None = None,
        offset: int = 0,
        misfit: MismatchHandler | None = None,
    ) -> AsyncIterator[T]:
        """Iterate over the rows, or over at most `limit` of them after skipping `offset`.

        `where` is a mapping of columns to the values they must equal, or a `Where` condition. `order_by` names one or
        more columns, each with a leading `-` for descending order; the key breaks ties. A sorted result is read at
        once. Without `order_by`, rows are read in pages in key order, and later pages reflect writes made meanwhile.

        Another device may have written a row that does not fit the row type. Such a row raises RowError, unless
        `misfit` is given: it is then called with the error and the row is skipped, though it counts towards `limit`.
        """
        pages = self._pages(where, order_by, limit, offset)
        slow = pages.may_be_slow
        while not pages.done:
            for row in (await self._read(pages.read, slow=slow)).rows(misfit):
                yield row

    async def count(self, where: Where | Mapping[str, Any] | None = None) -> int:
        """Return the number of rows, or of those that match `where` (see `rows`)."""
        return await self._read(self._pages(where).count, slow=True)

    def _getting(self, key: Key) -> Callable[[Tx, ReadCache], Page]:
        return partial(row_by_key, (self.schema, self.plain_name), self.row_type, stored_key(self.name, key))

    def _pages(
        self,
        where: Where | Mapping[str, Any] | None,
        order_by: str | Sequence[str] = (),
        limit: int | None = None,
        offset: int = 0,
    ) -> RowPages:
        return RowPages((self.schema, self.plain_name), condition_of(where, self.row_type), order_by, limit, offset)

    async def _read[R](self, read: Callable[[Tx, ReadCache], R], *, slow: bool = False) -> R:
        """Run a read on another thread, once the table has the latest SQL writes to its adopted file."""
        await self._host._capture_sql_writes(self.schema, self.plain_name)
        return await self._host.storage.read(lambda tx: read(tx, ReadCache.of(tx)), slow=slow)

    async def changes(self, *, since: int | None = None) -> AsyncIterator[Change[T]]:
        """Yield local and remote changes to the table, without gaps, until the node closes.

        By default the feed starts now. To resume, pass `since`: the last `change.seq` handled, a `receipt.seq`, or
        `node.seq()` taken before reading the rows. If that position is no longer retained (the node keeps up to 100,000
        changes), the feed first reports every row as a change.
        """
        pages = self._host.change_pages(since=since, table=self.name, with_rows=True)
        row_type, known = self.row_type, {field.column for field in self.row_type.fields}
        origin: Origin | None = None
        partial_rows = PartialRows()
        async for page in pages:
            names = {name for change in page for part in change if part is not None for name in part.columns}
            names.update(name for view, _ in page for name in view.old)
            if row_type.fields and not names <= known:  # a column may have been renamed
                try:
                    table = await self._host.storage.read(self._definition)
                except ClosedError:
                    return
                row_type = row_type if table is None else row_type.for_table(table)
                known |= names
            for view, row in page:
                if origin is None and row is not None:
                    SEEN_ROWS.set_key_names(self._source, [name for name in row.key if not is_internal(name)])
                    origin = Origin([self._source], is_verbatim=True)
                is_partial = row is not None and partial_rows.hides(row_type, row)
                yield Change(row_type, view, row, is_partial=is_partial, _origin=origin)

    # --- building writes, also for Transaction

    def upserting(self, row: T, base: T | None = None) -> RequestedWrite:
        """Build the write for `upsert` without applying it."""
        fields = self.row_type.field_objects(row)
        values, objects = self.row_type.columns(fields), SavedObjects(row, fields)
        write = RequestedWrite(
            self.schema, self.plain_name, Intent.UPSERT, values, row_type=self.row_type, objects=objects
        )
        return write if base is None else self._with_base(write, objects, base)

    def patching(self, key: Key, columns: Mapping[str, Any]) -> RequestedWrite:
        """Build the write for `patch` without applying it."""
        row_type, base = self.row_type, None
        # The `base=` argument arrives among the columns. Its type tells it from a column named "base".
        if isinstance(columns.get("base"), row_type.python):
            columns = dict(columns)
            base = columns.pop("base")
        if not columns:
            raise UsageError(f"nothing to patch in table {self.name!r}; pass at least one column=value")
        values = row_type.patch(columns)
        write = RequestedWrite(
            self.schema, self.plain_name, Intent.PATCH, values, stored_key(self.name, key), row_type=row_type
        )
        objects = SavedObjects(None, dict(columns))
        return replace(write, objects=objects) if base is None else self._with_base(write, objects, base)

    def _with_base(self, write: RequestedWrite, objects: SavedObjects, base: T) -> RequestedWrite:
        fields = self.row_type.field_objects(base)
        nested = (field.column for field in self.row_type.fields if field.kind.is_json)
        shared = [name for name in nested if name in fields and fields[name] is objects.fields.get(name)]
        write = replace(write, objects=objects._replace(base=base, shared=shared))
        return write.with_base(base, self.row_type.columns(fields))

    def deleting(self, key: Key) -> RequestedWrite:
        """Build the write for `delete` without applying it."""
        write = RequestedWrite(self.schema, self.plain_name, Intent.DELETE, {}, stored_key(self.name, key))
        return replace(write, row_type=self.row_type, objects=SavedObjects(None, {}))

    def deleting_where(self, where: Where | Mapping[str, Any]) -> RequestedWrite:
        """Build the write for `delete_where` without applying it."""
        if where is None:
            raise UsageError(f"delete_where() on {self.name!r} needs a condition; pass {{}} to delete all rows")
        condition = condition_of(where, self.row_type)
        return RequestedWrite(self.schema, self.plain_name, Intent.DELETE_WHERE, {}, condition=condition)

    def __repr__(self) -> str:
        return f"Table({self.name!r}, {self.row_type.python.__name__})"


def check_renamed(row_type: RowType[Any], renamed: Mapping[str, str]) -> None:
    """Raise UsageError unless each rename leads from a name that is no longer a field to one that is."""
    name, fields = row_type.python.__name__, {field.column for field in row_type.fields}
    # Chains are followed to their end, so with a -> b -> c only `c` must be a field.
    for old, new in latest_names(renamed).items():
        if old in fields:
            raise UsageError(f"`renamed` maps former names to new ones, but {old!r} is still a field of {name}")
        if new not in fields:
            raise UsageError(f"`renamed` maps {old!r} to {new!r}, which is not a field of {name}")


def missing_columns(
    row_type: RowType[Any], key: Sequence[str], table: ReplicatedTable, renamed: Mapping[str, str]
) -> dict[str, str]:
    """Return the columns to add to another application version's table. Raises RegistrationError if more is needed."""
    name = row_type.python.__name__
    table_key = [column.name for column in table.key if not is_internal(column.name)]
    if set(key) != set(table_key):
        raise RegistrationError(
            f"table {table.text!r} has the key {table_key}, not {list(key)}; a key cannot change, so use a new table"
        )
    declared = {column.name: column.declared for column in (*table.key, *table.columns.values())}
    latest = latest_names(renamed)
    missing = {}
    taken = set()  # the columns that earlier fields use
    for field in row_type.fields:
        former_names = [old for old, new in latest.items() if new == field.column]
        candidates = map(table.current_name, (field.column, *former_names))
        column = next((each for each in candidates if each in declared), None)
        problem = ""
        if column is None and field.required:
            problem = "it is new, so existing rows have no value for it; give it a default or make it optional"
        elif column is None:
            missing[field.column] = field.kind.sql
        elif column in taken:
            # One field has the column's former name, and another its current one.
            problem = SHARED_COLUMN
        elif affinity_of(declared_type := declared[column], strict=False).value != field.kind.sql:
            problem = (
                f"{field.kind.name} needs a {field.kind.sql} column, but the column is {declared_type or 'untyped'}; "
                "keep the field's type, or add a field with another name"
            )
        if problem:
            raise RegistrationError(f"field {field.name!r} of {name} does not fit table {table.text!r}: {problem}")
        taken.add(column)
    return missing
