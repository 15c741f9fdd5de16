"""Initializing a home, for a new mesh or for one that this device has joined (protocol §9, §10)."""

import secrets
from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from functools import partial

import msgspec

from meshnode.api.views.common import MeshCreatedView
from meshnode.api.views.pairing import JoinView
from meshnode.engine.core.context import Context
from meshnode.engine.members.authority import issue_initial_records
from meshnode.engine.members.membership import add_records
from meshnode.errors import PairingError, UsageError
from meshnode.home.app_home import DATABASE
from meshnode.home.config import Config
from meshnode.home.database_file import DatabaseFile, create_private, database_of, encrypted_file, is_encrypted
from meshnode.home.directory import INCARNATION_BYTES, Home, choose_port
from meshnode.limits import LABEL_BYTES
from meshnode.model.formatting import is_printable_name
from meshnode.model.site import SiteKey, mesh_tag, short_text, site_text
from meshnode.runtime.engine import Engine
from meshnode.runtime.storage import environment
from meshnode.store.delivery import peers
from meshnode.store.sqlite import meta, migrations
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import write_guards
from meshnode.util.tasks import run_in_thread_shielded

SEED_BYTES = 32
MESH_ID_BYTES = 16  # protocol §3


async def create_mesh(home: Home, *, name: str) -> MeshCreatedView:
    """Create a mesh in a locked, uninitialized home. Writes keys, database, records and config, in that order."""
    check_name(name)
    if home.passphrase.may_ask:  # a prompt must run on the terminal's thread
        return _create_mesh(home, name)
    return await run_in_thread_shielded(lambda: _create_mesh(home, name))


def _create_mesh(home: Home, name: str) -> MeshCreatedView:
    home.begin()  # marks the home as unfinished until `_initialize_home` completes
    recovery = home.write_recovery_key(secrets.token_bytes(SEED_BYTES))
    key = home.write_site_key(secrets.token_bytes(SEED_BYTES))
    mesh_id = secrets.token_bytes(MESH_ID_BYTES)

    def first_records(context: Context, tx: Tx) -> None:
        issue_initial_records(context, tx, recovery, name)

    chosen_port = _initialize_home(home, key, mesh_id, recovery.public_key, name, first_records)
    return MeshCreatedView(
        site=site_text(key.site),
        short=short_text(key.site),
        name=name,
        mesh_tag=mesh_tag(mesh_id).hex(),
        home=str(home.path),
        recovery_key=str(home.recovery_key_path),
        port=chosen_port,
    )


class JoinedMesh(msgspec.Struct, frozen=True):
    mesh_id: bytes
    founder: bytes  # the founder's public key
    inviter: bytes
    records: tuple[bytes, ...]
    addresses: tuple[str, ...]  # the inviter's (protocol §11)


def initialize_joined_home(home: Home, key: SiteKey, mesh: JoinedMesh, name: str) -> int:
    return _initialize_home(home, key, mesh.mesh_id, mesh.founder, name, partial(store_admission, mesh=mesh))


def store_admission(context: Context, tx: Tx, mesh: JoinedMesh) -> None:
    """Store the inviter's records and addresses. Raises PairingError unless they make this device a member."""
    assert context.key is not None
    add_records(context, tx, mesh.records, peer=mesh.inviter)
    if not context.membership.is_peer(context.key.site, context.key.public_key):
        raise PairingError("the inviter's records do not make this device a member: ask for another invite")
    for address in mesh.addresses:
        peers.save_address(tx, mesh.inviter, address, context.env.wall_ms())


def join_view(home: Home, key: SiteKey, mesh: JoinedMesh, name: str, inviter_name: str) -> JoinView:
    return JoinView(
        site=site_text(key.site),
        short=short_text(key.site),
        name=name,
        mesh_tag=mesh_tag(mesh.mesh_id).hex(),
        home=str(home.path),
        inviter=site_text(mesh.inviter),
        inviter_name=inviter_name,
    )


def _initialize_home(
    home: Home, key: SiteKey, mesh_id: bytes, founder: bytes, name: str, fill: Callable[[Context, Tx], None]
) -> int:
    """Create the database after `Home.begin`, populate it with `fill`, and finish the home. Return its port."""
    _remove_unfinished(home, key)
    incarnation = secrets.token_bytes(INCARNATION_BYTES)
    file = _new_database(home, key)
    with closing(file.writer()) as database:
        context = Engine.create(
            database, environment(file), key=key, mesh_id=mesh_id, founder_public_key=founder, incarnation=incarnation
        ).context
        with context.transaction() as tx:
            fill(context, tx)
    port = choose_port(home)
    home.write_config(Config(name=name, port=port))
    home.write_port(port)  # needed if config.toml already existed without a port
    home.write_incarnation(incarnation)
    home.finish()
    return home.port


def check_name(name: str) -> None:
    """Raise UsageError if a membership record cannot carry this device name."""
    if name.isspace():
        raise UsageError("a device name must not be only spaces")
    if not name or len(name.encode("utf-8", "replace")) > LABEL_BYTES or not is_printable_name(name):
        raise UsageError(f"a device name must have 1 to {LABEL_BYTES} bytes and no control characters")


def _remove_unfinished(home: Home, key: SiteKey) -> None:
    """Remove the database state that an interrupted attempt to create or join a mesh left behind.

    The default database is deleted whole. One that the user chose may hold application tables, so only meshnode's are
    dropped, and only if they do not belong to another site.
    """
    if home.database_path == home.path / DATABASE:
        for suffix in ("", "-wal", "-shm"):
            home.database_path.with_name(home.database_path.name + suffix).unlink(missing_ok=True)
    elif home.database_path.exists():
        with closing(database_of(home).writer()) as database, database.transaction() as tx:
            if migrations.is_present(tx) and meta.read(tx, meta.SITE) in (None, key.site):
                write_guards.remove_all(tx)
                migrations.remove(tx)


def _new_database(home: Home, key: SiteKey) -> DatabaseFile:
    """Return the file for the node's tables, creating it unless the application already has."""
    path = home.database_path
    if home.encrypt and path.exists() and not is_encrypted(path):
        raise UsageError(f"the database {path} already exists and is not encrypted; encrypt it first or use a new file")
    create_private(path)
    return replace(encrypted_file(path, key), manifest=home.manifest_path) if home.encrypt else database_of(home)
