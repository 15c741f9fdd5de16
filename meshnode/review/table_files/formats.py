"""The names, extensions and media types of table file formats."""

from pathlib import PurePath
from typing import Final

MEDIA_TYPES: Final = {
    "csv": "text/csv",
    "tsv": "text/tab-separated-values",
    "json": "application/json",
    "jsonl": "application/x-ndjson",
}
EXPORT_FORMATS: Final = tuple(MEDIA_TYPES)
IMPORT_FORMATS: Final = (*EXPORT_FORMATS, "xlsx")
_EXTENSIONS: Final = {**{f".{name}": name for name in IMPORT_FORMATS}, ".tab": "tsv", ".ndjson": "jsonl"}


def format_of(name: str) -> str | None:
    return _EXTENSIONS.get(PurePath(name).suffix.lower())
