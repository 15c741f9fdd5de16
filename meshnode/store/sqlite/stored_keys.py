"""The short form of an encoded row key with a token, in `meshnode_claims.row_key` and in the change feed.

It is a tag, the key without the strings that the tag stands for, and the length of the token. Keys with the same
columns keep their order. A key without a token has no short form, and starts with a CBOR map rather than a tag.
"""

from typing import Final

# The start of a key, and what precedes its token, by tag. These strings are part of the stored format.
_FORMS: Final = {b"\x01": (b"\xa2\x62id", b"\x71id:meshnode-token"), b"\x02": (b"", b":meshnode-token")}
_TOKEN_BYTES: Final = 9  # a CBOR integer


def shorten(key: bytes) -> bytes:
    for tag, (start, name) in _FORMS.items():
        head, found, token = key.rpartition(name)
        if found and len(token) <= _TOKEN_BYTES and head.startswith(start):
            return b"%b%b%b%c" % (tag, head[len(start) :], token, len(token))
    return key


def is_short(stored: bytes) -> bool:
    return stored[:1] in _FORMS


def expand(stored: bytes) -> bytes:
    if (form := _FORMS.get(stored[:1])) is None:
        return stored
    token_at = -1 - stored[-1]
    return b"".join((form[0], stored[1:token_at], form[1], stored[token_at:-1]))
