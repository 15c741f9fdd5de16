"""Choose between rows and the whole file, and pass each operation on adopted files to that service."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from meshnode.api.states import SYNCING
from meshnode.api.views.adoption import AdoptedView, ReleasedView
from meshnode.api.views.common import AdoptedFileView, ForgetReport, Status
from meshnode.app_files.adoption.profiles.applications import recognize
from meshnode.app_files.adoption.service import AdoptionService
from meshnode.app_files.whole_files import modes, usual_options
from meshnode.app_files.whole_files.service import WholeFileService
from meshnode.app_files.whole_files.usual_options import UsualOptions
from meshnode.errors import NotFoundError, UsageError
from meshnode.model.fingerprint import Match
from meshnode.runtime.runtime import Runtime
from meshnode.store.tables import adopted_files, whole_files
from meshnode.store.tables.adopted_files import Question
from meshnode.tables.definitions import naming
from meshnode.tables.definitions.naming import Candidate, Choice
from meshnode.util.paths import path_of, paths_of


class FileRouter:
    def __init__(
        self,
        runtime: Runtime,
        by_rows: AdoptionService,
        whole: WholeFileService,
        status: Callable[[], Awaitable[Status]],
    ) -> None:
        self._runtime = runtime
        self._status = status
        self._by_rows = by_rows
        self._whole = whole
        self._changing = asyncio.Lock()  # so that a file or a name cannot be taken in both modes at once

    async def adopt_file(
        self,
        file: str | Path,
        *,
        whole: bool | None = None,
        companions: Sequence[str | Path] | None = None,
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
        others = paths_of(companions or (), "companions")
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
        given = [name for name, value in for_rows.items() if value or (name, value) == ("check_versions", False)]
        async with self._changing:
            usual = await self._usual_options(path, schema)
            schema = schema or usual.mesh_name
            if whole is None and usual.risk:
                raise UsageError(f"{usual.risk}. To sync it all the same, choose `--whole` (`whole=True`)")
            if whole is None and usual.whole and not given:
                whole = True
            if whole and given:
                raise UsageError(f"`{given[0]}` applies only to a file that syncs by rows, and not to a whole one")
            schema = schema or (usual.own_name if whole else None)
            choice, joins_at = None, None if schema else _joins_at(existing, renames, whole=bool(whole))
            if joins_at is not None and usual.is_new:
                choice = await self._choose_name(path, tables, local, joins_at, whole=bool(whole))
                if choice.similar and not dry_run:
                    raise UsageError(naming.question(choice))
                schema = choice.name
                if whole is None and not given and schema in usual.whole_names:
                    whole = True
            if whole:
                others = usual.with_companions(others)
                view = await self._whole.adopt(path, others, schema, existing, dry_run=dry_run, joins_at=joins_at)
            elif companions:
                raise UsageError("other files can sync only with a whole file: choose `--whole`")
            else:
                await modes.check_by_rows(self._runtime, path, schema or naming.DEFAULT)
                view = await self._by_rows.adopt_file(
                    file,
                    schema=schema,
                    existing=existing,
                    dry_run=dry_run,
                    is_chosen=whole is False,
                    joins_at=joins_at,
                    **for_rows,
                )
        if choice and choice.is_new and dry_run:  # no other device has rows under a new name
            view = replace(view, question=Question.NAME.value if choice.similar else "", similar=choice.similar)
        return replace(view, warnings=[usual.risk, *view.warnings]) if usual.risk else view

    async def _choose_name(
        self, path: Path, tables: Sequence[str], local: Sequence[str], joins_at: Match, *, whole: bool
    ) -> Choice:
        async def describe() -> Candidate:
            if whole or not await asyncio.to_thread(path.is_file):  # only a whole file may be missing
                return replace(await self._whole.describe(path), joins_at=joins_at)
            return replace(await self._by_rows.describe(path, tables, local), joins_at=joins_at)

        return await self._by_rows.choose_name(describe)

    async def _usual_options(self, path: Path, schema: str | None) -> UsualOptions:
        """Return how a file syncs unless the caller says otherwise. An adopted one stays as it is."""
        home = self._runtime.home.path
        if await self._runtime.storage.read(lambda tx: adopted_files.find(tx, home, path)):
            return UsualOptions(is_new=False)
        if await self._whole.find(path) is not None:
            return UsualOptions(whole=True, is_new=False)
        status = await self._status()
        known = await asyncio.to_thread(recognize, path, schema or "")
        if known is None:
            usual = usual_options.of_unknown_file(path, schema or "", status)
        else:
            usual = usual_options.of_application(known, schema or "", status)
        return replace(usual, whole_names={each.schema for each in status.available if each.whole})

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
            released = await (self._by_rows.release_file(file) if found is None else self._whole.release(found))
        await self._runtime.publish_states()  # a node that starts without files does not
        return released

    async def forget_versions(self, file: str | Path) -> ForgetReport:
        self._runtime.check_open()
        path = path_of(file, "file").absolute()
        async with self._changing:
            found = await self._whole.find(path)
            if found is None:
                raise NotFoundError(f"{path} does not sync whole here: to forget a row, give its table and its key")
            return await self._whole.forget(found)

    async def adopted_files(self) -> list[AdoptedFileView]:
        """Return the files as the status has them, with the progress of any that is being adopted or copied."""
        files = {each.database: each for each in (await self._status()).files}
        for busy in (*self._by_rows.adoptions(), *await self._whole.views()):
            if busy.phase or busy.database not in files:
                file = files.get(busy.database, busy)
                files[busy.database] = replace(file, state=SYNCING, phase=busy.phase, done=busy.done, total=busy.total)
        return list(files.values())


def _joins_at(existing: str | None, renames: Mapping[str, str] | None, *, whole: bool) -> Match:
    """Return how much evidence a file needs to join a database, given what the user has said about it."""
    if existing == "replace" or renames:  # `renames` explains why its tables differ from the mesh's
        return Match.DIFFERENT
    # Of a whole file, "edited" says only that it was in use, as "merge" does of rows.
    return Match.UNCERTAIN if existing == "copy" or (existing == "edited" and not whole) else Match.SAME
