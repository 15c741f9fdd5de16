"""Detect aioquic releases that change the internals used by net/quic/aioquic_private.py."""

import inspect
import re
from pathlib import Path

import aioquic
from aioquic import tls
from aioquic.quic.connection import Limit, QuicConnection, QuicConnectionState
from aioquic.quic.events import HandshakeCompleted
from aioquic.quic.recovery import QuicPacketSpace
from aioquic.quic.stream import QuicStream
from support.quic import ALICE, bare_configuration, identity
from support.quic_wire import Wire

import meshnode.net
from meshnode.net.quic.aioquic_private import PEER_STREAMS, MutualConnection, ReceiveWindow, configuration

_PRIVATE = re.compile(r"\b(?:tls|quic|connection|stream|sender|receiver|_quic)\._[a-z]\w*")


def connection(*, is_client: bool) -> MutualConnection:
    """Create and start a connection without a network."""
    made = MutualConnection(
        configuration=configuration(
            identity(ALICE), is_client=is_client, alpns=["ssp/1"], idle_s=30, window=1000, probe_mtu=True
        ),
        original_destination_connection_id=None if is_client else b"original",
    )
    made._version = 1
    made._initialize(b"original")
    return made


def test_the_installed_release_is_the_reviewed_one() -> None:
    assert aioquic.__version__ == "1.12.2", "read quic/connection.py and tls.py again, then change this"


def test_each_side_receives_the_certificate_of_the_other() -> None:
    wire = Wire()
    for side, other in ((wire.client, wire.server), (wire.server, wire.client)):
        (completed,) = (event for event in side.events if isinstance(event, HandshakeCompleted))
        assert completed.peer_certificates == [other.quic.configuration.certificate]


def test_the_key_exchange_is_post_quantum(monkeypatch) -> None:
    groups, parse = [], tls.pull_server_hello

    def record(buffer):
        hello = parse(buffer)
        groups.append(hello.key_share[0])
        return hello

    monkeypatch.setattr(tls, "pull_server_hello", record)
    Wire()
    assert groups == [tls.Group.X25519MLKEM768]


def test_a_raised_stream_limit_is_sent_although_no_data_arrives() -> None:
    wire = Wire()
    wire.send(wire.client, 1)
    wire.run(1)
    wire.server.quic.set_stream_limit(wire.server.quic.stream(0), 2**30)
    wire.ping(wire.server)
    wire.run(1)
    assert wire.client.quic.stream(0).max_stream_data_remote == 2**30


def test_the_private_attributes_exist() -> None:
    made = connection(is_client=False)
    for name in ("_state", "_handshake_confirmed", "_spaces", "_streams", "_streams_credited"):
        assert hasattr(made, name), name
    for name in ("_network_paths", "_streams_queue", "_promote_network_path", "_max_datagram_size"):
        assert hasattr(made, name), name
    assert made._close_at is None
    assert hasattr(QuicStream().sender, "_buffer")
    assert hasattr(QuicStream().sender, "_buffer_stop")
    assert "self._cc.on_packet_acked" in inspect.getsource(type(made._loss))
    assert hasattr(QuicPacketSpace(), "ack_eliciting_in_flight")
    assert {"FIRSTFLIGHT", "DRAINING"} <= set(QuicConnectionState.__members__)
    assert not made.confirmed
    assert not made.decrypted_something
    assert not made.closing_locally
    assert made.unacknowledged(0) == 0
    assert not made.has_stream(0)


def test_ack_timing_is_controlled_by_one_attribute() -> None:
    """Once that time has passed, the ack is sent regardless of pacing."""
    assert "space.ack_at = now + self._ack_delay" in inspect.getsource(QuicConnection.receive_datagram)
    writing = inspect.getsource(QuicConnection._write_application)
    assert "if space.ack_at is None or space.ack_at >= now:" in writing
    assert "and space.ack_at <= now" in writing
    assert "self._loss._pacer" in writing
    made = connection(is_client=True)
    assert made._ping_pending == []
    assert hasattr(made._spaces[tls.Epoch.ONE_RTT], "largest_received_packet")
    assert QuicStream().sender.buffer_is_empty


def test_a_close_is_visible_immediately() -> None:
    made = connection(is_client=False)
    made.close(error_code=2, reason_phrase="no")
    assert made.closing_event is not None
    assert (made.closing_event.error_code, made.closing_event.frame_type) == (2, None)
    assert made.closing_locally


def test_the_receive_window_replaces_the_doubling_window() -> None:
    made = connection(is_client=False)
    assert made._local_max_data is made.receive_window
    source = inspect.getsource(QuicConnection)
    assert "(max_data.value - consumed) * 2 < self._local_max_data_window" in source
    assert "< stream.max_stream_data_local_window" in source
    assert "self._local_max_data.used + newly_received > self._local_max_data.value" in source
    assert set(vars(Limit(0, "", 0))) == {"frame_type", "name", "sent", "used", "value"}
    assert made._local_max_streams_bidi.value == made._local_max_streams_uni.value == PEER_STREAMS


def test_the_receive_window_slides_with_what_was_consumed() -> None:
    window = ReceiveWindow(1000)
    assert not window.consume(499)
    assert window.value == 1000
    assert window.consume(1)
    assert window.value == 1500
    assert window.consume(1000)
    assert window.value == 2500


def test_bare_aioquic_accepts_any_certificate() -> None:
    assert bare_configuration("alice").verify_mode == 0
    made = connection(is_client=True)
    assert len(made.configuration.supported_versions) == 1
    assert made.configuration.certificate_chain == []
    assert made._session_ticket_fetcher is None
    assert made._session_ticket_handler is None


def test_private_names_live_in_one_module() -> None:
    package = Path(meshnode.net.__file__).parents[1]
    offenders = [
        f"{path.relative_to(package)}: {match}"
        for path in package.rglob("*.py")
        if path.name != "aioquic_private.py" and "aioquic" in path.read_text(encoding="utf-8")
        for match in _PRIVATE.findall(path.read_text(encoding="utf-8"))
        if match != "self._quic"
    ]
    assert not offenders
