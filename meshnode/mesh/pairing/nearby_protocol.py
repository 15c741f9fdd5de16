"""Nearby pairing as two sans-I/O state machines (protocol §10.4).

The guest commits to a nonce, the host commits, the guest reveals, and the host reveals. Both are therefore bound before
a code is shown. No frame before `near-welcome` discloses anything about the mesh.
"""

from dataclasses import dataclass

from meshnode.errors import PairingError, ProtocolError
from meshnode.mesh.pairing.invite_protocol import Turns, verify_admission_untrusted
from meshnode.model.site import site_id_of
from meshnode.wire.frame_decoder import decode_nearby_untrusted
from meshnode.wire.frames import NearHello, NearOpen, NearReveal, NearWelcome, NearYes, encode_frame
from meshnode.wire.pairing_code import NearbyParties, PairingRole, commitment, comparison_code, matches_commitment


@dataclass(frozen=True, slots=True)
class CodeComparison:
    """The code that the user compares with the other screen, and the other device's self-reported name."""

    code: str
    name: str


class Host:
    """The member's side."""

    def __init__(self, parties: NearbyParties, nonce: bytes, name: str) -> None:
        self._parties = parties
        self._nonce = nonce
        self._name = name
        self._turns = Turns()
        self._their_commitment = b""
        self.guest_name = self.guest_app = ""

    def receive_untrusted(self, cbor: bytes) -> CodeComparison | None:
        """Accept the guest's next frame. Return the code once it has revealed its nonce."""
        frame = decode_nearby_untrusted(cbor)
        self._turns.receive(frame, {None: NearHello, NearOpen: NearReveal, NearReveal: NearYes})
        if isinstance(frame, NearHello):
            self._their_commitment, self.guest_name = frame.commit, frame.name
            self.guest_app = frame.app or ""
        elif isinstance(frame, NearReveal):
            if not matches_commitment(self._parties, PairingRole.GUEST, self._their_commitment, frame.nonce):
                raise ProtocolError("the revealed nonce does not match the commitment")
            return CodeComparison(comparison_code(self._parties, self._nonce, frame.nonce), self.guest_name)
        return None

    def opened(self) -> bytes:
        """Return `near-open`, which lets the guest continue."""
        commit = commitment(self._parties, PairingRole.HOST, self._nonce)
        return self._turns.send(NearOpen(commit=commit, name=self._name), after=NearHello)

    def revealed(self) -> bytes:
        """Return `near-reveal`, once the guest has revealed its nonce."""
        return self._turns.send(NearReveal(nonce=self._nonce), after=NearReveal)

    def welcome(self, mesh_id: bytes, founder: bytes, records: tuple[bytes, ...], port: int) -> bytes:
        """Return `near-welcome`, once both users have confirmed and the vouch is durable."""
        return self._turns.send(NearWelcome(mesh=mesh_id, founder=founder, records=records, port=port), after=NearYes)


class Guest:
    """The joining device's side. It accepts `near-welcome` only after its user confirms, and with valid records."""

    def __init__(self, parties: NearbyParties, nonce: bytes, name: str) -> None:
        self._parties = parties
        self._nonce = nonce
        self._name = name
        self._their_commitment = b""
        self._turns = Turns()
        self.host_name = ""

    def hello(self, app: str) -> bytes:
        """Return `near-hello`, which commits to a nonce without revealing it."""
        commit = commitment(self._parties, PairingRole.GUEST, self._nonce)
        return self._turns.send(NearHello(commit=commit, name=self._name, app=app or None), after=None)

    def agreed(self) -> bytes:
        """Return `near-yes`, once the user has confirmed the code."""
        return self._turns.send(NearYes(), after=NearReveal)

    def receive_untrusted(self, cbor: bytes, now_ms: int) -> bytes | CodeComparison | NearWelcome:
        frame = decode_nearby_untrusted(cbor)
        self._turns.receive(frame, {NearHello: NearOpen, NearOpen: NearReveal, NearYes: NearWelcome})
        if isinstance(frame, NearOpen):
            self._their_commitment, self.host_name = frame.commit, frame.name
            return encode_frame(NearReveal(nonce=self._nonce))  # the state stays NearOpen until the host reveals too
        if isinstance(frame, NearReveal):
            if not matches_commitment(self._parties, PairingRole.HOST, self._their_commitment, frame.nonce):
                raise ProtocolError("the revealed nonce does not match the commitment")
            return CodeComparison(comparison_code(self._parties, frame.nonce, self._nonce), self.host_name)
        assert isinstance(frame, NearWelcome)
        return self._welcomed_untrusted(frame, now_ms)

    def _welcomed_untrusted(self, frame: NearWelcome, now_ms: int) -> NearWelcome:
        """Accept a welcome if its records make both this device and the host members. Raises PairingError."""
        own, host = self._parties.guest.public_key, self._parties.host.public_key
        membership = verify_admission_untrusted(frame.records, frame.mesh, frame.founder, site_id_of(own), now_ms)
        if not membership.is_peer(site_id_of(host), host):
            raise PairingError("the other device's records do not make it a member of its mesh: pair with another one")
        return frame
