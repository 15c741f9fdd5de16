"""Checks each part of a workbook before it is parsed, because a small file can unpack to any size."""

from __future__ import annotations

import zipfile
from collections.abc import Generator
from contextlib import suppress
from typing import BinaryIO, Final
from xml.etree.ElementTree import Element, iterparse
from xml.parsers import expat

from openpyxl.xml.constants import REL_NS

from meshnode.features.table_files.records import ROW_CELLS, UnreadableError
from meshnode.limits import IMPORTED_ROW_BYTES, MIB

SHEET_ROWS: Final = 1_048_576  # Excel's limit
SHARED_STRINGS: Final = 4_194_304
LOADED_BYTES: Final = 256 * MIB  # all parts but the worksheets, which are streamed
ITEM_ELEMENTS: Final = 8 * ROW_CELLS
LAYOUT_BYTES: Final = 64 * MIB
LAYOUT_ELEMENTS: Final = 500_000
TAG_BYTES: Final = 4 * MIB
_STRICT_REL_NS: Final = b"http://purl.oclc.org/ooxml/officeDocument/relationships"
_ITEMS: Final = {("worksheet", 3, "row"), ("sst", 2, "si")}  # by root, depth and name


class CheckedArchive(zipfile.ZipFile):
    """A workbook's ZIP file. Reading a part raises UnreadableError if it exceeds a limit."""

    def __init__(self, file: BinaryIO) -> None:
        super().__init__(file)
        self.scans: dict[str, PartScan] = {}
        self._loaded = 0

    def read(self, name: str | zipfile.ZipInfo, pwd: bytes | None = None) -> bytes:
        """Return a whole part for openpyxl, replacing the one namespace of Strict Open XML that it cannot read."""
        # Worksheets and shared strings (`sst`) may be far larger than other parts, so they are only streamed.
        if self.scan(name if isinstance(name, str) else name.filename).root in ("worksheet", "sst"):
            raise ValueError(f"{name} has the wrong content")
        return super().read(name, pwd).replace(_STRICT_REL_NS, REL_NS.encode())

    def items(self, name: str) -> Generator[Element]:
        """Yield a part's rows or shared strings one at a time, with no namespaces in their tags."""
        root, parents = self.scan(name).root, list[Element]()
        with self.open(name) as content:
            for event, element in iterparse(content, ("start", "end")):  # noqa: S314 - the scan refuses entities
                if event == "start":
                    parents.append(element)
                    continue
                parents.pop()
                element.tag = element.tag.rpartition("}")[2]
                if (root, len(parents) + 1, element.tag) in _ITEMS:
                    yield element
                    # The parser would otherwise keep every item in memory.
                    parents[-1].clear()

    def scan(self, name: str) -> PartScan:
        """Check a part, once."""
        if name not in self.scans:
            part, scan = self.getinfo(name), PartScan()
            # If the XML is damaged, its reader stops at the same place and reports the row.
            with self.open(part) as content, suppress(expat.ExpatError):
                while chunk := content.read(MIB):
                    scan.feed(chunk)
                    self._check_loaded(part, scan)
            self._loaded = self._check_loaded(part, scan)
            self.scans[name] = scan
        return self.scans[name]

    def _check_loaded(self, part: zipfile.ZipInfo, scan: PartScan) -> int:
        """Return the bytes held in memory once this part is loaded too. Worksheets are streamed, and do not count."""
        loaded = self._loaded + (0 if scan.root == "worksheet" else part.file_size)
        if loaded > LOADED_BYTES:
            raise UnreadableError(1, f"the workbook's text and styles unpack to more than {LOADED_BYTES // MIB} MiB")
        return loaded


class PartScan:
    """Measures a part's XML, and notes what must be known before its rows are read.

    An *item* is a row or a shared string, which is parsed on its own. The rest is *layout*, which stays in memory.
    """

    def __init__(self) -> None:
        self.root = ""
        self.merged: list[str] = []  # ranges of cells
        self.has_formulas = False
        self.has_results = False  # some formula has a result other than 0 or empty text
        self.wants_calculation = False  # the file asks for its formulas to be recalculated when it is opened
        self._depth = self._items = self._cells = self._item_elements = self._layout_elements = 0
        self._bytes = self._bytes_in_items = self._item_start = 0
        self._item_depth = 0  # 0 outside an item
        self._previous = ""
        self._parser = expat.ParserCreate(namespace_separator=" ")
        self._parser.StartElementHandler = self._start
        self._parser.EndElementHandler = self._end
        self._parser.StartDoctypeDeclHandler = self._refuse_doctype

    def feed(self, chunk: bytes) -> None:
        """Scan the next bytes. Raises UnreadableError."""
        self._parser.Parse(chunk)
        self._bytes += len(chunk)
        if self._bytes - self._parser.CurrentByteIndex > TAG_BYTES:  # the parser waits for the end of a tag
            raise self._exceeded(f"{TAG_BYTES // MIB} MiB in one XML tag")
        if self._item_depth and self._bytes - self._item_start > IMPORTED_ROW_BYTES:
            raise self._exceeded(f"{IMPORTED_ROW_BYTES // MIB} MiB in one row")
        if not self._item_depth and self._bytes - self._bytes_in_items > LAYOUT_BYTES:
            raise self._exceeded(f"{LAYOUT_BYTES // MIB} MiB of styles or layout")

    def _start(self, tag: str, attributes: dict[str, str]) -> None:
        """Handle an XML start tag, which the parser gives as its namespace, a space and its name."""
        name = tag.rpartition(" ")[2]
        self._depth += 1
        if self._item_depth:  # 0 outside an item
            self._start_in_item(name)
        elif (self.root, self._depth, name) in _ITEMS:
            self._start_item()
        elif self._depth > 1:
            self._start_layout(name, attributes)
        else:
            self.root = name

    def _start_item(self) -> None:
        self._item_depth, self._item_start = self._depth, self._parser.CurrentByteIndex
        self._cells = self._item_elements = 0
        self._items += 1
        most, what = (SHEET_ROWS, "rows") if self.root == "worksheet" else (SHARED_STRINGS, "different texts")
        if self._items > most:
            raise self._exceeded(f"{most} {what}")

    def _start_in_item(self, name: str) -> None:
        """Count an element within a row or shared string. `f` is a formula, and the `v` after it is its result."""
        self._item_elements += 1
        self._cells += self._depth == self._item_depth + 1
        if self._cells > ROW_CELLS:
            raise self._exceeded(f"{ROW_CELLS} cells in one row")
        if self._item_elements > ITEM_ELEMENTS:
            raise self._exceeded(f"{ITEM_ELEMENTS} XML elements in one row")
        if name == "f":
            self.has_formulas = True
        elif name == "v" and self._previous == "f":
            self._parser.CharacterDataHandler = self._note_result
        self._previous = name

    def _start_layout(self, name: str, attributes: dict[str, str]) -> None:
        self._layout_elements += 1
        if self._layout_elements > LAYOUT_ELEMENTS:
            raise self._exceeded(f"{LAYOUT_ELEMENTS} XML elements of styles or layout")
        if name == "mergeCell":
            self.merged.append(attributes["ref"])
        elif name in ("calcPr", "sheetCalcPr"):
            self.wants_calculation = attributes.get("fullCalcOnLoad") in ("1", "true")

    def _end(self, _tag: str) -> None:
        self._parser.CharacterDataHandler = None  # set only while reading a formula's result
        if self._depth == self._item_depth:
            self._item_depth = 0
            self._bytes_in_items += self._parser.CurrentByteIndex - self._item_start
        self._depth -= 1

    def _note_result(self, text: str) -> None:
        """Note whether a formula has a real result. Programs that cannot calculate store 0 as a placeholder."""
        self.has_results = self.has_results or bool(text.strip("0."))

    def _refuse_doctype(self, *_declaration: object) -> None:
        raise ValueError("it declares an XML document type")  # whose entities could expand to any size

    def _exceeded(self, limit: str) -> UnreadableError:
        """Build the error for a limit. Its line is the count of rows so far if it arose within a row, and else 1."""
        line = self._items if self.root == "worksheet" and self._item_depth else 1
        return UnreadableError(line, f"the workbook exceeds the limit of {limit}")
