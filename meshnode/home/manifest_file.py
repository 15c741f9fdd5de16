"""The manifest as a file in the home, encrypted and authenticated under a key derived from the site key."""

import logging
from pathlib import Path
from typing import Final

import msgspec
from nacl.exceptions import CryptoError
from nacl.secret import SecretBox

from meshnode.codec.digest import derive_key
from meshnode.model.site import SiteKey
from meshnode.store.tables.manifest import Manifest
from meshnode.util.log_events import LogEvent, log_event
from meshnode.util.private_files import open_file, write_private

LOG = logging.getLogger("meshnode.storage")
_KEY_CONTEXT: Final = "meshnode manifest 1"


class ManifestFile(msgspec.Struct, frozen=True):
    """Implements `store.tables.manifest.ManifestStore`."""

    path: Path
    encrypted: bool = False  # whether the database is encrypted

    def load(self, key: SiteKey) -> Manifest | None:
        """Return the manifest, or None if it is missing, damaged or another device's."""
        try:
            with open_file(self.path) as file:
                return msgspec.msgpack.decode(_box(key).decrypt(file.read()), type=Manifest)
        except OSError, CryptoError, msgspec.DecodeError:
            return None

    def save(self, key: SiteKey, manifest: Manifest) -> None:
        """Replace the manifest atomically."""
        data = msgspec.msgpack.encode(msgspec.structs.replace(manifest, encrypted=self.encrypted))
        write_private(self.path, _box(key).encrypt(data))

    def warn(self, error: Exception) -> None:
        log_event(LOG, logging.WARNING, LogEvent.WORK_WAITS, work=f"updating {self.path}", reason=str(error))


def _box(key: SiteKey) -> SecretBox:
    return SecretBox(derive_key(_KEY_CONTEXT, key.seed))
