"""Nearby pairing as two sans-I/O state machines (profile §10.4).

The guest commits to a nonce, the host commits, the guest reveals, and the host reveals. Both are therefore bound before
a code is shown. No frame before `near-welcome` discloses anything about the mesh.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto

from meshnode.errors import PairingError, ProtocolError
from meshnode.features.pairing.invite_protocol import verify_admission_untrusted
from meshnode.model.site import site_id_of
from meshnode.runtime.bootstrap import JoinedMesh
from meshnode.wire.frame_decoder import decode_nearby_untrusted
from meshnode.wire.frames import NearHello, NearOpen, NearReveal, NearWelcome, NearYes, encode_frame
from meshnode.wire.pairing_code import NearbyParties, PairingRole, commitment, comparison_code, matches_commitment


@dataclass(frozen=True, slots=True)
class GuestIdentified:
    """The guest sent its name. The caller decides whether it may continue."""

    name: str


@dataclass(frozen=True, slots=True)
class CodeComparison:
    """The code that the user compares with the other screen, and the other device's self-reported name."""

    code: str
    name: str


@dataclass(frozen=True, slots=True)
class GuestConfirmed:
    """The guest's user confirmed that the codes match."""


class _HostState(Enum):
    HELLO = auto()
    NAMED = auto()
    REVEAL = auto()
    COMPARED = auto()
    AGREED = auto()
    DONE = auto()


class Host:
    """The member's side."""

    def __init__(self, parties: NearbyParties, nonce: bytes, name: str) -> None:
        self._parties = parties
        self._nonce = nonce
        self._name = name
        self._state = _HostState.HELLO
        self._their_commitment = b""
        self.guest_name = ""

    def receive_untrusted(self, cbor: bytes) -> GuestIdentified | CodeComparison | GuestConfirmed:
        frame = decode_nearby_untrusted(cbor)
        if self._state is _HostState.HELLO and isinstance(frame, NearHello):
            self._state = _HostState.NAMED
            self._their_commitment, self.guest_name = frame.commit, frame.name
            return GuestIdentified(frame.name)
        if self._state is _HostState.REVEAL and isinstance(frame, NearReveal):
            if not matches_commitment(self._parties, PairingRole.GUEST, self._their_commitment, frame.nonce):
                raise ProtocolError("the revealed nonce does not match the commitment")
            self._state = _HostState.COMPARED
            return CodeComparison(comparison_code(self._parties, self._nonce, frame.nonce), self.guest_name)
        if self._state is _HostState.COMPARED and isinstance(frame, NearYes):
            self._state = _HostState.AGREED
            return GuestConfirmed()
        raise ProtocolError("unexpected nearby pairing frame")

    def opened(self) -> bytes:
        """Return `near-open`, which lets the guest continue."""
        assert self._state is _HostState.NAMED
        self._state = _HostState.REVEAL
        return encode_frame(NearOpen(commit=commitment(self._parties, PairingRole.HOST, self._nonce), name=self._name))

    def revealed(self) -> bytes:
        """Return `near-reveal`, once the guest has revealed its nonce."""
        assert self._state is _HostState.COMPARED
        return encode_frame(NearReveal(nonce=self._nonce))

    def welcome(self, mesh_id: bytes, founder: bytes, records: tuple[bytes, ...], port: int) -> bytes:
        """Return `near-welcome`, once both users have confirmed and the vouch is durable."""
        assert self._state is _HostState.AGREED
        self._state = _HostState.DONE
        return encode_frame(NearWelcome(mesh=mesh_id, founder=founder, records=records, port=port))


class _GuestState(Enum):
    START = auto()
    OPEN = auto()  # waits for near-open
    REVEAL = auto()  # waits for near-reveal
    COMPARED = auto()
    AGREED = auto()  # waits for near-welcome
    DONE = auto()


@dataclass(frozen=True, slots=True)
class Welcome:
    """The mesh that the host described. The host's IP address comes from the connection."""

    mesh_id: bytes
    founder: bytes
    records: tuple[bytes, ...]
    port: int

    def at(self, host: bytes, address: str) -> JoinedMesh:
        return JoinedMesh(self.mesh_id, self.founder, host, self.records, (address,))


class Guest:
    """The joining device's side. It accepts `near-welcome` only after its user confirms, and with valid records."""

    def __init__(self, parties: NearbyParties, nonce: bytes, name: str) -> None:
        self._parties = parties
        self._nonce = nonce
        self._name = name
        self._their_commitment = b""
        self._state = _GuestState.START
        self.host_name = ""

    def hello(self) -> bytes:
        """Return `near-hello`, which commits to a nonce without revealing it."""
        assert self._state is _GuestState.START
        self._state = _GuestState.OPEN
        return encode_frame(
            NearHello(commit=commitment(self._parties, PairingRole.GUEST, self._nonce), name=self._name)
        )

    def agreed(self) -> bytes:
        """Return `near-yes`, once the user has confirmed the code."""
        assert self._state is _GuestState.COMPARED
        self._state = _GuestState.AGREED
        return encode_frame(NearYes())

    def receive_untrusted(self, cbor: bytes, now_ms: int) -> bytes | CodeComparison | Welcome:
        frame = decode_nearby_untrusted(cbor)
        if self._state is _GuestState.OPEN and isinstance(frame, NearOpen):
            self._state = _GuestState.REVEAL
            self._their_commitment, self.host_name = frame.commit, frame.name
            return encode_frame(NearReveal(nonce=self._nonce))
        if self._state is _GuestState.REVEAL and isinstance(frame, NearReveal):
            if not matches_commitment(self._parties, PairingRole.HOST, self._their_commitment, frame.nonce):
                raise ProtocolError("the revealed nonce does not match the commitment")
            self._state = _GuestState.COMPARED
            return CodeComparison(comparison_code(self._parties, frame.nonce, self._nonce), self.host_name)
        if self._state is _GuestState.AGREED and isinstance(frame, NearWelcome):
            self._state = _GuestState.DONE
            return self._welcomed_untrusted(frame, now_ms)
        raise ProtocolError("unexpected nearby pairing frame")

    def _welcomed_untrusted(self, frame: NearWelcome, now_ms: int) -> Welcome:
        """Accept a welcome if its records make both this device and the host members. Raises PairingError."""
        own, host = self._parties.guest.public_key, self._parties.host.public_key
        membership = verify_admission_untrusted(frame.records, frame.mesh, frame.founder, site_id_of(own), now_ms)
        if not membership.is_peer(site_id_of(host), host):
            raise PairingError("the other device's records do not make it a member of its mesh: pair with another one")
        return Welcome(frame.mesh, frame.founder, frame.records, frame.port)
