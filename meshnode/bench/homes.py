"""Creates homes for benchmark nodes, admitting members directly without a pairing handshake."""

import secrets
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from meshnode.bench.workload import add_table
from meshnode.errors import CloseCode, StoreError
from meshnode.home.config import Config
from meshnode.home.directory import JOINING, Home
from meshnode.mesh.pairing.invite_listener import PairingJobs
from meshnode.model.iroh_address import IrohAddress, iroh_id
from meshnode.node.local import LocalNode, open_local
from meshnode.runtime.bootstrap import SEED_BYTES, JoinedMesh, create_mesh, initialize_joined_home
from meshnode.store.sqlite import stored_events
from meshnode.util.sqlite_uri import sqlite_uri


async def create_founder_home(folder: Path) -> Home:
    home = Home(folder, Config())
    home.prepare()
    await create_mesh(home, name=folder.name)
    async with open_local(home.reloaded(), writing=True) as node:
        await add_table(node)
    return home.reloaded()


async def create_member_homes(founder: Home, folders: list[Path], address: str) -> list[Home]:
    """Create member homes that have the benchmark table and know the founder's address."""
    async with open_local(founder, writing=True) as node:
        homes = [await _admit(node, folder, address) for folder in folders]
    for home in homes:
        async with open_local(home, writing=True) as node:
            await add_table(node)
    return homes


async def iroh_address(home: Home, socket_address: str) -> str:
    """Return the iroh address of a node that will listen at `socket_address`."""
    async with open_local(home, writing=True) as node:
        return IrohAddress(iroh_id(home.site_key(), node.storage.engine.context.mesh_id), "", (socket_address,)).text()


async def _admit(node: LocalNode, folder: Path, address: str) -> Home:
    """Create a home in `folder` for a new member of the mesh of `node`, which listens at `address`."""
    home = Home(folder, Config())
    home.prepare()
    home.begin(JOINING)  # marks the home unfinished until it is initialized below
    key = home.write_site_key(secrets.token_bytes(SEED_BYTES))
    records = await PairingJobs(node.storage).grant_access(key.public_key, folder.name)
    if isinstance(records, CloseCode):  # admission was refused
        raise StoreError(f"could not admit {folder.name}: {records.name.lower()}")
    context = node.storage.engine.context
    initialize_joined_home(
        home, key, JoinedMesh(context.mesh_id, context.founder, context.site, records, (address,)), folder.name
    )
    return home.reloaded()


@contextmanager
def open_read_only(path: Path) -> Iterator[sqlite3.Connection]:
    """Open a node's database directly, so that queries do not count as the node's work."""
    with closing(sqlite3.connect(sqlite_uri(path, "ro"), uri=True, isolation_level=None)) as connection:
        yield connection


def number(connection: sqlite3.Connection, sql: str, *values: object) -> float:
    """Return a query's single number, or 0 if there is none."""
    return float((connection.execute(sql, values).fetchone() or (0,))[0] or 0)


def event_bytes(connection: sqlite3.Connection) -> float:
    """Return the average size of the latest events."""
    latest = "SELECT event FROM meshnode_log ORDER BY position DESC LIMIT 1000"
    return number(connection, f"SELECT avg({stored_events.SIZE_SQL}) FROM ({latest})")  # noqa: S608  # constant SQL


def log_end(connection: sqlite3.Connection) -> int:
    return int(number(connection, "SELECT max(position) FROM meshnode_log"))


def database_bytes(connection: sqlite3.Connection) -> int:
    """Return the database size, including pages still in the WAL."""
    return int(number(connection, "PRAGMA page_count") * number(connection, "PRAGMA page_size"))
