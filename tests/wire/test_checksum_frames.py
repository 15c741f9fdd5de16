"""The frames of feature `checksums`."""

import pytest

from meshnode.errors import ProtocolError
from meshnode.limits import COMPARED_TABLES
from meshnode.wire.comparison import Checksum, TableChecksums
from meshnode.wire.frame_decoder import decode_control_untrusted
from meshnode.wire.frames import ChecksumsRequest, ChecksumsResponse, encode_frame

ID = bytes(8)
SUM = Checksum(bytes(8), 2**64 - 1)
TABLE = TableChecksums("main", "t", SUM, (SUM,), None, current=True, erased=False, has_horizon=False)


@pytest.mark.parametrize(
    "frame",
    [ChecksumsRequest(ID, (("main", "t"),)), ChecksumsResponse(ID, True, (TABLE,)), ChecksumsResponse(ID, False, None)],
)
def test_a_frame_round_trips(frame):
    assert decode_control_untrusted(encode_frame(frame)) == frame


@pytest.mark.parametrize(
    "frame",
    [
        ChecksumsRequest(ID, (("main", "t"),) * (COMPARED_TABLES + 1)),
        ChecksumsRequest(ID, (("main",),)),
        ChecksumsResponse(ID, 1, ()),
        ChecksumsResponse(ID, True, (TABLE._replace(rows=Checksum(b"short", 0)),)),
        ChecksumsResponse(ID, True, (TABLE._replace(columns=(Checksum(bytes(8), -1),)),)),
    ],
)
def test_a_malformed_frame_is_a_protocol_error(frame):
    with pytest.raises(ProtocolError):
        decode_control_untrusted(encode_frame(frame))
