"""Progress and results of exporting and importing table files."""

from __future__ import annotations

from meshnode.api.views.common import View


class TableExport(View, frozen=True, kw_only=True):
    """The progress of a table export. `done` is true once the file is on disk under its final name."""

    table: str
    file: str
    format: str
    done: bool = False
    rows: int = 0  # written so far
    total: int = 0  # rows in the table
    bytes: int = 0


class ExportChunk(View, frozen=True, kw_only=True):
    """The next part of an exported table. `done` is true for the last part."""

    text: str
    done: bool = False
    rows: int = 0  # in this part and all earlier ones
    total: int = 0  # rows in the table
