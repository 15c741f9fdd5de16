"""Streams the parts of a workbook within limits, because a small file can unpack to any size."""

import zipfile
from collections.abc import Iterator
from typing import Final
from xml.etree.ElementTree import Element, TreeBuilder
from xml.parsers import expat

from openpyxl.xml.constants import REL_NS

from meshnode.limits import IMPORTED_ROW_BYTES, KIB, MIB

ELEMENTS: Final = 500_000
TAG_BYTES: Final = 4 * MIB
_STRICT_REL_NS: Final = b"http://purl.oclc.org/ooxml/officeDocument/relationships"


class LimitError(Exception):
    """Names the limit that a workbook exceeds."""


class CheckedArchive(zipfile.ZipFile):
    """A workbook's ZIP file. Reading a part raises LimitError before it takes too much memory."""

    def read(self, name: str | zipfile.ZipInfo, pwd: bytes | None = None) -> bytes:
        """Return a whole part for openpyxl, replacing the one namespace of Strict Open XML that it cannot read."""
        list(self.elements(name))  # with no tag to yield, the limits apply to the whole part
        with self.open(name) as content:
            return content.read(IMPORTED_ROW_BYTES).replace(_STRICT_REL_NS, REL_NS.encode())

    def elements(self, name: str | zipfile.ZipInfo, *tags: str) -> Iterator[Element]:
        """Yield a part's elements with these tags, without namespaces. The limits apply from each to the next."""
        collector, size = _Collector(tags), 0
        with self.open(name) as content:
            while chunk := content.read(64 * KIB):
                collector.parser.Parse(chunk)
                size += len(chunk)
                if size - collector.parser.CurrentByteIndex > TAG_BYTES:  # the parser waits for the end of a tag
                    raise LimitError(f"{TAG_BYTES // MIB} MiB in one XML tag")
                if size - collector.last_end > IMPORTED_ROW_BYTES:
                    raise LimitError(f"{IMPORTED_ROW_BYTES // MIB} MiB in one row, or in its styles or layout")
                yield from collector.finished
                collector.finished.clear()
        collector.parser.Parse(b"", True)  # raises if the XML is cut off
        yield from collector.finished


class _Collector:
    """Builds the elements with certain tags, and drops all other XML."""

    def __init__(self, tags: tuple[str, ...]) -> None:
        self.finished: list[Element] = []
        self.last_end = 0  # in bytes
        self.parser = expat.ParserCreate()
        self.parser.buffer_text = True
        self.parser.StartElementHandler = self._start
        self.parser.EndElementHandler = self._end
        self.parser.StartDoctypeDeclHandler = self._refuse_doctype
        self._tags, self._builder = tags, TreeBuilder()
        self._depth = self._count = 0

    def _start(self, tag: str, attributes: dict[str, str]) -> None:
        tag = tag.rpartition(":")[2]
        self._count += 1
        if self._count > ELEMENTS:
            raise LimitError(f"{ELEMENTS} XML elements in one row, or in its styles or layout")
        if not self._depth and tag in self._tags:
            self._builder = TreeBuilder()
            self.parser.CharacterDataHandler = self._builder.data
        elif not self._depth:
            return
        self._builder.start(tag, attributes)
        self._depth += 1

    def _end(self, tag: str) -> None:
        if not self._depth:
            return
        element = self._builder.end(tag.rpartition(":")[2])
        self._depth -= 1
        if not self._depth:
            self.finished.append(element)
            self.parser.CharacterDataHandler = None
            self.last_end, self._count = self.parser.CurrentByteIndex, 0

    def _refuse_doctype(self, *_declaration: object) -> None:
        raise ValueError("it declares an XML document type")  # whose entities could expand to any size
