"""Parse an mDNS announcement and verify its attestation. No I/O (protocol §11)."""

from collections.abc import Callable, Iterable, Mapping
from enum import StrEnum

import msgspec

from meshnode.errors import MalformedError
from meshnode.limits import LABEL_BYTES, RECORD_BYTES
from meshnode.model.record import ENDPOINT, EndpointAttestation, open_record_untrusted


class Attested(msgspec.Struct, frozen=True):
    signer: bytes
    port: int
    boot: bytes
    issued: int


# Opens an attestation record; raises UnknownSignerError for a site not in the keyring, EnvelopeError otherwise.
OpenAttestation = Callable[[bytes], Attested]


def attestation_opener(mesh_id: bytes, key_of: Callable[[bytes], bytes | None]) -> OpenAttestation:
    """Return a verifier for one mesh's attestations. It calls `key_of` each time, so the keyring may change."""

    def open_untrusted(data: bytes) -> Attested:
        record = open_record_untrusted(data, mesh_id=mesh_id, key_of=key_of, content_type=ENDPOINT)
        if not isinstance(record.body, EndpointAttestation):
            raise MalformedError("the announcement's signed record is not an endpoint attestation")
        return Attested(record.signer, record.body.port, record.body.boot, record.body.issued)

    return open_untrusted


class Announcement(msgspec.Struct, frozen=True):
    """One resolved service instance, not yet verified."""

    instance: str
    site: bytes
    tag: bytes  # identifies the mesh without revealing its id
    port: int
    addresses: tuple[str, ...]
    attestation: bytes
    nearby: int = 0  # the nearby pairing port, or 0
    name: str = ""


def parse_txt_untrusted(
    instance: str, port: int | None, properties: Mapping[bytes, bytes | None], addresses: Iterable[str]
) -> Announcement:
    """Parse a resolved instance. Raises MalformedError unless it is a valid version 1 announcement."""
    if properties.get(b"v") != b"1":
        raise MalformedError("the announcement is not version 1")
    site = _hex(properties.get(b"site"), 16, "site")
    tag = _hex(properties.get(b"tag"), 8, "tag")
    attestation = properties.get(b"att") or b""
    if len(attestation) > RECORD_BYTES:
        raise MalformedError("the announcement's attestation exceeds the record size limit")
    if port is None or not 0 < port < 65536:
        raise MalformedError("the announcement has no port")
    return Announcement(instance, site, tag, port, tuple(addresses), attestation, *_nearby(properties))


def _nearby(properties: Mapping[bytes, bytes | None]) -> tuple[int, str]:
    """Return the nearby pairing port and device name, treating invalid values as absent."""
    near, name = properties.get(b"near") or b"", properties.get(b"name") or b""
    if not (near.isdigit() and len(near) <= 5 and 0 < int(near) < 65536) or len(name) > LABEL_BYTES:
        return 0, ""
    return int(near), name.decode("utf-8", "replace")


def _hex(value: bytes | None, size: int, name: str) -> bytes:
    # Exactly lower-case hex: bytes.fromhex would also take spaces and capitals.
    if value is not None and len(value) == 2 * size and all(digit in b"0123456789abcdef" for digit in value):
        return bytes.fromhex(value.decode("ascii"))
    raise MalformedError(f"the announcement's {name} is not {2 * size} lower-case hex digits")


class AnnouncementStatus(StrEnum):
    VERIFIED = "verified"  # signed by a member, so its addresses are dialed
    UNKNOWN_SITE = "unknown-site"  # not from a member, so it cannot be verified
    OTHER_MESH = "other-mesh"  # not from a member, and has another mesh's tag
    NO_ATTESTATION = "no-attestation"
    WRONG_PORT = "wrong-port"  # its attestation is for a different port
    BAD_ATTESTATION = "bad-attestation"  # it does not verify, or is by another site
    MALFORMED = "malformed"
    OWN = "own"


class SeenAnnouncement(msgspec.Struct, frozen=True):
    """An announcement's contents and status. `reason` explains why it is not verified."""

    instance: str
    standing: AnnouncementStatus
    reason: str
    site: bytes | None = None
    tag: bytes | None = None
    port: int = 0
    addresses: tuple[str, ...] = ()
