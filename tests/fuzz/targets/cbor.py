"""The CBOR decoder: it accepts only the one encoding of each value."""

from support import vectors

from meshnode.codec import cbor
from meshnode.errors import CodecError


def seeds():
    return [bytes.fromhex(case["hex"]) for case in vectors.load("cbor")["encode"]]


def check(data):
    try:
        cbor.check_items_untrusted(data, 256)
        value = cbor.decode_untrusted(data)
    except CodecError:
        return False
    assert cbor.encode(value) == data
    return True
