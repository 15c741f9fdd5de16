"""Binary deltas. A delta is a zstd frame with a checksum, whose dictionary is a similar byte string, its *source*."""

import zstandard


def encode(data: bytes, source: bytes) -> bytes:
    """Return the delta that turns `source` into `data`. With an empty source, that is `data` compressed."""
    dictionary = zstandard.ZstdCompressionDict(source, dict_type=zstandard.DICT_TYPE_RAWCONTENT)
    # The default tables are too small to find matches throughout a large source.
    bits = max(len(source) + len(data), 1024).bit_length()
    parameters = zstandard.ZstdCompressionParameters.from_level(3, window_log=bits, hash_log=bits - 2, write_checksum=1)
    return zstandard.ZstdCompressor(dict_data=dictionary, compression_params=parameters).compress(data)


def decode(delta: bytes, source: bytes, most_bytes: int) -> bytes | None:
    """Return the encoded data, or None if the delta or its source is damaged, or the data exceeds `most_bytes`."""
    dictionary = zstandard.ZstdCompressionDict(source, dict_type=zstandard.DICT_TYPE_RAWCONTENT)
    try:
        if not 0 <= zstandard.frame_content_size(delta) <= most_bytes:
            return None
        return zstandard.ZstdDecompressor(dict_data=dictionary).decompress(delta)
    except zstandard.ZstdError as error:
        if "not enough memory" in str(error):  # which says nothing about the delta
            raise MemoryError from error
        return None
