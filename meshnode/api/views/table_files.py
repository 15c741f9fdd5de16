"""Progress and results of exporting and importing table files."""

from collections.abc import Mapping, Sequence

import msgspec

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


class ImportOptions(View, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How to read and write a file. Each field matches a flag of `meshnode import`; None means detect."""

    format: str | None = None  # csv, tsv, json, jsonl or xlsx
    encoding: str | None = None
    delimiter: str | None = None
    decimal: str | None = None  # the decimal mark: "." or ","
    sheet: str | None = None
    footer: str | None = None  # "skip" or "keep" a totals row or notes below the data
    null: Sequence[str] = ()  # cell texts that stand for null
    rename: Mapping[str, str] | None = None  # names in the file to column names
    ignore_unknown: bool = False  # leave out columns that the table lacks
    unescape: bool = False  # remove the apostrophes of an export that another program saved again
    mixed_types: bool = False  # store a value that does not fit its column's type as it is
    create: bool = False  # create the table if it does not exist, with types inferred from the file
    key: Sequence[str] = ()  # the key columns for `create`; without any, each row gets a random `row_uuid`
    dry_run: bool = False
    atomic: bool = False  # write all rows in one transaction, or none if any is bad
    text: Sequence[str] = ()  # columns that `create` makes TEXT, whatever their values
    merged: str | None = None  # "fill" each row of merged cells with their value, or leave the others "empty"
    allow_duplicates: bool = False  # of rows with the same key, the later values win
    keep_apostrophes: bool = False  # keep those that `unescape` would remove
    header: int | None = None  # the line that has the column names


class ImportProblem(View, frozen=True, kw_only=True):
    """A bad row, or a warning about a part that was left out. `line` is the 1-based line or worksheet row."""

    line: int
    message: str


class TableImport(View, frozen=True, kw_only=True):
    """The progress of a file import. `done` is true for the result, which alone lists problems and warnings."""

    table: str
    done: bool = False
    checked: int = 0  # rows read by the check that precedes writing
    total: int = 0  # valid rows in the file; 0 until the check ends
    rows: int = 0  # written so far, or in a dry run accepted
    refused: int = 0
    duplicates: int = 0  # rows whose key appeared earlier in the file
    created: dict[str, str] = msgspec.field(default_factory=dict)  # the columns and types of a new table
    problems: list[ImportProblem] = msgspec.field(default_factory=list)  # the first 1,000 bad rows
    warnings: list[ImportProblem] = msgspec.field(default_factory=list)
