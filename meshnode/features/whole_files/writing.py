"""Sign the rows of a version table. The functions that take a transaction run inside `write`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import TypeVar

import msgspec
from msgspec.structs import replace

from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.apply.local_writes import write_changes
from meshnode.engine.core.context import Context
from meshnode.errors import BusyError
from meshnode.features.whole_files import version_table
from meshnode.features.whole_files.versions import ID_BYTES, Chain, Record, Version, successor
from meshnode.model.blobs import Attachment, Blob
from meshnode.runtime.runtime import Runtime
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.whole_files import TABLE

T = TypeVar("T")


def write(runtime: Runtime, job: Callable[[Context, Tx], T]) -> Awaitable[T]:
    """Run a job in one transaction, and offer its events to the peers."""
    return runtime.write(lambda engine: engine.context.transact(lambda tx: job(engine.context, tx)), rows_of=())


def new_id(context: Context) -> str:
    """Return a name for a version or a branch."""
    return context.env.random_bytes(ID_BYTES).hex()


def add_version(context: Context, tx: Tx, schema: str, record: Record, blob: Blob | None) -> Version:
    """Add a version, and delete the rows that are no longer needed."""
    row_id = new_id(context)
    cells = {
        "record": msgspec.json.encode(record).decode(),
        "content": None if blob is None else str(Attachment(blob.hash.hex(), blob.size)),
    }
    write_changes(context, tx, [LocalChange(schema, TABLE, {"id": row_id}, cells)])
    table = version_table.read(tx, schema)
    version = next((each for each in table.graph.versions if each.id == row_id), None)
    if version is None:
        raise BusyError(table.problem)
    _delete(context, tx, schema, [each.id for each in table.graph.unneeded()])
    return version


def repeat_version(
    context: Context, tx: Tx, schema: str, chain: Chain, parents: Sequence[Version], overruling: Sequence[Version]
) -> Version:
    """Add a version with the content that a chain gives. No page is stored or sent."""
    source = next(each for each in reversed(chain) if each.blob is not None)
    record = successor(parents, source.record.content, new_id(context), context.env.wall_ms(), overruling=overruling)
    record = replace(
        record, builds_on=source.id, file_name=source.record.file_name, cause="decision" if overruling else "revert"
    )
    return add_version(context, tx, schema, record, None)


def add_device(context: Context, tx: Tx, schema: str) -> None:
    """Tell the members that this device syncs a file. A new key each time avoids recreating a deleted row."""
    write_changes(
        context, tx, [LocalChange(schema, TABLE, {"id": version_table.DEVICE + new_id(context)}, {"record": None})]
    )


def remove_device(context: Context, tx: Tx, schema: str) -> None:
    devices = version_table.read(tx, schema).devices
    _delete(context, tx, schema, [row_id for row_id, site in devices.items() if site == context.site])


def _delete(context: Context, tx: Tx, schema: str, row_ids: Sequence[str]) -> None:
    if row_ids:
        write_changes(context, tx, [LocalChange(schema, TABLE, {"id": each}, None) for each in row_ids])
