"""Key files, plain and protected. An input is tried as the whole file and as the DER inside the PEM armour."""

import base64
import tempfile
from pathlib import Path

from meshnode.codec import pkcs8
from meshnode.codec.ed25519 import private_to_cose
from meshnode.errors import IdentityError
from meshnode.home import key_file
from meshnode.home.passphrase import Passphrase
from meshnode.model.site import SiteKey

pkcs8._COST = 2  # the real scrypt cost allows three inputs per second

SEED = bytes(range(32))
PROTECTED = pkcs8.seal_seed(SEED, b"secret", salt=b"s" * 16, iv=b"i" * 16)
BEGIN, *BODY, END, CHECKSUM = PROTECTED.splitlines()


def seeds():
    in_keyring = b"Passphrase kept by the keyring as: entry\n" + PROTECTED
    return [private_to_cose(SEED), PROTECTED, in_keyring, base64.b64decode(b"".join(BODY))]


def check(data):
    armoured = [BEGIN, base64.b64encode(data), END]
    return any([opens(data), opens(b"\n".join(armoured)), opens(b"\n".join([*armoured, CHECKSUM]))])


def opens(content):
    with tempfile.NamedTemporaryFile(buffering=0) as file:
        file.write(content)
        path = Path(file.name)
        try:
            key_file.read_plain_text(path)
            key = key_file.read_key(path, Passphrase("secret"))
        except IdentityError:
            return False
    # Damage to a protected key can be detected only if the file has its checksum line.
    if BEGIN not in content or content.rstrip().endswith(END + b"\n" + CHECKSUM):
        assert key.site == SiteKey.from_seed(SEED).site, "a damaged file was read as a different key"
    return True
