"""Convert between large values and the references that stand for them in events."""

from collections.abc import Callable, Mapping
from typing import Any

from meshnode.model.blobs import LargeValue, content_of
from meshnode.model.event import Cell, Scalar
from meshnode.store.blobs import content
from meshnode.store.sqlite.database import Tx, read_text


def store(tx: Tx, value: str | bytes, admit: Callable[[int], None] = lambda _size: None) -> LargeValue:
    """Put a value in the blob store, and return its reference. `admit` may refuse new content, given its size."""
    reference = LargeValue.of(value)
    if not content.has(tx, reference.blob):
        admit(reference.blob.size)
        content.put(tx, reference.blob, content_of(value))
    return reference


def load(tx: Tx, cell: Cell) -> Cell:
    """Return a cell's value. A large value whose content is missing or damaged stays a reference."""
    if type(cell) is not LargeValue or (data := content.read(tx, cell.blob)) is None:
        return cell
    return read_text(data) if cell.is_text else data


def load_available(tx: Tx, cells: Mapping[str, Any]) -> dict[str, Scalar]:
    """Return the values of cells, without the large values whose content is missing or damaged."""
    loaded = ((name, load(tx, cell)) for name, cell in cells.items())
    return {name: value for name, value in loaded if not isinstance(value, LargeValue)}
