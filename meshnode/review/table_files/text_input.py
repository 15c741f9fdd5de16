"""Decodes a text file. Files are untrusted, so line length is bounded."""

import io
import json
from collections.abc import Iterator
from typing import BinaryIO

from meshnode.errors import reason_of
from meshnode.limits import IMPORTED_ROW_BYTES, MIB
from meshnode.review.table_files.records import UnreadableError

LINE_CHARACTERS = 2 * IMPORTED_ROW_BYTES + MIB  # the largest row, in hex or with every quote doubled


def read_lines(file: BinaryIO, encoding: str | None, most: int) -> Iterator[str]:
    """Yield a file's lines from its start, in pieces of at most `most` characters. Raises UnreadableError."""
    file.seek(0)
    # This reads the byte-order mark of any text, not only JSON. Unlike the WHATWG decoder, it knows UTF-32.
    marked = json.detect_encoding(file.read(4))
    file.seek(0)
    has_mark = marked in ("utf-8-sig", "utf-16", "utf-32")
    text = io.TextIOWrapper(file, marked if has_mark else encoding or marked, newline="")
    number = 0
    try:
        while (line := text.readline(most)) not in ("", "\x1a"):  # MS-DOS ends a file with Ctrl-Z
            number += line.endswith(("\r", "\n"))
            yield line
    except UnicodeDecodeError as error:
        raise UnreadableError(
            number + len(error.object[: error.start + 1].splitlines()),  # the decoder reads ahead
            f"the file is not {(encoding or error.encoding).upper()} (byte 0x{error.object[error.start]:02x}): save it "
            "as UTF-8, or pass its code page, such as --encoding cp1252 (Western European Windows), cp1250 (Central "
            "European), cp850 (MS-DOS) or mac-roman",
        ) from error
    except (UnicodeError, OSError) as error:
        raise UnreadableError(number + 1, f"cannot read the rest of the file: {reason_of(error)}") from error
    finally:
        if not file.closed:
            text.detach()  # leaves the file open
