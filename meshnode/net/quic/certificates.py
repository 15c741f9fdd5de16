"""Create this node's TLS certificate and verify those of peers (protocol §7.1, §7.2).

A certificate proves possession of a TLS key, and the transport binding inside it ties that key to a site in this mesh.
Certificate authorities and dates are ignored: only retirement ends a site's access.
"""

from dataclasses import dataclass, field
from datetime import UTC, datetime

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519

from meshnode.errors import TransportError
from meshnode.model.record import seal_binding
from meshnode.model.site import SiteKey
from meshnode.model.transports import TRANSPORT_QUIC
from meshnode.net.transport.binding import authenticate_binding_untrusted, refusal, spki_digest
from meshnode.net.transport.interface import AuthenticatedPeer

BINDING_OID = x509.ObjectIdentifier("2.25.288181926021832004010977585273114422337")
_NAME = x509.Name([])  # empty, because any host on the LAN can obtain the certificate
_FROM = datetime(2000, 1, 1, tzinfo=UTC)
_UNTIL = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)

TlsKey = ed25519.Ed25519PrivateKey | ec.EllipticCurvePrivateKey


@dataclass(frozen=True, slots=True)
class EndpointIdentity:
    """This node's TLS identity. The TLS key is generated at each start and never stored."""

    mesh_id: bytes
    key: SiteKey
    certificate: x509.Certificate
    spki: bytes  # BLAKE3-256 of the certificate's SubjectPublicKeyInfo
    tls_key: TlsKey = field(repr=False)

    @classmethod
    def create(cls, mesh_id: bytes, key: SiteKey, now_ms: int) -> EndpointIdentity:
        """Generate a TLS key and bind it to the site. `now_ms` is recorded but never checked."""
        tls_key = ed25519.Ed25519PrivateKey.generate()
        spki = spki_digest(tls_key.public_key())
        binding = seal_binding(key, mesh_id, spki, now_ms)
        return cls(mesh_id, key, self_signed(tls_key, binding), spki, tls_key)


def self_signed(tls_key: TlsKey, binding: bytes | None, *, serial: int | None = None) -> x509.Certificate:
    builder = (
        x509.CertificateBuilder()
        .subject_name(_NAME)
        .issuer_name(_NAME)
        .public_key(tls_key.public_key())
        .serial_number(serial or x509.random_serial_number())
        .not_valid_before(_FROM)
        .not_valid_after(_UNTIL)
    )
    if binding is not None:
        builder = builder.add_extension(x509.UnrecognizedExtension(BINDING_OID, binding), critical=False)
    digest = None if isinstance(tls_key, ed25519.Ed25519PrivateKey) else hashes.SHA256()  # Ed25519 has its own hash
    return builder.sign(tls_key, digest)


def authenticate_untrusted(certificates: list[x509.Certificate], mesh_id: bytes) -> AuthenticatedPeer:
    """Return the site that presented `certificates`, or raise TransportError with code `not-authenticated`."""
    if len(certificates) != 1:
        raise refusal("no certificate" if not certificates else f"{len(certificates)} certificates instead of one")
    spki, binding = _read_untrusted(certificates[0])
    # The TLS key changes at each start, so it also serves as the instance id.
    return authenticate_binding_untrusted(binding, mesh_id, TRANSPORT_QUIC, spki, instance=spki)


def _read_untrusted(certificate: x509.Certificate) -> tuple[bytes, bytes]:
    """Return the SPKI digest and binding. Hostile DER can raise any exception, so all become a refusal."""
    try:
        public_key = certificate.public_key()
        extension = certificate.extensions.get_extension_for_oid(BINDING_OID).value
        if not isinstance(public_key, ed25519.Ed25519PublicKey) and not (
            isinstance(public_key, ec.EllipticCurvePublicKey) and isinstance(public_key.curve, ec.SECP256R1)
        ):
            raise refusal("the TLS key is neither Ed25519 nor P-256")
        if not isinstance(extension, x509.UnrecognizedExtension):
            raise refusal("certificate without a transport binding")
        return spki_digest(public_key), extension.value
    except x509.ExtensionNotFound as error:
        raise refusal("certificate without a transport binding") from error
    except TransportError:  # one of the refusals above
        raise
    except Exception as error:
        raise refusal(f"the certificate cannot be read ({type(error).__name__})") from error
