"""Passphrase-protected site keys: PEM-encoded PKCS#8 (RFC 5958), using PBES2 with scrypt (RFC 7914) and AES-256-CBC.

`cryptography` reads this format, but only writes keys with 2,048 rounds of PBKDF2, which allows 2,000 guesses a second.
This module therefore writes the DER itself. It accepts only the parameters that it writes, so a crafted file cannot
raise the scrypt cost. `cryptography` is imported lazily, because unprotected keys do not need it.

CBC has no integrity check, so a damaged file could decrypt to a different, valid seed. A line after the PEM block,
which other readers ignore, holds a CRC-32 of the DER. It is optional, because older files lack it.
"""

import base64
import binascii
from typing import TYPE_CHECKING

from meshnode.errors import CodecError

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.ciphers import Cipher, modes

SEED_BYTES, SALT_BYTES, IV_BYTES = 32, 16, 16
_COST, _BLOCK, _PARALLEL = 1 << 14, 8, 8  # 16 MiB and about 0.3 s per guess; OpenSSL refuses to use more memory
_KEY_BYTES = 32
_CIPHERTEXT_BYTES = 64  # 48 bytes of PrivateKeyInfo, padded
_FIRST, _LAST = b"-----BEGIN ENCRYPTED PRIVATE KEY-----", b"-----END ENCRYPTED PRIVATE KEY-----"
_CHECKSUM = b"Checksum: "
_LINE = 64  # characters of base64 (RFC 7468)

_SEQUENCE = 0x30
_INTEGER = 0x02
_OCTETS = 0x04
_OID = 0x06
_PBES2 = bytes.fromhex("2a864886f70d01050d")
_SCRYPT = bytes.fromhex("2b06010401da47040b")
_AES_256_CBC = bytes.fromhex("60864801650304012a")
_PRIVATE_KEY_INFO = bytes.fromhex("302e020100300506032b657004220420")  # the DER that precedes an Ed25519 seed


def is_sealed(data: bytes) -> bool:
    """Return whether a key file is protected by a passphrase."""
    return _FIRST in data


def seal_seed(seed: bytes, passphrase: bytes, *, salt: bytes, iv: bytes) -> bytes:
    """Encrypt a seed and return the PEM. `salt` and `iv` must be random and never reused."""
    if (len(seed), len(salt), len(iv)) != (SEED_BYTES, SALT_BYTES, IV_BYTES):
        raise CodecError(f"seed, salt and IV must be {SEED_BYTES}, {SALT_BYTES} and {IV_BYTES} bytes")
    padding = _CIPHERTEXT_BYTES - len(_PRIVATE_KEY_INFO) - SEED_BYTES
    encryptor = _cipher(passphrase, salt, iv).encryptor()
    ciphertext = encryptor.update(_PRIVATE_KEY_INFO + seed + bytes([padding]) * padding) + encryptor.finalize()
    der = _der(salt, iv, ciphertext)
    text = base64.b64encode(der)
    lines = [text[at : at + _LINE] for at in range(0, len(text), _LINE)]
    return b"\n".join([_FIRST, *lines, _LAST, _checksum_line(der), b""])


def open_seed(data: bytes, passphrase: bytes) -> bytes | None:
    """Decrypt a seed, or return None if the passphrase is wrong. Raises CodecError for a malformed file."""
    body, _, trailer = data.partition(_FIRST)[2].partition(_LAST)
    try:
        der = base64.b64decode(b"".join(body.split()), validate=True)
    except binascii.Error as error:
        raise CodecError(f"not a passphrase-protected key: {error}") from error
    salt, iv, ciphertext = _parts(der)
    if _der(salt, iv, ciphertext) != der:
        raise CodecError("not a passphrase-protected key in meshnode's format")
    if _CHECKSUM in trailer and _checksum_line(der) not in trailer:
        raise CodecError("the key is damaged: its checksum does not match")
    decryptor = _cipher(passphrase, salt, iv).decryptor()
    plain = decryptor.update(ciphertext) + decryptor.finalize()
    seed = plain[len(_PRIVATE_KEY_INFO) :][:SEED_BYTES]
    padding = len(plain) - len(_PRIVATE_KEY_INFO) - SEED_BYTES
    # A wrong passphrase decrypts to random bytes, without the fixed header and the PKCS#7 padding.
    return seed if plain == _PRIVATE_KEY_INFO + seed + bytes([padding]) * padding else None


def passphrase_key(passphrase: bytes, salt: bytes) -> bytes:
    """Derive a 32-byte key from a passphrase. Deliberately slow."""
    from cryptography.hazmat.primitives.kdf.scrypt import Scrypt

    return Scrypt(salt=salt, length=_KEY_BYTES, n=_COST, r=_BLOCK, p=_PARALLEL).derive(passphrase)


def _checksum_line(der: bytes) -> bytes:
    return _CHECKSUM + b"%08x" % binascii.crc32(der)


def _cipher(passphrase: bytes, salt: bytes, iv: bytes) -> Cipher[modes.CBC]:
    from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

    key = passphrase_key(passphrase, salt)
    return Cipher(algorithms.AES(key), modes.CBC(iv))


def _parts(der: bytes) -> tuple[bytes, bytes, bytes]:
    """Extract the salt, IV and ciphertext by offset, without validating the surrounding DER."""
    # The layout is fixed, so a file with recognizable values shows the offsets.
    salt_marker, iv_marker = b"\x01" * SALT_BYTES, b"\x02" * IV_BYTES
    template = _der(salt_marker, iv_marker, b"\x03" * _CIPHERTEXT_BYTES)
    salt_at, iv_at = template.find(salt_marker), template.find(iv_marker)
    return der[salt_at : salt_at + SALT_BYTES], der[iv_at : iv_at + IV_BYTES], der[-_CIPHERTEXT_BYTES:]


def _der(salt: bytes, iv: bytes, ciphertext: bytes) -> bytes:
    costs = b"".join(_tagged(_INTEGER, _integer(each)) for each in (_COST, _BLOCK, _PARALLEL))
    derivation = _tagged(_OID, _SCRYPT) + _tagged(_SEQUENCE, _tagged(_OCTETS, salt) + costs)
    encryption = _tagged(_OID, _AES_256_CBC) + _tagged(_OCTETS, iv)
    parameters = _tagged(_SEQUENCE, derivation) + _tagged(_SEQUENCE, encryption)
    algorithm = _tagged(_OID, _PBES2) + _tagged(_SEQUENCE, parameters)
    return _tagged(_SEQUENCE, _tagged(_SEQUENCE, algorithm) + _tagged(_OCTETS, ciphertext))


def _tagged(tag: int, content: bytes) -> bytes:
    """Encode a DER value of up to 255 bytes. From 128 on, its length takes two bytes."""
    length = bytes([len(content)]) if len(content) < 0x80 else bytes([0x81, len(content)])
    return bytes([tag]) + length + content


def _integer(value: int) -> bytes:
    """Encode the content of a DER integer, with room for its sign bit."""
    return value.to_bytes(value.bit_length() // 8 + 1, "big")
