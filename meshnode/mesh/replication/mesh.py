"""A node's view of the mesh: stored state, combined with the network's state while it is online."""

import asyncio
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from meshnode.errors import ErrorText, UsageError
from meshnode.home.config import Config, require_enabled
from meshnode.home.network_settings import NetworkSettings
from meshnode.mesh.replication.peer_status import MeshSnapshot, PeerState
from meshnode.model.membership import Member
from meshnode.runtime.peers import Offline
from meshnode.runtime.runtime import Runtime
from meshnode.runtime.site_lookup import find_site, named_sites
from meshnode.runtime.storage import wall_ms
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx

if TYPE_CHECKING:  # a stopped node does not load QUIC
    from meshnode.mesh.replication.network import Network


class FolderInbox(msgspec.Struct, frozen=True):
    """What the sync folder shows to be missing on this device."""

    unread: frozenset[str] = frozenset()  # sites with a bundle that is not imported
    has_gap: bool = False  # an imported bundle builds on events that have not arrived


class Mesh:
    """Holds the current `Network`, if any, and reads snapshots of the other members."""

    settings: NetworkSettings  # set when a node starts running

    def __init__(self, runtime: Runtime) -> None:
        self.network: Network | None = None
        self.lock = asyncio.Lock()  # held while the network is started, stopped or reconfigured
        self.is_online = False  # stays true while the network is restarted, as during a join
        self.network_problem = ""  # why the network failed to start
        self.folder_lock = asyncio.Lock()  # held while the sync folder is read or written
        self.folder_problem = ""  # why the sync folder cannot be used
        self.folder_inbox: FolderInbox | None = None  # None until the sync folder has been read
        self.folder_read_at = 0.0  # when the last finished reading began, by `time.monotonic`
        self._runtime = runtime
        self._last_states: Mapping[bytes, PeerState] = {}

    def attach(self, network: Network) -> None:
        self.network = self._runtime.peers = network
        self.is_online, self.network_problem = True, ""

    def detach(self, problem: str = "") -> Network | None:
        self.is_online = self.is_online and not problem
        self.network_problem = problem
        self._last_states = {site: state.disconnected() for site, state in self.peer_states.items()}
        network, self.network = self.network, None
        self._runtime.peers = Offline()
        return network

    def require_network(self) -> Network:
        if self.network is None:
            require_enabled(self.config)  # raises a more specific error if a setting is the cause
            cause = f"the network did not start ({self.network_problem})" if self.network_problem else "sync is paused"
            raise UsageError(
                f"{cause}: resume with `set_online(True)`, or restart the node", text=ErrorText.NOT_SYNCING
            )
        return self.network

    @property
    def config(self) -> Config:
        """The settings in effect, or those in the file if the node is stopped."""
        return self.settings.config if self._runtime.running else self._runtime.home.config

    @property
    def home_path(self) -> Path:
        return self._runtime.home.path

    @property
    def own_name(self) -> str:
        """This device's name. A stopped node has no `settings`, so its name comes from the settings file."""
        return self.settings.name if self._runtime.running else self._runtime.home.config.name

    @property
    def port(self) -> int:
        """The UDP port in use or, while offline, the one that the node would listen on."""
        if self.network is not None:
            return self.network.port
        return self.settings.config.port if self._runtime.running else self._runtime.home.port

    def addresses(self) -> list[str]:
        from meshnode.home.interfaces import reachable_addresses  # most commands do not need it

        is_listening = self.network is None or self.port  # Hyperswarm alone has no port
        return reachable_addresses(self.config, self.port) if is_listening else []

    @property
    def peer_states(self) -> Mapping[bytes, PeerState]:
        """The last known state of each peer. Get it on the event loop; any thread may use the result."""
        return self._last_states if self.network is None else self.network.peer_states

    def snapshot(self, tx: Tx, states: Mapping[bytes, PeerState]) -> MeshSnapshot:
        own = meta.read_bytes(tx, meta.SITE)
        return MeshSnapshot(tx, self._runtime.membership(tx), own, states, wall_ms(), self.own_name)

    async def read[T](self, query: Callable[[MeshSnapshot], T]) -> T:
        states = self.peer_states
        return await self._runtime.storage.read(lambda tx: query(self.snapshot(tx, states)))

    def others(self, tx: Tx, peer: str | None) -> list[Member]:
        """Return all other members, or the one with this name or site id. Raises unless exactly one matches."""
        own = meta.read_bytes(tx, meta.SITE)
        members = [member for member in self._runtime.membership(tx).members() if member.site != own]
        if peer is None:
            return members
        wanted = find_site(peer, named_sites(tx, members), "other device")
        return [member for member in members if member.site == wanted]
