"""Binary deltas. A delta is a zstd frame with a checksum, whose dictionary is a similar byte string, its *base*."""

from __future__ import annotations

import zstandard


def encode(data: bytes, base: bytes) -> bytes:
    """Return the delta that turns `base` into `data`. With an empty base, that is `data` compressed."""
    dictionary = zstandard.ZstdCompressionDict(base, dict_type=zstandard.DICT_TYPE_RAWCONTENT)
    # The default tables are too small to find matches throughout a large base.
    bits = max(len(base) + len(data), 1024).bit_length()
    parameters = zstandard.ZstdCompressionParameters.from_level(3, window_log=bits, hash_log=bits - 2, write_checksum=1)
    return zstandard.ZstdCompressor(dict_data=dictionary, compression_params=parameters).compress(data)


def decode(delta: bytes, base: bytes, most_bytes: int) -> bytes | None:
    """Return the encoded data, or None if the delta or its base is damaged, or the data exceeds `most_bytes`."""
    dictionary = zstandard.ZstdCompressionDict(base, dict_type=zstandard.DICT_TYPE_RAWCONTENT)
    try:
        if not 0 <= zstandard.frame_content_size(delta) <= most_bytes:
            return None
        return zstandard.ZstdDecompressor(dict_data=dictionary).decompress(delta)
    except zstandard.ZstdError:
        return None
