"""The invite handshake as two sans-I/O state machines (protocol §10)."""

from collections.abc import Iterable, Mapping

import msgspec

from meshnode.errors import CloseCode, ErrorText, PairingError, ProtocolError
from meshnode.limits import LABEL_BYTES, SKEW_MS
from meshnode.mesh.pairing.invite_format import Invite
from meshnode.mesh.pairing.proofs import (
    PairingParties,
    Proof,
    joiner_mac,
    joiner_signature,
    transcript,
    verify_inviter_proof,
)
from meshnode.model.hlc import beyond_skew
from meshnode.model.introduction import evaluate_records_untrusted
from meshnode.model.membership import Membership
from meshnode.model.site import SiteKey
from meshnode.wire.frame_decoder import decode_pairing_untrusted
from meshnode.wire.frames import Frame, Pair, Paired, PairHello, PairOpen, encode_frame


class Turns:
    """The state of a handshake, which is the last frame that one side has sent or received."""

    def __init__(self) -> None:
        self._last: type[Frame] | None = None

    def send(self, frame: Frame, after: type[Frame] | None) -> bytes:
        assert self._last is after
        self._last = type(frame)
        return encode_frame(frame)

    def receive(self, frame: Frame, expected: Mapping[type[Frame] | None, type[Frame]]) -> None:
        """Raise ProtocolError unless `expected` maps the last frame to this one."""
        if expected.get(self._last) is not type(frame):
            raise ProtocolError("unexpected pairing frame")
        self._last = type(frame)


class ProofReceived(msgspec.Struct, frozen=True):
    """The joiner sent its proof. The caller must check it, consume the invite and vouch in one transaction."""

    invite_id: bytes
    proof: Proof
    name: str
    app: str


class Joined(msgspec.Struct, frozen=True):
    records: tuple[bytes, ...]
    membership: Membership
    inviter_name: str


class Inviter:
    """The inviter's side. The parties' identities come from TLS, and invites from the store."""

    def __init__(self, parties: PairingParties, nonce: bytes) -> None:
        self._parties = parties
        self._nonce = nonce
        self._turns = Turns()
        self._joiner_nonce = b""
        self._invite_id = b""

    def receive_untrusted(self, cbor: bytes) -> PairHello | ProofReceived:
        frame = decode_pairing_untrusted(cbor)
        self._turns.receive(frame, {None: PairHello, PairOpen: Pair})
        if isinstance(frame, PairHello):
            self._joiner_nonce, self._invite_id = frame.nonce, frame.invite
            return frame
        assert isinstance(frame, Pair)
        t = transcript(self._parties, self._nonce, self._joiner_nonce)
        proof = Proof(self._parties, t, frame.public_key, frame.mac, frame.sig)
        return ProofReceived(self._invite_id, proof, frame.name, frame.app or "")

    def opened(self) -> bytes:
        """Return `pair-open`, once the invite is found to be usable."""
        return self._turns.send(PairOpen(nonce=self._nonce), after=PairHello)

    def paired(self, mac: bytes, records: tuple[bytes, ...], name: str) -> bytes:
        """Return `paired`, once the vouch is durable."""
        return self._turns.send(Paired(mac=mac, records=records, name=name), after=Pair)


class Joiner:
    """The joiner's side. It accepts `paired` only with a valid proof and records that make it a member."""

    def __init__(
        self, invite: Invite, parties: PairingParties, key: SiteKey, name: str, nonce: bytes, app: str
    ) -> None:
        if len(name.encode()) > LABEL_BYTES:
            raise PairingError(f"a device name must be at most {LABEL_BYTES} bytes")
        self._invite = invite
        self._parties = parties
        self._key = key
        self._name = name
        self._app = app
        self._nonce = nonce
        self._transcript = b""
        self._turns = Turns()

    def hello(self) -> bytes:
        return self._turns.send(PairHello(invite=self._invite.invite_id, nonce=self._nonce), after=None)

    def receive_untrusted(self, cbor: bytes, now_ms: int) -> bytes | Joined:
        frame = decode_pairing_untrusted(cbor)
        self._turns.receive(frame, {PairHello: PairOpen, Pair: Paired})
        if isinstance(frame, PairOpen):
            return self._pair(frame.nonce)
        assert isinstance(frame, Paired)
        return self._joined_untrusted(frame, now_ms)

    def _pair(self, inviter_nonce: bytes) -> bytes:
        """Return the `pair` frame, which proves that this device has the invite's secret and its own site key."""
        self._transcript = transcript(self._parties, inviter_nonce, self._nonce)
        mac = joiner_mac(self._invite.secret, self._transcript)
        sig = joiner_signature(self._key, self._transcript)
        return self._turns.send(
            Pair(public_key=self._key.public_key, name=self._name, mac=mac, sig=sig, app=self._app or None),
            after=PairOpen,
        )

    def _joined_untrusted(self, frame: Paired, now_ms: int) -> Joined:
        if not verify_inviter_proof(self._invite.secret, self._transcript, frame.mac):
            raise PairingError("the other device does not know this invite's secret: nothing was accepted from it")
        membership = verify_admission_untrusted(
            frame.records, self._invite.mesh_id, self._invite.founder, self._key.site, now_ms
        )
        return Joined(tuple(frame.records), membership, frame.name)


def verify_admission_untrusted(
    records: Iterable[bytes], mesh_id: bytes, founder: bytes, own_site: bytes, now_ms: int
) -> Membership:
    """Evaluate the records. Raises PairingError unless they make this device a member that can write now."""
    membership = evaluate_records_untrusted(records, mesh_id=mesh_id, founder_key=founder)
    own = membership.by_site.get(own_site)
    if own is None or own.cutoff is not None:
        raise PairingError("the inviter's records do not make this device a member: get an invite from another device")
    if beyond_skew(own.vouched_at.physical, now_ms):
        behind_s = (own.vouched_at.physical - now_ms) // 1000
        raise PairingError(
            f"this device's clock is {behind_s} s behind the mesh's, and the limit is {SKEW_MS // 1000} s: set the "
            "clock and try again. If it is right, correct the inviting device's clock and run "
            "`meshnode clock --repair` there",
            text=ErrorText.WRONG_CLOCK,
        )
    return membership


def too_old_error() -> PairingError:
    """Return the error for a device that rejects the key `app`, and so cannot tell applications apart."""
    message = "the other device's meshnode is too old to pair with an application's node: upgrade it"
    return PairingError(message, outcome="refused", text=ErrorText.OLDER_DEVICE)


REFUSED = {
    CloseCode.NOT_AUTHENTICATED: "the inviter refused: the invite is used, expired or not for this mesh; "
    "make a new one there with `meshnode invite`",
    CloseCode.RETIRED: "this device was retired from the mesh and cannot rejoin with its old key: "
    "start with a new home folder, or keep its rows by running `meshnode identity renew` in its current mesh first",
    CloseCode.OTHER_APP: "the other device's mesh belongs to another application: pair nodes that have the same `app` "
    "name. A node without a name needs a new home for each application",
}
"""The joiner's error message for each close code. The inviter reveals no more than the code."""
DECLINED_MESSAGE = (
    "the inviter refused: the request was denied, or the invite has been used or has expired; ask for a new one"
)
"""The joiner's error message for a refusal after it waited for approval."""
