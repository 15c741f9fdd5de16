"""Decoding of a settings file. It has no heavy imports, because shell completion uses it."""

import codecs


def decode_config(data: bytes) -> str:
    """Decode UTF-8, or UTF-16 with a byte-order mark, and drop the mark. Raises UnicodeDecodeError."""
    return data.decode("utf-16" if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "utf-8-sig")
