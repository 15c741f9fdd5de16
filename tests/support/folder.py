"""Devices that pair once, and then reach each other only through a sync folder."""

from contextlib import AsyncExitStack
from pathlib import Path

from meshnode import Node
from meshnode.node.open_options import OpenOptions

LOOPBACK = {"listen": "127.0.0.1", "mdns_enabled": False}


class FolderMember:
    def __init__(self, home: Path, folder: Path) -> None:
        self.home, self.folder = home, folder

    def on(self) -> Node:
        """Return a node that dials nobody."""
        settings = {**LOOPBACK, "sync_folder": str(self.folder)}
        return Node(self.home, wanted=OpenOptions(settings=settings, may_dial=lambda _: False))

    async def visit(self, **writes: str) -> dict[str, str]:
        """Start, read the folder, write these notes and stop. Return all notes."""
        async with self.on() as node:
            await sync(node)
            for key, body in writes.items():
                await node.put("notes", {"id": key}, {"body": body})
            return await notes(node)


async def paired(root: Path, *folders: Path) -> list[FolderMember]:
    """Pair a device for each folder. They share the empty table `notes`."""
    devices = [FolderMember(root / f"device{number}", folder) for number, folder in enumerate(folders)]
    async with AsyncExitStack() as stack:
        nodes = []
        for device in devices:
            device.folder.mkdir(parents=True, exist_ok=True)
            invite = (await nodes[0].invite()).invite if nodes else ""
            node = Node.open(device.home, name=device.home.name, invite=invite, freeze=False, **LOOPBACK)
            nodes.append(await stack.enter_async_context(node))
            await node.add_table("notes", {"id": "TEXT"}, {"body": "TEXT"})
        await nodes[0].wait_synced()
    return devices


async def sync(node: Node) -> None:
    """Run one round now, without the pause between bundles."""
    await node._folder.sync(stopping=True)
    assert not node._mesh.folder_problem


async def notes(node: Node) -> dict[str, str]:
    rows = []
    while page := await node.rows("notes", after=rows[-1].key if rows else None):
        rows += page
    return {row.key["id"]: row.columns["body"] for row in rows}


def files(folder: Path, pattern: str = "*") -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in sorted(folder.rglob(pattern)) if path.is_file()}


async def settle(*devices: FolderMember) -> None:
    """Run the devices in turn until none of them writes any more."""
    for _ in range(8):
        before = files(devices[0].folder)
        for device in devices:
            await device.visit()
        if files(devices[0].folder) == before:
            return
    raise AssertionError("idle devices keep writing")
