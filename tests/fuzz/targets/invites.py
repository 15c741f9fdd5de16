"""Invites. An input is either the pasted text, or the CBOR body, which is given a correct checksum."""

import base64

from meshnode.codec import cbor
from meshnode.codec.digest import blake3_256
from meshnode.errors import InviteError
from meshnode.mesh.pairing.invite_format import PREFIX, parse_invite_untrusted


def seeds():
    ids = {"mesh": b"m" * 16, "site": b"s" * 16, "founder": b"f" * 32, "secret": b"x" * 16}
    body = cbor.encode({"v": 1, **ids, "addrs": ["127.0.0.1:4433", "[::1]:4433"], "expires": 1_800_000_000_000})
    return [body, with_checksum(body).encode()]


def with_checksum(body):
    return PREFIX + base64.b32encode(body + blake3_256(body)[:4]).decode()


def check(data):
    for text in (data.decode(errors="surrogateescape"), with_checksum(data)):
        try:
            invite = parse_invite_untrusted(text)
        except InviteError:
            continue
        assert parse_invite_untrusted(invite.text()) == invite
        return True
    return False
