"""Signed records: membership changes, transport bindings and endpoint attestations (protocol §7, §9, §11)."""

from collections.abc import Callable
from typing import Any, Final

import msgspec

from meshnode.codec import cbor, cose
from meshnode.codec.digest import DIGEST_BYTES, blake3_256
from meshnode.codec.ed25519 import PUBLIC_KEY_BYTES
from meshnode.errors import CodecError, MalformedError, UsageError
from meshnode.limits import LABEL_BYTES, RECORD_BYTES
from meshnode.model.hlc import U64_MAX, Hlc
from meshnode.model.site import SITE_BYTES, SiteKey, site_id_of
from meshnode.model.transports import BINDING_TRANSPORTS, TRANSPORT_QUIC

VOUCH: Final = "sovm/ssp-vouch-v1"
ROLE: Final = "sovm/ssp-role-v1"
RETIREMENT: Final = "sovm/ssp-retirement-v1"
VOID: Final = "sovm/ssp-void-v1"
BINDING: Final = "sovm/ssp-transport-binding-v1"
ENDPOINT: Final = "sovm/ssp-endpoint-v1"
TRAVELLING: Final = (VOUCH, ROLE, RETIREMENT, VOID)  # the types that replicate (protocol §9, §16)

AUTHORITY: Final = "authority"
MEMBER: Final = "member"
READER: Final = "reader"
ROLES: Final = frozenset({AUTHORITY, MEMBER, READER})

BOOT_BYTES: Final = 8
PORT_MAX: Final = 65535


class Vouch(msgspec.Struct, frozen=True):
    """Admits a site with its key. Membership evaluation checks that the two match (protocol §9)."""

    site: bytes
    public_key: bytes
    name: str
    issued: Hlc


class Role(msgspec.Struct, frozen=True):
    """Sets a site's role from `issued` on."""

    site: bytes
    role: str
    issued: Hlc


class Retirement(msgspec.Struct, frozen=True):
    """Retires a site at `cutoff`. Of the records that it signed, only those in `honours` stay valid."""

    site: bytes
    cutoff: Hlc
    honours: tuple[bytes, ...]
    issued: Hlc


class Void(msgspec.Struct, frozen=True):
    """Cancels the events and records that its signer dated with a wrong clock (protocol §16).

    It covers the milliseconds `first` to `last`, up to the counter `logical`. Higher counters stay valid, so the signer
    can still write when that time really comes.
    """

    first: int
    last: int
    logical: int
    issued: Hlc

    def covers(self, hlc: Hlc) -> bool:
        return self.first <= hlc.physical <= self.last and hlc.logical <= self.logical


class TransportBinding(msgspec.Struct, frozen=True):
    """Ties a TLS key to the site whose `public_key` signed it (protocol §7)."""

    transport: str
    spki: bytes
    public_key: bytes
    issued: int


class EndpointAttestation(msgspec.Struct, frozen=True):
    """Announces the port on which a site listens (protocol §11)."""

    port: int
    boot: bytes
    issued: int


type Body = Vouch | Role | Retirement | Void | TransportBinding | EndpointAttestation


class Record(msgspec.Struct, frozen=True):
    record_id: bytes
    signer: bytes
    data: bytes
    content_type: str
    body: Body

    @property
    def issued(self) -> Hlc:
        """The issue time. Bindings and endpoint attestations have no logical counter."""
        issued = self.body.issued
        return issued if isinstance(issued, Hlc) else Hlc(issued, 0)


def _require_bytes(value: Any, length: int, what: str) -> bytes:
    if type(value) is not bytes or len(value) != length:
        raise MalformedError(f"{what} must be a byte string of {length} bytes")
    return value


def _require_unsigned(value: Any, most: int, what: str) -> int:
    if type(value) is not int or not 0 <= value <= most:
        raise MalformedError(f"{what} must be an unsigned integer of at most {most}")
    return value


def _require_text(value: Any, what: str) -> str:
    if type(value) is not str:
        raise MalformedError(f"{what} must be text")
    return value


def _parse_hlc(value: Any, what: str) -> Hlc:
    if type(value) is not list or len(value) != 2:
        raise MalformedError(f"{what} must be a pair of physical and logical time")
    return Hlc(_require_unsigned(value[0], U64_MAX, what), _require_unsigned(value[1], U64_MAX, what))


def _parse_vouch(fields: dict[str, Any]) -> Vouch:
    return Vouch(
        _require_bytes(fields["site"], SITE_BYTES, "site"),
        _require_bytes(fields["public_key"], PUBLIC_KEY_BYTES, "public_key"),
        _require_text(fields["name"], "name"),
        _parse_hlc(fields["issued"], "issued"),
    )


def _parse_role(fields: dict[str, Any]) -> Role:
    role = _require_text(fields["role"], "role")
    if role not in ROLES:
        raise MalformedError("role must be authority, member or reader")
    return Role(_require_bytes(fields["site"], SITE_BYTES, "site"), role, _parse_hlc(fields["issued"], "issued"))


def _parse_retirement(fields: dict[str, Any]) -> Retirement:
    honours = fields["honours"]
    if type(honours) is not list:
        raise MalformedError("honours must be an array of record ids")
    return Retirement(
        _require_bytes(fields["site"], SITE_BYTES, "site"),
        _parse_hlc(fields["cutoff"], "cutoff"),
        tuple(_require_bytes(each, DIGEST_BYTES, "an entry of honours") for each in honours),
        _parse_hlc(fields["issued"], "issued"),
    )


def _parse_void(fields: dict[str, Any]) -> Void:
    first, last, logical = (_require_unsigned(fields[name], U64_MAX, name) for name in ("first", "last", "logical"))
    issued = _parse_hlc(fields["issued"], "issued")
    if not issued.physical < first <= last:
        raise MalformedError("a void record must cover a range that starts after it was issued")
    return Void(first, last, logical, issued)


def _parse_binding(fields: dict[str, Any]) -> TransportBinding:
    if fields["transport"] not in BINDING_TRANSPORTS:
        raise MalformedError("transport must be quic or iroh")
    return TransportBinding(
        fields["transport"],
        _require_bytes(fields["spki"], DIGEST_BYTES, "spki"),
        _require_bytes(fields["public_key"], PUBLIC_KEY_BYTES, "public_key"),
        _require_unsigned(fields["issued"], U64_MAX, "issued"),
    )


def _parse_endpoint(fields: dict[str, Any]) -> EndpointAttestation:
    port = _require_unsigned(fields["port"], PORT_MAX, "port")
    if port == 0:
        raise MalformedError("port must not be 0")
    return EndpointAttestation(
        port, _require_bytes(fields["boot"], BOOT_BYTES, "boot"), _require_unsigned(fields["issued"], U64_MAX, "issued")
    )


# The field names, parser and class of each content type.
_SHAPES: Final[dict[str, tuple[frozenset[str], Callable[[dict[str, Any]], Body], type[Body]]]] = {
    VOUCH: (frozenset(("site", "public_key", "name", "issued")), _parse_vouch, Vouch),
    ROLE: (frozenset(("site", "role", "issued")), _parse_role, Role),
    RETIREMENT: (frozenset(("site", "cutoff", "honours", "issued")), _parse_retirement, Retirement),
    VOID: (frozenset(("first", "last", "logical", "issued")), _parse_void, Void),
    BINDING: (frozenset(("transport", "spki", "public_key", "issued")), _parse_binding, TransportBinding),
    ENDPOINT: (frozenset(("port", "boot", "issued")), _parse_endpoint, EndpointAttestation),
}
_TYPE_OF: Final[dict[type[Body], str]] = {shape[2]: content_type for content_type, shape in _SHAPES.items()}


def split_record_untrusted(data: bytes, content_types: tuple[str, ...] = TRAVELLING) -> cose.Envelope:
    """Check a record's size and type, and split its envelope. The signer's key need not be known yet."""
    if len(data) > RECORD_BYTES:
        raise MalformedError(f"a record of {len(data)} bytes exceeds the limit of {RECORD_BYTES}")
    content_type = cose.content_type_of_untrusted(data, content_types)
    if content_type is None:
        raise MalformedError("not a record of the expected type")
    return cose.split_untrusted(data, content_type)


def parse_record_untrusted(envelope: cose.Envelope, data: bytes) -> Record:
    """Parse a record whose signature has been verified. Raises MalformedError if its fields are invalid."""
    shape = _SHAPES.get(envelope.content_type)
    if shape is None:
        raise MalformedError(f"{envelope.content_type} is not a record type")
    try:
        fields = cbor.decode_untrusted(envelope.payload)
    except CodecError as error:
        raise MalformedError(str(error)) from None
    field_names, parse_body, _ = shape
    if type(fields) is not dict or fields.keys() != field_names:
        raise MalformedError(
            f"a record of type {envelope.content_type} must have exactly the fields {', '.join(sorted(field_names))}"
        )
    return Record(blake3_256(data), envelope.kid, data, envelope.content_type, parse_body(fields))


def open_record_untrusted(
    data: bytes, *, mesh_id: bytes, key_of: Callable[[bytes], bytes | None], content_type: str | None = None
) -> Record:
    """Verify and parse a record. Without `content_type`, any replicated type is accepted."""
    envelope = split_record_untrusted(data, TRAVELLING if content_type is None else (content_type,))
    cose.check_envelope(envelope, external_aad=mesh_id, key_of=key_of)
    return parse_record_untrusted(envelope, data)


def _payload(body: Body) -> bytes:
    """Encode a body as a CBOR map of its fields. The encoder takes lists, but not tuples."""
    fields = msgspec.structs.asdict(body)
    return cbor.encode({name: list(value) if isinstance(value, tuple) else value for name, value in fields.items()})


def seal_record(key: SiteKey, mesh_id: bytes, body: Body) -> bytes:
    """Sign a record. Raises UsageError if peers would reject it as malformed."""
    content_type = _TYPE_OF[type(body)]
    try:
        if isinstance(body, Vouch) and len(body.name.encode(errors="replace")) > LABEL_BYTES:
            raise MalformedError(f"a device name must be at most {LABEL_BYTES} bytes")
        data = cose.seal(content_type, key.site, _payload(body), external_aad=mesh_id, sign=key.sign)
        # Run the checks that peers will run.
        parse_record_untrusted(split_record_untrusted(data, (content_type,)), data)
    except (CodecError, MalformedError) as error:
        raise UsageError(f"cannot issue this signed record: {error}") from None
    return data


def seal_binding(key: SiteKey, external_aad: bytes, spki: bytes, issued: int, transport: str = TRANSPORT_QUIC) -> bytes:
    """Sign a binding between `key` and the TLS key with this SubjectPublicKeyInfo digest (protocol §7)."""
    return seal_record(key, external_aad, TransportBinding(transport, spki, key.public_key, issued))


def open_binding_untrusted(
    data: bytes, external_aad: bytes, transport: str = TRANSPORT_QUIC
) -> tuple[TransportBinding, bytes]:
    """Verify a binding and return it with the site that it authenticates. Raises EnvelopeError.

    A binding ties a transport's key to a site. It is self-certifying: its payload holds the site's public key, whose
    site id must equal the signer named in the envelope (`kid`).
    """
    envelope = split_record_untrusted(data, (BINDING,))
    binding = parse_record_untrusted(envelope, data).body
    if not isinstance(binding, TransportBinding) or site_id_of(binding.public_key) != envelope.kid:
        raise MalformedError("the binding's public key does not match its site id")
    if binding.transport != transport:
        raise MalformedError(f"transport must be {transport}")
    cose.check_signature(envelope, external_aad, binding.public_key)
    return binding, envelope.kid
