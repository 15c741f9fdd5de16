"""Operations that move a device, with its rows, into another mesh or back into its own (protocol §10.5, §9.5)."""

import asyncio
import math
import secrets
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec.structs import replace

from meshnode.api.views.members import NewMeshView
from meshnode.api.views.pairing import JoinStatus, JoinView, leaving_text
from meshnode.app_files.adoption import rematching
from meshnode.app_files.adoption.service import AdoptionService
from meshnode.engine.apply import deferred_merges
from meshnode.engine.core.context import Context
from meshnode.engine.members.authority import own_key
from meshnode.errors import BusyError, CloseCode, ErrorText, NotFoundError, PairingError, UsageError
from meshnode.home.app_home import app_name
from meshnode.home.config import Config
from meshnode.home.config_file import change_settings
from meshnode.home.database_file import DatabaseFile, database_of
from meshnode.mesh.pairing import mesh_app
from meshnode.mesh.pairing.invite_format import parse_invite_untrusted
from meshnode.mesh.replication.mesh import Mesh
from meshnode.model.formatting import quoted
from meshnode.model.membership import Member
from meshnode.model.site import SiteKey, mesh_tag
from meshnode.recovery.identity.renewal import switch_identity
from meshnode.recovery.joining import deleted_rows, left_behind, new_mesh
from meshnode.recovery.joining.related_meshes import are_related
from meshnode.recovery.joining.switch import Founding, JoinProgress, has_rows
from meshnode.runtime.bootstrap import SEED_BYTES, JoinedMesh, check_name, join_view, store_admission
from meshnode.runtime.runtime import Runtime
from meshnode.runtime.site_lookup import find_site, named_sites
from meshnode.store.sqlite.meta import may_publish
from meshnode.util.tasks import racing, shielded

if TYPE_CHECKING:
    from meshnode.mesh.pairing.nearby_protocol import CodeComparison

Handshake = Callable[[SiteKey, Config, str], Awaitable[tuple[JoinedMesh, str]]]
"""Pairs a key under a device name. Returns the mesh and the name of the device that admitted it."""

_ASK_INVITER_S: Final = 5.0  # how long a device that believes it is a member looks for the inviter


class _Confirmed(NamedTuple):
    merge: bool
    leave_members: bool
    leave_content: bool


class JoinService:
    """Joins another mesh, by invite or nearby pairing. `reattach` hooks other services into a reopened engine."""

    def __init__(
        self,
        runtime: Runtime,
        mesh: Mesh,
        adoption: AdoptionService,
        reattach: Callable[[], None],
        read_last_files: Callable[[Member], Awaitable[None]],
    ) -> None:
        self._runtime = runtime
        self._mesh = mesh
        self._adoption = adoption
        self._reattach = reattach
        self._read_last_files = read_last_files  # of a member, from the sync folder
        self._progress = JoinProgress()
        self._answer: asyncio.Future[bool] | None = None

    async def join(
        self,
        invite: str,
        *,
        merge: bool = True,
        leave_members: bool = False,
        leave_content: bool = False,
        name: str = "",
        timeout_s: float = 60.0,
    ) -> JoinView:
        from meshnode.mesh.pairing.invite_join import check_not_expired, pair  # loads QUIC

        self._runtime.check_open()
        if not isinstance(invite, str):
            raise UsageError("`invite` must be a string such as `(await node.invite()).invite`")
        parsed = parse_invite_untrusted(invite)
        confirmed = _Confirmed(merge, leave_members, leave_content)

        async def handshake(key: SiteKey, config: Config, device_name: str) -> tuple[JoinedMesh, str]:
            check_not_expired(parsed)
            app = await self._app()
            joined, addresses = await pair(parsed, key, config, device_name, timeout_s, self._progress.tell, app=app)
            mesh = JoinedMesh(parsed.mesh_id, parsed.founder, parsed.site, joined.records, addresses)
            return mesh, joined.inviter_name

        is_own_mesh = parsed.mesh_id == self._context.mesh_id
        if not is_own_mesh or await self._is_cut_off():
            return await self._join(handshake, name, timeout_s, confirmed, parsed.mesh_id, may_rejoin=is_own_mesh)
        unchanged = self._already_member(parsed.site, merge=merge)
        # Unless the inviter has accepted its connection, this device may have been retired without knowing it.
        inviter = self._mesh.network.peer_states.get(parsed.site) if self._mesh.network else None
        if inviter is None or not inviter.linked:
            timeout_s = min(timeout_s, _ASK_INVITER_S)
            try:
                return await self._join(handshake, name, timeout_s, confirmed, parsed.mesh_id, may_rejoin=True)
            except PairingError:
                if self._runtime.home.renewed_key_path.exists():  # it was, and its new key has been refused too
                    raise
        return unchanged

    async def pair(
        self,
        device: str,
        *,
        merge: bool = True,
        leave_members: bool = False,
        leave_content: bool = False,
        name: str = "",
        timeout_s: float = 30.0,
    ) -> JoinView:
        from meshnode.mesh.pairing.nearby_guest import pair_as_guest  # loads QUIC

        self._runtime.check_open()
        if not device.strip():
            raise UsageError("`device` must be a name, an id or an address; `meshnode nearby` lists the open devices")

        async def handshake(key: SiteKey, config: Config, device_name: str) -> tuple[JoinedMesh, str]:
            self._progress.tell(f"looking for {quoted(device)}, which must be open to pairing")
            return await pair_as_guest(config, key, device_name, device, self._ask, timeout_s, app=await self._app())

        confirmed = _Confirmed(merge, leave_members, leave_content)
        return await self._join(handshake, name, timeout_s, confirmed, None, may_rejoin=await self._is_cut_off())

    async def move_to_new_mesh(self, without: str) -> NewMeshView:
        runtime, context = self._runtime, self._context
        runtime.check_open()
        members = await runtime.storage.read(lambda tx: named_sites(tx, context.membership.members()))
        lost = context.membership.by_site[find_site(without, members)]
        if lost.site == context.site:
            raise UsageError("a device cannot shut itself out: name the lost device, or run `meshnode leave`")
        followers = [each for each in members if each.current and each.site not in (context.site, lost.site)]
        founding = Founding(SiteKey.from_seed(secrets.token_bytes(SEED_BYTES)), followers)
        mesh = new_mesh.create(context, founding.recovery, self._mesh.own_name)
        confirmed = _Confirmed(merge=True, leave_members=True, leave_content=True)
        with self._joining("backup"):
            if self._is_member and lost.cutoff is None:
                await self._read_last_files(lost)
            await self._check_ready(context.site, confirmed, mesh.mesh_id)
            backup = await _uninterrupted(self._switch(own_key(context), mesh, "", confirmed, founding))
        return NewMeshView(
            mesh_tag=mesh_tag(mesh.mesh_id).hex(),
            without=next(each.name for each in members if each.site == lost.site),
            to_pair=tuple(each.name for each in followers),
            recovery_key=str(runtime.home.recovery_key_path),
            backup=backup,
        )

    async def join_status(self) -> JoinStatus:
        return self._progress.status

    async def pair_answer(self, code: str, *, yes: bool) -> JoinStatus:
        """Pass on the user's answer to whether both devices show the digits `code`.

        Raises NotFoundError if no comparison is pending, or it is of other digits.
        """
        if self._answer is None or self._answer.done() or code != self._progress.status.code:
            raise NotFoundError("this device is not waiting for a comparison of these digits")
        self._answer.set_result(yes)
        self._progress.begin("pairing")
        if yes:
            self._progress.tell("waiting for the other device to confirm the digits")
        return self._progress.status

    async def _ask(self, comparison: CodeComparison) -> bool:
        self._answer = asyncio.get_running_loop().create_future()
        self._progress.status = JoinStatus(phase="confirm", code=comparison.code, name=comparison.name)
        return await self._answer

    async def _join(
        self,
        handshake: Handshake,
        name: str,
        timeout_s: float,
        confirmed: _Confirmed,
        mesh_id: bytes | None,
        *,
        may_rejoin: bool,
    ) -> JoinView:
        """Pair with a mesh, and then move the database into it. The move is not cancellable.

        `mesh_id` is None unless an invite names the mesh. With `may_rejoin`, it may be this device's own mesh, for
        which nothing has to be confirmed.
        """
        runtime, device_name = self._runtime, name or self._mesh.own_name
        check_name(device_name)
        if not 0 < timeout_s < math.inf:
            raise UsageError(f"`timeout_s` must be a positive number of seconds, got {timeout_s}")
        with self._joining("pairing"):
            if not (may_rejoin and confirmed.merge):
                await self._check_ready(self._context.site, confirmed, mesh_id)
            renew = may_rejoin and await self._is_cut_off()
            key, mesh, inviter_name = await self._pair(handshake, device_name, renew=renew)
            # Nearby pairing has no invite, so only the handshake reveals which mesh it is.
            if mesh.mesh_id != self._context.mesh_id:
                await self._check_ready(key.site, confirmed, mesh.mesh_id)  # pairing can take minutes
            elif key.site == self._context.site:
                # The inviter has vouched for it again if the device that admitted it was retired by then.
                async with self._adoption.suspended():  # the restarted network dials the inviter
                    await runtime.storage.transact(partial(store_admission, mesh=mesh))
                return self._already_member(mesh.inviter, merge=confirmed.merge)
            backup = await _uninterrupted(self._switch(key, mesh, name, confirmed))
        return replace(join_view(runtime.home, key, mesh, device_name, inviter_name), backup=backup)

    @contextmanager
    def _joining(self, phase: str) -> Iterator[None]:
        """Report a join in progress, from this phase on. Raises BusyError if there is one already."""
        if self._progress.status.phase:  # empty while no join is running
            raise BusyError("this device is already joining a mesh")
        self._progress.begin(phase)
        try:
            yield
        finally:
            self._progress.begin("")

    async def _pair(self, handshake: Handshake, name: str, *, renew: bool) -> tuple[SiteKey, JoinedMesh, str]:
        """Run the handshake, under a new key if asked or if the mesh has retired this one. Return the key too."""
        key = own_key(self._context)
        if renew:
            key = await asyncio.to_thread(self._runtime.home.write_renewed_key, secrets.token_bytes(SEED_BYTES))
        try:
            return key, *await self._unless_closed(handshake(key, self._mesh.config, name))
        except PairingError as error:
            if error.refusal is not CloseCode.RETIRED:
                raise
            if renew:  # the key is left from an earlier attempt, and was retired since
                self._runtime.home.renewed_key_path.unlink()
                raise
        return await self._pair(handshake, name, renew=True)

    async def _unless_closed(self, handshake: Awaitable[tuple[JoinedMesh, str]]) -> tuple[JoinedMesh, str]:
        """Run the handshake, and raise ClosedError if the node closes first."""
        async with racing(handshake, self._runtime.closing.wait()) as (pairing, _):
            self._runtime.check_open()
            return pairing.result()

    async def _check_ready(self, site: bytes, confirmed: _Confirmed, mesh_id: bytes | None) -> None:
        """Raise UsageError if joining as `site` needs a confirmation that was not given, or would lose something."""
        storage = self._runtime.storage
        while await storage.transact(deferred_merges.step):  # rows whose content has arrived need not wait
            pass
        file_problems = await self._adoption.flush(math.inf)
        if not confirmed.merge and await storage.read(has_rows):
            raise UsageError(
                f"there is already a node in {self._runtime.home.path}, and it has rows: pass --merge to bring them "
                "into the other mesh, or choose another --home"
            )
        others = await storage.read(lambda tx: named_sites(tx, self._mesh.others(tx, None)))
        names = [each.name for each in others if each.current]
        if names and self._is_member and not confirmed.leave_members:
            raise UsageError(left_behind.unconfirmed(leaving_text(names)), text=ErrorText.ALREADY_PAIRED)
        if not confirmed.leave_members:
            await storage.transact(partial(left_behind.check_no_foreign_rows, site))
        if self._needs_content(confirmed, mesh_id):
            await storage.transact(left_behind.check_content_present)
        if self._is_related(mesh_id):
            await storage.read(rematching.check_files_migrated)
        else:
            await self._check_rematchable(file_problems)
        # A row that was edited after a concurrent delete needs its other values from the log.
        await storage.transact(deleted_rows.check_restorable)

    async def _check_rematchable(self, file_problems: Mapping[str, object]) -> None:
        for path, problem in file_problems.items():
            raise UsageError(
                f"cannot merge while {path} is not in sync: {problem}. Fix that, or release the file",
                text=ErrorText.NOT_SYNCED,
            )
        # Tables whose ids SQLite assigns are read from their file again, so it must hold all their values.
        rematched = await asyncio.to_thread(rematching.tables_with_ids, self._adoption.sessions)
        await self._runtime.storage.transact(partial(rematching.check_files_complete, table_nos=rematched))

    def _is_related(self, mesh_id: bytes | None) -> bool:
        return mesh_id is not None and are_related(self._context.mesh_id, mesh_id)

    def _needs_content(self, confirmed: _Confirmed, mesh_id: bytes | None) -> bool:
        """Return whether missing content stops a move. In a related mesh, the other devices bring what they have."""
        return not (confirmed.leave_content or self._is_related(mesh_id))

    async def _switch(
        self, key: SiteKey, mesh: JoinedMesh, name: str, confirmed: _Confirmed, founding: Founding | None = None
    ) -> str:
        """Move the database to the new mesh or key while adoption is paused. Return the path of the backup, if any."""
        from meshnode.recovery.joining.switch import merge_home  # loads the backup code

        runtime, backup = self._runtime, ""

        def move() -> DatabaseFile:
            nonlocal backup
            if mesh.mesh_id == self._context.mesh_id:
                switch_identity(runtime.home, key, mesh, with_kept_writes=True)
            else:
                keeps_keys = self._is_related(mesh.mesh_id)  # there, one key means the same row on both sides
                rematched = () if keeps_keys else rematching.tables_with_ids(self._adoption.sessions)
                backup = merge_home(
                    runtime.home,
                    own_key(self._context),
                    key,
                    mesh,
                    rematched,
                    self._progress,
                    leave_content=not self._needs_content(confirmed, mesh.mesh_id),
                    founding=founding,
                )
            if name:
                # Edit only the file. `Home.change_setting` would also load changes that await a restart, such as
                # another database.
                change_settings(runtime.home.config_path, {"name": name})
            return database_of(runtime.home, key)

        async with self._adoption.suspended():
            try:
                await runtime.storage.relocate(move, key)
            finally:
                # `relocate` reopens the engine even if the move fails.
                self._reattach()
                if runtime.running:
                    self._mesh.settings = replace(
                        self._mesh.settings,
                        mesh_id=self._context.mesh_id,
                        key=own_key(self._context),
                        publishing=await self._may_publish(),
                    )
        runtime.storage.changed.notify()
        return backup

    def _already_member(self, inviter: bytes, *, merge: bool) -> JoinView:
        """Succeed without a change, so that an interrupted merge can simply be repeated."""
        home, context = self._runtime.home, self._context
        if inviter == context.site:
            raise UsageError(
                "this invite was created by this device: use it on the device that should join",
                text=ErrorText.OWN_INVITE,
            )
        if not merge:
            raise UsageError(f"there is already a node in {home.path}, and it is a member of that mesh")
        mesh = JoinedMesh(context.mesh_id, context.founder, inviter, (), ())
        known = context.membership.by_site.get(inviter)
        return join_view(home, own_key(context), mesh, self._mesh.own_name, known.name if known else "")

    async def _is_cut_off(self) -> bool:
        """Return whether this device needs a new key to sync with its mesh: it was removed, or it is a copy."""
        return not (self._is_member and await self._may_publish())

    async def _app(self) -> str:
        """Return the application whose rows this device would bring along."""
        return await self._runtime.storage.read(partial(mesh_app.read, own_app=app_name(self._runtime.home.path)))

    async def _may_publish(self) -> bool:
        return await self._runtime.storage.read(lambda tx: may_publish(tx, self._runtime.incarnation()))

    @property
    def _is_member(self) -> bool:
        return self._context.membership.is_peer(self._context.site, own_key(self._context).public_key)

    @property
    def _context(self) -> Context:
        return self._runtime.storage.engine.context


async def _uninterrupted(switch: Awaitable[str]) -> str:
    """Finish a move even if the caller is cancelled, because the node must not stay half stopped."""
    task = asyncio.ensure_future(switch)
    try:
        return await shielded(task)
    except asyncio.CancelledError:
        await asyncio.gather(task, return_exceptions=True)
        raise
