"""Encrypt a bundle for the devices that may read it (protocol §8.12).

```
file = MARK, count: u16, box * count, encrypted(bundle)
```

Each box holds the file's random key for one device. It names neither that device nor the writer, so a reader tries them
all. Anyone can make such a box: it is the bundle's seal that proves who wrote it.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import batched
from typing import Final

from nacl import bindings as sodium
from nacl.exceptions import CryptoError

from meshnode.codec import cbor
from meshnode.codec.digest import blake3_256
from meshnode.codec.framing import frame
from meshnode.model.site import SiteKey
from meshnode.offline.bundles.bundle_format import MAGIC
from meshnode.offline.bundles.encrypted_file import EncryptedInput, EncryptedOutput, Input, Output, damaged_error

# A reader of plain bundles sees a header in a later format and the start of a long frame, so it asks for an upgrade.
MARK: Final = MAGIC + frame(cbor.encode({"t": "bundle", "v": 2})) + b"\x00\x08\x00\x00"
_COUNT_BYTES: Final = 2
_BOX_BYTES: Final = sodium.crypto_box_SEALBYTES + sodium.crypto_secretstream_xchacha20poly1305_KEYBYTES


def encrypt_for(file: Output, public_keys: Iterable[bytes]) -> EncryptedOutput:
    """Start a file that only the devices with these site keys can read."""
    file_key = sodium.crypto_secretstream_xchacha20poly1305_keygen()
    boxes = list(_boxes(file_key, public_keys))
    header = MARK + len(boxes).to_bytes(_COUNT_BYTES) + b"".join(boxes)
    file.write(header)
    return EncryptedOutput(file, file_key, blake3_256(header))


def _boxes(file_key: bytes, public_keys: Iterable[bytes]) -> Iterator[bytes]:
    for public_key in public_keys:
        with suppress(CryptoError):  # no device can have an invalid key
            yield sodium.crypto_box_seal(file_key, sodium.crypto_sign_ed25519_pk_to_curve25519(public_key))


def decrypt_untrusted(file: Input, key: SiteKey) -> Input | None:
    """Return the plaintext of a bundle, which is `file` itself if it is not encrypted.

    Return None if it is encrypted for other devices. Raises CodecError if it is truncated.
    """
    if file.read(len(MARK)) != MARK:
        return file
    count = _read_exactly(file, _COUNT_BYTES)
    boxes = _read_exactly(file, int.from_bytes(count) * _BOX_BYTES)  # at most 5 MiB
    file_key = _open_own_box(boxes, key)
    if file_key is None:
        return None
    return EncryptedInput(file, file_key, blake3_256(MARK + count + boxes))


def _read_exactly(file: Input, size: int) -> bytes:
    data = file.read(size)
    if len(data) < size:
        raise damaged_error()
    return data


def _open_own_box(boxes: bytes, key: SiteKey) -> bytes | None:
    public = sodium.crypto_sign_ed25519_pk_to_curve25519(key.public_key)
    secret = sodium.crypto_sign_ed25519_sk_to_curve25519(key.secret)
    for box in batched(boxes, _BOX_BYTES, strict=True):
        with suppress(CryptoError):
            return sodium.crypto_box_seal_open(bytes(box), public, secret)
    return None
