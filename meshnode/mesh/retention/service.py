"""Operations that remove and restore history (protocol §5.5 to §5.7)."""

from collections.abc import Awaitable, Callable, Collection
from functools import partial
from types import ModuleType
from typing import Any

from meshnode.api.json_values import validate_values
from meshnode.api.views.common import ForgetReport, HistoryRequest, RetentionReport, Values, parse_table, table_text
from meshnode.errors import BusyError
from meshnode.mesh.blobs import garbage
from meshnode.mesh.replication.mesh import Mesh
from meshnode.mesh.retention import attachment_search, eviction, forgotten_row, maintenance
from meshnode.mesh.retention.adoption_copies import names_in_files
from meshnode.mesh.retention.erasure import erase, forget, unforget
from meshnode.mesh.retention.forgotten_row import ForgottenRow, Leftovers
from meshnode.model.blobs import Blob
from meshnode.runtime.engine import Engine
from meshnode.runtime.runtime import Runtime
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files
from meshnode.store.tables.definition import ReplicatedTable

type EraseRemnants = Callable[[Tx, ModuleType, Collection[str]], dict[str, list[str]]]
"""Cleans an application's full-text indexes, and returns the tables that may still hold each given table's rows."""

type EraseElsewhere = Callable[[ForgottenRow], Awaitable[Leftovers]]
"""Erases a row from the copies that the node keeps aside, and from the indexes that no trigger maintains."""


class RetentionService:
    def __init__(
        self, runtime: Runtime, mesh: Mesh, erase_remnants: EraseRemnants, erase_elsewhere: EraseElsewhere
    ) -> None:
        self._runtime = runtime
        self._mesh = mesh
        self._erase_remnants = erase_remnants
        self._erase_elsewhere = erase_elsewhere

    async def evict(self, table: str, *, before_ms: int, everything: bool = False) -> RetentionReport:
        return await maintenance.evict(self._runtime.storage, self._mesh, table, before_ms, everything=everything)

    async def rehydrate(self, table: str) -> HistoryRequest:
        schema, name = parse_table(table)
        asked = await self._runtime.write(lambda engine: eviction.rehydrate(engine.context, schema, name))
        return HistoryRequest(table=table_text(schema, name), asked=asked)

    async def compact(self, table: str | None = None) -> RetentionReport:
        return await maintenance.compact(self._runtime.storage, self._mesh, table)

    async def forget(self, table: str, key: Values, *, undo: bool = False) -> ForgetReport:
        schema, name = parse_table(table)
        checked, text = validate_values(key), table_text(schema, name)
        if not undo:
            files = await self._runtime.storage.read(lambda tx: adopted_files.read_all(tx, released=True))
            kept = await self._attachments_outside({text, *names_in_files(files, name)})
            row = await self._runtime.transact(partial(forgotten_row.describe, schema=schema, name=name, key=checked))
            left = await self._erase_elsewhere(row)
            events, table_no, in_store = await self._runtime.write(partial(self._forget, schema, name, checked, kept))
            await self._erase_from_files()
            files = await self._runtime.storage.read(lambda tx: adopted_files.read_all(tx, released=True))
            home = self._runtime.home
            found = {home.path / each.path: each.state.remnants.get(table_no) for each in files}
            remnants = {str(path): names for path, names in {**found, home.database_path: in_store}.items() if names}
            return ForgetReport(table=text, events=events, copies=left.copies, remnants=remnants | left.remnants)
        asked = await self._runtime.write(lambda engine: unforget(engine.context, schema, name, checked))
        return ForgetReport(table=text, undone=True, asked=asked)

    async def _attachments_outside(self, table_names: set[str]) -> set[Blob]:
        """Return the attachments in the rows of other tables. An unreadable file must not hold up an erasure."""
        storage = self._runtime.storage
        if not await storage.read(garbage.has_attachments):
            return set()
        return (await attachment_search.search(storage, self._runtime.home.path, without=table_names)).attachments

    def _forget(
        self, schema: str, name: str, key: dict[str, Any], kept: set[Blob], engine: Engine
    ) -> tuple[int, int, list[str]]:
        """Return the number of erased events, that of the table, and the store's tables that may still hold the row."""
        found: tuple[int, list[str]] = 0, []

        def erase_derived(tx: Tx, table: ReplicatedTable) -> None:
            nonlocal found
            found = table.no, self._erase_remnants(tx, engine.context.env.sqlite, [table.text])[table.text]

        return forget(engine.context, schema, name, key, erase_derived, kept), *found

    async def _erase_from_files(self) -> None:
        """Erase a forgotten row from the adopted files. Raises BusyError if one of them still has traces of it.

        Updating a file deletes the store's copy of its row, which leaves new traces, so the store is erased again.
        """
        reasons = await self._runtime.files.flush()
        await self._runtime.storage.write(lambda engine: erase(engine.context))
        if any(file.state.erase for file in await self._runtime.storage.read(adopted_files.read_all)):
            why = "; ".join(f"{path}: {reason}" for path, reason in reasons.items())
            raise BusyError(
                f"the row is forgotten, but not yet erased from an adopted file ({why}); the node will try again"
            )
