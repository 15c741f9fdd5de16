"""Pagination of a list by the `page` query parameter."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from urllib.parse import urlencode


@dataclass(frozen=True, slots=True)
class ListPage[T]:
    items: Sequence[T]
    previous: str  # a URL, or empty
    next: str
    text: str  # such as "11 to 20 of 35"


def number_of(query: Mapping[str, str], most: int) -> int:
    """Return the requested page number, clamped to 1..`most`. Invalid input means page 1."""
    text = query.get("page", "1")
    return min(max(int(text), 1), most) if text.isascii() and text.isdigit() and len(text) < 9 else 1


def paginate[T](found: Sequence[T], size: int, path: str, query: Mapping[str, str]) -> ListPage[T]:
    """Return the requested page, or the last one if the list has shrunk."""
    pages = max(-(-len(found) // size), 1)
    number = number_of(query, pages)
    first = (number - 1) * size
    items = found[first : first + size]
    text = f"{first + 1:,} to {first + len(items):,} of {len(found):,}" if pages > 1 else ""

    def address(at: int) -> str:
        return f"{path}?{urlencode({**query, 'page': str(at)})}" if 1 <= at <= pages else ""

    return ListPage(items, address(number - 1), address(number + 1), text)
