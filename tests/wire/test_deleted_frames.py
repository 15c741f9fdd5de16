"""The frames of feature `deleted`."""

import pytest

from meshnode.errors import ProtocolError
from meshnode.limits import BATCH_EVENTS, DELETED_ROWS
from meshnode.wire.frame_decoder import decode_control_untrusted
from meshnode.wire.frames import DeletedRequest, DeletedResponse, DeletedRow, LastValues, encode_frame

ID, SITE = bytes(8), bytes(16)
ROW = DeletedRow("main", "t", b"key", bytes(64), bytes(64))


@pytest.mark.parametrize(
    "frame",
    [DeletedRequest(ID, (ROW,), (SITE,)), DeletedResponse(ID, (LastValues((b"event",), False, True, (SITE,)),))],
)
def test_a_frame_round_trips(frame):
    assert decode_control_untrusted(encode_frame(frame)) == frame


@pytest.mark.parametrize(
    "frame",
    [
        DeletedRequest(ID, (ROW,) * (DELETED_ROWS + 1), ()),
        DeletedRequest(ID, (ROW._replace(tombstone=b"short"),), ()),
        DeletedRequest(ID, (ROW._replace(key="text"),), ()),
        DeletedResponse(ID, (LastValues((b"",) * (BATCH_EVENTS + 1)),)),
        DeletedResponse(ID, (LastValues(whole=1),)),
    ],
)
def test_an_invalid_frame_is_refused(frame):
    with pytest.raises(ProtocolError):
        decode_control_untrusted(encode_frame(frame))
