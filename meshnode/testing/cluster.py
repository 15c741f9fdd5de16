"""Runs nodes on loopback and decides which of them can reach each other. Both test meshes are built on this."""

import asyncio
import socket
import tempfile
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import permutations
from pathlib import Path
from typing import Any, Final, NamedTuple, Protocol

from meshnode.errors import BehindError, ClosedError, NotFoundError, UsageError
from meshnode.home.config import Config, with_settings
from meshnode.home.config_file import change_settings
from meshnode.home.directory import Home
from meshnode.model.site import site_text
from meshnode.net.host.addresses import Address
from meshnode.node.node import Node
from meshnode.node.open_options import OpenOptions
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx

DEFAULT_NAMES: Final = ("a", "b")
TIMEOUT_S: Final = 60.0
_LOOPBACK: Final = "127.0.0.1"
_MANAGED: Final = frozenset({"name", "listen", "port", "peers", "mdns_enabled"})
_POLL_S: Final = 0.02  # while a node has not heard of a new member


class Runner[N](Protocol):
    """Runs nodes on some event loop. `N` is the object that the test uses: a `Node` or a `BlockingNode`."""

    async def start(self, node: Node) -> N: ...

    async def call[T](self, node: N, operation: Callable[[Node], Awaitable[T]]) -> T: ...

    async def stop(self, node: N) -> None: ...


@dataclass(slots=True)
class _Device[N]:
    name: str
    home: Path
    port: int
    side: int  # devices reach only those on the same side of the partitions
    node: N


class _Identity(NamedTuple):
    mesh_id: bytes
    site: str


class Cluster[N]:
    """The implementation of `LocalMesh`, which documents the methods."""

    def __init__(self, runner: Runner[N], names: Sequence[str], settings: Mapping[str, Any]) -> None:
        if managed := sorted(_MANAGED & settings.keys()):
            raise UsageError(f"a test mesh chooses the setting {managed[0]!r} itself: leave it out")
        with_settings(Config(), settings)  # raises for an invalid setting, before any node starts
        self._runner = runner
        self._names = names or DEFAULT_NAMES
        self._settings = settings
        self._devices: list[_Device[N]] = []
        self._folder: tempfile.TemporaryDirectory[str] | None = None

    @property
    def nodes(self) -> list[N]:
        self._open_folder()
        return [device.node for device in self._devices]

    async def open(self) -> None:
        if self._folder is not None:
            raise UsageError("this test mesh is already open")
        self._folder = tempfile.TemporaryDirectory(prefix="meshnode-", ignore_cleanup_errors=True)
        try:
            for name in self._names:
                await self.add(name, paired=True)
            await self.wait_synced(TIMEOUT_S)
        except BaseException:
            await self.close()
            raise

    async def close(self) -> None:
        devices, folder = self._devices, self._folder
        self._devices, self._folder = [], None
        try:
            await asyncio.gather(*(self._runner.stop(device.node) for device in devices))
        finally:
            if folder is not None:
                await asyncio.to_thread(folder.cleanup)

    async def add(self, name: str, *, paired: bool) -> N:
        """Start a node on the first node's side of any partition. If `paired`, it joins that node's mesh."""
        if not isinstance(name, str) or any(device.name == name for device in self._devices):
            raise UsageError(f"each node needs its own name, as a string: cannot use {name!r}")
        home = Path(tempfile.mkdtemp(prefix="", dir=self._open_folder()))
        port = _free_port()
        first = self._devices[0] if self._devices else None
        invite, peers = "", []
        if paired and first is not None:
            invite = (await self._runner.call(first.node, Node.invite)).invite
            peers = await self._addresses_in_mesh_of(first)
        network = {"name": name, "listen": _LOOPBACK, "port": port, "peers": peers, "mdns_enabled": False}
        await asyncio.to_thread(change_settings, Home(home).config_path, {**self._settings, **network})
        node = await self._start(name, home, invite)
        self._devices.append(device := _Device(name, home, port, first.side if first else 0, node))
        await self._reconnect([device])
        return node

    async def restart(self, node: N) -> N:
        device = self._device_of(node)
        await self._runner.stop(node)
        device.node = await self._start(device.name, device.home)
        await self._reconnect([device])
        return device.node

    async def partition(self, nodes: Sequence[N]) -> None:
        """Cut these nodes off from the rest as one group, or without any, isolate every node."""
        groups = [[self._device_of(node) for node in nodes]] if nodes else [[device] for device in self._devices]
        first_unused_side = 1 + max((device.side for device in self._devices), default=0)
        sides = {device.name: side for side, devices in enumerate(groups, first_unused_side) for device in devices}
        await self._reconnect(self._devices, sides)

    async def heal(self) -> None:
        await self._reconnect(self._devices, {device.name: 0 for device in self._devices})

    async def wait_synced(self, timeout_s: float) -> None:
        """Wait for each pair of nodes that are in the same mesh and on the same side of any partition."""
        self._open_folder()  # raises if the mesh is closed
        deadline = asyncio.get_running_loop().time() + timeout_s
        identities = [(device, await self._identity(device)) for device in self._devices]
        for (device, own), (peer, other) in permutations(identities, 2):
            if device.side == peer.side and own.mesh_id == other.mesh_id:
                wait = partial(_wait_for_peer, site=other.site, name=peer.name, deadline=deadline)
                await self._runner.call(device.node, wait)

    async def _start(self, name: str, home: Path, invite: str = "") -> N:
        options = OpenOptions(invite=invite, may_dial=partial(self._may_dial, name))
        return await self._runner.start(Node(home, wanted=options))

    def _may_dial(self, name: str, address: Address) -> bool:
        """Return whether the address belongs to a node on the named node's side of any partition."""
        sides = {device.side for device in self._devices if device.name == name}
        return any(device.port == address.port and device.side in sides for device in self._devices)

    async def _reconnect(self, devices: Sequence[_Device[N]], sides: Mapping[str, int] | None = None) -> None:
        """Restart the devices' networks, which drops their connections and their dial backoff.

        Devices move to their new `sides` only while offline, or events could cross an old and a new connection.
        """
        self._open_folder()  # raises if the mesh is closed
        online = [device for device in devices if await self._runner.call(device.node, _is_online)]
        for device in online:
            await self._runner.call(device.node, partial(Node.set_online, online=False))
        for device in devices:
            device.side = (sides or {}).get(device.name, device.side)
            peers = [each for each in await self._addresses_in_mesh_of(device) if each != _address(device)]
            await self._runner.call(device.node, partial(_set_peers, peers=peers))
        for device in online:
            await self._runner.call(device.node, partial(Node.set_online, online=True))
            device.port = await self._runner.call(device.node, _port) or device.port  # another program may have it now

    async def _addresses_in_mesh_of(self, device: _Device[N]) -> list[str]:
        """Return the addresses of the nodes in this device's mesh. A node that was added unpaired has its own mesh."""
        mesh_id = (await self._identity(device)).mesh_id
        return [_address(each) for each in self._devices if (await self._identity(each)).mesh_id == mesh_id]

    async def _identity(self, device: _Device[N]) -> _Identity:
        """Read a node's identity, which a join can change. Its whole status would take many times as long."""
        return await self._runner.call(device.node, lambda node: node.storage.read(_read_identity))

    def _device_of(self, node: N) -> _Device[N]:
        for device in self._devices:
            if device.node is node:
                return device
        raise UsageError("expected a node of this test mesh; after `restart`, use the node that it returned")

    def _open_folder(self) -> str:
        """Return the temporary folder of the homes. Raises ClosedError unless the mesh is open."""
        if self._folder is None:
            raise ClosedError("the test mesh is not open: use it inside its `with` block")
        return self._folder.name


def _read_identity(tx: Tx) -> _Identity:
    return _Identity(meta.read_bytes(tx, meta.MESH_ID), site_text(meta.read_bytes(tx, meta.SITE)))


async def _is_online(node: Node) -> bool:
    node.refuse_ended()
    return node._mesh.is_online


async def _port(node: Node) -> int:
    return node._mesh.port


async def _set_peers(node: Node, *, peers: list[str]) -> None:
    if node._mesh.config.peers != peers:
        await node.set_config({"peers": peers})


async def _wait_for_peer(node: Node, *, site: str, name: str, deadline: float) -> None:
    """Wait until `node` is in sync with a peer. Raises BehindError at `deadline`, a time of the event loop."""
    clock = asyncio.get_running_loop().time
    while True:
        try:
            await node.wait_synced(site, timeout_s=round(max(0.0, deadline - clock()), 1))
        except NotFoundError:  # the peer's membership record has not reached this node yet
            if clock() >= deadline:
                raise BehindError(f"sync is incomplete: not every node has heard of {name!r}") from None
            await asyncio.sleep(_POLL_S)
        else:
            return


def _address[N](device: _Device[N]) -> str:
    return f"{_LOOPBACK}:{device.port}"


def _free_port() -> int:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        probe.bind((_LOOPBACK, 0))
        return int(probe.getsockname()[1])
