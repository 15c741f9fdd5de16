"""Events are compressed only if that helps, and decompress to the same bytes (protocol §19)."""

from hypothesis import given
from hypothesis import strategies as st
from support.laws import law

from meshnode.codec import cbor
from meshnode.codec.digest import derive_key
from meshnode.limits import DEFLATE_FROM_BYTES
from meshnode.wire.deflate import deflated_events, inflate_untrusted


def test_compression_starts_at_the_size_threshold() -> None:
    half = b"x" * (DEFLATE_FROM_BYTES // 2)
    assert deflated_events([half, half[:-1]]) is None
    assert deflated_events([half, half]) is not None


def test_incompressible_events_are_not_compressed() -> None:
    noise = derive_key("meshnode tests", b"noise", 4 * DEFLATE_FROM_BYTES)
    assert deflated_events([noise]) is None
    assert deflated_events([noise, noise]) is not None


@law
@given(st.lists(st.binary(max_size=3_000), max_size=20))
def test_compression_round_trips_and_saves_space(events: list[bytes]) -> None:
    packed = deflated_events(events)
    if packed is not None:
        plain = cbor.encode(list(events))
        assert inflate_untrusted(packed) == plain
        assert len(cbor.encode({"deflated": packed})) < len(cbor.encode({"events": events}))
