"""Give a copied home a new site identity in the same mesh (profile §8).

Like joining, this needs an invite, and the new key is vouched for before the database changes. The key is kept as
`site.key.new` until the database has switched, so a crash leaves one identity or the other and the invite can be
retried.
"""

from __future__ import annotations

import secrets
from contextlib import closing
from typing import TYPE_CHECKING

from meshnode.api.views.common import IdentityView
from meshnode.engine.delivery.incarnation import switch_site
from meshnode.errors import UsageError
from meshnode.features.pairing.invite_format import Invite, parse_invite_untrusted
from meshnode.features.pairing.invite_protocol import Joined
from meshnode.home.database_file import database_of
from meshnode.home.directory import INCARNATION_BYTES, Home
from meshnode.home.move_marker import clear_move_marker
from meshnode.model.site import short_text, site_text
from meshnode.runtime.bootstrap import SEED_BYTES, check_name
from meshnode.runtime.engine import Engine
from meshnode.runtime.storage import environment, wall_ms
from meshnode.store.delivery import peers
from meshnode.store.sqlite import meta
from meshnode.util.disk_sync import replace_file

if TYPE_CHECKING:
    from meshnode.features.pairing.invite_join import ProgressCallback


async def renew(
    home: Home, invite: str, *, name: str = "", timeout_s: float = 60.0, tell: ProgressCallback = lambda _text: None
) -> IdentityView:
    """Become a new site of the same mesh, keeping rows and log. The home must be locked and its node stopped.

    Raises InviteError and PairingError as `join` does, and UsageError if the invite is for another mesh.
    """
    from meshnode.features.pairing.invite_join import check_not_expired, pair  # loads QUIC

    parsed, device_name = parse_invite_untrusted(invite), name or home.config.name
    check_name(device_name)
    check_not_expired(parsed)
    finish_renewal(home)  # in case an earlier renewal was interrupted
    if _read_meta(home, meta.MESH_ID) != parsed.mesh_id:
        raise UsageError("the invite is for another mesh: move this device there with `meshnode join --merge`")
    old_site = _read_meta(home, meta.SITE)
    key = home.write_renewed_key(secrets.token_bytes(SEED_BYTES))
    joined, addresses = await pair(parsed, key, home.config, device_name, timeout_s, tell)
    _switch_database(home, parsed, joined, addresses)
    finish_renewal(home)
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
                database.rekey(key.database_key())
        home.write_incarnation(_read_meta(home, meta.INCARNATION))
        clear_move_marker(home)  # if the old identity was exported, that must not block the new one
        replace_file(home.renewed_key_path, home.site_key_path)


def _read_meta(home: Home, name: str) -> bytes:
    with closing(database_of(home).reader()) as reader, reader.snapshot() as tx:
        return meta.read_bytes(tx, name)


def _switch_database(home: Home, invite: Invite, joined: Joined, addresses: tuple[str, ...]) -> None:
    """Make the database belong to the new key, and store the inviter's records and addresses."""
    from meshnode.features.adoption import rematching  # not needed by `finish_renewal`, which every start runs

    file = database_of(home)
    with closing(file.writer()) as database:
        context = Engine.open(database, environment(file), None).context
        key = home.renewed_key()
        switch_site(context, key, invite.site, joined.records, secrets.token_bytes(INCARNATION_BYTES))
        with database.transaction() as tx:
            for address in addresses:
                peers.save_address(tx, invite.site, address, wall_ms())
            rematching.switch_id_blocks(tx)
