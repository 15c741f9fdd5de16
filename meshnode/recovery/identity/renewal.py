"""Give a copied or retired home a new site identity in the same mesh (protocol §8).

Like joining, this needs an invite, and the new key is vouched for before the database changes. The key is kept as
`site.key.new` until the database has switched, so a crash leaves one identity or the other and the invite can be
retried.
"""

import secrets
from contextlib import closing
from typing import TYPE_CHECKING

from meshnode.api.views.common import IdentityView
from meshnode.engine.core import ancestry_periods
from meshnode.engine.core.context import Context
from meshnode.engine.delivery.incarnation import switch_site
from meshnode.engine.members import purge
from meshnode.engine.members.membership import add_records
from meshnode.errors import MembershipError, UsageError
from meshnode.home.database_file import database_of
from meshnode.home.directory import INCARNATION_BYTES, Home
from meshnode.home.merge_files import backup_path
from meshnode.home.move_marker import clear_move_marker
from meshnode.mesh.pairing.invite_format import parse_invite_untrusted
from meshnode.model.hlc import LAST
from meshnode.model.site import SiteKey, short_text, site_text
from meshnode.runtime.bootstrap import SEED_BYTES, JoinedMesh, check_name, store_admission
from meshnode.runtime.engine import Engine
from meshnode.runtime.storage import environment, wall_ms
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.util.disk_sync import replace_file

if TYPE_CHECKING:
    from meshnode.mesh.pairing.invite_join import ProgressCallback


async def renew(
    home: Home, invite: str, *, name: str = "", timeout_s: float = 60.0, tell: ProgressCallback = lambda _text: None
) -> IdentityView:
    """Become a new site of the same mesh, keeping rows and log. The home must be locked and its node stopped.

    Unlike `join`, this drops the writes made since a retirement, which may be a thief's. They remain in a backup.
    Raises InviteError and PairingError as `join` does, and UsageError if the invite is for another mesh.
    """
    from meshnode.mesh.pairing.invite_join import check_not_expired, pair  # loads QUIC
    from meshnode.recovery.backup.backup import write_backup  # slow to load

    parsed, device_name = parse_invite_untrusted(invite), name or home.config.name
    check_name(device_name)
    check_not_expired(parsed)
    finish_renewal(home)  # in case an earlier renewal was interrupted
    if _read_meta(home, meta.MESH_ID) != parsed.mesh_id:
        raise UsageError("the invite is for another mesh: move this device there with `meshnode join --merge`")
    old_site = _read_meta(home, meta.SITE)
    key = home.write_renewed_key(secrets.token_bytes(SEED_BYTES))
    joined, addresses = await pair(parsed, key, home.config, device_name, timeout_s, tell)
    if joined.membership.is_kept_by_author(old_site, LAST):
        saved = write_backup(backup_path(home, wall_ms()), home)
        tell(f"any changes made since this device was retired remain only in {saved.file}")
    mesh = JoinedMesh(parsed.mesh_id, parsed.founder, parsed.site, joined.records, addresses)
    switch_identity(home, key, mesh, with_kept_writes=False)
    file = database_of(home, key)
    with closing(file.writer()) as database:
        Engine.open(database, environment(file), key)  # writes the manifest under the new key
    if name:
        home.change_setting("name", name)
    site_to_retire = "" if joined.membership.retired(old_site) is not None else site_text(old_site)
    return IdentityView(
        site=site_text(key.site), short=short_text(key.site), name=device_name, publishing=True, former=site_to_retire
    )


def finish_renewal(home: Home) -> None:
    """Install the new key if the database has already switched to it. Otherwise the old key stays in use.

    Call this with the home locked, before reading the site key. It also removes leftover temporary files.
    """
    home.sweep()
    if not home.renewed_key_path.exists() or not home.database_path.exists():
        return
    key, file = home.renewed_key(), database_of(home)
    if _read_meta(home, meta.SITE) == key.site:
        # An encrypted database's key derives from the site key, so it must change too.
        if file.key not in (None, key.database_key()):
            with closing(file.writer()) as database:
                with database.transaction() as tx:  # an application's files keep theirs, since they may be open
                    meta.write(tx, meta.FILE_KEY, meta.read(tx, meta.FILE_KEY) or file.key)
                database.rekey(key.database_key())
        home.write_incarnation(_read_meta(home, meta.INCARNATION))
        clear_move_marker(home)  # if the old identity was exported, that must not block the new one
        replace_file(home.renewed_key_path, home.site_key_path)


def _read_meta(home: Home, name: str) -> bytes:
    with closing(database_of(home).reader()) as reader, reader.snapshot() as tx:
        return meta.read_bytes(tx, name)


def switch_identity(home: Home, key: SiteKey, mesh: JoinedMesh, *, with_kept_writes: bool) -> None:
    """Give the home and its closed database to the renewed key, which `mesh` has admitted."""
    file = database_of(home)
    with closing(file.writer()) as database:
        engine = Engine.open(database, environment(file), None)
        context = engine.context
        # Still as the old site, which keeps its later writes if these records retire it.
        context.transact(lambda tx: add_records(context, tx, mesh.records, peer=mesh.inviter))
        try:
            context.transact(lambda tx: _continue_as(context, tx, key, mesh, with_kept_writes=with_kept_writes))
        except MembershipError:  # the key was admitted as a reader, so the next attempt needs another
            home.renewed_key_path.unlink()
            raise
        while engine.follow_schema():  # finishes the purge
            pass
    finish_renewal(home)


def _continue_as(context: Context, tx: Tx, key: SiteKey, mesh: JoinedMesh, *, with_kept_writes: bool) -> None:
    from meshnode.app_files.adoption import rematching  # not needed by `finish_renewal`, which every start runs
    from meshnode.recovery.identity.kept_writes import KeptWrites

    former = context.site
    switch_site(context, tx, key, secrets.token_bytes(INCARNATION_BYTES))
    store_admission(context, tx, mesh)
    ancestry_periods.announce_from_the_start(context, tx)
    if context.membership.is_kept_by_author(former, LAST):
        if with_kept_writes:
            KeptWrites(context, tx, former).sign_again()
        purge.begin(context, tx, [former])
    rematching.switch_id_blocks(tx)
    rematching.clear_reader_edits(tx)
