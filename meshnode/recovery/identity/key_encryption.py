"""Set, change or remove the passphrase of a home's keys. The home must be locked and its node stopped.

The site key is rewritten last, so an interrupted change can be repeated.
"""

from contextlib import suppress
from pathlib import Path

from meshnode.api.views.common import KeysView
from meshnode.errors import IdentityError, MeshError
from meshnode.home.directory import Home
from meshnode.home.key_file import is_protected, keyring_entry_name, read_key, write_key
from meshnode.home.passphrase import Passphrase, delete_passphrase, normalize_passphrase, save_passphrase
from meshnode.model.site import SiteKey, site_text
from meshnode.recovery.identity.renewal import finish_renewal


def protect(home: Home, passphrase: str, *, keyring: bool = False) -> KeysView:
    """Encrypt the keys with this passphrase. With `keyring`, also save it in the OS keyring to avoid prompts.

    Raises IdentityError, and changes nothing, if the current passphrase is wrong or no keyring is available.
    """
    return _rewrite(home, passphrase, keyring=keyring)


def unprotect(home: Home) -> KeysView:
    """Store the keys unencrypted, protected only by file permissions."""
    return _rewrite(home, None, keyring=False)


def _rewrite(home: Home, passphrase: str | None, *, keyring: bool) -> KeysView:
    """Write every key file under a new passphrase, or unencrypted if it is None."""
    secret = None if passphrase is None else normalize_passphrase(passphrase)
    finish_renewal(home)  # an interrupted `identity renew` may have yet to install its site key
    site_key, old_entry = home.site_key(), keyring_entry_name(home.site_key_path)
    other_paths = [path for path in (home.recovery_key_path, home.renewed_key_path) if path.exists()]
    other_keys = [(path, _read_secondary_key(home, path, passphrase)) for path in other_paths]
    entry = site_text(site_key.site) if keyring else None
    if entry is not None and passphrase is not None:
        save_passphrase(entry, passphrase)
    for path, file_key in (*other_keys, (home.site_key_path, site_key)):
        write_key(path, file_key.seed, secret, entry)
    if secret is None:
        home.passphrase.forget()
    else:
        home.passphrase.become(secret)
    if old_entry is not None and old_entry != entry:
        with suppress(MeshError):  # the old entry is no longer used
            delete_passphrase(old_entry)
    files = [str(path) for path in (*other_paths, home.site_key_path)]
    return KeysView(files=files, protected=secret is not None, keyring=keyring)


def _read_secondary_key(home: Home, path: Path, passphrase: str | None) -> SiteKey:
    """Read a secondary key, which an interrupted attempt may already have encrypted with the new passphrase."""
    if passphrase is not None and is_protected(path):
        with suppress(IdentityError):
            return read_key(path, Passphrase(passphrase))
    try:
        return read_key(path, home.passphrase)
    except IdentityError as error:
        raise IdentityError(f"{error}; or move it to a safe place off this device first") from error
