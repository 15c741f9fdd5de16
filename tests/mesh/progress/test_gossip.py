"""Pacing, routing, encoding and limits of progress reports."""

import pytest
from support.records import site_key

from meshnode import limits
from meshnode.codec import cbor, cose
from meshnode.errors import MalformedError, ProtocolError
from meshnode.mesh.progress.gossip import Gossip
from meshnode.model.hlc import U64_MAX, Hlc
from meshnode.model.progress_report import (
    CONTENT_TYPE,
    NO_VERSION,
    GroupProgress,
    Report,
    ReportResult,
    parse_report_untrusted,
    sign_report,
)
from meshnode.wire.frame_decoder import decode_control_untrusted
from meshnode.wire.frames import Progress, encode_frame

MESH, KEY = bytes(16), site_key(3)
A, B, C = site_key(1).site, site_key(2).site, KEY.site
MEMBERS = frozenset({A, B, C})
OF_C = sign_report(KEY, MESH, 5, Report((), (), (), {}, False))


def signs(gossip, commits, now_ms=0, **options):
    job = gossip.next_job(MEMBERS, commits, now_ms, **{"publishing": True, **options})
    if job is not None:
        gossip.finished(ReportResult({C: OF_C}, MEMBERS, commits, job.refresh, job.refresh), now_ms)
    return job is not None and job.refresh


@pytest.fixture
def gossip():
    gossip = Gossip(A)
    gossip.connected(B)
    assert signs(gossip, 0)
    assert gossip.frame_for(B, ()) == Progress({A: NO_VERSION, B: NO_VERSION, C: OF_C.version}, ())
    return gossip


def test_an_idle_node_neither_writes_nor_sends(gossip):
    assert gossip.next_job(MEMBERS, 0, 10**9, publishing=True) is None
    assert gossip.frame_for(B, ()) is None
    assert not gossip.deferred


def test_signing_is_rate_limited_except_before_going_offline(gossip):
    signed = 1 + sum(signs(gossip, now, now) for now in range(100, 60_101, 100))
    assert signed == limits.REPORT_BURST + 60_000 // limits.REPORT_INTERVAL_MS
    assert gossip.deferred
    assert signs(gossip, 60_100, 60_100, final=True)


def test_writes_cause_no_reports_while_every_member_is_connected(gossip):
    gossip.connected(C)
    assert signs(gossip, 1)
    assert not signs(gossip, 2)
    gossip.disconnected(C)
    assert signs(gossip, 2)


def test_a_suspected_copy_signs_nothing(gossip):
    assert not signs(gossip, 1, publishing=False)


def test_a_report_is_relayed_once_to_a_peer_that_knows_its_member_and_is_not_linked_to_it(gossip):
    assert gossip.frame_for(B, ()) is None
    gossip.receive_untrusted(B, Progress({C: NO_VERSION}, ()))
    gossip.connected(C)
    assert gossip.frame_for(B, {C}) is None
    assert gossip.frame_for(B, ()).reports == (OF_C.data,)
    assert gossip.frame_for(B, ()) is None


def test_a_report_travels_back_towards_a_signer_that_may_have_lost_it(gossip):
    gossip.receive_untrusted(B, Progress({C: NO_VERSION}, ()))
    assert gossip.frame_for(B, {C}).reports == (OF_C.data,)


def test_a_peer_cannot_fill_memory(gossip):
    with pytest.raises(ProtocolError, match="faster"):
        gossip.receive_untrusted(B, Progress({}, (OF_C.data + bytes(limits.REPORT_QUEUE_BYTES),)))
    invented = {number.to_bytes(16): NO_VERSION for number in range(limits.REPORT_SITES + 1)}
    with pytest.raises(ProtocolError, match="members"):
        gossip.receive_untrusted(B, Progress(invented, ()))


def test_the_frame_round_trips():
    frame = Progress({A: NO_VERSION, C: OF_C.version}, (OF_C.data,))
    assert decode_control_untrusted(encode_frame(frame)) == frame


def test_the_largest_report_is_within_the_size_limit():
    most, clock = limits.COUNTER_MAX, Hlc(U64_MAX, U64_MAX)
    days = {number.to_bytes(16): most for number in range(limits.REPORT_GROUPS)}
    groups = tuple(GroupProgress(A, tag, most, most, clock, clock) for tag in days)
    scope = ("a.b",) * (limits.HELLO_BYTES // 4)
    report = sign_report(KEY, MESH, most, Report(groups, (A,) * limits.REPORT_RECORDS, scope, days, True))
    assert parse_report_untrusted(report.data) == report


@pytest.mark.parametrize(
    "change",
    [
        {"extra": 1},
        {"scope": ["no dot"]},
        {"scope": ["x" * limits.REPORT_BYTES]},
        {"records": [A] * (limits.REPORT_RECORDS + 1)},
        {"records": [b"short"]},
        {"groups": [[A, A, 1, 1, [-1, 0], [0, 0], False]]},
        {"days": {A: -1}},
    ],
)
def test_a_malformed_report_is_refused(change):
    payload = cbor.encode([1, {"groups": [], "records": [], "scope": [], "days": {}, "thinned": False, **change}])
    with pytest.raises(MalformedError):
        parse_report_untrusted(cose.seal(CONTENT_TYPE, C, payload, external_aad=MESH, sign=KEY.sign))
