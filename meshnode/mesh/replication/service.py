"""Operations that inspect and prompt delivery."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from meshnode.api.views.common import parse_table
from meshnode.api.views.replication import AskedView, FrontierView, SyncRequest, SyncStateView
from meshnode.errors import NotFoundError, UsageError
from meshnode.mesh.replication.mesh import FolderInbox, Mesh
from meshnode.mesh.replication.peer_status import peer_views
from meshnode.mesh.replication.stream_report import sync_states, table_pattern
from meshnode.model.membership import Member
from meshnode.model.scope import WILDCARD
from meshnode.model.site import short_text, site_text
from meshnode.runtime.runtime import Runtime
from meshnode.runtime.site_lookup import named_sites
from meshnode.store.delivery import frontier, outbound_stream
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.wire.stream_state import BUNDLE_PATH

if TYPE_CHECKING:  # read-only commands do not load the engine
    from meshnode.engine.core.context import Context


class ReplicationService:
    def __init__(self, runtime: Runtime, mesh: Mesh) -> None:
        self._runtime = runtime
        self._mesh = mesh

    async def sync_state(self, peer: str | None = None) -> list[SyncStateView]:
        return await self._mesh.read(lambda mesh: sync_states(mesh, self._mesh.others(mesh.tx, peer)))

    async def frontier(self, peer: str | None = None) -> list[FrontierView]:
        def read(tx: Tx) -> list[FrontierView]:
            own, slots = meta.read_bytes(tx, meta.SITE), frontier.read(tx)
            names = {each.site: each.name for each in named_sites(tx, self._runtime.membership(tx).members())}
            sites = sorted({own, *slots}) if peer is None else [each.site for each in self._mesh.others(tx, peer)]
            return [
                FrontierView(
                    site=site_text(site),
                    short=short_text(site),
                    name=names.get(site, ""),
                    counter=slots.get(site, 0),
                    local=site == own,
                )
                for site in sites
            ]

        return await self._runtime.storage.read(read)

    async def request_sync(self, peer: str | None = None, *, table: str | None = None) -> SyncRequest:
        table_name = None if table is None else parse_table(table)
        others = await self._runtime.storage.read(lambda tx: self._mesh.others(tx, peer))
        members = [each for each in others if each.cutoff is None]  # not retired
        linked = self._runtime.peers.linked
        asked = await self._runtime.storage.write(lambda engine: _request(engine.context, members, table_name, linked))
        # The requests are only stored so far. Start a sync cycle to send them.
        await self._runtime.peers.wake([each.site for each in members])
        return SyncRequest(asked=asked)

    async def set_online(self, online: bool) -> None:
        raise NotFoundError(self._runtime.not_running_reason())  # a running `Node` overrides this

    async def has_caught_up(self, everyone: bool = False) -> bool:
        """Return whether this node has everything that one other member has (all members, with `everyone`).

        Adoption waits for this, or it would take a file's rows for new ones although the mesh already has them. It is
        true for the only member of a mesh. Without `everyone`, an imported bundle also counts.
        """
        views = [view for view in await self._mesh.read(peer_views) if not view.retired]
        streams = await self._runtime.storage.read(lambda tx: outbound_stream.streams(tx, "meshnode_inbound"))
        senders = {site_text(stream.peer) for stream in streams}  # a member whose sending is paused opens none
        unfinished = [view for view in views if view.awaits_backlog]
        finished = [view for view in views if view.linked and not view.awaits_backlog and not view.ahead]
        if everyone:
            return finished == views
        # A member leaves out what it expects other connected members to send, so none of them may still be sending.
        is_receiving = any(view.ahead or view.site in senders for view in unfinished)
        if not views or (finished and not is_receiving):
            return True
        # With a sync folder there always is an earlier bundle, which says nothing about later changes.
        # So the folder must also have been read, and show nothing to be missing (an empty `FolderInbox`).
        if self._mesh.config.sync_folder and (is_receiving or self._mesh.folder_inbox != FolderInbox()):
            return False
        return any(stream.path == BUNDLE_PATH for stream in streams)


def _request(
    context: Context, members: Sequence[Member], table: tuple[str, str] | None, linked: frozenset[bytes]
) -> list[AskedView]:
    """Request one table, or all tables, from these members. Each request is stored until it is answered."""
    from meshnode.engine.core.missed_events import request_covering  # lazy: loads the engine

    schema, name = table or (WILDCARD, WILDCARD)
    asked = []
    with context.transaction() as tx:
        entry = None if table is None else context.tables.named(tx, *table)
        if entry is not None and entry.no is None:
            raise NotFoundError(f"unknown table {entry.text!r}; add it first")
        if entry is not None and not context.policy.takes(entry.schema, entry.name, entry.table_class):
            raise UsageError(f"table {entry.text!r} is not replicated here: its class or the scope excludes it")
        name = name if entry is None else entry.name  # an adopted table may replicate under a marked name
        for member in named_sites(tx, members):
            number = context.sites.number(tx, member.site)
            # This asks only for the events that still determine rows, not for the whole history.
            request = request_covering(context, tx, number, schema, name)
            asked.append(
                AskedView(
                    site=site_text(member.site),
                    short=short_text(member.site),
                    name=member.name,
                    linked=member.site in linked,
                    id=request.id.hex(),
                    table=table_pattern(request.schema, request.table),
                )
            )
    return asked
