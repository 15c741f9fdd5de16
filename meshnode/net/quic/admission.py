"""Decide whether a datagram may start a handshake, using version negotiation and Retry (profile §7.5, §12).

Source addresses are unverified here, so no state is kept and no reply is larger than the datagram that caused it.
"""

from __future__ import annotations

import os
from collections.abc import Callable

import msgspec
from aioquic.quic.configuration import SMALLEST_MAX_DATAGRAM_SIZE
from aioquic.quic.packet import (
    QuicHeader,
    QuicPacketType,
    QuicProtocolVersion,
    encode_quic_retry,
    encode_quic_version_negotiation,
)
from aioquic.quic.retry import QuicRetryTokenHandler

from meshnode.net.udp.segmentation import Datagram
from meshnode.net.udp.source_address import Address

CONNECTION_ID_BYTES = 8
_VERSIONS = [int(QuicProtocolVersion.VERSION_1)]


class AdmittedIds(msgspec.Struct, frozen=True):
    """An admitted Initial packet's connection ids, which the handshake must confirm."""

    original_destination: bytes
    retry_source: bytes | None


class HandshakeAdmission:
    """Screens the first datagram of each connection. `send` transmits the stateless replies."""

    def __init__(self, send: Callable[[list[Datagram]], None], now: Callable[[], float], retry_from: int) -> None:
        self._send = send
        self._now = now
        self._retry_from = retry_from
        self._retry = QuicRetryTokenHandler()

    def admit_untrusted(self, header: QuicHeader, size: int, address: Address, handshaking: int) -> AdmittedIds | None:
        """Return the connection ids if this long-header packet may create a new connection, otherwise None.

        `size` is that of the datagram, and `handshaking` counts the handshakes in progress. May send a reply.
        """
        # Answering a short datagram could amplify spoofed traffic, and answering a negotiation could loop.
        if size < SMALLEST_MAX_DATAGRAM_SIZE or header.packet_type == QuicPacketType.VERSION_NEGOTIATION:
            return None
        if header.version not in _VERSIONS:
            reply = encode_quic_version_negotiation(
                source_cid=header.destination_cid, destination_cid=header.source_cid, supported_versions=_VERSIONS
            )
            self._send([(reply, address)])
            return None
        # Only an Initial packet starts a connection, and its id must have at least 8 bytes (RFC 9000 §7.2).
        if header.packet_type != QuicPacketType.INITIAL or len(header.destination_cid) < CONNECTION_ID_BYTES:
            return None
        if header.token:  # the client is answering a Retry
            return self._validate_token_untrusted(header, address)
        if handshaking >= self._retry_from:  # under load, a client must first prove its address
            self._send_retry(header, address)
            return None
        return AdmittedIds(header.destination_cid, None)

    def _send_retry(self, header: QuicHeader, address: Address) -> None:
        source = os.urandom(CONNECTION_ID_BYTES)
        token = self._retry.create_token(
            address=address,
            original_destination_connection_id=header.destination_cid,
            retry_source_connection_id=source,
            now=self._now(),
        )
        reply = encode_quic_retry(
            version=_VERSIONS[0],
            source_cid=source,
            destination_cid=header.source_cid,
            original_destination_cid=header.destination_cid,
            retry_token=token,
        )
        self._send([(reply, address)])

    def _validate_token_untrusted(self, header: QuicHeader, address: Address) -> AdmittedIds | None:
        """Validate a Retry token. It proves the address even if a Retry is no longer required."""
        try:
            original = self._retry.validate_token(
                address=address, destination_cid=header.destination_cid, token=header.token, now=self._now()
            )
        except ValueError:
            return None
        return AdmittedIds(original, header.destination_cid)
