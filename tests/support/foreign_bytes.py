"""Encoding for the independent peer: deterministic CBOR, signed structures, frame schemas (protocol §2 to §4, §8).

Written from the protocol's text, sharing no code with the node under test.
"""

import time
from collections.abc import Callable
from typing import Any

import cbor2
from blake3 import blake3
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

EVENT = "sovm/ssp-event-v1"
VOUCH = "sovm/ssp-vouch-v1"
ROLE = "sovm/ssp-role-v1"
RETIREMENT = "sovm/ssp-retirement-v1"
BINDING = "sovm/ssp-transport-binding-v1"
SCHEMA_RECORDS = {"sovm/ssp-table-v1", "sovm/ssp-version-v1", "sovm/ssp-cut-v1"}
FEATURES = [  # protocol §13
    "offer",
    "verify",
    "void",
    "covering",
    "live",
    "deflate",
    "progress",
    "schema",
    "backlog",
    "iroh",
    "blobs",
    "state",
    "checksums",
    "ancestry",
    "deleted",
    "changesets",
    "zstd",
]

Frame = dict[str, Any]
Hlc = tuple[int, int]

# The exact fields of each frame in protocol §8, with a validator for each field.
_U64 = 2**64


def _is_uint(value: Any) -> bool:
    return type(value) is int and 0 <= value < _U64


def _is_bytes(length: int | None = None) -> Callable[[Any], bool]:
    return lambda value: type(value) is bytes and (length is None or len(value) == length)


def _is_text(value: Any) -> bool:
    return type(value) is str


def _is_label(value: Any) -> bool:
    return type(value) is str and len(value.encode()) <= 128


def _is_hlc(value: Any) -> bool:
    return type(value) is list and len(value) == 2 and all(map(_is_uint, value))


def _list_of(check: Callable[[Any], bool]) -> Callable[[Any], bool]:
    return lambda value: type(value) is list and all(map(check, value))


def _map_of(key: Callable[[Any], bool], item: Callable[[Any], bool]) -> Callable[[Any], bool]:
    return lambda value: type(value) is dict and all(key(k) and item(v) for k, v in value.items())


def _exactly(**fields: Callable[[Any], bool]) -> Callable[[Any], bool]:
    return lambda value: (
        type(value) is dict
        and value.keys() == fields.keys()
        and all(check(value[name]) for name, check in fields.items())
    )


_is_epoch = _is_bytes(8)
_is_site = _is_bytes(16)
_is_inbound = _exactly(
    epoch=_is_epoch, next=_is_uint, digest=lambda value: type(value) is bytes and len(value) in (0, 32)
)


def _is_entry(value: Any) -> bool:
    names = type(value) is list and len(value) == 5 and _is_site(value[0]) and all(map(_is_text, value[1:3]))
    return names and all(map(_is_uint, value[3:]))


def _is_offered(value: Any) -> bool:
    """Validate an offer's `events`: per author, ascending delta-encoded times; at most 1024 (protocol §14)."""
    return (
        type(value) is dict
        and 1 <= sum(map(len, value.values())) <= 3 * 1024
        and all(_is_site(site) and _are_names(entries) for site, entries in value.items())
    )


def _are_names(entries: Any) -> bool:
    names, physical = [], 0
    for start in range(0, len(entries), 3):
        above, logical, short_id = entries[start : start + 3]
        if not (_is_uint(above) and _is_uint(logical) and _is_bytes(16)(short_id)):
            return False
        physical += above
        names.append((physical, logical, short_id))
    return bool(names) and names == sorted(set(names))


def _is_ascending(most: int) -> Callable[[Any], bool]:
    return lambda value: type(value) is list and len(value) <= most and value == sorted(set(value))


def _with_optional(check: Callable[[Any], bool], key: str, is_valid: Callable[[Any], bool]) -> Callable[[Any], bool]:
    return lambda value: (
        check({name: item for name, item in value.items() if name != key})
        and (key not in value or is_valid(value[key]))
    )


def _items(*checks: Callable[[Any], bool]) -> Callable[[Any], bool]:
    return lambda value: (
        type(value) is list
        and len(value) == len(checks)
        and all(check(item) for check, item in zip(checks, value, strict=True))
    )


def _is_bool(value: Any) -> bool:
    return type(value) is bool


_is_t = _is_text
_is_ack = _exactly(
    t=_is_t,
    epoch=_is_epoch,
    no=_is_uint,
    digest=_is_bytes(32),
    hlc=_is_hlc,
    rejected=_list_of(_is_uint),
    held=_is_uint,
    dropped=_is_uint,
)
_is_batch = _exactly(
    t=_is_t, epoch=_is_epoch, no=_is_uint, clock=_map_of(_is_site, _is_uint), events=_list_of(_is_bytes())
)
_is_phase = _exactly(
    stage=lambda value: value in ("state", "history", "done"),
    done=_is_uint,
    total=_is_uint,
    until=_is_hlc,
    omits=_is_bool,
)
_is_table_request = _with_optional(
    _exactly(t=_is_t, id=_is_epoch, what=lambda value: value == "table", schema=_is_text, table=_is_text),
    "covering",
    lambda value: value is True,
)
_is_site_request = _exactly(t=_is_t, id=_is_epoch, what=lambda value: value == "site", site=_is_site)

SHAPES: dict[str, Callable[[Any], bool]] = {
    "hello": _exactly(
        t=_is_t,
        v=lambda value: value == 1,
        site=_is_site,
        name=_is_label,
        software=_is_label,
        incarnation=_is_bytes(16),
        boot=_is_bytes(8),
        wall=_is_uint,
        hlc=_is_hlc,
        scope=_list_of(_is_text),
        features=_list_of(_is_text),
        inbound=lambda value: value is None or _is_inbound(value),
        max_hlc=_map_of(_is_site, _is_hlc),
    ),
    "ack": _with_optional(_is_ack, "wanted", lambda value: _list_of(_is_uint)(value) and _is_ascending(1024)(value)),
    "nak": _exactly(t=_is_t, epoch=_is_epoch, expected=_is_uint, reason=_is_label),
    "watermarks": _exactly(t=_is_t, after=_exactly(epoch=_is_epoch, no=_is_uint), entries=_list_of(_is_entry)),
    "request": lambda value: _is_table_request(value) or _is_site_request(value),
    "bye": _exactly(t=_is_t, code=_is_uint, reason=_is_label),
    "introduce": _exactly(t=_is_t, records=_list_of(_is_bytes())),
    "links": _exactly(t=_is_t, sites=lambda value: _list_of(_is_site)(value) and _is_ascending(64)(value)),
    "progress": _exactly(t=_is_t, have=_map_of(_is_site, _items(_is_uint, _is_bytes())), reports=_list_of(_is_bytes())),
    "backlog": _exactly(t=_is_t, events=_is_uint),
    "iroh": _exactly(t=_is_t, records=_list_of(_is_bytes())),
    "checksums-ask": _exactly(t=_is_t, id=_is_epoch, rescan=_list_of(_items(_is_text, _is_text))),
    "open": _exactly(t=_is_t, epoch=_is_epoch, next=_is_uint),
    "batch": _with_optional(_is_batch, "phase", _is_phase),
    "live": _is_batch,
    "offer": _exactly(t=_is_t, epoch=_is_epoch, no=_is_uint, events=_is_offered),
    "records": _exactly(t=_is_t, epoch=_is_epoch, no=_is_uint, records=_list_of(_is_bytes())),
    "answered": _exactly(t=_is_t, epoch=_is_epoch, no=_is_uint, id=_is_epoch),
}
CONTROL = SHAPES.keys() - {"open", "batch", "live", "offer", "records", "answered"}


def offered(*events: tuple[bytes, Hlc, bytes]) -> Frame:
    """Build an offer's `events` field from (author, HLC, event bytes) tuples."""
    packed: Frame = {}
    last: dict[bytes, int] = {}
    for site, (physical, logical), short_id in sorted((site, hlc, digest(data)[:16]) for site, hlc, data in events):
        packed.setdefault(site, []).extend((physical - last.get(site, 0), logical, short_id))  # type: ignore[call-overload]
        last[site] = physical
    return packed


def short_ids(offer: Frame) -> list[bytes]:
    """Return the ids in an offer, in the order that `wanted` indexes them."""
    return [entries[at] for _, entries in sorted(offer["events"].items()) for at in range(2, len(entries), 3)]


# --- Encoding and signing


def encode(value: Any) -> bytes:
    """Encode deterministic CBOR (protocol §2). cbor2's key order is correct because each map has one key type."""
    return cbor2.dumps(value, canonical=True)


def digest(data: bytes) -> bytes:
    """BLAKE3-256."""
    return bytes(blake3(data).digest())


def derive(context: str, material: bytes) -> bytes:
    """BLAKE3 derive_key, 32 bytes."""
    return bytes(blake3(material, derive_key_context=context).digest())


def keyed(key: bytes, data: bytes) -> bytes:
    """Keyed BLAKE3, 32 bytes."""
    return bytes(blake3(data, key=key).digest())


def framed(data: bytes) -> bytes:
    """Add the length prefix."""
    return len(data).to_bytes(4, "big") + data


def now_ms() -> int:
    return time.time_ns() // 1_000_000


class Site:
    """An Ed25519 site key (protocol §3)."""

    def __init__(self, seed: bytes) -> None:
        self._key = Ed25519PrivateKey.from_private_bytes(seed)
        self.public_key = self._key.public_key().public_bytes(Encoding.Raw, PublicFormat.Raw)
        self.site = digest(self.public_key)[:16]

    @classmethod
    def from_cose_key(cls, data: bytes) -> Site:
        """Load the contents of a key file from a node's home."""
        key = cbor2.loads(data)
        assert (key[1], key[-1]) == (1, 6), "an OKP key on Ed25519"
        return cls(key[-4])

    def sign(self, data: bytes) -> bytes:
        return self._key.sign(data)

    def seal(self, mesh: bytes, content_type: str, payload: Any, *, raw: bytes | None = None) -> bytes:
        """Build an untagged COSE_Sign1 (protocol §4, §9). `raw` replaces the encoded payload."""
        protected = encode({1: -8, 3: content_type, 4: self.site})
        body = raw if raw is not None else encode(payload)
        return encode([protected, {}, body, self.sign(encode(["Signature1", protected, mesh, body]))])

    def event(
        self,
        mesh: bytes,
        key: Any,
        columns: dict[str, Any] | None,
        hlc: Hlc,
        *,
        table: str = "notes",
        schema: str = "main",
        **more: Any,
    ) -> bytes:
        """Sign an upsert, or a delete if `columns` is None."""
        payload = {
            "table_schema": schema,
            "table_name": table,
            "row_key": key,
            "operation": "delete" if columns is None else "upsert",
            "payload": columns,
            "hlc_physical_ms": hlc[0],
            "hlc_logical": hlc[1],
        }
        return self.seal(mesh, EVENT, payload | more)

    def vouch(self, mesh: bytes, whom: Site, issued: Hlc, name: str = "foreigner") -> bytes:
        """Sign a vouch record."""
        payload = {"site": whom.site, "public_key": whom.public_key, "name": name, "issued": list(issued)}
        return self.seal(mesh, VOUCH, payload)

    def role(self, mesh: bytes, whom: Site, role: str, issued: Hlc) -> bytes:
        """Sign a role record."""
        return self.seal(mesh, ROLE, {"site": whom.site, "role": role, "issued": list(issued)})

    def retirement(self, mesh: bytes, whom: Site, cutoff: Hlc, issued: Hlc) -> bytes:
        """Sign a retirement record with an empty `honours` list."""
        payload = {"site": whom.site, "cutoff": list(cutoff), "honours": [], "issued": list(issued)}
        return self.seal(mesh, RETIREMENT, payload)


def opened(mesh: bytes, data: bytes, key_of: Callable[[bytes], bytes]) -> tuple[str, bytes, Frame]:
    """Verify a COSE_Sign1 strictly: (content type, signer, payload)."""
    protected, unprotected, payload, signature = strictly(data)
    header = strictly(protected)
    assert unprotected == {}
    assert header.keys() == {1, 3, 4}
    assert header[1] == -8
    content_type, signer = header[3], header[4]
    public_key = key_of(signer)
    assert digest(public_key)[:16] == signer
    try:
        signed = encode(["Signature1", protected, mesh, payload])
        Ed25519PublicKey.from_public_bytes(public_key).verify(signature, signed)
    except InvalidSignature as error:
        raise AssertionError(f"a {content_type} whose signature is wrong") from error
    return content_type, signer, strictly(payload)


def strictly(data: bytes) -> Any:
    """Decode CBOR and assert that its encoding is deterministic."""
    value = cbor2.loads(data)
    assert encode(value) == data, "not deterministic CBOR"
    return value
