"""QR codes as SVG paths."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from itertools import groupby
from typing import Final

QUIET: Final = 4  # width in modules of the quiet zone that scanners need (ISO/IEC 18004)


@dataclass(frozen=True, slots=True)
class QrCode:
    """A square of `size` modules, including the quiet zone. `path` fills the dark ones."""

    size: int
    path: str


def qr_of(text: str) -> QrCode:
    """Encode an invite in upper case, which is equivalent (protocol §10) and a third smaller."""
    import segno  # takes 15 ms, and most pages do not need it

    rows = list(segno.make(text.upper(), error="l", micro=False).matrix_iter(border=QUIET))
    return QrCode(len(rows), "".join(_line(row, y) for y, row in enumerate(rows)))


def _line(row: Iterable[int], y: int) -> str:
    x, drawn = 0, []
    for dark, run in groupby(row):
        width = len(list(run))
        if dark:
            drawn.append(f"M{x} {y}h{width}v1h-{width}z")
        x += width
    return "".join(drawn)
