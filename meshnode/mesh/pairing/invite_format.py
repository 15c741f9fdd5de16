"""Encode and parse the text of an invite, which is also the content of its QR code (protocol §10)."""

import base64
import binascii
import hmac
import re
from dataclasses import dataclass, field

from meshnode import limits
from meshnode.codec import cbor
from meshnode.codec.digest import blake3_256, derive_key
from meshnode.errors import CodecError, ErrorText, InviteError, MalformedError
from meshnode.model.iroh_address import IrohAddress, parse_iroh_address_untrusted

PREFIX = "meshnode-invite:"
VERSION = 1
IROH_VERSION = 2  # adds the field `iroh`
SECRET_BYTES = 16

_CHECK_BYTES = 4
_ADDRESS_BYTES = 300  # one "host:port": a DNS name has at most 253 bytes
_TEXT_CHARS = 16 * limits.KIB  # limit for pasted text; the largest invite has under 10,000 characters
_FIELDS = frozenset({"v", "mesh", "site", "founder", "secret", "addrs", "expires"})
_SIZES = {"mesh": 16, "site": 16, "founder": 32, "secret": SECRET_BYTES}
_QUOTED_LINE = re.compile(r"(?<!\S)>+")  # the markers of a quoted reply, also where its lines were joined
_PUNCTUATION = "\"'`“”„‘’‚«»<>().,"  # added around an invite by chat, mail and prose
_MISTYPED = "this invite was mistyped or cut short: copy it again in full, or show the QR code"


@dataclass(frozen=True, slots=True)
class Invite:
    """Passed to the joiner out of band. Any holder of `secret` may join, once, until `expires_ms`."""

    mesh_id: bytes
    site: bytes
    founder: bytes
    secret: bytes = field(repr=False)
    addrs: tuple[str, ...]
    expires_ms: int
    iroh: IrohAddress | None = None

    def text(self) -> str:
        """Return the prefix followed by the CBOR and checksum in lowercase, unpadded base32."""
        body = cbor.encode(
            {
                "v": VERSION,
                "mesh": self.mesh_id,
                "site": self.site,
                "founder": self.founder,
                "secret": self.secret,
                "addrs": list(self.addrs),
                "expires": self.expires_ms,
            }
            | ({} if self.iroh is None else {"v": IROH_VERSION, "iroh": self.iroh.text()})
        )
        checked = body + blake3_256(body)[:_CHECK_BYTES]
        return PREFIX + _base32(checked)

    @property
    def invite_id(self) -> bytes:
        return invite_id(self.secret)

    def expired(self, now_ms: int) -> bool:
        """Return whether the invite has expired at `now_ms`. The inviter's clock is authoritative."""
        return now_ms > self.expires_ms


def invite_id(secret: bytes) -> bytes:
    """Derive an id that identifies an invite on the wire without revealing its secret."""
    return derive_key("meshnode 2026 invite id v1", secret)[:8]


def parse_invite_untrusted(text: str) -> Invite:
    """Read a pasted or scanned invite, ignoring case, whitespace, quoting and a final period. Raises InviteError."""
    if len(text) > _TEXT_CHARS:
        raise InviteError("this is too long to be an invite")
    compact = "".join(_QUOTED_LINE.sub("", text).split()).strip(_PUNCTUATION).lower()
    if not compact.startswith(PREFIX):
        raise InviteError(f"an invite must begin with {PREFIX}")
    body = _decode_checked(compact.removeprefix(PREFIX).rstrip("="))
    try:
        fields = cbor.decode_untrusted(body)
    except CodecError as error:
        raise InviteError(f"this invite is damaged: {error}") from error
    if not isinstance(fields, dict) or type(fields.get("v")) is not int:
        raise InviteError("this invite is damaged: it has no version field")
    if fields["v"] not in (VERSION, IROH_VERSION):
        raise InviteError(
            "this invite was made by another version of meshnode: upgrade this device", text=ErrorText.NEWER_INVITE
        )
    return _invite_of(fields)


def _decode_checked(encoded: str) -> bytes:
    try:
        data = base64.b32decode(encoded.upper() + "=" * (-len(encoded) % 8))
    except (binascii.Error, ValueError) as error:
        raise InviteError(_MISTYPED) from error
    body, check = data[:-_CHECK_BYTES], data[-_CHECK_BYTES:]
    if not body or not hmac.compare_digest(check, blake3_256(body)[:_CHECK_BYTES]):
        raise InviteError(_MISTYPED)
    if _base32(data) != encoded:
        # The decoder ignores the unused bits of the last character. Accept only the canonical text.
        raise InviteError(_MISTYPED)
    return body


def _base32(data: bytes) -> str:
    return base64.b32encode(data).decode().rstrip("=").lower()


def _invite_of(fields: dict[object, object]) -> Invite:
    damaged = InviteError("this invite is damaged: ask for a new one")
    if fields.keys() != (_FIELDS if fields["v"] == VERSION else _FIELDS | {"iroh"}):
        raise damaged
    parts: dict[str, bytes] = {}
    for name, size in _SIZES.items():
        value = fields[name]
        if not isinstance(value, bytes) or len(value) != size:
            raise damaged
        parts[name] = value
    addrs, expires = fields["addrs"], fields["expires"]
    if not isinstance(addrs, list) or type(expires) is not int or expires < 0:
        raise damaged
    texts = [addr for addr in addrs if isinstance(addr, str) and 0 < len(addr.encode()) <= _ADDRESS_BYTES]
    if len(texts) != len(addrs):
        raise damaged
    kept = tuple(texts[: limits.ADDRESSES_PER_SITE])
    try:
        iroh = parse_iroh_address_untrusted(str(fields["iroh"])) if "iroh" in fields else None
    except MalformedError as error:
        raise damaged from error
    return Invite(parts["mesh"], parts["site"], parts["founder"], parts["secret"], kept, expires, iroh)
