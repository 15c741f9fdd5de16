"""`check --repair`: repair in place where possible, and rebuild the database otherwise."""

from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, closing, nullcontext
from functools import partial

from msgspec.structs import replace

from meshnode.api.interface import Operations
from meshnode.api.views.common import CheckReport, DifferenceView
from meshnode.errors import CorruptStateError, DamagedError, UsageError
from meshnode.home.database_file import database_of
from meshnode.home.directory import Home
from meshnode.home.manifest_file import ManifestFile
from meshnode.home.move_marker import check_not_moved
from meshnode.mesh.pairing.invite_format import parse_invite_untrusted
from meshnode.model.site import SiteKey
from meshnode.recovery.integrity.check_adopted import stored_fault
from meshnode.recovery.integrity.check_file import check_file
from meshnode.recovery.integrity.check_state import UNREADABLE, state_faults
from meshnode.recovery.integrity.database_rebuild import damaged_files, rebuild, rebuild_file, relink, rescue_unlinked
from meshnode.recovery.integrity.findings import Findings
from meshnode.recovery.integrity.salvage import SalvageReport
from meshnode.recovery.integrity.service import NOT_SALVAGED
from meshnode.runtime.storage import Storage, wall_ms
from meshnode.store.sqlite import meta, migrations
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.manifest import Manifest
from meshnode.util.tasks import run_in_thread_shielded

_PAIRING_TIMEOUT_S = 60.0


async def repair_home(
    home: Home,
    open_node: Callable[[], AbstractAsyncContextManager[Operations]],
    *,
    invite: str = "",
    progress: Callable[[int], None] = lambda _events: None,
) -> CheckReport:
    """Repair a locked home whose node is stopped. `invite` supplies the membership if the home has lost it."""
    check_not_moved(home)  # raises if the device's identity was exported to another home
    key = home.site_key()

    async def in_place() -> CheckReport:
        async with open_node() as node:
            return await node.check(repair=True)

    return await _repair(home, key, in_place, partial(_rebuild, home, key, invite, progress), nullcontext)


async def repair_running(
    home: Home,
    storage: Storage,
    in_place: Callable[[], Awaitable[CheckReport]],
    suspended: Callable[[], AbstractAsyncContextManager[None]],
    invite: str,
) -> CheckReport:
    """Repair the home of a running node, which is `suspended` while its file is replaced."""
    key = storage.engine.context.key
    assert key is not None

    async def replace_file() -> SalvageReport:
        # If the file was deleted while open, only the node's connection can still read it. Copy it before closing.
        rescued = await storage.write(lambda engine: rescue_unlinked(engine.context.db))
        async with suspended():
            if rescued:
                await run_in_thread_shielded(lambda: relink(storage.file.path))  # puts the copy in the file's place
            return await _rebuild(home, key, invite, lambda _events: None)

    return await _repair(home, key, in_place, replace_file, suspended)


async def _repair(
    home: Home,
    key: SiteKey,
    in_place: Callable[[], Awaitable[CheckReport]],
    replace_file: Callable[[], Awaitable[SalvageReport]],
    suspended: Callable[[], AbstractAsyncContextManager[None]],
) -> CheckReport:
    """Run `in_place`, preceded by `replace_file` and by rebuilds of adopted files if the damage requires them."""
    rebuilt: list[SalvageReport] = []

    async def repair_files_and_rows() -> CheckReport:
        if files := await run_in_thread_shielded(lambda: damaged_files(home, key)):
            async with suspended():
                for file in files:
                    rebuilt.append(await run_in_thread_shielded(partial(rebuild_file, home, key, file)))  # noqa: PERF401
        return _with_rebuilds(await in_place(), rebuilt)

    try:
        if not await run_in_thread_shielded(lambda: _needs_rebuild(home, key)):
            return await repair_files_and_rows()
    except DamagedError, CorruptStateError:
        pass  # the repair in place has run into damage that needs a rebuild after all
    rebuilt.append(await replace_file())
    return await repair_files_and_rows()


def _with_rebuilds(report: CheckReport, rebuilt: list[SalvageReport]) -> CheckReport:
    """Add each rebuild, and what it could not salvage, to the report's list of repairs."""
    notes = []
    for each in rebuilt:
        notes.append(DifferenceView(table="", where="database file", what=f"rebuilt: {each.summary}"))
        notes += [DifferenceView(table="", where=NOT_SALVAGED, what=loss) for loss in each.losses]
    return replace(report, mended=report.mended + len(rebuilt), mendings=[*notes, *report.mendings])


async def _rebuild(home: Home, key: SiteKey, invite: str, progress: Callable[[int], None]) -> SalvageReport:
    manifest = await run_in_thread_shielded(lambda: ManifestFile(home.manifest_path).load(key)) or Manifest()
    if invite:
        manifest = await _rejoin(home, key, manifest, invite)
    return await run_in_thread_shielded(lambda: rebuild(home, key, manifest, progress))


def _needs_rebuild(home: Home, key: SiteKey) -> bool:
    """Return whether the file must be rebuilt. This only reads, because writing to a damaged file spreads damage."""
    path = home.database_path
    if not path.exists() or not path.stat().st_size:
        return True  # SQLite would delete the WAL of an empty file
    file, findings = database_of(home, key), Findings()
    try:
        with closing(file.reader()) as reader, reader.snapshot() as tx:
            db_format = migrations.format_of(tx)  # 0 if it is missing
            if db_format > migrations.FORMAT or (db_format and _is_foreign(tx, key)):
                return False  # opening it gives the right error
            check_file(tx, file.sqlite, findings)
            if findings.needs_rebuild or db_format <= 0 or meta.read(tx, meta.SITE) != key.site:
                return True
            # The internal state of an older format cannot be checked until it has been migrated.
            return db_format == migrations.FORMAT and bool(state_faults(tx, file.sqlite) or stored_fault(tx))
    except UNREADABLE:
        return True


def _is_foreign(tx: Tx, key: SiteKey) -> bool:
    """Return whether the file belongs to another device or to an attached application."""
    site = meta.read(tx, meta.SITE)
    if meta.read(tx, meta.PROJECTION) is not None:
        return True
    # A different site id that is not in the keyring is a garbled value, not another device.
    return site != key.site and bool(tx.execute("SELECT 1 FROM meshnode_keyring WHERE site = ?", (site,)).fetchall())


async def _rejoin(home: Home, key: SiteKey, manifest: Manifest, text: str) -> Manifest:
    """Pair again with the invite `text` and the existing key. Return the manifest plus the fetched membership."""
    from meshnode.mesh.pairing.invite_join import pair  # loads QUIC

    invite = parse_invite_untrusted(text)
    if manifest.mesh_id not in (b"", invite.mesh_id):
        raise UsageError("the invite is for another mesh: run `meshnode invite` on a member of this device's mesh")
    joined, inviter_addresses = await pair(
        invite, key, home.config, home.config.name, _PAIRING_TIMEOUT_S, lambda _text: None
    )
    addresses = [{"site": invite.site, "address": address, "last_ok_ms": wall_ms()} for address in inviter_addresses]
    return replace(
        manifest,
        mesh_id=invite.mesh_id,
        founder=invite.founder,
        records=[*manifest.records, *joined.records],
        rows={"meshnode_addresses": addresses} | manifest.rows,
    )
