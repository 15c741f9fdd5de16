"""The operations on adopted files, which pass each file to the service of its mode: whole, or by rows."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from meshnode.api.views.adoption import AdoptedView, ReleasedView
from meshnode.api.views.common import AdoptedFileView
from meshnode.errors import RegistrationError, UsageError
from meshnode.features.adoption.service import AdoptionService
from meshnode.features.whole_files import version_table
from meshnode.features.whole_files.service import WholeFileService
from meshnode.model.formatting import quoted
from meshnode.runtime.runtime import Runtime
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files, whole_files
from meshnode.util.paths import path_of


class FileRouter:
    def __init__(self, runtime: Runtime, by_rows: AdoptionService, whole: WholeFileService) -> None:
        self._runtime = runtime
        self._by_rows = by_rows
        self._whole = whole
        self._changing = asyncio.Lock()  # so that a file or a name cannot be taken in both modes at once

    async def adopt_file(
        self,
        file: str | Path,
        *,
        whole: bool | None = None,
        tables: Sequence[str] = (),
        local: Sequence[str] = (),
        schema: str | None = None,
        own_numbers: bool = False,
        table_class: str | None = None,
        existing: str | None = None,
        references: Mapping[str, str] | None = None,
        renames: Mapping[str, str] | None = None,
        id_block: int | None = None,
        missing: str | None = None,
        check_versions: bool | None = None,
        profile: str | Path | None = None,
        roots: Mapping[str, str] | None = None,
        dry_run: bool = False,
    ) -> AdoptedView:
        self._runtime.check_open()
        path = path_of(file, "file").absolute()
        for_rows: dict[str, Any] = {
            "tables": tables,
            "local": local,
            "own_numbers": own_numbers,
            "table_class": table_class,
            "references": references,
            "renames": renames,
            "id_block": id_block,
            "missing": missing,
            "check_versions": check_versions,
            "profile": profile,
            "roots": roots,
        }
        async with self._changing:
            is_whole = await self._whole.find(path) is not None
            if is_whole and whole is False:
                raise UsageError(f"{path} syncs whole: run `meshnode release` first")
            if not (whole or is_whole):
                await self._runtime.storage.read(lambda tx: self._check_free_for_rows(tx, path, schema or "main"))
                return await self._by_rows.adopt_file(
                    file, schema=schema, existing=existing, dry_run=dry_run, **for_rows
                )
            if given := [
                name for name, value in for_rows.items() if value or (name, value) == ("check_versions", False)
            ]:
                raise UsageError(f"`{given[0]}` applies only to a file that syncs by rows, and not to a whole one")
            return await self._whole.adopt(path, schema, existing, dry_run=dry_run)

    async def release_file(self, file: str | Path | None = None) -> ReleasedView:
        self._runtime.check_open()
        storage = self._runtime.storage
        async with self._changing:
            if file is not None:
                found = await self._whole.find(path_of(file, "file").absolute())
            else:
                files, others = await storage.read(lambda tx: (whole_files.read_all(tx), adopted_files.read_all(tx)))
                if files and len(files) + len(others) > 1:
                    raise UsageError("several databases are adopted; give the path of the database to release")
                found = files[0] if files else None
            return await (self._by_rows.release_file(file) if found is None else self._whole.release(found))

    async def adopted_files(self) -> list[AdoptedFileView]:
        return [*await self._by_rows.adopted_files(), *await self._whole.views()]

    def _check_free_for_rows(self, tx: Tx, path: Path, schema: str) -> None:
        """Raise RegistrationError if a new file would sync by rows under the name of one that syncs whole."""
        if adopted_files.find(tx, self._runtime.home.path, path):
            return
        is_own = any(each.schema == schema for each in whole_files.read_all(tx))
        if is_own or version_table.read(tx, schema).active_devices(self._runtime.membership(tx)):
            raise RegistrationError(
                f"a database syncs whole under the name {quoted(schema)}: add --whole if this is the same one, and "
                "otherwise choose another name with --schema"
            )
