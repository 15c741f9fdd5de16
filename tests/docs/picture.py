"""Render the output of `meshnode demo` as an SVG image for the manual.

    python tests/docs/picture.py [FILE]

The image records one run. `words` masks the parts that vary between runs.
"""

import asyncio
import io
import re
import sys
import tempfile
from pathlib import Path
from xml.etree import ElementTree

from rich.console import Console
from rich.terminal_theme import MONOKAI

from meshnode.cli.demo.scenario import Scenario
from meshnode.cli.demo.screen import Screen, summary

PICTURE = Path(__file__).parents[2] / "docs" / "images" / "demo.svg"
COLUMNS = 92  # terminal width
VARYING = (
    (r"\b[0-9a-f]{32}\b", "digest"),
    (r"\b[0-9a-f]{8}\b", "site"),
    (r"\d+\.\d s", "seconds"),
    (r"\d+", "number"),  # process ids, write progress and the number of time zones
)
_FONT = re.compile(r"\s*@font-face \{.*?\}", re.DOTALL)


def drawn() -> str:
    """Run the demo and render its output as a self-contained SVG."""
    console = Console(file=io.StringIO(), width=COLUMNS, record=True, highlight=False)
    console.print("[green]$[/green] meshnode demo")
    with tempfile.TemporaryDirectory(prefix="meshnode-demo-") as folder:
        result = asyncio.run(Scenario(Path(folder), Screen(console)).run())
    summary(console, result, None)
    return _FONT.sub("", console.export_svg(title="meshnode demo", theme=MONOKAI, unique_id="demo"))


def words(picture: str) -> list[str]:
    """Return the words in the image, masking those that vary between runs."""
    shown = " ".join("".join(text.itertext()) for text in ElementTree.fromstring(picture).iter() if _is_text(text))
    shown = shown.replace("\N{NO-BREAK SPACE}", " ")
    for pattern, name in VARYING:
        shown = re.sub(pattern, name, shown)
    return shown.split()


def _is_text(element: ElementTree.Element) -> bool:
    return element.tag.endswith("}text")


if __name__ == "__main__":
    (Path(sys.argv[1]) if len(sys.argv) > 1 else PICTURE).write_text(drawn(), encoding="utf-8")
