"""Verify the signed binding between a site and the key that its transport proved (protocol §7.2)."""

from cryptography.hazmat.primitives.asymmetric import ec, ed25519
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from meshnode.codec.digest import blake3_256
from meshnode.errors import BadSignatureError, CloseCode, EnvelopeError, TransportError
from meshnode.limits import RECORD_BYTES
from meshnode.model.record import BINDING, open_binding_untrusted, split_record_untrusted
from meshnode.net.transport.interface import AuthenticatedPeer


def spki_digest(public_key: ed25519.Ed25519PublicKey | ec.EllipticCurvePublicKey) -> bytes:
    return blake3_256(public_key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo))


def authenticate_binding_untrusted(
    binding: bytes, mesh_id: bytes, transport: str, spki: bytes, instance: bytes
) -> AuthenticatedPeer:
    """Return the site that bound the key `spki`, or raise TransportError with code `not-authenticated`.

    If only the signature is wrong, the error's `site` is the one that the binding claims.
    """
    if len(binding) > RECORD_BYTES:
        raise refusal(f"the transport binding is too large: {len(binding)} bytes")
    try:
        bound, site = open_binding_untrusted(binding, mesh_id, transport)
    except BadSignatureError as error:  # the signature covers the mesh id
        reason = f"a device of another mesh answered, or the certificate is forged ({error.reason})"
        claimed_site = split_record_untrusted(binding, (BINDING,)).kid
        raise TransportError(reason, CloseCode.NOT_AUTHENTICATED, claimed_site) from error
    except EnvelopeError as error:
        raise refusal(f"the transport binding is damaged ({error.reason})") from error
    if bound.spki != spki:
        raise refusal("transport binding made for another certificate")
    return AuthenticatedPeer(site, bound.public_key, spki, instance)


def refusal(reason: str) -> TransportError:
    return TransportError(reason, CloseCode.NOT_AUTHENTICATED)
