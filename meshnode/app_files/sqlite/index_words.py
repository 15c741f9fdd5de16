"""Read the words of a full-text index, which is all that one without content knows of its documents.

FTS4 cannot list them by document, so its segments are parsed (https://www.sqlite.org/fts3.html#data_structures).
"""

from collections.abc import Iterator
from io import BytesIO
from typing import Final, NamedTuple

from meshnode.app_files.sqlite.remnants import VirtualTable
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.definition import quote

_VOCABULARY: Final = "temp.meshnode_words"
_END, _NEW_COLUMN, _FIRST_OFFSET = range(3)  # the numbers in an FTS4 position list


class Word(NamedTuple):
    """One occurrence of a term. An index with less `detail` has None for its place."""

    rowid: int
    term: bytes
    column: str | int | None
    offset: int | None


def read_all(tx: Tx, index: VirtualTable) -> Iterator[Word]:
    """Yield every word of an index. The caller must read to the end."""
    if index.module == "fts5":
        tx.execute(f"CREATE VIRTUAL TABLE {_VOCABULARY} USING fts5vocab(main, {quote(index.name)}, instance)")
        yield from map(Word._make, tx.execute(f"SELECT doc, CAST(term AS BLOB), col, offset FROM {_VOCABULARY}"))  # noqa: S608
        tx.execute(f"DROP TABLE {_VOCABULARY}")
        return
    index.command(tx, "optimize")  # so that no segment overrides another
    direction = -1 if index.options.get("order") == "desc" else 1
    for leaf in _leaves(tx, index):
        for term, documents in _terms(leaf):
            yield from _occurrences(term, documents, direction)


def _leaves(tx: Tx, index: VirtualTable) -> Iterator[bytes]:
    directory, blocks = quote(f"{index.name}_segdir"), quote(f"{index.name}_segments")
    sql = (
        f"SELECT root FROM main.{directory} WHERE start_block = 0 UNION ALL"  # noqa: S608
        f" SELECT block FROM main.{directory} JOIN main.{blocks} ON blockid BETWEEN start_block AND leaves_end_block"
    )
    return (leaf for (leaf,) in tx.execute(sql))


def _terms(leaf: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield each term with its document list. A term is stored without the prefix that the previous one shares."""
    stream, term = BytesIO(leaf), b""
    while stream.tell() < len(leaf):
        shared = _varint(stream)
        term = term[:shared] + stream.read(_varint(stream))
        yield term, stream.read(_varint(stream))


def _occurrences(term: bytes, documents: bytes, direction: int) -> Iterator[Word]:
    """Parse a document list. Each rowid but the first is stored as its distance from the previous one."""
    stream = BytesIO(documents)
    rowid = _varint(stream)
    while stream.tell() < len(documents):
        signed_rowid = (rowid + 2**63) % 2**64 - 2**63
        for column, offset in _places(stream):
            yield Word(signed_rowid, term, column, offset)
        rowid += direction * _varint(stream)


def _places(stream: BytesIO) -> Iterator[tuple[int, int]]:
    column = offset = 0
    while (number := _varint(stream)) != _END:
        if number == _NEW_COLUMN:
            column, offset = _varint(stream), 0
        else:
            offset += number - _FIRST_OFFSET
            yield column, offset


def _varint(stream: BytesIO) -> int:
    """Read an FTS4 varint, which has its lowest seven bits first. At the end of the stream, return 0."""
    number = shift = 0
    while True:
        byte = int.from_bytes(stream.read(1))
        number |= (byte & 0x7F) << shift
        if byte < 0x80:
            return number
        shift += 7
